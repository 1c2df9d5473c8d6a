//! Tests of a rank with pools in memory. The clients use its real streams.

mod cache;
mod commits;
mod data;
mod fake;
mod floor;
mod full;
mod harness;
mod jobs;
mod keepalives;
mod merges;
mod moves;
mod once;
mod prepare;
mod quotas;
mod records;
mod snapshots;
mod splits;
mod takeover;
