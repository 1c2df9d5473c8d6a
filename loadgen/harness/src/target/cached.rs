//! Target for Pando through the `Cache` of the client library, as a mount uses it, but without a kernel.

mod resolve;

use bytes::Bytes;
use pando_client::{
    AttributeChanges, Cache, CacheOptions, CachedFile, Caller, FileKind, Ino, Inode, Metadata, RenameMode, SetTime,
};
use pando_proto::Errno;

use self::resolve::{Entry, resolve};
use super::pando::{Pando, attributes};
use super::{Attributes, Body, Failure, OpenFlags, Outcome, Session, Target};

/// Largest write.
const PIECE: u64 = 1 << 20;

/// A cluster whose clients have caches.
pub struct Cached<'p>(pub &'p Pando);

impl Target for Cached<'_> {
    type Session = CachedSession;

    async fn session(&self, client: usize) -> Outcome<CachedSession> {
        let cache = Cache::start(self.0.connect(client).await?, CacheOptions::default(), None).await?;
        Ok(CachedSession { cache, name: format!("client-{client}"), root: None, last: Bytes::new() })
    }

    fn describe(&self) -> String {
        format!("{}, clients with caches", self.0.describe())
    }

    fn blocks(&self) -> bool {
        false
    }
}

/// Client with a cache.
pub struct CachedSession {
    cache: Cache,
    /// Name of the client's directory in the root of the cluster.
    name: String,
    /// Inode of that directory, once it was found.
    root: Option<u64>,
    /// Result of the last read.
    last: Bytes,
}

/// An open file or directory.
pub struct CachedHandle {
    ino: u64,
    /// `None` for a directory.
    file: Option<CachedFile>,
    is_listed: bool,
}

impl CachedHandle {
    fn file(&self) -> Outcome<&CachedFile> {
        self.file.as_ref().ok_or(Failure::new(Errno::EISDIR))
    }
}

fn size(bytes: u64) -> AttributeChanges {
    AttributeChanges { size: Some(bytes), ..AttributeChanges::default() }
}

fn permissions(mode: u32) -> AttributeChanges {
    AttributeChanges { mode: Some(mode), ..AttributeChanges::default() }
}

fn times_now() -> AttributeChanges {
    AttributeChanges { accessed: SetTime::Now, modified: SetTime::Now, ..AttributeChanges::default() }
}

impl CachedSession {
    fn inode(&self, ino: u64) -> Inode<'_> {
        self.cache.inode(ino, Caller::default())
    }

    async fn entry(&mut self, path: &str, follow: bool) -> Outcome<Entry> {
        let root = match self.root {
            Some(root) => root,
            None => resolve(&self.cache, Ino::ROOT.0, &self.name, true).await?.existing()?.ino(),
        };
        self.root = Some(root);
        resolve(&self.cache, root, path, follow).await
    }

    async fn find(&mut self, path: &str, follow: bool) -> Outcome<Metadata> {
        self.entry(path, follow).await?.existing()
    }

    async fn change(&self, ino: u64, changes: AttributeChanges) -> Outcome<()> {
        self.inode(ino).set_attributes(changes, true).await?;
        Ok(())
    }

    async fn change_path(&mut self, path: &str, changes: AttributeChanges) -> Outcome<()> {
        let ino = self.find(path, true).await?.ino();
        self.change(ino, changes).await
    }

    async fn names(&self, dir: u64) -> Outcome<Vec<String>> {
        let mut names: Vec<String> = Vec::new();
        loop {
            let (entries, is_last) = self.inode(dir).read_dir(names.last().map_or(b"", |last| last.as_bytes())).await?;
            names.extend(entries.iter().map(|entry| String::from_utf8_lossy(entry.name()).into_owned()));
            if is_last {
                return Ok(names);
            }
        }
    }

    /// Opens a file or directory that exists.
    async fn open_existing(&self, found: &Metadata, flags: OpenFlags) -> Outcome<CachedHandle> {
        let ino = found.ino();
        let writes = flags.has(OpenFlags::WRITE);
        let file = match found.kind() {
            _ if flags.has(OpenFlags::CREATE) && flags.has(OpenFlags::EXCLUSIVE) => Err(Errno::EEXIST),
            FileKind::Directory if writes => Err(Errno::EISDIR),
            FileKind::Directory => Ok(None),
            _ if flags.has(OpenFlags::DIRECTORY) => Err(Errno::ENOTDIR),
            FileKind::Symlink => Err(Errno::ELOOP),
            _ => Ok(Some(self.inode(ino).open(writes, 0).await?)),
        };
        let file = file.map_err(Failure::new)?;
        if file.is_some() && flags.has(OpenFlags::TRUNCATE) {
            self.change(ino, size(0)).await?;
        }
        Ok(CachedHandle { ino, file, is_listed: false })
    }
}

