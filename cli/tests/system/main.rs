//! Tests of the command and its documents that need no cluster.
//!
//! This target also makes cargo build the program for the tests in `testing/system`.

mod completion;
mod documents;
