//! Fake pools, mons and ranks in memory. They keep the rules of the real ones (R2), and tests control their answers.

mod mons;
mod objects;
mod peers;
mod records;

use pando_mds::backends::Io;
use pando_proto::{Error, Reason};

pub use self::mons::FakeMons;
pub use self::objects::FakeObjects;
pub use self::peers::FakePeers;
pub use self::records::{FakeRecords, Gate};

/// Returns the error of a method that these tests do not expect.
fn unexpected_call<T: 'static>() -> Io<T> {
    Box::pin(async { Err(Error::new(Reason::InvalidRequest, "there is one subtree only")) })
}
