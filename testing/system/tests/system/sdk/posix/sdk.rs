//! Runs the calls through the client library.

use std::time::{Duration, UNIX_EPOCH};

use pando_client::{Client, Errno, Error, File, Metadata, OpenOptions, Result, SetTime, XattrMode};
use pando_test_support::wait::within;
use tokio::runtime::Runtime;

use super::call::{Answer, Attributes, Call, Change, Executor, OpenHow, RenameHow, Time, User, XattrHow};
use super::generate::FILES;
use crate::sdk::pattern;

/// Pando as one of the compared file systems.
pub struct Sdk<'a> {
    runtime: &'a Runtime,
    users: Vec<Session>,
}

/// A user and its open files.
struct Session {
    client: Client,
    files: [Option<File>; FILES],
}

impl<'a> Sdk<'a> {
    /// Begins with an empty file system, whose root belongs to the first user.
    pub fn new(runtime: &'a Runtime, client: &Client, users: &[User]) -> Self {
        runtime.block_on(within(clear(client, &users[0]))).expect("the last tree is removed");
        let session = |user: &User| Session {
            client: client.as_user(user.uid, user.gid, user.groups.iter().copied()),
            files: [const { None }; FILES],
        };
        Self { runtime, users: users.iter().map(session).collect() }
    }
}

async fn clear(client: &Client, owner: &User) -> Result<()> {
    let mut listing = client.read_dir("/").await?;
    while let Some(entry) = listing.next_entry().await? {
        let path = format!("/{}", String::from_utf8_lossy(entry.name()));
        if entry.kind() == pando_client::FileKind::Directory {
            client.remove_dir_all(path).await?;
        } else {
            client.remove_file(path).await?;
        }
    }
    for name in client.list_xattr("/").await? {
        client.remove_xattr("/", name).await?;
    }
    client.chown("/", Some(owner.uid), Some(owner.gid)).await?;
    client.set_permissions("/", 0o755).await
}

impl Executor for Sdk<'_> {
    fn call(&mut self, user: usize, call: &Call) -> Answer {
        let session = &mut self.users[user];
        let answer = self.runtime.block_on(within(session.run(call)));
        answer.unwrap_or_else(|error| Answer::Failed(error.errno()))
    }
}

impl Session {
    async fn run(&mut self, call: &Call) -> Result<Answer> {
        let client = &self.client;
        let done = |()| Answer::Done;
        match call {
            Call::Mkdir(path, mode) => client.create_dir_with_mode(path, *mode).await.map(|_| Answer::Done),
            Call::Rmdir(path) => client.remove_dir(path).await.map(done),
            Call::Unlink(path) => client.remove_file(path).await.map(done),
            Call::Rename(from, to, RenameHow::Replace) => client.rename(from, to).await.map(done),
            Call::Rename(from, to, RenameHow::NoReplace) => client.rename_no_replace(from, to).await.map(done),
            Call::Rename(from, to, RenameHow::Exchange) => client.exchange(from, to).await.map(done),
            Call::Link(from, to) => client.hard_link(from, to).await.map(done),
            Call::Symlink(text, path) => client.symlink(text, path).await.map(done),
            Call::Readlink(path) => Ok(Answer::Text(client.read_link(path).await?.to_string_lossy().into_owned())),
            Call::Stat { path, follow: true } => client.metadata(path).await.map(attributes),
            Call::Stat { path, follow: false } => client.symlink_metadata(path).await.map(attributes),
            Call::Access(path, mask) => client.access(path, *mask).await.map(done),
            Call::Change { path, follow, change } => self.change_path(path, *follow, change).await.map(done),
            Call::ReadFile(path) => Ok(Answer::data(&client.read(path).await?)),
            Call::WriteFile(path, length) => client.write(path, pattern(*length as u64, *length)).await.map(done),
            Call::List(path) => self.list(path).await,
            Call::GetXattr(..) | Call::SetXattr(..) | Call::ListXattr(_) | Call::RemoveXattr(..) => {
                self.run_xattr(call).await
            }
            Call::Open { file, path, how, mode } => {
                self.close(*file).await?;
                self.files[*file] = Some(open_options(*how, *mode).open(&self.client, path).await?);
                Ok(Answer::Done)
            }
            Call::ReadAt { file, offset, length } => {
                Ok(Answer::data(&self.file(*file)?.read_at(*offset, *length).await?))
            }
            Call::WriteAt { file, offset, length } => {
                self.file(*file)?.write_at(*offset, pattern(*length as u64, *length)).await.map(done)
            }
            Call::StatFile(file) => self.file(*file)?.metadata().await.map(attributes),
            Call::ChangeFile(file, change) => change_file(self.file(*file)?, change).await.map(done),
            Call::Close(file) => {
                self.file(*file)?;
                self.close(*file).await.map(done)
            }
        }
    }

