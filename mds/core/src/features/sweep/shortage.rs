//! The part of the trash that ends early when space is low (R100).

use std::time::Duration;

use pando_cluster_map::{ClusterMap, LOW_SPACE_DIVISOR};
use pando_proto::{OsdId, mon};

/// A shortage first drops this part of the trash. Each further round doubles the part.
const FIRST_DROP_DIVISOR: u64 = 16;
/// The time after which an OSD has freed the space of deleted records (I9).
const FREEING_TIME: Duration = Duration::from_secs(60);
/// The time between two rounds while writers get ENOSPC.
const FULL_PAUSE: Duration = Duration::from_secs(15);

/// The space of the fullest disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    /// No disk is short of space.
    Enough,
    /// The disk can take so many bytes.
    Low(u64),
    /// A placement group refuses writes.
    Full,
}

impl Space {
    /// Takes the reports of the OSDs. Only those that keep data on their disks count.
    pub fn of(map: &ClusterMap, osds: &[mon::Osd]) -> Self {
        let is_low = |osd: &&mon::Osd| {
            let id = OsdId(osd.id);
            // An OSD without a report has no bytes of either kind, so it is not low.
            osd.writable_bytes < osd.held_bytes / LOW_SPACE_DIVISOR
                && map.osds.get(&id).is_some_and(|osd| osd.up && !osd.draining)
                && map.pgs.values().any(|pg| !pg.is_shared && pg.members.contains(&id))
        };
        osds.iter().filter(is_low).map(|osd| osd.writable_bytes).min().map_or(Self::Enough, Self::Low)
    }
}

/// The last round of the present shortage: its time, the space at that time, and its divisor.
#[derive(Debug, Default)]
pub(super) struct Shortage(Option<(Duration, Space, u64)>);

impl Shortage {
    pub fn is_present(&self) -> bool {
        self.0.is_some()
    }

    /// Takes the present space. Returns the divisor for the part to drop, if a round is due. A round waits for the space
    /// of the last one, unless writers have taken half of the rest meanwhile.
    pub fn note(&mut self, space: Space, now: Duration) -> Option<u64> {
        let divisor = match (self.0, space) {
            (_, Space::Enough) => {
                self.0 = None;
                return None;
            }
            (None, _) => FIRST_DROP_DIVISOR,
            (Some((time, before, divisor)), _) => {
                let pause = match (before, space) {
                    (Space::Low(before), Space::Low(left)) if left < before / 2 => Duration::ZERO,
                    (Space::Low(_), Space::Full) => Duration::ZERO,
                    (_, Space::Full) => FULL_PAUSE,
                    _ => FREEING_TIME,
                };
                (now >= time + pause).then_some(divisor.div_ceil(2))?
            }
        };
        self.0 = Some((now, space, divisor));
        Some(divisor)
    }
}

#[cfg(test)]
mod tests {
    use super::Space::{Enough, Full, Low};
    use super::*;

    #[test]
    fn r100_a_round_waits_for_the_space_of_the_last_one_unless_the_shortage_grows() {
        let mut shortage = Shortage::default();
        let looks = [
            (0, Low(100), Some(16)),
            (3, Low(90), None),
            (60, Low(90), Some(8)),
            (63, Low(40), Some(4)),
            (66, Full, Some(2)),
            (69, Full, None),
            (81, Full, Some(1)),
            (84, Enough, None),
            (87, Low(100), Some(16)),
        ];
        for (seconds, space, divisor) in looks {
            assert_eq!(shortage.note(space, Duration::from_secs(seconds)), divisor, "{seconds}");
        }
    }
}
