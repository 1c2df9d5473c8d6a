//! The integration tests of loadgen.

mod data;
mod faulty;

mod compare;
mod content;
mod crash;
mod inline_limit;
mod interrupted;
mod lost_mons;
mod pando;
mod parse;
mod ranks;
mod replay;
mod sharing;
mod stores;
mod torture;
mod usage;
mod yardstick;
