//! Searches for planted bugs, regression seeds, and runs that combine several flags.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod combinations;
mod plants;
mod regressions;
#[path = "../integration/seeds.rs"]
mod seeds;
