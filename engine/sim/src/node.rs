//! A simulated node: a persistent disk, a clock and, while it runs, a host around the real shard.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use engine::internal::bare::{BareShard, DiskReport, SnapshotEvent, SnapshotJob};
use engine::{AdminOp, NodeView, Outcome};
use multi_raft::PeerShard;
use raft_core::{GroupId, Index, NodeId, Role, SnapshotStatus, Term};
use wal::log::Log;
use wal::op::SegmentId;
use wal::recover::{Survey, recover};

use crate::boot::setup;
use crate::disk::{Disk, GroupStorage, NodeLog, PendingWrite};
use crate::effects::TurnOutput;
use crate::faults::{Plan, Step};
use crate::injection::shuffle::Shuffle;
use crate::key_value::{Advance, ClientInput};
use crate::links::PeerLinks;
use crate::machine::AppliedList;
use crate::messaging::{StaleReplies, Submission};
use crate::on_disk::Runners;
use crate::plant::Plant;
use crate::rng::Rng;
use crate::snapshots::{Newest, SnapshotStore, SnapshotWorker};
use crate::{NANOS_PER_MS, Nanos};

pub(crate) const STORE: u128 = 0xF1A2E;
/// A tick of a node, in nanoseconds of its own clock.
pub(crate) const TICK: Nanos = 10 * NANOS_PER_MS;
/// The timeout of a snapshot transfer.
const SENDING_MAX: Nanos = 3000 * NANOS_PER_MS;
/// The wall clock at the start of a run, in milliseconds since 1970.
pub(crate) const WALL_START_MS: u64 = 1_700_000_000_000;

/// An input for a shard's next turn.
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
    Accepted {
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
    Snapshot(SnapshotEvent),
    DiskReport(DiskReport),
    /// This peer is busy. `None` means that any peer may be.
    PeerBusy(Option<NodeId>),
    Submit(Submission),
    MailOutcome {
        ticket: u64,
        outcome: Outcome,
    },
    Client(ClientInput),
    /// An admin request of the operator.
    Admin {
        ticket: u64,
        group: GroupId,
        op: AdminOp,
    },
}

/// One shard of a node, running or not. All shards of a node start and crash together.
#[derive(Default)]
pub(crate) struct Node {
    pub(crate) node: usize,
    pub(crate) shard: usize,
    pub(crate) disk: Rc<RefCell<Disk>>,
    pub(crate) store: Rc<RefCell<SnapshotStore>>,
    /// The WAL. While the node is down, this is the state that recovery would find.
    pub(crate) log: Option<Rc<NodeLog>>,
    pub(crate) host: Option<Host>,
    /// Counts the starts. I/O events that carry an earlier value are ignored.
    pub(crate) starts: u64,
    /// The incarnation stored on the disk.
    pub(crate) incarnation: u64,
    /// The rate of its clock, in millionths of the true rate.
    pub(crate) rate: u64,
    /// The rate of its monotonic clock, if that differs from the rate of its wall clock.
    pub(crate) monotonic_rate: Option<u64>,
    pub(crate) wall_skew_ms: u64,
    pub(crate) paused_until: Nanos,
    /// The total length of its suspensions, including all of the current one.
    pub(crate) suspended: Nanos,
    /// The end of the current suspension.
    pub(crate) sleeps_until: Nanos,
    pub(crate) turn_at: Option<Nanos>,
    /// A pending crash: its step, and how many times the shard passes that step first.
    pub(crate) crash_at: Option<(Step, u64)>,
    pub(crate) disk_slowness: u64,
    pub(crate) disk_full: bool,
    pub(crate) was_full: bool,
    pub(crate) write_fails: bool,
    /// Its disk is corrupt. Until that is undone, the node may refuse to start or stop replicas.
    pub(crate) is_corrupt: bool,
}

