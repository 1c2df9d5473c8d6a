//! The way of the last bodies out of a shared page, so that the page can be freed (R162).

use bytes::Bytes;

use super::segments::push_range;
use super::shared_pages::SharedPage;
use super::stub::Stub;
use super::{Allocator, BodyPlan, FreedPages, Segments};
use crate::fjall::sealed::SealedChange;
use crate::format::Space;
use crate::{EngineError, Result};

/// The pages of one list.
pub struct Evacuation {
    list_key: Bytes,
    pages: Vec<(u64, Result<SharedPage>)>,
}

/// Returns the changes that move the remaining pieces of a page into the tree.
fn moves_out_of(
    address: u64,
    page: SharedPage,
    stored: impl Fn(&[u8]) -> Result<Option<Bytes>>,
) -> Result<Vec<SealedChange>> {
    let mut moves = Vec::new();
    for key in page.keys {
        let stub = stored(&key)?.and_then(|value| Stub::decode(&key, &value));
        if let Some(stub) = stub.filter(|stub| stub.shared_page() == Some(address)) {
            let value = Some(stub.without_piece(&page.bytes).encode(&key));
            moves.push(SealedChange { space: Space::Records, key, value });
        }
    }
    Ok(moves)
}

impl Evacuation {
    /// Reads the pages. That needs no lock, because they never change, and only the caller's thread frees them.
    /// A page that is freed, lost or damaged leaves the list.
    pub fn read(list: &FreedPages, segments: &Segments) -> Self {
        let read = |address| Some((address, SharedPage::read(segments, address).transpose()?));
        Self { list_key: list.key.clone(), pages: list.addresses().filter_map(read).collect() }
    }

    /// Plans a batch that moves at most `room` bytes into the tree, and frees the pages that are empty then. The others
    /// stay on the list. `stored` returns the present value of a key in the tree.
    ///
    /// # Errors
    /// All pages would stay: [`EngineError::Full`], or the error of a read.
    pub fn plan(
        self,
        allocator: Allocator,
        mut room: u64,
        stored: impl Fn(&[u8]) -> Result<Option<Bytes>>,
    ) -> Result<BodyPlan> {
        let mut changes = vec![SealedChange { space: Space::Blocks, key: self.list_key.clone(), value: None }];
        let mut freed = Vec::new();
        let mut staying = Vec::new();
        let mut failure = None;
        for (address, page) in self.pages {
            let moves = page.and_then(|page| moves_out_of(address, page, &stored)).and_then(|moves| {
                let bytes = moves.iter().flat_map(|change| &change.value).map(|value| value.len() as u64).sum();
                room = room.checked_sub(bytes).ok_or(EngineError::Full)?;
                Ok(moves)
            });
            match moves {
                Ok(moves) => {
                    changes.extend(moves);
                    push_range(&mut freed, address..address + 1);
                }
                Err(error) => {
                    staying.push(address);
                    failure = Some(error);
                }
            }
        }
        if freed.is_empty()
            && let Some(error) = failure
        {
            return Err(error);
        }
        let mut plan = BodyPlan::of(changes, allocator);
        let lists = plan.allocator.list_left_pages(&staying);
        Ok(plan.account(allocator, &freed, lists))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use pando_osd_core::keys;
    use pando_proto::{PgId, ShardId};

    use super::*;
    use crate::fjall::extents::keys::KeyKind;
    use crate::format;

    /// Plans the evacuation of pages with three bodies each, of which only one body is left. Returns for each new list
    /// whether its pages are still shared, and their number.
    fn plan_with_one_survivor(pages: usize, room: u64) -> Result<Vec<(bool, usize)>, EngineError> {
        let body = |number: u8| {
            let key = format::record_key(PgId::default(), &keys::record(ShardId(0), &[keys::BODY, number]));
            let value = Some(format::seal(Space::Records, &key, &[number; 1300]));
            SealedChange { space: Space::Records, key: key.into(), value }
        };
        let bodies = Vec::from_iter((0..3 * pages as u8).map(body));
        let allocator = Allocator::unused(KeyKind::BodyAllocator, 7, 0);
        let written = BodyPlan::new(&Vec::from_iter(&bodies), allocator, false, |_| Ok(None));
        assert_eq!(written.pages.len(), pages);
        let tree = BTreeMap::from([(&written.changes[0].key[..], written.changes[0].value.clone().unwrap())]);
        let keys = Vec::from_iter(bodies.iter().map(|body| body.key.clone()));
        let page =
            |(address, bytes): &(u64, Bytes)| (*address, Ok(SharedPage { bytes: bytes.clone(), keys: keys.clone() }));
        let evacuation = Evacuation { list_key: "list".into(), pages: written.pages.iter().map(page).collect() };
        let plan = evacuation.plan(written.allocator, room, |key| Ok(tree.get(key).cloned()))?;
        Ok(FreedPages::among(plan.changes.iter()).map(|list| (list.are_shared(), list.addresses().count())).collect())
    }

    #[test]
    fn r162_a_body_without_room_holds_back_only_its_own_page() {
        assert_eq!(plan_with_one_survivor(5, 2000), Ok(vec![(false, 5)]));
        assert_eq!(plan_with_one_survivor(5, 1000), Ok(vec![(true, 1), (false, 4)]));
        assert_eq!(plan_with_one_survivor(1, 1000), Err(EngineError::Full));
    }
}
