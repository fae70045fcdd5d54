//! Scripts, collections, blocking commands and pub/sub, on real processes.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod blocking;
mod differential;
mod import;
mod job_backlog;
mod jobs;
mod long_replies;
mod pubsub;
mod rdb;
mod scripts;
#[path = "../support/mod.rs"]
mod support;
