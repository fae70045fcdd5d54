//! Tests of real `flaredb` processes: clusters under faults, the tools and client libraries. Also
//! the comparisons with Redis.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod addresses;
mod autopilot;
mod backup;
mod bad_input;
mod chaos;
mod cli;
mod client_tls;
mod clients;
#[path = "../common/mod.rs"]
mod common;
mod copies;
mod cores;
mod corruption;
mod crash;
mod data_types;
mod deployment;
mod descriptors;
mod differential;
mod durability;
mod health;
mod http;
mod identity;
mod immediate_reads;
mod inspect;
mod limits;
mod members;
mod modes;
mod redis_parity;
mod released_data;
mod repair;
mod reshard_admin;
mod routing;
mod shutdown;
mod snapshots;
mod standalone;
#[path = "../support/mod.rs"]
mod support;
mod transactions;
mod upgrade;
