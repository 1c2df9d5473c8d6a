//! Mirrors between two clusters in this process.

mod promotion;
mod random;
mod rig;
mod traps;
