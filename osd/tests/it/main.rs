//! A mon and OSDs in one process, through gRPC.

mod cluster;
mod damage;
mod faults;
mod full;
mod hostile;
mod losses;
mod objects;
mod records;
mod replication;
#[path = "../engine/snapshot.rs"]
mod snapshot;
