//! The listings of whole trees for jobs, with their hard links (R157, R158).

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::operation::Op;
use pando_proto::mds::*;
use pando_proto::{Errno, Error};

use super::Forest;
use super::reads::text;
use crate::model::{Id, Model};
use crate::random::caller;

/// The entries in one answer. The trees of the tests are small.
const MAX_ENTRIES: u64 = 4;

impl Forest {
    fn list_part(&mut self, number: u32, path: &str, request: ListTreeRequest) -> Result<ListTreeResponse, Error> {
        let (subtree, target) = self.way_into(number, true, path);
        let op = Op::ListTree(ListTreeRequest { target: Some(target), ..request });
        // This call brings the root into the cache.
        let _ = self.follow(
            1,
            0,
            Op::Stat(StatRequest { target: op_target(&op), ..Default::default() }),
            subtree,
            Vec::new(),
        );
        let map = Arc::clone(&self.at(subtree).map);
        let mut read = self.begin_read(subtree, op).ok_or_else(|| Error::posix(Errno::EACCES))?;
        let mut listing =
            self.read_pool(&map, |context| read.begin_listing(context, None))?.with_max_entries(MAX_ENTRIES);
        while !listing.is_done() {
            self.read_index(|excerpt, cache| listing.step(excerpt, &map, cache));
        }
        Ok(listing.into_answer())
    }

    /// Returns the entries below the top of a snapshot, by their paths.
    fn list_tree(&mut self, number: u32, uid: u32) -> Result<BTreeMap<String, TreeEntry>, Error> {
        let caller = caller(uid).map(|caller| Caller { overrides_own_modes: true, ..caller });
        let mut found = BTreeMap::new();
        let mut rests = vec![(String::new(), Bytes::new())];
        while let Some((path, after)) = rests.pop() {
            let request =
                ListTreeRequest { caller: caller.clone(), after, takes_ownership: uid != 0, ..Default::default() };
            let answer = self.list_part(number, &path, request)?;
            assert!(answer.entries.len() as u64 <= 1 + MAX_ENTRIES, "I8");
            let mut paths = vec![path];
            for entry in answer.entries.into_iter().skip(1) {
                let path = format!("{}/{}", paths[entry.parent as usize], text(&entry.name));
                paths.push(path.trim_start_matches('/').to_owned());
                assert!(found.insert(paths[paths.len() - 1].clone(), entry).is_none(), "R157: {path} comes twice");
            }
            rests.extend(answer.rests.into_iter().map(|rest| (paths[rest.position as usize].clone(), rest.after)));
        }
        Ok(found)
    }

    /// Compares the listings of the open snapshots with the model, for root and for users who take the tree over.
    pub fn check_listings(&mut self) {
        for number in self.open_snapshots() {
            let model = Rc::clone(&self.snapshots.taken[&number].model);
            for uid in 0..3 {
                match self.list_tree(number, uid) {
                    Ok(found) => check_listing(&found, &model, uid),
                    Err(error) => assert!(uid != 0 && error.errno == Errno::EACCES, "{error}"),
                }
            }
        }
    }
}

fn op_target(op: &Op) -> Option<Target> {
    Operation { op: Some(op.clone()) }.targets()[0].cloned()
}

fn check_listing(found: &BTreeMap<String, TreeEntry>, model: &Model, uid: u32) {
    let mut expected = BTreeMap::<String, Id>::new();
    for (path, id) in model.paths_below(model.top.unwrap()).into_iter().skip(1) {
        let has_parent = path.rsplit_once('/').is_none_or(|(parent, _)| expected.contains_key(parent));
        if has_parent && (uid == 0 || model.may_take_over(uid, id)) {
            expected.insert(path, id);
        }
    }
    assert_eq!(Vec::from_iter(found.keys()), Vec::from_iter(expected.keys()), "R157: user {uid}");
    let mut groups = Vec::new();
    for ((path, entry), id) in found.iter().zip(expected.into_values()) {
        let node = model.node(id);
        assert_eq!((entry.kind(), entry.mtime), (node.kind, node.mtime), "{path}");
        // A directory whose tree was replaced shows the ctime of the new tree's top.
        assert!(entry.ctime == node.ctime || model.is_dir(id) && entry.ctime < node.ctime, "{path}");
        assert_eq!(entry.uid, if uid == 0 { node.uid } else { uid }, "{path}");
        assert!(uid != 0 || entry.mode == node.mode, "{path}");
        assert!(node.kind != FileKind::File || entry.size == node.data.len() as u64, "{path}");
        assert_eq!(entry.link_salt.is_some(), node.was_linked || !model.is_dir(id) && node.nlink > 1, "{path}");
        if let Some(salt) = entry.link_salt {
            groups.push((
                path,
                (entry.number, salt, entry.ctime),
                (node.first_source.unwrap_or(id), node.link_salt, node.ctime),
            ));
        }
    }
    for (path, listed, modelled) in &groups {
        for (other_path, other_listed, other_modelled) in &groups {
            assert_eq!(listed == other_listed, modelled == other_modelled, "R158: {path} and {other_path}");
        }
    }
}
