//! The tests of the program `range-store` that run before a release.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod history;
mod pods;
#[path = "../../src/bin/range-store/service.rs"]
mod service;
