//! Opens, reads and writes files.

use pando_proto::Errno;
use pando_proto::mds::FileKind;

use super::{Id, Model, Open, Res, Spot};

impl Model {
    /// Returns the file to write. With `create`, a missing file is created.
    fn target(&mut self, now: i64, uid: u32, path: &str, create: bool, exclusive: bool, mode: u32) -> Res<(Id, bool)> {
        match self.walk_with(uid, path, !(create && exclusive), !create)? {
            Spot::Name { slash: true, .. } if create => Err(Errno::EISDIR),
            Spot::Name { dir, name, found: None, .. } if create => {
                Ok((self.make(now, uid, dir, &name, FileKind::File, mode)?, true))
            }
            Spot::Name { found: None, .. } => Err(Errno::ENOENT),
            _ if create && exclusive => Err(Errno::EEXIST),
            Spot::Name { found: Some(id), slash, .. } => {
                if slash && !self.is_dir(id) {
                    Err(Errno::ENOTDIR)
                } else {
                    Ok((id, false))
                }
            }
            Spot::Node(id, _) => Ok((id, false)),
        }
    }

    pub fn written(&mut self, now: i64, root: bool, id: Id) {
        self.writes += 1;
        let last_write = self.writes;
        let node = self.edit(id);
        (node.mtime, node.ctime, node.last_write) = (now, now, last_write);
        node.digest.take_if(|_| node.kind != FileKind::Directory);
        if !root {
            node.mode &= !0o4000;
            if node.mode & 0o010 != 0 {
                node.mode &= !0o2000;
            }
        }
    }

    #[allow(clippy::too_many_arguments)]
    pub fn write_file(
        &mut self,
        now: i64,
        uid: u32,
        path: &str,
        (create, exclusive, truncate): (bool, bool, bool),
        data: &[u8],
        mode: u32,
        in_objects: impl Fn(Id) -> bool,
    ) -> Res<bool> {
        let (id, made) = self.target(now, uid, path, create, exclusive, mode)?;
        if made {
            self.edit(id).data = data.to_vec();
            return Ok(true);
        }
        if self.is_dir(id) {
            return Err(Errno::EISDIR);
        }
        if self.node(id).kind != FileKind::File {
            return Err(Errno::ELOOP);
        }
        self.check(uid, id, 2)?;
        if in_objects(id) {
            return Err(Errno::EFBIG);
        }
        let old = if truncate { Vec::new() } else { self.node(id).data.clone() };
        let mut new = data.to_vec();
        if old.len() > new.len() {
            new.extend_from_slice(&old[new.len()..]);
        }
        self.edit(id).data = new;
        self.written(now, uid == 0, id);
        Ok(false)
    }

    pub fn read_file(&self, uid: u32, path: &str) -> Res<Vec<u8>> {
        let id = self.find(uid, path, true)?;
        self.check(uid, id, 4)?;
        if self.is_dir(id) {
            return Err(Errno::EISDIR);
        }
        Ok(self.node(id).data.clone())
    }

    #[allow(clippy::too_many_arguments)]
    pub fn open(
        &mut self,
        now: i64,
        uid: u32,
        handle: (u64, u64),
        path: &str,
        (read, write, create, exclusive, truncate): (bool, bool, bool, bool, bool),
        mode: u32,
    ) -> Res<Id> {
        let (id, made) = self.target(now, uid, path, create, exclusive, mode)?;
        if !made {
            if self.is_dir(id) && (write || create) {
                return Err(Errno::EISDIR);
            }
            self.check(uid, id, if read { 4 } else { 0 } | if write { 2 } else { 0 })?;
            if truncate {
                self.edit(id).data.clear();
                self.written(now, uid == 0, id);
            }
        }
        self.handles.insert(handle, Open { id, read, write, root: uid == 0 });
        Ok(id)
    }

    pub fn close(&mut self, handle: (u64, u64)) -> Res<()> {
        let open = self.handles.remove(&handle).ok_or(Errno::EBADF)?;
        self.forget(open.id);
        Ok(())
    }

    pub fn close_all(&mut self, client: Option<u64>) {
        let handles: Vec<_> = self.handles.keys().copied().collect();
        for handle in handles {
            if client.is_none_or(|client| client == handle.0) {
                self.close(handle).unwrap();
            }
        }
    }

    pub fn write_at(&mut self, now: i64, handle: (u64, u64), offset: usize, data: &[u8]) -> Res<()> {
        let open = self.handles.get(&handle).cloned().ok_or(Errno::EBADF)?;
        if !open.write {
            return Err(Errno::EBADF);
        }
        let bytes = &mut self.edit(open.id).data;
        let end = offset + data.len();
        if bytes.len() < end {
            bytes.resize(end, 0);
        }
        bytes[offset..end].copy_from_slice(data);
        self.written(now, open.root, open.id);
        Ok(())
    }
}
