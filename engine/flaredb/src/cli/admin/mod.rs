//! `flaredb admin`: manages membership, replica placement and slots of a running cluster.
//!
//! [`goals`] computes the target placement, [`plan`] the next step for one group, and [`conductor`]
//! schedules steps across groups. [`run()`] executes them through [`remote`]. Steps are derived
//! from the observed state, so repeating an interrupted command resumes it. The private
//! `reshard` module moves slots between groups.

mod autopilot;
mod check;
mod commands;
mod error;
pub(crate) mod gateway;
pub(crate) mod remote;
mod reshard;
pub(crate) mod run;
pub(crate) mod safe_to_stop;
mod status;

use std::time::Duration;

use clap::{Args, Subcommand};
use server_common::values::parse_duration;

use crate::cli::dial::{DialOptions, NodeAddress};
pub(crate) use crate::placement::{conductor, goals, plan};
use crate::slots::SlotRange;
pub(crate) use error::AdminError;

/// Arguments of `flaredb admin`.
#[derive(Clone, Debug, Args)]
pub(crate) struct AdminOptions {
    /// Client address (HOST:PORT) of any node; the other nodes are discovered from it
    #[arg(long, default_value = "127.0.0.1:7001", global = true, value_name = "ADDR")]
    #[arg(value_parser = NodeAddress::parse)]
    at: NodeAddress,
    /// Fail after this long without progress (ms, s or m)
    #[arg(long, value_name = "DURATION", global = true)]
    #[arg(default_value = "60s", value_parser = parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    dial: DialOptions,
    #[command(subcommand)]
    command: AdminCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum AdminCommand {
    /// Show all nodes, and the leader, members (+N is a learner) and slots of each group
    Status,
    /// Compare the data of all replicas; exit with 1 if they differ or one cannot be checked
    Check,
    /// Split, merge, create or destroy Raft groups, and manage their replicas and leaders
    #[command(
        subcommand,
        after_help = "Examples:
  flaredb admin group split 7 --dry-run
  flaredb admin group merge 13 7
  flaredb admin group resize 6
  flaredb admin group add-replica all 4
  flaredb admin group remove-replica 7 3
  flaredb admin group transfer 7 2
  flaredb admin group create 13 --on 1,2,3
  flaredb admin group destroy 13 --yes

These commands are safe to repeat: completed steps are skipped. The exception is `split` without
--slot, which splits the group again if the earlier split has finished."
    )]
    Group(GroupCommand),
    /// List, add, drain, replace or remove nodes
    #[command(
        subcommand,
        after_help = "Examples:
  flaredb admin node add 4 --peer 10.0.0.4:7100 --client 10.0.0.4:7000
  flaredb admin node drain 3
  flaredb admin node replace 3 4
  flaredb admin node remove 3
  flaredb admin node retire 4 5

Start a new node with --join before adding it. These commands are safe to repeat."
    )]
    Node(NodeCommand),
    /// List hash slots, or move them between groups
    #[command(
        subcommand,
        after_help = "Examples:
  flaredb admin slots list
  flaredb admin slots move 100-199 7 --dry-run
  flaredb admin slots cancel 1

Interrupting a move, split or merge does not stop it. Repeat the command to follow its progress, or
stop it with `slots cancel`."
    )]
    Slots(SlotsCommand),
    /// Let the cluster replace dead nodes, balance replicas, and split and merge groups by itself
    #[command(
        subcommand,
        after_help = "Examples:
  flaredb admin autopilot plan
  flaredb admin autopilot on --grace 5m
  flaredb admin autopilot status
  flaredb admin autopilot off

The autopilot runs in the servers, and stays on across restarts. Settings that are not given keep
their previous values."
    )]
    Autopilot(autopilot::AutopilotCommand),
}

