//! A mon and OSDs in one process, through gRPC.

#[cfg(feature = "s3")]
mod bucket;
mod cluster;
mod damage;
mod faults;
mod full;
mod hostile;
mod losses;
mod objects;
mod records;
mod replication;
mod surplus;
mod vintages;
