//! `flaredb admin`: who is of the cluster, and who holds what, changed while it runs.
//!
//! [`goals`] says what is wanted, [`plan`] and [`conductor`] which steps lead there, [`run()`]
//! takes them, on the nodes that [`remote`] reaches. The steps are looked up from what is there,
//! so a command that was stopped is finished by the same command.

mod commands;
pub mod conductor;
mod error;
pub mod goals;
pub mod plan;
pub mod remote;
pub mod run;

use std::net::SocketAddr;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cli::dial::DialOptions;
use crate::cli::load;
pub use error::AdminError;

/// Where to ask, and for what.
#[derive(Clone, Debug, Args)]
pub struct AdminOptions {
    /// The client address of any node; the others are found from it
    #[arg(long, default_value = "127.0.0.1:7001", global = true)]
    at: SocketAddr,
    /// Give up when nothing has moved for so long: 30s, 2m
    #[arg(long, default_value = "60s", value_parser = load::duration, global = true)]
    patience: Duration,
    #[command(flatten)]
    dial: DialOptions,
    #[command(subcommand)]
    verb: AdminVerb,
}

#[derive(Clone, Debug, Subcommand)]
enum AdminVerb {
    /// Show nodes and groups as they are
    Status,
    /// Change who holds and leads groups
    #[command(
        subcommand,
        after_help = "Examples:
  flaredb admin group add-replica all 4
  flaredb admin group remove-replica 7 3
  flaredb admin group transfer 7 2
  flaredb admin group create 13 --on 1,2,3
  flaredb admin group destroy 13 --yes
Each may be given again: what is done already is left as it is."
    )]
    Group(GroupVerb),
    /// Change who is of the cluster
    #[command(
        subcommand,
        after_help = "Examples:
  flaredb admin node add 4 --peer 10.0.0.4:7100 --client 10.0.0.4:7000
  flaredb admin node drain 3
  flaredb admin node replace 3 4
  flaredb admin node remove 3
A node that is added must be up, started with --join. Each may be given again."
    )]
    Node(NodeVerb),
}

#[derive(Clone, Debug, Subcommand)]
enum GroupVerb {
    /// Give a node a replica: it learns first, and gets a vote when it is caught up
    AddReplica {
        /// The group, or `all`
        group: String,
        /// The node
        node: u64,
    },
    /// Take the replica of a node away
    RemoveReplica {
        /// The group, or `all`
        group: String,
        /// The node
        node: u64,
    },
    /// Let a node lead
    Transfer {
        /// The group, or `all`
        group: String,
        /// The node
        node: u64,
    },
    /// Make a group, in the next life of its number if there was one before
    Create {
        /// Its number
        group: u64,
        /// The nodes that are to hold it: 1,2,3
        #[arg(long, value_delimiter = ',', required = true)]
        on: Vec<u64>,
    },
    /// Destroy a group and all its data, for good
    Destroy {
        /// Its number
        group: u64,
        /// Do it
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Clone, Debug, Subcommand)]
enum NodeVerb {
    /// Show what is known of nodes
    List,
    /// Make a node known that was started with --join
    Add {
        /// Its number
        node: u64,
        /// Where peers reach it
        #[arg(long)]
        peer: SocketAddr,
        /// Where clients reach it
        #[arg(long)]
        client: SocketAddr,
    },
    /// Move leaders, then replicas, from a node to others
    Drain {
        /// The node
        node: u64,
        /// Leave the replicas where they are
        #[arg(long)]
        leaders_only: bool,
        /// Have fewer replicas where no node is left that could take one
        #[arg(long)]
        shrink: bool,
        /// Let it lead again
        #[arg(long)]
        undo: bool,
    },
    /// Move all replicas of one node to another
    Replace {
        /// From this one
        old: u64,
        /// To this one; those of groups that it holds already go to others
        new: u64,
        /// Have fewer replicas where no node is left that could take one
        #[arg(long)]
        shrink: bool,
    },
    /// Make a node unknown that holds nothing any more
    Remove {
        /// The node
        node: u64,
        /// Do it though it does not answer, and what it alone may hold is lost
        #[arg(long)]
        lost: bool,
    },
}

/// Does what was asked.
///
/// # Errors
/// [`AdminError`], one sentence.
pub fn run(options: &AdminOptions) -> Result<(), AdminError> {
    let dialer = options.dial.dialer().map_err(remote::AskError::from)?;
    let mut work = commands::Work::begin(options.at, dialer, options.patience)?;
    match &options.verb {
        AdminVerb::Status => work.status(),
        AdminVerb::Group(verb) => work.group(verb),
        AdminVerb::Node(verb) => work.node(verb),
    }
}