#[derive(Clone, Debug, Subcommand)]
enum SlotsCommand {
    /// Show the group that owns each slot range, and the running handoffs
    List,
    /// Move a range of slots, with their keys, to an existing group
    Move {
        /// Slots to move; they may belong to several groups
        #[arg(value_name = "FIRST-LAST", value_parser = reshard::parse_range)]
        range: SlotRange,
        /// ID of the group that receives them
        group: u64,
        /// Run the checks and print the plan, without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Cancel a running move, split or merge; slots that have already moved stay moved
    Cancel {
        /// ID of the group that is giving slots away
        group: u64,
    },
    /// Give slots whose group was destroyed to another group; they start empty
    Assign {
        /// Slots that no existing group owns
        #[arg(value_name = "FIRST-LAST", value_parser = reshard::parse_range)]
        range: SlotRange,
        /// ID of the group that receives them
        group: u64,
        /// Confirm that the former keys of these slots are lost
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Clone, Debug, Subcommand)]
enum GroupCommand {
    /// Move the upper part of a group's slots to a new group on the same nodes
    Split {
        /// Group ID
        group: u64,
        /// First slot to move [default: the slot that halves the group's bytes]
        #[arg(long, value_name = "SLOT")]
        slot: Option<u16>,
        /// Run the checks and print the plan, without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Move all slots of a group to another group, and remove the emptied group
    Merge {
        /// ID of the group to remove
        from: u64,
        /// ID of the group that receives its slots
        into: u64,
        /// Run the checks and print the plan, without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Change the number of groups, and divide the slots evenly among them
    Resize {
        /// Number of groups that own slots afterwards, from 1 to 16384
        #[arg(value_parser = reshard::parse_count, allow_negative_numbers = true)]
        count: u16,
        /// Print the plan, without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Add a replica as a learner, and promote it to voter once it has caught up
    AddReplica {
        /// Group ID, or `all`
        group: String,
        /// Node ID
        node: u64,
    },
    /// Remove a group's replica from a node
    RemoveReplica {
        /// Group ID, or `all`
        group: String,
        /// Node ID
        node: u64,
    },
    /// Transfer leadership to a node
    Transfer {
        /// Group ID, or `all`
        group: String,
        /// Node ID
        node: u64,
    },
    /// Create a group; reusing the ID of a destroyed group starts a new generation
    Create {
        /// Group ID
        group: u64,
        /// Nodes to place the replicas on, such as 1,2,3
        #[arg(long, value_delimiter = ',', required = true, value_name = "NODES")]
        on: Vec<u64>,
    },
    /// Permanently delete a group and all its data
    Destroy {
        /// Group ID
        group: u64,
        /// Confirm the deletion
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Clone, Debug, Subcommand)]
enum NodeCommand {
    /// List nodes with their addresses, state, and replica and leader counts
    List,
    /// Add a node that was started with --join; it gets no replicas yet
    Add {
        /// Node ID
        node: u64,
        /// Peer address (HOST:PORT) of the new node
        #[arg(long, value_name = "ADDR")]
        peer: server_common::address::Address,
        /// Client address (HOST:PORT) of the new node
        #[arg(long, value_name = "ADDR", value_parser = NodeAddress::parse)]
        client: NodeAddress,
    },
    /// Exit with 0 only if every group keeps a working, caught-up quorum without a node
    SafeToStop {
        /// Node ID
        node: u64,
    },
    /// Move leadership, then replicas, off a node
    Drain {
        /// Node ID
        node: u64,
        /// Transfer leadership only, and keep the replicas
        #[arg(long)]
        leaders_only: bool,
        /// Reduce a group's replica count if no other node can take the replica
        #[arg(long)]
        shrink: bool,
        /// Stop draining, so that the node can lead again; replicas are not moved back
        #[arg(long)]
        undo: bool,
    },
    /// Move all replicas of one node to another
    Replace {
        /// ID of the node to move replicas from
        old: u64,
        /// ID of the node to move them to; for groups it already hosts, another node is chosen
        new: u64,
        /// Reduce a group's replica count if no other node can take the replica
        #[arg(long)]
        shrink: bool,
    },
    /// Drain these nodes and then remove them, to scale down
    Retire {
        /// Node IDs
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<u64>,
    },
    /// Remove a drained node from the cluster
    Remove {
        /// Node ID
        node: u64,
        /// Remove an unreachable node even if it may hold the last replica of a group, whose data
        /// is then lost
        #[arg(long)]
        lost: bool,
    },
}

impl AdminCommand {
    /// Whether the command moves replicas or slots, so that the autopilot must stand back.
    fn changes_placement(&self) -> bool {
        use {GroupCommand as Group, NodeCommand as Node, SlotsCommand as Slots};
        match self {
            Self::Group(Group::Split { dry_run, .. } | Group::Merge { dry_run, .. })
            | Self::Group(Group::Resize { dry_run, .. })
            | Self::Slots(Slots::Move { dry_run, .. }) => !dry_run,
            Self::Node(Node::Drain { leaders_only, undo, .. }) => !leaders_only && !undo,
            Self::Group(Group::AddReplica { .. } | Group::RemoveReplica { .. })
            | Self::Group(Group::Create { .. })
            | Self::Node(Node::Replace { .. } | Node::Retire { .. }) => true,
            _ => false,
        }
    }
}

/// Runs an admin command and prints its progress.
///
/// # Errors
/// See [`AdminError`].
pub(crate) fn run(options: &AdminOptions) -> Result<(), AdminError> {
    let dialer = options.dial.dialer().map_err(remote::AskError::from)?;
    let mut dialer = dialer.with_hostnames(&options.at.hostnames);
    if let AdminCommand::Node(NodeCommand::Add { client, .. }) = &options.command {
        dialer = dialer.with_hostnames(&client.hostnames);
    }
    let mut work = commands::AdminSession::connect(options.at.addr, dialer, options.timeout)?;
    let _hold = options.command.changes_placement().then(|| work.hold_autopilot()).transpose()?;
    match &options.command {
        AdminCommand::Autopilot(command) => work.autopilot(command),
        AdminCommand::Status => work.status(),
        AdminCommand::Check => work.check(),
        AdminCommand::Group(command) => work.group(command),
        AdminCommand::Node(command) => work.node(command),
        AdminCommand::Slots(command) => work.slots(command),
    }
}
