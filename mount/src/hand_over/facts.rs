//! The note about the mount itself (R138).

use std::time::Duration;

use pando_notes::{Kind, Note, Notes};
use rustix::time::{ClockId, clock_gettime};

/// The words of the note. New ones go to the end.
#[derive(Clone, Copy)]
pub enum Fact {
    /// The minor version and the capabilities in the kernel's `INIT`.
    KernelVersion,
    Capabilities,
    /// The minor number of the file system. The major one is 0.
    DeviceNumber,
    /// The number of the mounted directory.
    Top,
    HasAcls,
    ShowsOneSnapshot,
    NoSuid,
    NoDev,
    /// The kernel has stopped its opens (R135).
    LacksOpens,
    /// The id of the last request, which is even, plus 1 for a lookup.
    LastRequest,
    /// The [`time_since_boot`] of the last request or answer, in nanoseconds.
    LastActivity,
}

const COUNT: usize = Fact::LastActivity as usize + 1;

/// Returns the clock by which the kernel counts the start of a process.
pub fn time_since_boot() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    Duration::new(time.tv_sec.cast_unsigned(), time.tv_nsec as u32)
}

/// See the [module](self).
#[derive(Default)]
pub struct Facts(Note);

impl Facts {
    pub fn new(notes: &Notes) -> Self {
        Self(notes.add(Kind::Mount, &[0; COUNT]))
    }

    pub fn inherit(notes: &Notes) -> Option<Self> {
        notes.inherited(Kind::Mount).pop().map(|found| Self(found.keep()))
    }

    pub fn get(&self, fact: Fact) -> u64 {
        self.0.get(fact as usize)
    }

    pub fn holds(&self, fact: Fact) -> bool {
        self.get(fact) != 0
    }

    pub fn set(&self, fact: Fact, value: impl Into<u64>) {
        self.0.set(fact as usize, value.into());
    }

    pub fn note_activity(&self) {
        self.set(Fact::LastActivity, time_since_boot().as_nanos() as u64);
    }

    pub fn last_activity(&self) -> Duration {
        Duration::from_nanos(self.get(Fact::LastActivity))
    }

    /// Returns the device number as the table of mounts shows it.
    pub fn device(&self) -> String {
        format!("0:{}", self.get(Fact::DeviceNumber))
    }
}
