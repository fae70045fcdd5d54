//! Compatibility with the releases. See `engine/docs/COMPATIBILITY.md`.

#![expect(clippy::unwrap_used, reason = "test code")]

mod commands;
#[path = "../common/mod.rs"]
mod common;
mod data;
mod interface;
mod many_groups;
#[path = "../../../tests/release/mod.rs"]
mod release;
#[path = "../support/mod.rs"]
mod support;
mod upgrade;
