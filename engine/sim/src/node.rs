//! A simulated node: a persistent disk, a clock and, while it runs, a host around the real shard.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use engine::bare::{BareShard, DiskReport, SnapshotJob, SnapshotNews};
use engine::{AdminOp, NodeView, Op, Outcome};
use multi_raft::PeerShard;
use raft_core::{GroupId, Index, NodeId, SnapshotStatus, Term};
use wal::log::Log;
use wal::op::SegmentId;
use wal::recover::{Survey, recover};

use crate::boot::setup;
use crate::disk::{Disk, Flying, GroupStorage, NodeLog};
use crate::door::Advance;
use crate::faults::{Plan, Step};
use crate::lanes::Lanes;
use crate::machine::AppliedList;
use crate::messaging::{StaleReplies, Submission};
use crate::mishaps::shuffle::Shuffle;
use crate::on_disk::Runners;
use crate::snapshots::{Desk, Newest, Shelf};
use crate::workload::Action;
use crate::{NANOS_PER_MS, Nanos};

pub(crate) const STORE: u128 = 0xF1A2E;
/// A tick of a node, in nanoseconds of its own clock.
pub(crate) const TICK: Nanos = 10 * NANOS_PER_MS;
/// How long a snapshot may be on its way.
const SENDING_MAX: Nanos = 3000 * NANOS_PER_MS;
/// The wall clock at the start of a run, in milliseconds since 1970.
pub(crate) const WALL_START_MS: u64 = 1_700_000_000_000;

/// What waits for a node's next turn.
#[derive(Debug)]
pub(crate) enum Input {
    Done {
        op: wal::op::OpId,
        failed: bool,
    },
    Segment {
        id: SegmentId,
        recycled: bool,
    },
    Knock {
        conn: u64,
    },
    Connected {
        conn: u64,
    },
    Bytes {
        conn: u64,
        bytes: Vec<u8>,
    },
    Closed {
        conn: u64,
    },
    News(SnapshotNews),
    DiskReport(DiskReport),
    /// This peer is busy. `None` means that any peer may be.
    PeerBusy(Option<NodeId>),
    Submit(Submission),
    MailOutcome {
        ticket: u64,
        outcome: Outcome,
    },
    Request {
        ticket: u64,
        group: GroupId,
        action: Action,
    },
    /// An operator wants something done.
    Order {
        ticket: u64,
        group: GroupId,
        order: AdminOp,
    },
    /// The door goes on with a client's read.
    GoOn {
        ticket: u64,
        group: GroupId,
        op: Op,
    },
}

/// A shard of a node, alive or not. All shards of a node live and die together.
pub(crate) struct Node {
    pub(crate) node: usize,
    pub(crate) shard: usize,
    pub(crate) disk: Rc<RefCell<Disk>>,
    pub(crate) shelf: Rc<RefCell<Shelf>>,
    /// What is durable: of a node that lives, or as recovery finds it.
    pub(crate) log: Option<Rc<NodeLog>>,
    pub(crate) host: Option<Host>,
    /// Events of earlier lives come to nothing.
    pub(crate) life: u64,
    /// The number of the run, as the disk has it.
    pub(crate) incarnation: u64,
    /// How fast its clock runs, in millionths.
    pub(crate) rate: u64,
    pub(crate) wall_skew_ms: u64,
    pub(crate) paused_until: Nanos,
    /// How long its clock has stood still at the end of this sleep, all sleeps together.
    pub(crate) suspended: Nanos,
    /// The end of the sleep.
    pub(crate) sleeps_until: Nanos,
    pub(crate) turn_at: Option<Nanos>,
    /// Where it will die, after passing there so many times.
    pub(crate) dies: Option<(Step, u64)>,
    pub(crate) disk_slowness: u64,
    pub(crate) disk_full: bool,
    pub(crate) was_full: bool,
    pub(crate) write_fails: bool,
    /// Its disk was damaged: until it is restored the node may refuse to start, and replicas may
    /// stop.
    pub(crate) suspect: bool,
}

/// What runs while a node lives.
pub(crate) struct Host {
    pub(crate) shard: BareShard<GroupStorage>,
    pub(crate) log: Rc<NodeLog>,
    pub(crate) lanes: Lanes,
    pub(crate) shuffle: Shuffle,
    pub(crate) stale_replies: StaleReplies,
    pub(crate) view: Arc<NodeView>,
    /// Whether this shard records peer connections in the view. In a shared view only shard 0 does.
    pub(crate) reports_peers: bool,
    pub(crate) shelf: Rc<RefCell<Shelf>>,
    pub(crate) newest: Newest,
    pub(crate) desk: Desk,
    /// Set if the state machines are on disk.
    pub(crate) runners: Option<Runners>,
    pub(crate) jobs: Vec<SnapshotJob>,
    /// Snapshots on their way, as far as this node knows, and until when it believes so.
    pub(crate) sending: BTreeMap<(NodeId, GroupId), Nanos>,
    pub(crate) applied: AppliedList,
    pub(crate) clock_ms: Rc<Cell<u64>>,
    pub(crate) flying: Vec<Flying>,
    pub(crate) ordered: usize,
    pub(crate) next_segment: u64,
    /// Files of segments that were freed, to serve again.
    pub(crate) freed: VecDeque<SegmentId>,
    pub(crate) beacon_at: Option<Nanos>,
    pub(crate) ticked: Nanos,
    /// How long its clock had stood still by then.
    pub(crate) slept: Nanos,
    pub(crate) inputs: Vec<Input>,
    /// Requests that are not answered yet.
    pub(crate) asked: BTreeMap<u64, bool>,
    /// Reads that wait for the clock of their group.
    pub(crate) advancing: BTreeMap<u64, Advance>,
    /// The terms of each log, as appended.
    pub(crate) terms: BTreeMap<GroupId, BTreeMap<Index, Term>>,
}

