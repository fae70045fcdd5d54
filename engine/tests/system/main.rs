//! Tests of whole nodes through the public API, with real sockets and disks.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod catch_up;
mod cluster;
mod embedding;
mod fairness;
mod growth;
mod host_resources;
mod isolated;
mod log_sync;
mod malformed_input;
mod membership;
mod messaging;
mod offline_node;
mod snapshots;
mod stalls;
mod strangers;
#[path = "../support/mod.rs"]
mod support;
mod telemetry;
mod tls;
