//! Tests of whole nodes through the public API, with real sockets and disks.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod operations;
mod placement;
mod processes;
mod requests;
mod storage;
mod storage_check;
