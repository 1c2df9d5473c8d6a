//! Runs the calls as system calls below a directory. A child process does this, because it may change its root
//! directory, and each of its threads acts for one user.

use std::env;
use std::fs::File;
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{Receiver, Sender, channel};

use pando_client::{Errno, FileKind};
use rustix::fs::{self, Access, AtFlags, CWD, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags};
use rustix::fs::{RenameFlags, UTIME_NOW, UTIME_OMIT};
use rustix::io::Errno as Failure;

use super::call::{Answer, Attributes, Call, Change, Executor, OpenHow, RenameHow, Step, Time, User, XattrHow, tree};
use super::generate::FILES;
use crate::sdk::pattern;

/// Names the directory, the file for the answers and the chosen steps to the child process.
const ORDER: &str = "PANDO_POSIX_ORDER";

/// The order that this process was started for, if it is the child.
pub fn order() -> Option<(String, String, String)> {
    let order = env::var(ORDER).ok()?;
    let mut parts = order.splitn(3, '\n').map(str::to_owned);
    Some((parts.next()?, parts.next()?, parts.next()?))
}

/// Has a child process run `test` of this program again, which calls [`serve`] with `steps`. Returns the answers.
pub fn run_in_child(test: &str, dir: &Path, steps: &str) -> Vec<String> {
    let answers = tempfile::NamedTempFile::new().expect("a file for the answers");
    let order = format!("{}\n{}\n{steps}", dir.display(), answers.path().display());
    let program = env::current_exe().expect("the path of this program");
    let output = Command::new(program)
        .args(["--exact", "--include-ignored", test])
        .env(ORDER, order)
        .output()
        .expect("a child process");
    assert!(output.status.success(), "the child process failed: {}", String::from_utf8_lossy(&output.stdout));
    let text = std::fs::read_to_string(answers.path()).expect("the answers");
    text.lines().map(str::to_owned).collect()
}

/// Runs the steps in `dir`, which becomes the root directory of this process if `confine` is set, and writes an answer
/// a line, then the tree.
pub fn serve(dir: &str, answers: &str, confine: bool, users: &[User], steps: &[Step]) {
    let mut answers = File::create(answers).expect("the file for the answers");
    env::set_current_dir(dir).expect("the directory");
    if confine {
        rustix::process::chroot(".").expect("root may change the root directory");
    }
    rustix::process::umask(Mode::empty());
    let mut system = System::new(users);
    let mut lines: Vec<String> = steps.iter().map(|step| format!("{:?}", system.call(step.user, &step.call))).collect();
    lines.extend(tree(&mut system));
    answers.write_all(lines.join("\n").as_bytes()).expect("the answers are written");
}

/// A thread for each user.
struct System {
    threads: Vec<(Sender<Call>, Receiver<Answer>)>,
}

impl System {
    fn new(users: &[User]) -> Self {
        Self { threads: users.iter().cloned().map(start).collect() }
    }
}

impl Executor for System {
    fn call(&mut self, user: usize, call: &Call) -> Answer {
        let (calls, answers) = &self.threads[user];
        calls.send(call.clone()).expect("the thread lives");
        answers.recv().expect("the thread answers")
    }
}

fn start(user: User) -> (Sender<Call>, Receiver<Answer>) {
    let (calls, for_thread) = channel::<Call>();
    let (from_thread, answers) = channel();
    std::thread::spawn(move || {
        become_user(&user).expect("the process may act for the user");
        let mut files = [const { None }; FILES];
        for call in for_thread {
            let answer = run(&mut files, &call).unwrap_or_else(|error| Answer::Failed(Errno(error.raw_os_error())));
            if from_thread.send(answer).is_err() {
                return;
            }
        }
    });
    (calls, answers)
}

/// Changes the credentials of this thread only.
fn become_user(user: &User) -> Result<(), Failure> {
    if rustix::process::getuid().as_raw() == user.uid {
        return Ok(());
    }
    let groups: Vec<Gid> = user.groups.iter().map(|group| Gid::from_raw(*group)).collect();
    let (uid, gid) = (Uid::from_raw(user.uid), Gid::from_raw(user.gid));
    rustix::thread::set_thread_groups(&groups)?;
    rustix::thread::set_thread_res_gid(gid, gid, gid)?;
    rustix::thread::set_thread_res_uid(uid, uid, uid)
}

