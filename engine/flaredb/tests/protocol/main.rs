//! Tests of the Redis protocol and commands, against a server in the test's own process.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod basics;
mod client_disconnect;
mod client_endpoint;
mod client_throttling;
#[path = "../common/mod.rs"]
mod common;
mod cross_slot;
mod edge_cases;
mod hot_path;
mod immediate_reads;
mod long_values;
mod pipeline_order;
mod rdb;
mod scans;
mod stale_reads;
mod statistics;
mod transactions;
mod watch;
