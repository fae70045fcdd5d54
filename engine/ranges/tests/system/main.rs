//! Tests of whole nodes through the public API, with real sockets and disks.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod aborts;
mod clocks;
mod damage;
mod descriptors;
mod evaluation;
mod heap;
mod ids;
mod modes;
mod nesting;
mod operations;
mod outboxes;
mod placement;
mod processes;
mod rejoining;
#[path = "../fixtures/relays.rs"]
mod relays;
mod releases;
mod requests;
mod scans;
mod slow_queries;
mod snapshots;
mod space;
mod storage;
mod storage_check;
mod threads;
mod transactions;
#[path = "../fixtures/trees.rs"]
mod trees;
mod types;
mod watches;
