//! Searches for planted bugs.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod plants;
#[path = "../integration/seeds.rs"]
mod seeds;
