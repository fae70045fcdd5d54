//! The event queue, ordered by time and then by insertion.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{AdminOp, GroupId, Outcome};
use wal::op::OpId;

use crate::Nanos;
use crate::faults::Ending;
use crate::network::Side;
use crate::repair::RepairEvent;
use crate::reshard::ReshardEvent;
use crate::stalls::StallEvent;
use crate::strangers::StrangerEvent;
use crate::workload::Action;

/// Something that happens.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// A node may have something to do.
    Turn { node: usize },
    /// A connection is asked for.
    Knock { conn: u64 },
    /// A dialled connection stands.
    Connected { conn: u64 },
    /// Bytes come in on one side of a connection.
    Arrive { conn: u64, to: Side, bytes: Vec<u8> },
    /// What one side of a connection has sent can go on.
    Carry { conn: u64, side: Side },
    /// The kernel of the dialer asks whether the other end of a connection still exists.
    Probe { conn: u64 },
    /// One side of a connection learns that it has ended.
    Closed { conn: u64, side: Side },
    /// The disk has ended a write of a life of a node.
    DiskDone { node: usize, life: u64, op: OpId },
    /// A new segment file is ready, if there is room.
    Segment { node: usize, life: u64 },
    /// A node has done the first of its work on snapshots.
    Work { node: usize, life: u64 },
    /// A second of the state machine faults has passed.
    MachineFaults,
    /// An on-disk state machine runs its task.
    DiskTask { node: usize, life: u64, group: GroupId },
    /// A client's request reaches a node.
    Request { node: usize, client: usize, ticket: u64, group: GroupId, action: Action },
    /// An answer reaches a client; none if its connection broke.
    Reply { client: usize, ticket: u64, outcome: Option<Outcome> },
    /// A client has waited long enough.
    GiveUp { client: usize, ticket: u64 },
    /// A client does the next thing.
    Think { client: usize },
    /// A pipelining client sends its next requests. With `repeat`, it schedules the next burst.
    Burst { client: usize, repeat: bool },
    /// A delayed copy of a mail packet is submitted.
    LatePacket { node: usize, group: GroupId, command: Bytes },
    /// Groups are told to close their channels to destroyed groups.
    CloseChannels,
    /// An event of the resharding workload.
    Reshard(ReshardEvent),
    /// Somebody wants other members in a group.
    Wish,
    /// The operator looks at the nodes, and goes on.
    Operate,
    /// What the operator asks for reaches a shard.
    Order { node: usize, ticket: u64, group: GroupId, order: AdminOp },
    /// The operator learns what a shard said.
    Told { ticket: u64, outcome: Outcome },
    /// Something goes wrong.
    Fault,
    /// What the disks hold is kept, for some to be set back to.
    Image,
    /// More goes wrong than Raft survives.
    Beyond,
    /// Some nodes fall behind, and then another one loses its disk.
    Lag,
    /// A node loses its disk.
    NewDisk { node: usize },
    /// An event of the repair scenario.
    Repair(RepairEvent),
    /// An event of the stranger scenario.
    Stranger(StrangerEvent),
    /// An event of the stall scenario.
    Stall(StallEvent),
    /// The lasting fault of a run begins.
    LastingFault,
    /// Each node writes to each group during that fault.
    ProbeRound,
    /// What went wrong ends.
    Mend(Ending),
    /// A node starts.
    Start { node: usize },
    /// The faults end.
    Heal,
    /// The clients end.
    Quiet,
    /// Everything must have come to rest.
    Judge,
}

/// The events to come.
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

    pub(crate) fn pop(&mut self) -> Option<(Nanos, Event)> {
        self.events.pop_first().map(|((at, _), event)| (at, event))
    }
}
