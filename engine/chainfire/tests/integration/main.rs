//! Tests of `RaftNode` with real sockets and disks, and of a `chainfire` cluster under `kill -9`.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod adapter;
mod directories;
#[cfg(feature = "server")]
mod kill;
mod nodes;
mod ports;
mod same_log;
#[path = "../support/mod.rs"]
mod support;
