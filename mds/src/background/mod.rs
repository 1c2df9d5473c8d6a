//! Background jobs of a rank: their driver, their status, and their way through all shards.
//!
//! | file | contents |
//! |---|---|
//! | `driver` | the loop of passes and rests, for the jobs that the owner of the root subtree runs |
//! | `board` | the last whole pass and the last error of each job, for `pando status` and the metrics |
//! | `shards` | the loop over the pages of a range in all shards |
//!
//! [`Pacer`](pando_mds_core::Pacer) has the rests of all jobs. The counting and the relief belong to one subtree, so its
//! actor starts their passes.

mod board;
mod driver;
mod shards;

pub(crate) use self::board::{Job, JobBoard, JobStatus};
pub(crate) use self::driver::{ClusterJob, drive, root_epoch};
pub(crate) use self::shards::{for_each_page, within_page_time};
