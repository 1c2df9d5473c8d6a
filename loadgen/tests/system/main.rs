//! Tests of traces and reports that need no cluster.
//!
//! This target also makes cargo build the program for the tests in `testing/system`.

mod compare;
mod content;
mod parse;
