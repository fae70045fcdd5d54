//! Tests of the transport on real sockets.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod common;
mod descriptors;
mod endings;
mod lane;
mod leaks;
mod memory;
mod sockets;
mod workers;