impl Host {
    /// Gives up on snapshots of which nothing was heard for too long: they may have been refused.
    pub(crate) fn look_after_sending(&mut self, clock: Nanos) {
        for until in self.sending.values_mut().filter(|until| **until == Nanos::MAX) {
            *until = clock + SENDING_MAX;
        }
        self.give_up_sending(|_, _, until| until <= clock);
    }

    /// Tells the cores that sent these snapshots that they are lost.
    fn give_up_sending(&mut self, is_lost: impl Fn(NodeId, GroupId, Nanos) -> bool) {
        let raft = self.shard.raft_mut();
        self.sending.retain(|(to, group), until| {
            let lost = is_lost(*to, *group, *until);
            if lost {
                // A group that is not here any more needs no word.
                let _ = raft.snapshot_status(*group, *to, SnapshotStatus::Failed);
            }
            !lost
        });
    }

    /// The lane to a node is up no more.
    pub(crate) fn lane_down(&mut self, peer: PeerShard) {
        self.note_connected(peer, false);
        self.shard.peer_shard_down(peer);
        self.lane_lost(peer);
    }

    /// Records the state of a node's first connection in the view.
    pub(crate) fn note_connected(&self, peer: PeerShard, is_up: bool) {
        if self.reports_peers && self.lanes.is_first(peer) {
            self.view.note_connected(peer.node(), is_up);
        }
    }

    /// What was on its way over a lane is lost; the cores that sent snapshots are told so.
    pub(crate) fn lane_lost(&mut self, peer: PeerShard) {
        self.give_up_sending(|to, group, _| peer.serves(to, group));
        // Here groups are few: the real host looks only at those that were sent entries lately.
        let groups: Vec<GroupId> = self.shard.raft().groups().filter(|g| peer.holds(*g)).collect();
        for group in groups {
            let _ = self.shard.raft_mut().unreachable(group, peer.node());
        }
    }
}

impl Node {
    pub(crate) fn id(&self) -> NodeId {
        NodeId(self.node as u64 + 1)
    }

    /// The node goes on at once, if it stood still.
    pub(crate) fn go_on(&mut self, now: Nanos) {
        self.suspended -= self.sleeps_until.saturating_sub(now);
        (self.paused_until, self.sleeps_until) = (0, 0);
    }

    /// The node's own clock.
    pub(crate) fn clock(&self, now: Nanos) -> Nanos {
        let awake = now.saturating_sub(self.suspended);
        (u128::from(awake) * u128::from(self.rate) / 1_000_000) as Nanos
    }

    /// When the node's own clock will show this.
    pub(crate) fn when(&self, clock: Nanos) -> Nanos {
        let awake = (u128::from(clock) * 1_000_000).div_ceil(u128::from(self.rate)) as Nanos;
        awake + self.suspended
    }

    pub(crate) fn wall_ms(&self, now: Nanos) -> u64 {
        let run = u128::from(now) * u128::from(self.rate) / 1_000_000;
        WALL_START_MS + self.wall_skew_ms + run as Nanos / NANOS_PER_MS
    }

    /// What recovery finds on the disk as it is.
    pub(crate) fn survey(&self) -> Result<Survey, String> {
        self.survey_of(&mut self.disk.borrow_mut())
    }

    fn survey_of(&self, disk: &mut Disk) -> Result<Survey, String> {
        let found = recover(disk, STORE, self.shard as u32);
        found.map_err(|error| self.cannot_start(&error))
    }

    /// What is broken if this keeps a node with a sound disk from starting.
    pub(crate) fn cannot_start(&self, error: &dyn std::fmt::Display) -> String {
        format!("Sound Nodes Start: node {} does not: {error}", self.node + 1)
    }

    /// Looks at the disk of a dead node.
    pub(crate) fn inspect(&mut self, plan: &Plan) -> Result<(), String> {
        // What is damaged can be restored, so it counts as what it was.
        let survey = self.survey_of(&mut self.disk.borrow().sound())?;
        let log = RefCell::new(Log::new(setup(plan, self.shard, 0), survey));
        self.log = Some(Rc::new(NodeLog { log, disk: Rc::clone(&self.disk), believes: false }));
        Ok(())
    }

    /// Whether recovery found what there was, if it found anything: a damaged disk is no excuse.
    pub(crate) fn forgets_nothing(&self, before: Option<&NodeLog>) -> Result<(), String> {
        let (Some(before), Some(now)) = (before, self.log.as_deref()) else { return Ok(()) };
        for group in before.groups() {
            let (was, is) = (before.summary(group), now.summary(group));
            if was != is {
                return Err(format!(
                    "Recovery Forgets Nothing: node {} had durable state {was:?} for group \
                     {group}, but recovered {is:?}",
                    self.node + 1
                ));
            }
        }
        Ok(())
    }
}