type Files = [Option<OwnedFd>; FILES];

fn run(files: &mut Files, call: &Call) -> Result<Answer, Failure> {
    let done = |()| Answer::Done;
    match call {
        Call::Mkdir(path, bits) => fs::mkdir(path, mode(*bits)).map(done),
        Call::Rmdir(path) => fs::rmdir(path).map(done),
        Call::Unlink(path) => fs::unlink(path).map(done),
        Call::Rename(from, to, how) => {
            let flags = match how {
                RenameHow::Replace => RenameFlags::empty(),
                RenameHow::NoReplace => RenameFlags::NOREPLACE,
                RenameHow::Exchange => RenameFlags::EXCHANGE,
            };
            fs::renameat_with(CWD, from, CWD, to, flags).map(done)
        }
        Call::Link(from, to) => fs::link(from, to).map(done),
        Call::Symlink(text, path) => fs::symlink(text, path).map(done),
        Call::Readlink(path) => Ok(Answer::Text(text(fs::readlink(path, Vec::new())?.into_bytes()))),
        Call::Stat { path, follow } => Ok(attributes(&fs::statat(CWD, path, at(*follow))?)),
        Call::Access(path, mask) => fs::access(path, Access::from_bits_retain(*mask)).map(done),
        Call::Change { path, follow, change } => change_path(path, *follow, change).map(done),
        Call::ReadFile(path) => {
            let file = fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
            read_at(&file, 0, 1 << 20)
        }
        Call::WriteFile(path, length) => {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::CLOEXEC;
            let file = fs::open(path, flags, mode(0o644))?;
            write_at(&file, 0, *length).map(done)
        }
        Call::List(path) => {
            let dir = fs::open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
            let entries = fs::Dir::new(dir)?.collect::<Result<Vec<_>, _>>()?;
            let names = entries.iter().map(|entry| text(entry.file_name().to_bytes()));
            Ok(Answer::names(names.filter(|name| name != "." && name != "..").collect()))
        }
        Call::GetXattr(..) | Call::SetXattr(..) | Call::ListXattr(_) | Call::RemoveXattr(..) => run_xattr(call),
        Call::Open { file, path, how, mode: bits } => {
            files[*file] = None;
            files[*file] = Some(fs::open(path, open_flags(*how), mode(*bits))?);
            Ok(Answer::Done)
        }
        Call::ReadAt { file, offset, length } => read_at(open_file(files, *file)?, *offset, *length),
        Call::WriteAt { file, offset, length } => write_at(open_file(files, *file)?, *offset, *length).map(done),
        Call::StatFile(file) => Ok(attributes(&fs::fstat(open_file(files, *file)?)?)),
        Call::ChangeFile(file, change) => change_file(open_file(files, *file)?, change).map(done),
        Call::Close(file) => files[*file].take().map(|_| Answer::Done).ok_or(Failure::BADF),
    }
}

fn run_xattr(call: &Call) -> Result<Answer, Failure> {
    let mut buffer = vec![0; 1 << 12];
    match call {
        Call::GetXattr(path, name) => {
            let length = fs::getxattr(path, name, &mut buffer)?;
            Ok(Answer::Text(text(&buffer[..length])))
        }
        Call::SetXattr(path, name, value, how) => {
            let flags = match how {
                XattrHow::Set => XattrFlags::empty(),
                XattrHow::Create => XattrFlags::CREATE,
                XattrHow::Replace => XattrFlags::REPLACE,
            };
            fs::setxattr(path, name, value.as_bytes(), flags).map(|()| Answer::Done)
        }
        Call::RemoveXattr(path, name) => fs::removexattr(path, name).map(|()| Answer::Done),
        Call::ListXattr(path) => {
            let length = fs::listxattr(path, &mut buffer)?;
            let names = buffer[..length].split(|byte| *byte == 0).map(text);
            // Others are made by the system, as those of SELinux.
            Ok(Answer::names(names.filter(|name| name.starts_with("user.")).collect()))
        }
        other => unreachable!("no call for extended attributes: {other:?}"),
    }
}

