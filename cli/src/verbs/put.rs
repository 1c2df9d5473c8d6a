//! `pando put`. A file appears under its name all at once: its bytes go to a temporary file beside it, which is then
//! renamed. Until then, the earlier file of that name stays as it is. An interrupted command removes its temporary
//! files. A killed command leaves them, `.pando-put-SESSION-NUMBER-CHECKSUM`. The next `put` into that directory removes
//! them when the session has ended (after a minute, `session_timeout_millis`). A file that fits inline needs no temporary
//! file, unless it replaces one in a tree.

mod content;
mod tree;

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_client::{Client, ReplaceOptions};
use pando_proto::{Errno, Reason};

use crate::args::PutArgs;
use crate::attributes::Attributes;
use crate::failure::{Failure, Result};
use crate::interrupts::Interrupts;
use crate::session::{Session, finish};
use crate::tree_copy::{CHUNK_BYTES, MAX_PARALLEL_CHUNKS, MemoryLimit, Report};
use crate::verbs::into_directory;
use content::{Content, LocalFile};

/// Time limit for the removal of temporary files after a signal.
pub(super) const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// A `put` that runs.
struct Put {
    client: Client,
    report: Report,
    memory: MemoryLimit,
    /// The copies get the attributes of their originals.
    preserve: bool,
    /// The new directories that have the owner's permissions in this mask only until the copy is complete.
    opened_dirs: std::cell::RefCell<Vec<(std::path::PathBuf, u32)>>,
}

pub async fn run(session: &Session, args: PutArgs) -> Result<()> {
    let mut interrupts = Interrupts::watch()?;
    let client = interrupts.unless_interrupted(session.client()).await?;
    let put = Put {
        client,
        report: Report::new(session.json, args.keep_going),
        memory: MemoryLimit::new(),
        opened_dirs: Default::default(),
        preserve: args.preserve,
    };
    let outcome = interrupts.unless_interrupted(all(&put, &args)).await;
    let ending = async {
        let _ = tokio::time::timeout(CLEAN_UP_TIMEOUT, put.client.discard_replacements()).await;
        let outcome = if args.recursive { put.report.finish("copied", outcome) } else { outcome };
        finish(put.client, outcome).await
    };
    // A second signal ends the command at once.
    interrupts.unless_interrupted(ending).await
}

async fn all(put: &Put, args: &PutArgs) -> Result<()> {
    let client = &put.client;
    if args.local.as_os_str() == "-" {
        return put.replace(Content::Pipe(None), &args.remote, ReplaceOptions::default(), None).await;
    }
    // A symlink stands for its target, and with `-r` for itself, as in `cp`.
    let look = if args.recursive { std::fs::symlink_metadata } else { std::fs::metadata };
    let found = look(&args.local).map_err(|error| Failure::local(&args.local, &error))?;
    let remote = if has_name(&args.local) {
        into_directory(client, &args.remote, &args.local).await?
    } else {
        args.remote.clone()
    };
    if found.is_dir() {
        if !args.recursive {
            return Err(Failure::Usage(format!(
                "{}: is a directory; use `put -r`",
                crate::output::text_of(&args.local)
            )));
        }
        return tree::copy(put, &args.local, &remote).await;
    }
    let local = |error| Failure::local(&args.local, &error);
    if found.is_symlink() {
        let target = std::fs::read_link(&args.local).map_err(local)?;
        return put.symlink(&target, &remote, put.attributes(&found)).await;
    }
    let source = std::fs::File::open(&args.local).map_err(local)?;
    if found.is_file() {
        return put.file(source, &args.local, &remote, Links::Follow).await.map(|_| ());
    }
    // A pipe, such as `<(command)`.
    let pipe = LocalFile { path: args.local.clone(), file: Arc::new(source), size: 0 };
    put.replace(Content::Pipe(Some(pipe)), &remote, ReplaceOptions::default(), None).await
}

/// Returns false for `put -r dir/. /x`, which copies the content of `dir`. [`Path::file_name`] ignores a `.` at the end.
fn has_name(path: &Path) -> bool {
    let last = path.as_os_str().as_bytes().split(|byte| *byte == b'/').rfind(|name| !name.is_empty());
    last.is_some_and(|name| name != b"." && name != b"..")
}

/// Treatment of a symlink that has the name of the copy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Links {
    /// The file that the symlink leads to is replaced. Only for a path that the user has named: below it, a symlink may
    /// come from an earlier copy, and lead anywhere.
    Follow,
    /// The symlink itself is replaced.
    Replace,
    /// The directory is new, so there is none.
    None,
}

