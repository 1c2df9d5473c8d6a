//! Contents in objects: spills, the writes of a client, and its reads.

use bytes::Bytes;
use pando_mds_core::SpillContent;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::{Errno, Ino, SubtreeId};

use super::{Forest, commit};
use crate::rig::at;

impl Forest {
    /// Moves an inline body, or shared objects, to objects of the file (R24).
    pub(super) fn spill(&mut self, subtree: SubtreeId, ino: Ino, waiter: u64) {
        if self.at(subtree).ns.is_blocked(ino) {
            return self.unblock(subtree, ino);
        }
        let context = self.context(subtree, 0);
        let Ok((intent, content)) = self.at(subtree).ns.begin_spill(ino, 0, &context) else {
            let fetch = self.at(subtree).ns.fetch_for_body(ino);
            return self.fetch(subtree, &[fetch], Some(waiter));
        };
        let inode = intent.inodes().find_map(|(_, inode)| inode).unwrap().clone();
        commit(self.at(subtree), intent);
        self.flush(subtree);
        let bytes = match content {
            SpillContent::Body(body) => body.to_vec(),
            SpillContent::Objects(shared) => {
                self.objects.read(ino, inode.max_size, &Placement { shared: Some(shared), ..Placement::default() })
            }
        };
        assert!(self.objects.write_range(ino, inode.spill_generation, 0, &bytes));
        let finish = self.at(subtree).ns.finish_spill(ino).unwrap();
        commit(self.at(subtree), finish);
    }

    /// Returns the content of a file, from the answer to a read.
    pub fn content(&mut self, attr: &Attr, placement: Option<Placement>, body: Option<&Bytes>) -> Vec<u8> {
        if let Some(body) = body {
            return body.to_vec();
        }
        // The answer has waited for the batches that it reveals, and for their truncations.
        let placement = placement.unwrap();
        if placement.shared.is_none() {
            self.flush_all();
        }
        assert_eq!(placement.home(), DataHome::Objects);
        self.objects.read(Ino(attr.ino), attr.size, &placement)
    }

    /// Returns the answer to a stat by root.
    pub fn stat(&mut self, path: &str) -> Option<StatResponse> {
        match self.run(1, 0, Op::Stat(StatRequest { caller: None, target: at(path), follow: true })) {
            Ok(Reply::Stat(reply)) => Some(reply),
            _ => None,
        }
    }

    /// Writes through a handle as a client does, and in the model.
    pub fn write_at(&mut self, (client, handle): (u64, u64), offset: usize, data: &[u8]) {
        let write = |handle, ino| {
            let data = Bytes::copy_from_slice(data);
            Op::Write(WriteRequest { handle, ino, offset: offset as u64, data, ..Default::default() })
        };
        let reply = match self.run_held(client, handle, write) {
            Ok(Reply::Write(reply)) => reply,
            Err(error) if error.errno == Errno::EDQUOT && self.has_quota() => return,
            other => {
                let expected = self.model.write_at(self.now, (client, handle), offset, data);
                return assert_eq!(other.map(drop).map_err(|error| error.errno), expected);
            }
        };
        let id = self.model.handles[&(client, handle)].id;
        let mut attr = reply.attr.unwrap();
        let mut length = data.len();
        if !reply.written {
            // The grant (R23) and the version (R105) are durable before the client writes.
            self.flush_all();
            let Placement { generation, truncate_seq, shared, .. } = reply.placement.unwrap();
            assert!(shared.is_none() && self.objects.write_range(Ino(attr.ino), generation, offset as u64, data));
            let size = (offset + length) as u64;
            let report = SizeReport { size, truncate_seq, mtime: self.now, written: length as u64, is_one_range: true };
            let report = |handle, ino| Op::ReportSize(ReportSizeRequest { handle, ino, report: Some(report) });
            match self.run_held(client, handle, report) {
                // R60: a truncation has voided the report.
                Ok(Reply::ReportSize(reply)) if reply.placement.unwrap().truncate_seq != truncate_seq => {
                    self.write_within_size(id, offset, data);
                    return self.write_at((client, handle), offset, data);
                }
                Ok(Reply::ReportSize(reply)) => attr = reply.attr.unwrap(),
                // R97: the bytes within the size stay.
                Err(error) if error.errno == Errno::EDQUOT && self.has_quota() => length = 0,
                other => panic!("{other:?}"),
            }
        }
        self.write_within_size(id, offset, data);
        if length > 0 {
            self.model.write_at(self.now, (client, handle), offset, data).unwrap();
        }
        // A handle that was reclaimed does not count as opened by root, so the setuid bits are not predictable.
        let node = self.model.edit(id);
        node.mode = node.mode & !0o6000 | attr.mode & 0o6000;
    }

    fn write_within_size(&mut self, id: u64, offset: usize, data: &[u8]) {
        self.model.edit(id).data.iter_mut().skip(offset).zip(data).for_each(|(old, new)| *old = *new);
        self.model.written(self.now, true, id);
    }

    /// Moves the body of a file out of a crowded shard (R83).
    pub fn move_body(&mut self, path: &str) {
        let Some(found) = self.stat(path) else { return };
        let subtree = self.client.last;
        let crowded = self.at(subtree).ns.placement().crowded.clone();
        self.run_own(subtree, |ns, context| ns.move_body(Ino(found.attr.unwrap().ino), &crowded, context));
    }
}