    fn file(&mut self, file: usize) -> Result<&mut File> {
        self.files[file].as_mut().ok_or_else(|| Error::from(pando_proto::Error::posix(Errno::EBADF)))
    }

    async fn close(&mut self, file: usize) -> Result<()> {
        match self.files[file].take() {
            Some(file) => file.close().await,
            None => Ok(()),
        }
    }

    async fn list(&self, path: &str) -> Result<Answer> {
        let mut listing = self.client.read_dir(path).await?;
        let mut names = Vec::new();
        while let Some(entry) = listing.next_entry().await? {
            names.push(String::from_utf8_lossy(entry.name()).into_owned());
        }
        Ok(Answer::names(names))
    }

    async fn run_xattr(&self, call: &Call) -> Result<Answer> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let client = &self.client;
        match call {
            Call::GetXattr(path, name) => Ok(Answer::Text(text(&client.get_xattr(path, name).await?))),
            Call::SetXattr(path, name, value, how) => {
                let mode = match how {
                    XattrHow::Set => XattrMode::Set,
                    XattrHow::Create => XattrMode::Create,
                    XattrHow::Replace => XattrMode::Replace,
                };
                client.set_xattr(path, name, value, mode).await.map(|()| Answer::Done)
            }
            Call::RemoveXattr(path, name) => client.remove_xattr(path, name).await.map(|()| Answer::Done),
            Call::ListXattr(path) => {
                Ok(Answer::names(client.list_xattr(path).await?.iter().map(|name| text(name)).collect()))
            }
            other => unreachable!("no call for extended attributes: {other:?}"),
        }
    }

    async fn change_path(&self, path: &str, follow: bool, change: &Change) -> Result<()> {
        let client = &self.client;
        match *change {
            Change::Mode(mode) => client.set_permissions(path, mode).await,
            Change::Owner(uid, gid) if follow => client.chown(path, uid, gid).await,
            Change::Owner(uid, gid) => client.lchown(path, uid, gid).await,
            Change::Times(accessed, modified) if follow => client.set_times(path, time(accessed), time(modified)).await,
            Change::Times(accessed, modified) => client.set_symlink_times(path, time(accessed), time(modified)).await,
            Change::Size(size) => client.truncate(path, size).await,
        }
    }
}

async fn change_file(file: &mut File, change: &Change) -> Result<()> {
    match *change {
        Change::Mode(mode) => file.set_permissions(mode).await,
        Change::Owner(uid, gid) => file.set_owner(uid, gid).await,
        Change::Times(accessed, modified) => file.set_times(time(accessed), time(modified)).await,
        Change::Size(size) => file.set_len(size).await,
    }
}

fn open_options(how: OpenHow, mode: u32) -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(how.read).write(how.write).append(how.append).truncate(how.truncate).mode(mode);
    options.create(how.create).create_new(how.exclusive).no_follow(how.no_follow).directory(how.directory);
    options
}

fn time(time: Time) -> SetTime {
    match time {
        Time::Keep => SetTime::Keep,
        Time::Now => SetTime::Now,
        Time::At(second) => SetTime::At(UNIX_EPOCH + Duration::from_secs(second.into())),
    }
}

fn attributes(found: Metadata) -> Answer {
    let modified = found.as_proto().mtime / 1_000_000_000;
    let owner = (found.uid(), found.gid());
    Answer::Attributes(Attributes::new(found.kind(), found.mode(), owner, found.nlink(), found.len(), modified))
}
