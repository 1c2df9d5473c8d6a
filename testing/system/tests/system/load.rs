//! Tests of `loadgen`, and of clusters under its workloads.

mod cold;
mod crash;
mod data;
mod faulty;
mod grow;
mod inline_limit;
mod interrupted;
mod lost_mons;
mod pando;
mod posts;
mod ranks;
mod replay;
mod sharing;
pub mod stores;
mod torture;
mod usage;
mod yardstick;
