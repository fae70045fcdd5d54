//! Tests of the `chainfire` server, with real sockets, disks, processes and etcd.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod addresses;
mod auth;
mod backups;
mod certificates;
mod concurrency;
mod data;
mod degraded;
mod deployment;
mod descriptors;
#[path = "../etcd_behaviour/mod.rs"]
mod etcd_behaviour;
mod etcd_import;
mod etcd_parity;
mod etcdctl;
mod grpc;
mod health;
mod hostile;
mod identity;
mod kubernetes;
mod leases;
mod library;
mod members;
mod mirror;
mod modes;
mod remote_clients;
mod repair;
mod resources;
mod restarts;
mod restore;
mod salvage;
mod stalls;
mod strangers;
#[path = "../support/mod.rs"]
mod support;
mod transfers;

use support::cluster::Kind;

/// Runs a scenario of `etcd_behaviour`.
fn on_server(scenario: fn(Kind)) {
    scenario(Kind::ChainFire);
}