fn text(bytes: impl AsRef<[u8]>) -> String {
    String::from_utf8_lossy(bytes.as_ref()).into_owned()
}

fn mode(bits: u32) -> Mode {
    Mode::from_bits_retain(bits)
}

fn at(follow: bool) -> AtFlags {
    if follow { AtFlags::empty() } else { AtFlags::SYMLINK_NOFOLLOW }
}

fn open_file(files: &Files, file: usize) -> Result<&OwnedFd, Failure> {
    files[file].as_ref().ok_or(Failure::BADF)
}

fn open_flags(how: OpenHow) -> OFlags {
    let access = match (how.read, how.write) {
        (true, true) => OFlags::RDWR,
        (false, true) => OFlags::WRONLY,
        _ => OFlags::RDONLY,
    };
    let chosen = [
        (how.append, OFlags::APPEND),
        (how.truncate, OFlags::TRUNC),
        (how.create, OFlags::CREATE),
        (how.exclusive, OFlags::EXCL),
        (how.no_follow, OFlags::NOFOLLOW),
        (how.directory, OFlags::DIRECTORY),
    ];
    chosen.iter().filter(|(on, _)| *on).fold(access | OFlags::CLOEXEC, |flags, (_, flag)| flags | *flag)
}

fn attributes(stat: &fs::Stat) -> Answer {
    let kind = match FileType::from_raw_mode(stat.st_mode) {
        FileType::Directory => FileKind::Directory,
        FileType::Symlink => FileKind::Symlink,
        _ => FileKind::File,
    };
    let (links, size) = (stat.st_nlink as u32, stat.st_size as u64);
    Answer::Attributes(Attributes::new(kind, stat.st_mode, (stat.st_uid, stat.st_gid), links, size, stat.st_mtime))
}

fn read_at(file: &OwnedFd, offset: u64, length: usize) -> Result<Answer, Failure> {
    let mut buffer = vec![0; length];
    let length = rustix::io::pread(file, &mut buffer, offset)?;
    Ok(Answer::data(&buffer[..length]))
}

fn write_at(file: &OwnedFd, offset: u64, length: usize) -> Result<(), Failure> {
    let written = rustix::io::pwrite(file, &pattern(length as u64, length), offset)?;
    assert_eq!(written, length, "a short write");
    Ok(())
}

fn owners(uid: Option<u32>, gid: Option<u32>) -> (Option<Uid>, Option<Gid>) {
    (uid.map(Uid::from_raw), gid.map(Gid::from_raw))
}

fn times(accessed: Time, modified: Time) -> Timestamps {
    let convert = |time| match time {
        Time::Keep => Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        Time::Now => Timespec { tv_sec: 0, tv_nsec: UTIME_NOW },
        Time::At(second) => Timespec { tv_sec: second.into(), tv_nsec: 0 },
    };
    Timestamps { last_access: convert(accessed), last_modification: convert(modified) }
}

fn change_path(path: &str, follow: bool, change: &Change) -> Result<(), Failure> {
    match *change {
        Change::Mode(bits) => fs::chmod(path, mode(bits)),
        Change::Owner(uid, gid) => {
            let (uid, gid) = owners(uid, gid);
            fs::chownat(CWD, path, uid, gid, at(follow))
        }
        Change::Times(accessed, modified) => fs::utimensat(CWD, path, &times(accessed, modified), at(follow)),
        Change::Size(size) => truncate(path, size),
    }
}

/// truncate(2), which rustix has not.
fn truncate(path: &str, size: u64) -> Result<(), Failure> {
    let found = fs::stat(path)?;
    match FileType::from_raw_mode(found.st_mode) {
        FileType::Directory => Err(Failure::ISDIR),
        _ => fs::ftruncate(fs::open(path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?, size),
    }
}

fn change_file(file: &OwnedFd, change: &Change) -> Result<(), Failure> {
    match *change {
        Change::Mode(bits) => fs::fchmod(file, mode(bits)),
        Change::Owner(uid, gid) => {
            let (uid, gid) = owners(uid, gid);
            fs::fchown(file, uid, gid)
        }
        Change::Times(accessed, modified) => fs::futimens(file, &times(accessed, modified)),
        Change::Size(size) => fs::ftruncate(file, size),
    }
}
