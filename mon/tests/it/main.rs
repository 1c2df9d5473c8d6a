//! Tests of mons, over TCP on free ports of this machine and on a simulated network.

mod activity;
mod forged_messages;
mod group;
mod large_map;
mod leases;
mod members;
mod old_programs;
mod refusals;
mod simulated;
mod simulated_moves;
mod single;
mod subtrees;
mod support;
mod watch;
