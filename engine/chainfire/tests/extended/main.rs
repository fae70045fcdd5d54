//! The tests of `chainfire` that run before a release: heavy load, file systems, and the further
//! scenarios with etcd and etcdctl.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

#[path = "../etcd_behaviour/mod.rs"]
mod etcd_behaviour;
mod etcd_import;
mod etcdctl;
mod file_systems;
mod large_requests;
mod memory;
mod overload;
#[path = "../support/mod.rs"]
mod support;

use support::cluster::{Kind, has_etcd};

/// Runs a scenario of `etcd_behaviour` against etcd, which shows that it expects the right replies.
fn on_server(scenario: fn(Kind)) {
    if has_etcd() {
        scenario(Kind::Etcd);
    }
}
