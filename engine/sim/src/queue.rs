//! The event queue, ordered by time and then by insertion.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{AdminOp, GroupId, Outcome};
use wal::op::OpId;

use crate::Nanos;
use crate::bandwidth::BandwidthEvent;
use crate::faults::ActiveFault;
use crate::key_value::ClientEvent;
use crate::leases::LeaseEvent;
use crate::network::Side;
use crate::repair::RepairEvent;
use crate::reshard::ReshardEvent;
use crate::service::ServiceEvent;
use crate::splits::SplitEvent;
use crate::stalls::StallEvent;
use crate::strangers::StrangerEvent;

/// An event of the simulation.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// A shard runs one loop iteration, called a *turn*.
    Turn { node: usize },
    /// A connection request reaches its target.
    Accept { conn: u64 },
    /// The dialer learns that its connection was accepted.
    Connected { conn: u64 },
    /// A packet reaches one side of a connection.
    Arrive { conn: u64, to: Side, bytes: Vec<u8> },
    /// One side of a connection resumes transmitting its buffered bytes.
    Transmit { conn: u64, side: Side },
    /// The dialer sends a TCP keepalive probe.
    Keepalive { conn: u64 },
    /// One side of a connection learns that it is closed.
    Closed { conn: u64, side: Side },
    /// A WAL write or flush completes.
    DiskDone { node: usize, starts: u64, op: OpId },
    /// A segment file is created, unless the disk is full.
    Segment { node: usize, starts: u64 },
    /// The oldest queued snapshot job of a shard completes.
    SnapshotJob { node: usize, starts: u64 },
    /// A second of the state machine faults has passed.
    MachineFaults,
    /// An on-disk state machine runs its task.
    DiskTask { node: usize, starts: u64, group: GroupId },
    /// An event of the key-value workload.
    Client(ClientEvent),
    /// A pipelining client sends its next requests. With `repeat`, it schedules the next burst.
    Burst { client: usize, repeat: bool },
    /// A delayed copy of a mail packet is submitted.
    LatePacket { node: usize, group: GroupId, command: Bytes },
    /// Groups are told to close their channels to destroyed groups.
    CloseChannels,
    /// An event of the resharding workload.
    Reshard(ReshardEvent),
    /// An event of the split workload.
    Splits(SplitEvent),
    /// An event of a simulated service.
    Service(ServiceEvent),
    /// The operator chooses a membership change.
    ChangeMembers,
    /// The operator submits its next steps, and polls the nodes.
    Operate,
    /// An admin request reaches a shard.
    AdminRequest { node: usize, ticket: u64, group: GroupId, op: AdminOp },
    /// The reply to an admin request reaches the operator.
    AdminReply { ticket: u64, outcome: Outcome },
    /// A random fault is injected.
    Fault,
    /// The disks are copied for a later rollback.
    CopyDisks,
    /// A majority of the disks is corrupted, rolled back or wiped.
    FailMajority,
    /// Some nodes fall behind, and then another one loses its disk.
    Lag,
    /// A node loses its disk.
    NewDisk { node: usize },
    /// An event of the repair scenario.
    Repair(RepairEvent),
    /// An event of the stranger scenario.
    Stranger(StrangerEvent),
    /// An event of the lease scenario.
    Lease(LeaseEvent),
    /// An event of the stall scenario.
    Stall(StallEvent),
    /// An event of the bandwidth scenario.
    Bandwidth(BandwidthEvent),
    /// The lasting fault of a run begins.
    LastingFault,
    /// Each node writes to each group during that fault.
    ProbeRound,
    /// A temporary fault ends.
    EndFault(ActiveFault),
    /// A node starts.
    Start { node: usize },
    /// The faults end.
    Heal,
    /// The clients and the operator stop.
    StopClients,
    /// The final checks run.
    FinalChecks,
}

/// The scheduled events.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    events: BTreeMap<(Nanos, u64), Event>,
    next: u64,
}

impl Queue {
    pub(crate) fn push(&mut self, at: Nanos, event: Event) {
        self.events.insert((at, self.next), event);
        self.next += 1;
    }

    /// Returns the time of the next event.
    pub(crate) fn next_at(&self) -> Option<Nanos> {
        self.events.first_key_value().map(|((at, _), _)| *at)
    }

    pub(crate) fn pop(&mut self) -> Option<(Nanos, Event)> {
        self.events.pop_first().map(|((at, _), event)| (at, event))
    }
}