impl Session for CachedSession {
    type Handle = CachedHandle;

    async fn make_root(&mut self) -> Outcome<()> {
        self.inode(Ino::ROOT.0).create_node(self.name.as_bytes(), FileKind::Directory, 0o755, 0).await?;
        Ok(())
    }

    async fn remove_root(&mut self) -> Outcome<()> {
        self.root = None;
        Ok(self.inode(Ino::ROOT.0).remove_dir(self.name.as_bytes()).await?)
    }

    async fn flush(&mut self) -> Outcome<()> {
        Ok(self.cache.sync().await?)
    }

    async fn end(self) -> Outcome<()> {
        Ok(self.cache.close().await?)
    }

    async fn list(&mut self, path: &str) -> Outcome<Vec<String>> {
        let dir = self.find(path, true).await?.ino();
        self.names(dir).await
    }

    async fn mkdir(&mut self, path: &str, mode: u32) -> Outcome<()> {
        let Entry { dir, name, found } = self.entry(path, false).await?;
        if found.is_some() {
            return Err(Failure::new(Errno::EEXIST));
        }
        self.inode(dir).create_node(&name, FileKind::Directory, mode, 0).await?;
        Ok(())
    }

    async fn create(&mut self, path: &str, mode: u32, body: Body) -> Outcome<()> {
        let Entry { dir, name, found } = self.entry(path, true).await?;
        let file = match found {
            None => self.inode(dir).create(&name, mode).await?.0,
            Some(found) => {
                self.change(found.ino(), size(0)).await?;
                self.inode(found.ino()).open(true, 0).await?
            }
        };
        for offset in (0..body.size).step_by(PIECE as usize) {
            file.write(Some(offset), body.piece(offset, PIECE).into()).await?;
        }
        Ok(())
    }

    async fn read_file(&mut self, path: &str) -> Outcome<&[u8]> {
        let found = self.find(path, true).await?;
        let file = self.inode(found.ino()).open(false, 0).await?;
        self.last = file.read_at(0, found.len() as usize).await?;
        Ok(&self.last)
    }

    async fn open(&mut self, path: &str, flags: OpenFlags, mode: u32) -> Outcome<CachedHandle> {
        let follow = !flags.has(OpenFlags::NO_FOLLOW) && !flags.has(OpenFlags::EXCLUSIVE);
        let Entry { dir, name, found } = self.entry(path, follow).await?;
        match found {
            Some(found) => self.open_existing(&found, flags).await,
            None if flags.has(OpenFlags::CREATE) => {
                let (file, created) = self.inode(dir).create(&name, mode).await?;
                Ok(CachedHandle { ino: created.value.ino(), file: Some(file), is_listed: false })
            }
            None => Err(Failure::new(Errno::ENOENT)),
        }
    }

    async fn close(&mut self, handle: CachedHandle) -> Outcome<()> {
        Ok(handle.file.map_or(Ok(()), |file| file.check_losses())?)
    }

    async fn read_at(&mut self, handle: &mut CachedHandle, offset: u64, count: u64) -> Outcome<&[u8]> {
        self.last = handle.file()?.read_at(offset, count as usize).await?;
        Ok(&self.last)
    }

    async fn write_at(&mut self, handle: &mut CachedHandle, offset: u64, data: &[u8]) -> Outcome<u64> {
        handle.file()?.write(Some(offset), Bytes::copy_from_slice(data)).await?;
        Ok(data.len() as u64)
    }

    async fn append(&mut self, handle: &mut CachedHandle, data: &[u8]) -> Outcome<u64> {
        handle.file()?.write(None, Bytes::copy_from_slice(data)).await?;
        Ok(data.len() as u64)
    }

