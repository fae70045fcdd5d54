//! A whole node as embedders see it: startup, clients, metrics and offline access. The top layer.

pub(crate) mod addresses;
pub(crate) mod admin;
mod auto_join;
pub(crate) mod builder;
pub(crate) mod client;
pub(crate) mod cluster_admin;
mod cluster_identity;
mod comparison;
pub(crate) mod cut;
pub(crate) mod engine;
mod health;
pub(crate) mod inquiry;
mod listeners;
pub(crate) mod offline;
pub(crate) mod prometheus;
pub(crate) mod session;
pub(crate) mod test_cluster;
mod watchdog;
