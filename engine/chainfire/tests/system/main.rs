//! Tests of the `chainfire` server, with real sockets, disks, processes and etcd.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod addresses;
mod auth;
mod certificates;
mod cluster;
mod concurrency;
mod deployment;
mod etcd_behaviour;
mod etcd_import;
mod etcd_parity;
mod etcdctl;
mod grpc;
mod health;
mod hostile;
#[allow(dead_code, reason = "partitions are not used here")]
#[path = "../../../tests/support/hosts.rs"]
mod hosts;
mod library;
mod members;
mod mirror;
#[path = "../../../tests/support/moving_hosts.rs"]
mod moving_hosts;
mod repair;
mod resources;
mod restarts;
mod salvage;
mod stalls;
#[path = "../support/mod.rs"]
mod support;
