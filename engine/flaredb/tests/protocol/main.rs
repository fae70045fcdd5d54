//! Tests of the Redis protocol and commands, against a server in the test's own process.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

#[path = "../../../../net/tests/support/authority.rs"]
mod authority;
mod basics;
mod client_disconnect;
mod client_endpoint;
mod client_throttling;
mod client_tls;
#[path = "../common/mod.rs"]
mod common;
mod cross_slot;
mod edge_cases;
mod hot_path;
mod long_values;
mod one_node;
mod pipeline_order;
mod rdb;
mod redis_parity;
mod redis_server;
mod scans;
mod stale_reads;
mod statistics;
mod transactions;
mod watch;
