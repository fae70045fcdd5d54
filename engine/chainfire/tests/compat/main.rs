//! Compatibility with the releases. See `engine/docs/COMPATIBILITY.md`.

#![cfg(feature = "server")]
#![expect(clippy::unwrap_used, clippy::expect_used, reason = "test code")]

mod data;
#[path = "../support/mod.rs"]
mod support;
mod upgrade;
