//! Tests of many groups on simulated nodes, through the public API.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

#[path = "../common/mod.rs"]
mod common;
mod covered;
mod covered_ends;
mod groups;
mod lifecycle;
mod members;
mod overload;
mod random;
mod simple;
