//! The further records that the decision about one pin or one file needs.

use std::collections::VecDeque;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::Error;

use super::Page;
use super::pins::PinUse;
use super::versions::FileStates;
use crate::features::excerpt::Scan;
use crate::store::records::Key;

/// The first page of a pin's range is short, because one of the first inodes usually has the origin.
const FIRST_PIN_PAGE_RECORDS: u32 = 4;
const PAGE_RECORDS: u32 = 256;

/// The subject of a probe, with the facts that its records have shown so far.
#[derive(Debug)]
pub(super) enum Finding {
    Pin(PinUse),
    File(FileStates),
}

/// A reader of the living, the saved and the earlier states of inodes, in this order. A state only moves to a later one
/// of these ranges, so the probe misses none while ranks change the inodes.
#[derive(Debug)]
pub struct Probe {
    scans: VecDeque<Scan>,
    pub(super) finding: Finding,
}

impl Probe {
    pub(super) fn new(finding: Finding) -> Self {
        let (first, count, limit) = match &finding {
            Finding::Pin(usage) if usage.origins.is_some() => (usage.pin.first, usage.pin.count, PAGE_RECORDS),
            Finding::Pin(usage) => (usage.pin.first, usage.pin.count, FIRST_PIN_PAGE_RECORDS),
            Finding::File(states) => (states.ino, 1, PAGE_RECORDS),
        };
        let scans = Key::states_of(first, count).map(|(start, end)| Scan { shard: first.shard(), start, end, limit });
        Self { scans: scans.into(), finding }
    }

    /// Returns the page to read next, or `None` if the probe knows enough.
    pub fn next_scan(&self) -> Option<Scan> {
        self.scans.front().cloned()
    }

    /// Takes the answer to [`Self::next_scan`], with the start of the page after it. `map` is the map of the pass.
    ///
    /// Errors: a record cannot be read. It may need the pin or the content, so the work for the page must be dropped.
    pub fn take(&mut self, map: &ClusterMap, page: Page, next: Option<Bytes>) -> Result<(), Error> {
        let Some(scan) = self.scans.front().cloned() else { return Ok(()) };
        for (key, value) in page {
            let Some(key) = Key::decode(scan.shard, &key) else { continue };
            match &mut self.finding {
                Finding::File(states) => states.note(map, &key, &value)?,
                Finding::Pin(usage) => {
                    usage.note(map, &key, &value)?;
                    if usage.knows_enough() {
                        self.scans.clear();
                        return Ok(());
                    }
                }
            }
        }
        match next {
            Some(start) => self.scans[0] = Scan { start, limit: PAGE_RECORDS, ..scan },
            None => drop(self.scans.pop_front()),
        }
        Ok(())
    }
}
