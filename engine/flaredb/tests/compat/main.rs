//! Compatibility with the releases. See `engine/docs/COMPATIBILITY.md`.

#![expect(clippy::unwrap_used, reason = "test code")]

mod commands;
#[path = "../common/mod.rs"]
mod common;
mod data;
mod reference;
#[path = "../support/mod.rs"]
mod support;
