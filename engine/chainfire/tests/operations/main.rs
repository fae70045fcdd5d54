//! Failures, repairs and etcd's documented behaviour, with real processes.

#![cfg(feature = "server")]
#![expect(clippy::unwrap_used, reason = "test code")]

mod auth;
mod cluster;
mod concurrency;
mod etcd_behaviour;
mod etcd_import;
mod health;
mod library;
mod repair;
mod resources;
mod restarts;
mod stalls;
#[path = "../support/mod.rs"]
mod support;
