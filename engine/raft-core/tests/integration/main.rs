//! Tests of the Raft core through its public API.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

#[path = "../common/mod.rs"]
mod common;
mod fuzz_corpus;
mod paper;
#[path = "../../fuzz/play/mod.rs"]
mod play;
mod properties;
mod rules;
mod simple;
mod transcripts;
