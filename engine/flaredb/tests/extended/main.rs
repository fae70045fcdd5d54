//! The tests of `flaredb` that run before a release: extreme sizes, heavy load, and the further
//! scenarios of faults and of other programs.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod bulk_reads;
mod bulk_traffic;
#[path = "../common/mod.rs"]
mod common;
mod consumer_groups;
mod counting;
mod cross_slot;
mod degraded;
mod file_systems;
mod floods;
mod hostile;
mod import;
mod job_backlog;
mod jobs;
mod kubernetes;
mod large_values;
mod large_writes;
mod long_replies;
mod many_groups;
mod memory;
mod output_limit;
mod overload;
mod page;
mod rdb;
mod read_leases;
mod reshard;
mod round_trip;
mod sentinel;
mod standalone_clients;
#[path = "../support/mod.rs"]
mod support;
mod transactions;
mod transfers;
mod upgrade;
