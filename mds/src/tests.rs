//! Tests of the tasks that run beside the actors. Each one compares the calls to other processes, under a paused clock.

mod changer;
mod cutter;
mod pages;
pub(crate) mod recorder;
mod unshare;
