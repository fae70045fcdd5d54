//! Tests of the WAL that need root or a certain file system.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

#[path = "../common/mod.rs"]
mod common;
mod file_systems;
mod full;