impl Put {
    /// Returns the attributes that the copy of a symlink gets: none without `-p`.
    fn attributes(&self, found: &std::fs::Metadata) -> Option<Attributes> {
        self.preserve.then(|| Attributes::of_local(found))
    }

    /// Creates a symlink. It replaces anything but a directory.
    async fn symlink(&self, target: &Path, to: &Path, attributes: Option<Attributes>) -> Result<()> {
        let text = Bytes::copy_from_slice(target.as_os_str().as_bytes());
        if let Some(attributes) = &attributes
            && attributes.create_in_cluster(&self.client, to, text).await?
        {
            return Ok(());
        }
        self.client.replace_symlink(target, to).await?;
        match attributes {
            Some(attributes) => attributes.set_in_cluster(&self.client, to, false).await,
            None => Ok(()),
        }
    }

    /// Copies a regular file, and returns its size.
    async fn file(&self, source: std::fs::File, from: &Path, to: &Path, links: Links) -> Result<u64> {
        let found = source.metadata().map_err(|error| Failure::local(from, &error))?;
        let size = found.len();
        let attributes = Attributes::of_file(&source).map_err(|error| Failure::local(from, &error))?;
        let mode = attributes.plain_mode(Some(pando_client::internal::uid_of(&self.client)));
        let mode = if self.preserve { mode } else { pando_client::internal::masked(mode) };
        let attributes = self.preserve.then_some(attributes);
        if let Some(attributes) = &attributes {
            attributes.check_for(&self.client, from)?;
        }
        let _memory = self.memory.reserve(size.min(CHUNK_BYTES * MAX_PARALLEL_CHUNKS as u64)).await;
        let source = LocalFile { path: from.to_owned(), file: Arc::new(source), size };
        let inline_limit = self.client.expected_inline_limit(to)?;
        let content = if size > CHUNK_BYTES || size > inline_limit && source.has_holes()? {
            Content::Chunks(source)
        } else {
            // One byte more shows whether the file has grown. Files in `/proc` have the size 0.
            match source.read(0, size + 1).await? {
                data if data.len() as u64 > size => Content::Pipe(Some(source)),
                data => Content::Whole(data),
            }
        };
        if let Content::Whole(data) = &content
            && data.len() as u64 <= inline_limit
            && self.small_file(data, to, mode, links, attributes.as_ref()).await?
        {
            return Ok(size);
        }
        // The earlier copy of a read-only file is read-only too.
        let options = ReplaceOptions::default().mode(mode).replace_read_only(mode & 0o200 == 0);
        let options = options.follow_symlink(links == Links::Follow).in_new_directory(links == Links::None);
        self.replace(content, to, options, attributes).await.map(|()| size)
    }

    /// Writes all of a file that fits inline, or nothing. Returns false if it needs a temporary file.
    async fn small_file(
        &self,
        data: &Bytes,
        to: &Path,
        mode: u32,
        links: Links,
        attributes: Option<&Attributes>,
    ) -> Result<bool> {
        if let Some(attributes) = attributes {
            let is_created = attributes.create_in_cluster(&self.client, to, data.clone()).await?;
            if is_created || links != Links::Follow {
                return Ok(is_created);
            }
        }
        // A request that creates the file follows no symlink.
        match self.client.write_small(to, data.clone(), mode, links != Links::Follow).await {
            Err(error) if error.errno() == Errno::EEXIST && links != Links::Follow => return Ok(false),
            Err(error) if error.reason() == Reason::TooLargeForInline => return Ok(false),
            outcome => outcome?,
        };
        if let Some(attributes) = attributes {
            attributes.set_in_cluster(&self.client, to, true).await?;
        }
        Ok(true)
    }

    /// Writes a temporary file, and gives it the name. `attributes` replace the mode and the owner of an earlier file.
    async fn replace(
        &self,
        content: Content,
        to: &Path,
        options: ReplaceOptions,
        attributes: Option<Attributes>,
    ) -> Result<()> {
        let mut replacement = self.client.begin_replacement(to, options.size_hint(content.size_hint()?)).await?;
        // The user does not know the temporary file, so errors name `to`.
        if let Err(failure) = content.write_to(replacement.file()).await {
            replacement.discard().await;
            return Err(failure.at(to));
        }
        let staged = replacement.close().await?;
        if let Some(attributes) = attributes
            && let Err(failure) = attributes.set_in_cluster(&self.client, staged.path(), false).await
        {
            staged.discard().await;
            return Err(failure.at(to));
        }
        Ok(staged.commit().await?)
    }
}