/// The volatile state of a running shard.
pub(crate) struct Host {
    pub(crate) shard: BareShard<GroupStorage>,
    pub(crate) log: Rc<NodeLog>,
    pub(crate) links: PeerLinks,
    pub(crate) shuffle: Shuffle,
    pub(crate) stale_replies: StaleReplies,
    pub(crate) view: Arc<NodeView>,
    /// Whether this shard records peer connections in the view. In a shared view only shard 0 does.
    pub(crate) reports_peers: bool,
    /// The shard has started without a catalogue.
    pub(crate) is_catalogue_new: bool,
    pub(crate) store: Rc<RefCell<SnapshotStore>>,
    pub(crate) newest: Newest,
    pub(crate) worker: SnapshotWorker,
    /// Set if the state machines are on disk.
    pub(crate) runners: Option<Runners>,
    pub(crate) jobs: Vec<SnapshotJob>,
    /// The deadline of each snapshot transfer in flight. `Nanos::MAX` marks a new transfer.
    pub(crate) sending: BTreeMap<(NodeId, GroupId), Nanos>,
    pub(crate) applied: AppliedList,
    pub(crate) clock_ms: Rc<Cell<u64>>,
    pub(crate) writes: Vec<PendingWrite>,
    pub(crate) ordered: usize,
    pub(crate) next_segment: u64,
    /// Freed segment files, to be recycled.
    pub(crate) freed: VecDeque<SegmentId>,
    pub(crate) beacon_at: Option<Nanos>,
    pub(crate) ticked: Nanos,
    /// The value of [`Node::suspended`] in the last turn.
    pub(crate) slept: Nanos,
    pub(crate) inputs: Vec<Input>,
    pub(crate) output: TurnOutput,
    pub(crate) plant: Option<Plant>,
    /// The requests that await an outcome, and whether a planted bug has replied early.
    pub(crate) pending: BTreeMap<u64, bool>,
    /// Reads that wait for the clock of their group.
    pub(crate) advancing: BTreeMap<u64, Advance>,
    /// The terms of each log, as appended.
    pub(crate) terms: BTreeMap<GroupId, BTreeMap<Index, Term>>,
}

impl Host {
    /// Whether its replica of `group` is in the leader role, possibly of an old term.
    pub(crate) fn leads(&self, group: GroupId) -> bool {
        self.shard.raft().replica(group).is_some_and(|replica| replica.role() == Role::Leader)
    }

    /// Returns the digest of a replica's state, in memory or on disk.
    pub(crate) fn digest(&mut self, group: GroupId) -> Option<u64> {
        match &self.runners {
            Some(runners) => runners.digest(group),
            None => self.shard.machine(group).map(|machine| machine.digest()),
        }
    }

    /// Sets the deadlines of new snapshot transfers, and fails those that have timed out.
    pub(crate) fn check_snapshot_timeouts(&mut self, clock: Nanos) {
        for until in self.sending.values_mut().filter(|until| **until == Nanos::MAX) {
            *until = clock + SENDING_MAX;
        }
        self.fail_transfers(|_, _, until| until <= clock);
    }

    /// Restarts the timeouts of a snapshot transfer that has made progress.
    pub(crate) fn extend_transfer(&mut self, to: NodeId, group: GroupId, clock: Nanos) {
        if let Some(until) = self.sending.get_mut(&(to, group)) {
            *until = clock + SENDING_MAX;
            // The replica may have been removed since.
            let _ = self.shard.raft_mut().snapshot_status(group, to, SnapshotStatus::Moving);
        }
    }

    /// Reports the transfers that `is_lost` selects to Raft as failed.
    fn fail_transfers(&mut self, is_lost: impl Fn(NodeId, GroupId, Nanos) -> bool) {
        let raft = self.shard.raft_mut();
        self.sending.retain(|(to, group), until| {
            let lost = is_lost(*to, *group, *until);
            if lost {
                // The replica may have been removed since.
                let _ = raft.snapshot_status(*group, *to, SnapshotStatus::Failed);
            }
            !lost
        });
    }

    /// Handles the loss of an established peer connection.
    pub(crate) fn link_down(&mut self, peer: PeerShard) {
        self.note_connected(peer, false);
        self.shard.peer_shard_down(peer);
        self.report_lost_messages(peer);
    }