    async fn truncate_handle(&mut self, handle: &mut CachedHandle, bytes: u64) -> Outcome<()> {
        self.change(handle.ino, size(bytes)).await
    }

    async fn truncate(&mut self, path: &str, bytes: u64) -> Outcome<()> {
        self.change_path(path, size(bytes)).await
    }

    async fn sync(&mut self, handle: &mut CachedHandle) -> Outcome<()> {
        match &handle.file {
            Some(file) => Ok(file.sync().await?),
            None => self.flush().await,
        }
    }

    async fn entries(&mut self, handle: &mut CachedHandle) -> Outcome<Vec<String>> {
        if std::mem::replace(&mut handle.is_listed, true) {
            return Ok(Vec::new());
        }
        let mut names = self.names(handle.ino).await?;
        names.extend([".".to_owned(), "..".to_owned()]);
        Ok(names)
    }

    async fn stat(&mut self, path: &str, follow: bool) -> Outcome<Attributes> {
        Ok(attributes(&self.find(path, follow).await?))
    }

    async fn stat_handle(&mut self, handle: &mut CachedHandle) -> Outcome<Attributes> {
        Ok(attributes(&self.inode(handle.ino).metadata().await?.value))
    }

    async fn access(&mut self, path: &str, mask: u8) -> Outcome<()> {
        let found = self.find(path, true).await?;
        // The client is root, which needs a permission only to execute a file.
        let is_refused = mask & 1 != 0 && !found.is_dir() && found.mode() & 0o111 == 0;
        if is_refused { Err(Failure::new(Errno::EACCES)) } else { Ok(()) }
    }

    async fn readlink(&mut self, path: &str) -> Outcome<String> {
        let link = self.find(path, false).await?.ino();
        Ok(String::from_utf8_lossy(&self.inode(link).read_link().await?).into_owned())
    }

    async fn rmdir(&mut self, path: &str) -> Outcome<()> {
        let Entry { dir, name, .. } = self.entry(path, false).await?;
        Ok(self.inode(dir).remove_dir(&name).await?)
    }

    async fn unlink(&mut self, path: &str) -> Outcome<()> {
        let Entry { dir, name, .. } = self.entry(path, false).await?;
        Ok(self.inode(dir).remove_file(&name).await?)
    }

    async fn rename(&mut self, old: &str, new: &str, no_replace: bool) -> Outcome<()> {
        let from = self.entry(old, false).await?;
        let to = self.entry(new, false).await?;
        let mode = if no_replace { RenameMode::NoReplace } else { RenameMode::Replace };
        self.inode(from.dir).rename(&from.name, to.dir, &to.name, mode).await?;
        Ok(())
    }

    async fn link(&mut self, old: &str, new: &str) -> Outcome<()> {
        let existing = self.find(old, false).await?.ino();
        let Entry { dir, name, .. } = self.entry(new, false).await?;
        self.inode(dir).create_link(&name, existing).await?;
        Ok(())
    }

    async fn symlink(&mut self, target: &str, path: &str) -> Outcome<()> {
        let Entry { dir, name, .. } = self.entry(path, false).await?;
        self.inode(dir).create_symlink(&name, target.as_bytes()).await?;
        Ok(())
    }

    async fn chmod(&mut self, path: &str, mode: u32) -> Outcome<()> {
        self.change_path(path, permissions(mode)).await
    }

    async fn chmod_handle(&mut self, handle: &mut CachedHandle, mode: u32) -> Outcome<()> {
        self.change(handle.ino, permissions(mode)).await
    }

    async fn chown_handle(&mut self, handle: &mut CachedHandle) -> Outcome<()> {
        let found = self.inode(handle.ino).metadata().await?.value;
        let owner = AttributeChanges { uid: Some(found.uid()), gid: Some(found.gid()), ..AttributeChanges::default() };
        self.change(handle.ino, owner).await
    }

    async fn touch(&mut self, path: &str) -> Outcome<()> {
        self.change_path(path, times_now()).await
    }

    async fn touch_handle(&mut self, handle: &mut CachedHandle) -> Outcome<()> {
        self.change(handle.ino, times_now()).await
    }
}
