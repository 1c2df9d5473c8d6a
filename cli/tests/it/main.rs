//! Tests of single parts of the command, without a cluster.

mod admin;
mod arguments;
mod backup;
mod bench;
mod failures;
mod help;
mod joins;
mod local_files;
mod mount_options;
mod output;
mod paths;
mod reference;
mod run;
mod session;
mod top;
mod tree_copy;
