//! mkdir(2).

use std::sync::Arc;

use pando_proto::mds::{DataHome, FileKind, MkdirRequest, MkdirResponse};

use super::create::{NewMode, create_inode, free_entry};
use crate::Namespace;
use crate::api::{Change, Context};
use crate::operation::interrupt::OpResult;
use crate::operation::permission::Credentials;
use crate::operation::view::View;
use crate::store::inode::{Inode, S_ISGID, S_ISUID, attr};

pub(crate) fn run(view: &mut View<'_>, request: &MkdirRequest) -> OpResult<MkdirResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let entry = free_entry(view, who, request.target.as_ref(), true)?;
    // As in Linux, the setuid bit is dropped, and setgid is inherited from the parent only.
    let mode = NewMode { mode: request.mode & !(S_ISUID | S_ISGID), umask: request.umask };
    let (ino, inode) = create_inode(view, who, &entry, FileKind::Directory, mode)?;
    let attr = attr(ino, &inode);
    view.ns.heat.traffic.note_new_directory(ino, view.ctx.client, inode.birth_time);
    view.put_new_dir(ino, Arc::new(inode));
    Ok(MkdirResponse { attr: Some(attr) })
}

impl Namespace {
    /// The record of the root directory, for a cluster that has none yet. Commit it before the first operation.
    pub fn create_root(&mut self, ctx: &Context) -> Option<Change> {
        let root = self.config.root;
        let (uid, gid) = self.config.root_owner;
        let inode = Inode {
            kind: FileKind::Directory as i32,
            mode: 0o755,
            uid,
            gid,
            nlink: 2,
            atime: ctx.now,
            mtime: ctx.now,
            ctime: ctx.now,
            birth_time: ctx.now,
            version: 1,
            parent: root.0,
            home: DataHome::Unspecified as i32,
            ..Inode::default()
        };
        let mut view = View::new(self, ctx);
        view.put_new_dir(root, Arc::new(inode));
        view.take_change()
    }
}
