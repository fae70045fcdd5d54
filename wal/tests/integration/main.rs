//! Tests of the WAL on io_uring. The binaries `blocking` and `flush` repeat some of them.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod budget;
mod cold;
#[path = "../common/mod.rs"]
mod common;
mod crash;
mod damage;
mod fuzz_corpus;
mod growth;
mod inspect;
mod kill;
mod large;
mod log;
mod missing;
mod recycle;
mod scrub;
mod space;
mod steady;
mod zeros;
