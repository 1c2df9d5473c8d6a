//! Installation of fetched records (R8).

use bytes::Bytes;
use pando_proto::mds::FileKind;
use pando_proto::{Error, Ino, is_file_name};

use super::names::Names;
use super::{Cache, Slot, names_of};
use crate::api::{Fetch, FetchToken, Fetched};
use crate::operation::interrupt::corrupt;
use crate::store::inode::{self, Dentry, Inode};
use crate::store::pool_io::{DerivedNames, Extent};
use crate::store::records::Key;
use std::sync::Arc;

impl Cache {
    pub fn begin_fetch(&mut self) -> FetchToken {
        let token = self.next_sequence();
        self.fetches.insert(token);
        FetchToken(token)
    }

    pub fn abandon_fetch(&mut self, token: FetchToken) {
        self.fetches.remove(&token.0);
        self.wasted_steps = 0;
    }

    /// Voids the fetches that are under way. Their operations fetch again.
    pub fn abandon_all_fetches(&mut self) {
        self.fetches.clear();
        self.wasted_steps = 0;
    }

    pub fn pin(&mut self, waiter: u64, fetch: &Fetch) {
        self.pins.pin(waiter, fetch);
    }

    pub fn unpin(&mut self, waiter: u64) {
        self.pins.unpin(waiter);
        self.wasted_steps = 0;
    }

    /// True if a record that changed at this time may be forgotten: no current fetch can have read an older state.
    pub(super) fn is_before_fetches(&self, changed: u64) -> bool {
        self.fetches.first().is_none_or(|oldest| changed < *oldest)
    }

    pub fn install(&mut self, token: FetchToken, fetched: Fetched) -> Result<(), Error> {
        // A fetch that is not registered protects nothing: newer state may have been evicted meanwhile.
        if !self.fetches.remove(&token.0) {
            return Ok(());
        }
        self.wasted_steps = 0;
        if self.was_transferred_since(token, &fetched) {
            return Ok(());
        }
        self.install_records(fetched)
    }

    fn install_records(&mut self, fetched: Fetched) -> Result<(), Error> {
        match fetched {
            Fetched::Derived(found) => found.map_or(Ok(()), |found| self.install_derived(*found)),
            Fetched::Record(Key::Inode(ino), value) => self.install_inode(ino, value),
            Fetched::Record(Key::Body(ino) | Key::MovedBody(_, ino) | Key::KeptBody { file: ino, .. }, value) => {
                self.install_body(ino, value)
            }
            Fetched::Record(Key::Dentry(dir, name), value) => {
                let value = value.map(|value| inode::decode_dentry(dir, &value)).transpose()?;
                self.update(dir, |node| names_of(node).install_one(&name, value));
                Ok(())
            }
            Fetched::Dentries { dir, after, entries, end } => {
                let entries = entries
                    .into_iter()
                    .map(|(name, value)| Ok((checked(dir, name)?, inode::decode_dentry(dir, &value)?)))
                    .collect::<Result<Vec<_>, Error>>()?;
                self.update(dir, |node| names_of(node).install_page(&after, &entries, end));
                Ok(())
            }
            Fetched::BackLinks { ino, after, links, end } => {
                let mark = |link: Bytes| (link, Dentry::new(ino, FileKind::File));
                let links: Vec<_> = links.into_iter().map(mark).collect();
                if links.iter().any(|(link, _)| link.len() <= 8) {
                    return Err(corrupt("back link", ino));
                }
                self.update(ino, |node| {
                    let known = node.links.get_or_insert_with(|| Box::new(Names::unknown()));
                    known.install_page(&after, &links, end);
                });
                Ok(())
            }
            // The cache does not hold other records.
            Fetched::Record(..) => Ok(()),
        }
    }

