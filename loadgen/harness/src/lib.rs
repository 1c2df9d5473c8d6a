//! Parts that the workloads of `loadgen` and the torture test have in common.
//!
//! | module | job |
//! |---|---|
//! | [`target`], [`network`], [`tree`] | reach the file system under test, and change its subtrees |
//! | [`clients`], [`runtime`] | run many clients on a few threads |
//! | [`content`], [`random`] | derive the bytes of files, and all choices, from a seed |
//! | [`measure`], [`report`], [`output`] | record latencies, and print or write the results |
//! | [`leftovers`] | removes processes, mounts and directories, also after a signal |
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

pub mod clients;
pub mod content;
pub mod leftovers;
pub mod measure;
pub mod network;
pub mod output;
pub mod random;
pub mod report;
pub mod runtime;
pub mod target;
pub mod tree;
