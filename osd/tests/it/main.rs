//! A mon and OSDs in one process, through gRPC, and single parts of an OSD.

#[cfg(feature = "s3")]
mod bucket;
mod cluster;
mod damage;
#[cfg(feature = "s3")]
mod environment;
mod faults;
mod fetch;
mod full;
mod hostile;
mod links;
mod losses;
mod lost_pages;
mod objects;
mod program;
mod records;
mod replication;
mod space;
mod surplus;
mod sync_pacer;
mod vintages;