    /// Installs names from an index with their inodes, unless the range of the directory has ended meanwhile.
    fn install_derived(&mut self, found: DerivedNames) -> Result<(), Error> {
        let DerivedNames { dir, extent, entries, stored_until } = found;
        let has_changed = self.nodes.peek(dir).is_some_and(|node| match &node.inode {
            Slot::Present(inode) => inode::range_of(inode).is_none(),
            Slot::Absent => true,
            Slot::Unknown => false,
        });
        if has_changed {
            return Ok(());
        }
        let mut names = Vec::with_capacity(entries.len());
        for (ino, inode) in &entries {
            let dentry = Dentry { ino: *ino, kind: inode.kind(), stamp: inode.stamp };
            names.push((checked(dir, &inode.name[..])?, dentry));
        }
        self.update(dir, |node| match extent {
            Extent::One(name) => names_of(node).install_one(&name, names.first().map(|(_, dentry)| *dentry)),
            Extent::Page { after, end } => names_of(node).install_page(&after, &names, end),
        });
        for (ino, inode) in entries.into_iter().filter(|(_, inode)| inode.name > stored_until) {
            // Somebody has asked for the number before the directory had its range.
            if self.nodes.peek(ino).is_some_and(|node| matches!(node.inode, Slot::Absent)) {
                self.remove_node(ino);
            }
            if !self.knows_inode(ino) {
                // The index has the inode, so its return costs no bytes from the pool.
                self.install_slot(ino, Slot::Present(inode), 0);
            }
        }
        Ok(())
    }

    /// Applies changes that another cache has made to a directory: its new inode, and its names in order (R68).
    pub fn update_directory(&mut self, dir: Ino, inode: Inode, names: &[(Bytes, Option<Dentry>)]) {
        if self.peek_inode(dir).is_none() {
            return self.remove_inode(dir);
        }
        self.update(dir, |node| {
            // The names come first, because the old inode says whether the directory was empty.
            let known = names_of(node);
            for (name, dentry) in names {
                known.set_state(name, Some(*dentry));
            }
            node.inode = Slot::Present(Arc::new(inode));
        });
    }

    /// True if the inode was given to another subtree after the fetch began (R15).
    fn was_transferred_since(&mut self, token: FetchToken, fetched: &Fetched) -> bool {
        if self.transferred.is_empty() {
            return false;
        }
        let ino = match fetched {
            Fetched::Record(
                Key::Inode(ino) | Key::Body(ino) | Key::MovedBody(_, ino) | Key::KeptBody { file: ino, .. },
                _,
            )
            | Fetched::BackLinks { ino, .. } => *ino,
            _ => Ino(0),
        };
        let stale = self.transferred.get(&ino).is_some_and(|given| token.0 < *given);
        let oldest = self.fetches.first().copied();
        self.transferred.retain(|_, given| oldest.is_some_and(|oldest| oldest < *given));
        stale
    }

    fn knows_inode(&self, ino: Ino) -> bool {
        self.nodes.peek(ino).is_some_and(|node| !matches!(node.inode, Slot::Unknown))
    }

    fn install_inode(&mut self, ino: Ino, value: Option<Bytes>) -> Result<(), Error> {
        if self.knows_inode(ino) {
            return Ok(());
        }
        let bytes = value.as_ref().map_or(0, Bytes::len);
        let inode = match value {
            Some(value) => Slot::Present(Arc::new(inode::decode_inode(ino, &value)?)),
            None => Slot::Absent,
        };
        self.install_slot(ino, inode, bytes);
        Ok(())
    }

    /// Installs an inode whose record has so many bytes.
    fn install_slot(&mut self, ino: Ino, inode: Slot<Arc<Inode>>, bytes: usize) {
        if let Some(distance) = self.nodes.ghosts.distance(ino) {
            self.balance.inode_returned(distance, self.bodies.size().total(), self.budget);
            self.counters.inodes.count_returned(distance, bytes);
        }
        self.update(ino, |node| node.inode = inode);
    }

    fn install_body(&mut self, ino: Ino, value: Option<Bytes>) -> Result<(), Error> {
        if self.bodies.peek(ino).is_some_and(|body| !matches!(body.data, Slot::Unknown)) {
            return Ok(());
        }
        let bytes = value.as_ref().map_or(0, Bytes::len);
        let data = match value {
            Some(value) => Slot::Present(inode::decode_body(ino, &value)?.data),
            None => Slot::Absent,
        };
        if let Some(distance) = self.bodies.ghosts.distance(ino) {
            self.balance.body_returned(distance, self.budget);
            self.counters.bodies.count_returned(distance, bytes);
        }
        self.update_body(ino, |body| body.data = data);
        Ok(())
    }
}

fn checked<N: AsRef<[u8]>>(dir: Ino, name: N) -> Result<N, Error> {
    if is_file_name(name.as_ref()) { Ok(name) } else { Err(corrupt("dentry key", dir)) }
}
