//! Tests of the namespace with a simple shell and a store in memory.

mod acls;
mod between;
mod budget;
mod cache_policy;
mod cache_traces;
mod copies;
mod counters;
mod forest;
mod grants;
mod hostile;
mod inline_limits;
mod inodes;
mod links;
mod model;
mod names;
mod object_writers;
mod open_files;
mod permissions;
mod placement;
mod races;
mod random;
mod rig;
mod sizes;
mod small_writes;
mod subtrees;
