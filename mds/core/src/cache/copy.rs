//! Import of records that the cache of another rank contained (R12).

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::Ino;

use super::names::Names;
use super::{Cache, Slot};
use crate::store::inode::{Dentry, Inode};

impl Cache {
    /// True if another record may be imported. After the first refusal, directories of the copy are no longer marked as
    /// complete.
    fn has_room(&mut self) -> bool {
        self.is_partial |= self.is_full();
        !self.is_partial
    }

    pub fn copy_inode(&mut self, ino: Ino, said: Slot<Arc<Inode>>) {
        let known = self.nodes.contains(ino);
        match said {
            Slot::Present(inode) if known || self.has_room() => {
                self.update(ino, |node| node.inode = Slot::Present(inode));
            }
            Slot::Present(_) => {}
            Slot::Absent => {
                self.remove_node(ino);
            }
            Slot::Unknown if known => {
                self.update(ino, |node| node.inode = Slot::Unknown);
                let bare = self.nodes.peek(ino).is_some_and(|node| node.names.is_none() && node.links.is_none());
                if bare {
                    self.remove_node(ino);
                }
            }
            Slot::Unknown => {}
        }
    }

    pub fn copy_body(&mut self, ino: Ino, said: Slot<Bytes>) {
        match said {
            Slot::Present(data) if self.bodies.contains(ino) || self.has_room() => {
                self.update_body(ino, |body| body.data = Slot::Present(data));
            }
            // An old one must not stay.
            Slot::Present(_) | Slot::Absent | Slot::Unknown => self.remove_body(ino),
        }
    }

    pub fn copy_names(&mut self, dir: Ino, entries: &[(Bytes, Dentry)], complete: bool) {
        if !self.has_room() {
            return;
        }
        self.update(dir, |node| {
            let names = node.names.get_or_insert_with(|| Box::new(Names::unknown()));
            for (name, dentry) in entries {
                names.install_one(name, Some(*dentry));
            }
            if complete {
                names.mark_complete();
            }
        });
    }

    pub fn copy_name(&mut self, dir: Ino, name: &[u8], said: Slot<Dentry>) {
        let known = self.nodes.peek(dir).is_some_and(|node| node.names.is_some());
        let value = match said {
            Slot::Unknown => None,
            Slot::Absent => Some(None),
            Slot::Present(dentry) => Some(Some(dentry)),
        };
        if known || value.is_some() && self.has_room() {
            self.update(dir, |node| {
                node.names.get_or_insert_with(|| Box::new(Names::unknown())).set_state(name, value);
            });
        }
    }
}
