//! Tests of `RaftNode` and the `chainfire` server, with real sockets, disks and processes.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod adapter;
mod directories;
mod nodes;
mod ports;
mod same_log;
#[cfg(feature = "server")]
mod server;
#[path = "../support/mod.rs"]
mod support;
