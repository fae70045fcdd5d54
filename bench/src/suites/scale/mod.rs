//! `bench scale`, `bench idle` and `bench failover`: many groups on three nodes on loopback.
//!
//! Each library node is a child `bench` process that runs the engine with its own state machines,
//! so the number of groups is not limited by the number of hash slots.

mod failover;
mod file_store;
mod idle;
mod node;
mod nodes;
mod repair;
mod store;
mod sweep;
mod synthetic_store;
mod writer;

use std::path::PathBuf;

use clap::Args;

pub(crate) use failover::run as failover;
pub(crate) use idle::run as idle;
pub(crate) use node::{NodeArgs, run as node};
pub(crate) use repair::repair_on_disk;
pub(crate) use sweep::{ScaleArgs, run as sweep};

/// `bench idle`
#[derive(Debug, Args)]
pub(crate) struct IdleArgs {
    /// Group counts, comma-separated; each gets a new three-node cluster.
    #[arg(long, value_delimiter = ',', default_value = "1000,10000,100000")]
    pub(crate) groups: Vec<u64>,
    /// Duration of the measurement once all groups have quiesced, in seconds; at least 6 are used.
    #[arg(long, default_value_t = 10)]
    pub(crate) seconds: u64,
    /// Directory for temporary data, on the disk under test (not tmpfs).
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
}

/// `bench failover`
#[derive(Debug, Args)]
pub(crate) struct FailoverArgs {
    /// Number of groups; each node initially leads about a third.
    #[arg(long, default_value_t = 15_000)]
    pub(crate) groups: u64,
    /// Number of kill-and-restart rounds.
    #[arg(long, default_value_t = 2)]
    pub(crate) rounds: usize,
    /// Directory for temporary data, on the disk under test (not tmpfs).
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
}