    /// Records the state of a node's first connection in the view.
    pub(crate) fn note_connected(&self, peer: PeerShard, is_up: bool) {
        if self.reports_peers && self.links.is_first(peer) {
            self.view.note_connected(peer.node(), is_up);
        }
    }

    /// Tells Raft that the snapshots and messages in flight to a peer are lost.
    pub(crate) fn report_lost_messages(&mut self, peer: PeerShard) {
        self.fail_transfers(|to, group, _| peer.serves(to, group));
        // Runs have few groups, so tell all. The real host tells those that sent entries recently.
        let groups: Vec<GroupId> = self.shard.raft().groups().filter(|g| peer.holds(*g)).collect();
        for group in groups {
            let _ = self.shard.raft_mut().unreachable(group, peer.node());
        }
    }
}

impl Node {
    /// Creates a stopped shard with an empty disk and a random clock.
    pub(crate) fn new(node: usize, shard: usize, rng: &mut Rng) -> Self {
        let rate = rng.between(950_000, 1_050_000);
        let wall_skew_ms = rng.below(2000);
        Self { node, shard, rate, wall_skew_ms, disk_slowness: 1, ..Self::default() }
    }

    pub(crate) fn id(&self) -> NodeId {
        NodeId(self.node as u64 + 1)
    }

    /// Ends a pause or suspension now.
    pub(crate) fn resume(&mut self, now: Nanos) {
        self.suspended -= self.sleeps_until.saturating_sub(now);
        (self.paused_until, self.sleeps_until) = (0, 0);
    }

    /// Converts the global time to the node's monotonic clock.
    pub(crate) fn clock(&self, now: Nanos) -> Nanos {
        let awake = now.saturating_sub(self.suspended);
        let rate = self.monotonic_rate.unwrap_or(self.rate);
        (u128::from(awake) * u128::from(rate) / 1_000_000) as Nanos
    }

    /// Converts a time on the node's monotonic clock to the global time.
    pub(crate) fn when(&self, clock: Nanos) -> Nanos {
        let rate = self.monotonic_rate.unwrap_or(self.rate);
        let awake = (u128::from(clock) * 1_000_000).div_ceil(u128::from(rate)) as Nanos;
        awake + self.suspended
    }

    pub(crate) fn wall_ms(&self, now: Nanos) -> u64 {
        let run = u128::from(now) * u128::from(self.rate) / 1_000_000;
        WALL_START_MS + self.wall_skew_ms + run as Nanos / NANOS_PER_MS
    }

    /// Runs WAL recovery on the disk, including its corruption.
    pub(crate) fn survey(&self) -> Result<Survey, String> {
        self.survey_of(&mut self.disk.borrow_mut())
    }

    fn survey_of(&self, disk: &mut Disk) -> Result<Survey, String> {
        let found = recover(disk, STORE, self.shard as u32);
        found.map_err(|error| self.cannot_start(&error))
    }

    /// Formats a start-up error. It is a violation unless the node's disk is corrupt.
    pub(crate) fn cannot_start(&self, error: &dyn std::fmt::Display) -> String {
        format!("Sound Nodes Start: node {} failed to start: {error}", self.node + 1)
    }

    /// Recovers the WAL of a crashed shard, so that the checks can read its durable state.
    pub(crate) fn inspect(&mut self, plan: &Plan) -> Result<(), String> {
        // Corruption is undone later, so the affected data still counts as durable.
        let survey = self.survey_of(&mut self.disk.borrow().without_corruption())?;
        let log = RefCell::new(Log::new(setup(plan, self.shard, 0), survey));
        self.log =
            Some(Rc::new(NodeLog { log, disk: Rc::clone(&self.disk), skips_checksums: false }));
        Ok(())
    }

    /// Checks that a successful recovery found all of the state in `before`, even on a corrupt
    /// disk.
    pub(crate) fn check_recovery(&self, before: Option<&NodeLog>) -> Result<(), String> {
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
