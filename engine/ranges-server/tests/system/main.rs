//! Tests of the program `range-store`, with real processes and clients.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod access;
mod backups;
mod dev;
mod event_source;
mod expiry;
mod extensions;
mod json;
mod limits;
mod node;
mod scans;
mod secured;
#[path = "../../src/bin/range-store/service.rs"]
mod service;
mod slow_readers;
mod strangers;
mod upgrade;
