//! The `--splits` workload: groups split in place, and are recovered from a surviving replica.
//!
//! Each group holds a `range` of keys, in memory or in its node's shared `database`. The `clients`
//! append to the keys, and the `ledger` checks every state against a model. The `jobs` make
//! [calls](crate::calls) of the production procedures, for a `split`, a `recovery` or an export.
//! The faults, the repairs and the operator are those of the other runs, except that an `absence`
//! adds a loss while a node is down.

mod absence;
mod clients;
mod counts;
mod database;
mod final_checks;
mod host;
mod jobs;
mod ledger;
mod range;
mod recovery;
mod split;
mod store;

use std::collections::{BTreeMap, BTreeSet};

use engine::internal::bare::MailPacket;
use engine::{AdminOp, Cut, GroupId, NodeId, Op, Outcome};

use self::absence::Absence;
use self::clients::{CLIENTS, Client};
use self::counts::Count;
pub use self::counts::SplitCounts;
pub(crate) use self::database::Tables;
use self::host::SplitNode;
pub(crate) use self::host::{Caller, is_of_splits};
use self::jobs::{Job, index_of};
use self::ledger::SharedLedger;
use self::recovery::Recovery;
use self::split::Split;
use crate::calls::{CallEvent, Calls};
use crate::cluster::Cluster;
use crate::cut_requests::release_of_cut;
use crate::faults::{Fault, Plan};
use crate::operator::Purpose;
use crate::plant::Plant;
use crate::queue::Event;
use crate::rng::Rng;
use crate::{NANOS_PER_MS, Nanos, Scenario};

/// The invariants of this workload.
pub(crate) const INVARIANTS: &[&str] = &[
    "One Owner: Each key is in the committed state of exactly one group. In a node's database, no \
     row belongs to two states or parts.",
    "Writes Kept: A group's state has every write to its keys, also after a split, a full database \
     or a recovery. A read and an export have every acknowledged write.",
    "Split Is Reserved: When a split takes effect, a quorum of its parent has reserved the child.",
    "True Verdict: A call of a split returns its child if it has taken effect, and a refusal only \
     if it has not.",
    "Write Once: A write that is repeated, at any group, is applied once.",
    "Cut Covers Keys: A cut has each key once, unless a group is unknown to its coordinator, to \
     the nodes that respond, and to the tables of splits in the cut.",
    "Recovery: After healing, every split, recovery and export ends, and every group takes a \
     write.",
];

/// An event of this workload.
#[derive(Clone, Debug)]
pub(crate) enum SplitEvent {
    /// A client sends its next request.
    Client(usize),
    /// A random operation begins.
    Operate,
    /// The job with this key continues.
    Continue(GroupId),
    /// Something happens to the call with this ID.
    Call(u64, CallEvent),
    /// A packet leaves its shard, unless that has restarted.
    Mail {
        place: usize,
        starts: u64,
        packet: MailPacket,
    },
    Fault(Fault, usize),
    /// The database of a node has no space for a while.
    FillDatabase(usize),
    /// A node loses its data, if every group can bear that.
    LoseDisk(usize),
    /// The run ends if the cluster has settled.
    Settle,
}

/// The state of this workload.
#[derive(Default)]
pub(crate) struct Splits {
    is_on_disk: bool,
    has_outages: bool,
    has_recovery: bool,
    /// The longest delay of the offer of a part.
    mail_delay_ms: u64,
    plant: Option<Plant>,
    ledger: SharedLedger,
    nodes: BTreeMap<usize, SplitNode>,
    /// When the database of each node has space again.
    full_until: BTreeMap<usize, Nanos>,
    clients: [Client; CLIENTS],
    /// The requests in flight, by ticket.
    callers: BTreeMap<u64, Caller>,
    last_ticket: u64,
    pub(crate) calls: Calls,
    /// By the group that each creates or exports.
    jobs: BTreeMap<GroupId, Job>,
    /// The unfinished splits, by the keys of their jobs.
    pending: BTreeMap<GroupId, Split>,
    splits_begun: u64,
    absence: Option<Absence>,
    recovery: Option<Recovery>,
    /// The group whose survivor was chosen. Raft's invariants no longer hold for it.
    abandoned: Option<GroupId>,
    /// When its recovery ended.
    recovered_at: Nanos,
    /// The children of refused splits.
    refused: Vec<GroupId>,
    /// They are checked at the end, when every entry in them has been applied.
    cuts: Vec<(Nanos, Cut)>,
}

impl Plan {
    /// Replaces the usual workload, and makes the run short.
    pub(crate) fn use_splits(&mut self, rng: &mut Rng) {
        self.has_splits = true;
        (self.nodes, self.replicas) = ([3, 3, 4][rng.index(3)], 3);
        self.shards = [1, 2, 2, 3][rng.index(4)];
        (self.groups, self.clients, self.objects) = (1, 0, Vec::new());
        self.member_change_ms = None;
        self.faults_for = rng.between(5000, 9000) * NANOS_PER_MS;
        self.segment_bytes = 64 << 10;
        self.snapshot_log_bytes = [100, 300, 1000, 20_000][rng.index(4)];
    }
}

impl Splits {
    pub(crate) fn new(
        scenario: Scenario,
        loses_disks: bool,
        plan: &mut Plan,
        rng: &mut Rng,
    ) -> Self {
        if plan.service.is_some() {
            // A simulated service uses only the routes of requests and mail.
            let mail_delay_ms = [1, 1, 20, 200][rng.index(4)];
            return Self { is_on_disk: true, mail_delay_ms, ..Self::default() };
        }
        if !plan.has_splits {
            return Self::default();
        }
        // With one voter, no peer can make up for a lost part.
        if !loses_disks && rng.one_in(2) {
            plan.replicas = 1;
        }
        let is_on_disk = rng.one_in(2) || scenario.on_disk;
        let (has_outages, has_recovery) = (is_on_disk && rng.one_in(2), rng.one_in(2));
        let has_absence = loses_disks && !has_recovery && plan.nodes == 3;
        if has_absence {
            plan.faults_for += absence::DURATION;
        }
        Self {
            is_on_disk,
            has_outages,
            has_recovery,
            absence: has_absence.then_some(Absence::Planned),
            mail_delay_ms: [1, 1, 20, 200][rng.index(4)],
            plant: scenario.plant(),
            ..Self::default()
        }
    }

    pub(crate) fn is_on_disk(&self) -> bool {
        self.is_on_disk
    }

    pub(crate) fn is_abandoned(&self, group: GroupId) -> bool {
        self.abandoned == Some(group)
    }

    /// Whether the groups that are being created would keep a quorum if a disk were lost.
    pub(crate) fn tolerates_loss(&self) -> bool {
        self.recovery.is_none()
            && self.pending.values().all(Split::tolerates_loss)
            && self.absence.is_none_or(Absence::tolerates_loss)
    }

    pub(crate) fn note_loss(&mut self) {
        self.count_during_split(Count::LossesDuringSplits);
        self.pending.values_mut().for_each(Split::note_loss);
    }

    pub(crate) fn pending_children(&self) -> impl Iterator<Item = GroupId> {
        self.pending.values().map(Split::child)
    }

    pub(crate) fn is_pending(&self, child: GroupId) -> bool {
        self.pending_children().any(|pending| pending == child)
    }

    pub(crate) fn counts(&self) -> SplitCounts {
        self.ledger.lock().counts().clone()
    }

    fn count(&self, count: Count) {
        self.ledger.lock().counts().add(count);
    }

    fn count_during_split(&self, count: Count) {
        self.ledger.lock().counts().add_if(!self.pending.is_empty(), count);
    }
}

impl Cluster {
    pub(crate) fn start_splits(&mut self) {
        if self.plan.has_splits {
            (0..CLIENTS).for_each(|client| self.splits_within(100, SplitEvent::Client(client)));
            self.queue.push(300 * NANOS_PER_MS, Event::Splits(SplitEvent::Operate));
            self.queue.push(300 * NANOS_PER_MS, Event::Operate);
            self.queue.push(self.plan.faults_for + 1, Event::Splits(SplitEvent::Settle));
        }
    }

    /// Schedules an event at a random time within `ms`.
    fn splits_within(&mut self, ms: u64, event: SplitEvent) {
        let at = self.now + self.rng.below(ms * NANOS_PER_MS);
        self.queue.push(at, Event::Splits(event));
    }

    pub(crate) fn split_event(&mut self, event: SplitEvent) {
        match event {
            SplitEvent::Client(client) => self.run_range_client(client),
            SplitEvent::Continue(key) => self.continue_job(key),
            SplitEvent::Call(id, event) => self.call_event(id, event),
            SplitEvent::Mail { place, starts, packet } => self.deliver_mail(place, starts, packet),
            SplitEvent::Settle => self.settle_splits(),
            _ if self.healed.is_some() => {}
            SplitEvent::Operate => self.operate_ranges(),
            SplitEvent::Fault(fault, node) => self.inject(fault, node),
            SplitEvent::FillDatabase(node) => self.fill_database(node),
            SplitEvent::LoseDisk(node) => self.lose_if_tolerated(node),
        }
    }

    fn operate_ranges(&mut self) {
        self.splits_within(500, SplitEvent::Operate);
        let (groups, node) = (self.groups(), self.rng.index(self.plan.nodes));
        let Some(&group) = groups.get(self.rng.index(groups.len())) else { return };
        if self.advance_absence(group, node) {
            return;
        }
        match self.rng.below(13) {
            0..=3 => self.begin_split(group),
            4 => self.move_group(group),
            5 | 6 => self.request_cut(),
            7 => self.request_snapshots(group),
            8 => self.fill_database(node),
            9 => self.begin_export(group),
            _ => self.begin_recovery(group),
        }
    }

    /// Returns the voters for a group, in ascending order.
    fn draw_voters(&mut self) -> Vec<NodeId> {
        let may_resize = !self.repair.loses_disks() && self.rng.one_in(3);
        let size = if may_resize { 1 + self.rng.index(3) } else { self.plan.replicas };
        let mut voters = Vec::from_iter(self.all_nodes());
        while voters.len() > size {
            voters.remove(self.rng.index(voters.len()));
        }
        voters
    }

    fn move_group(&mut self, group: GroupId) {
        let voters = self.draw_voters();
        self.stats.wishes += 1;
        self.set_goal(group, BTreeSet::from_iter(voters));
    }

    fn request_snapshots(&mut self, group: GroupId) {
        let op = AdminOp::Snapshot(self.oracle.top(group).index);
        for node in self.replicas_of(group) {
            self.send_admin(self.nodes[node].id(), group, op.clone(), Purpose::Step);
        }
    }

    fn request_cut(&mut self) {
        let node = self.rng.index(self.plan.nodes);
        let (address, request) = Cut::request(self.rng.below(3));
        self.splits.count_during_split(Count::CutsDuringSplits);
        self.call(node, (address, Op::Read(request)), Caller::Cut { node, started: self.now });
    }

    /// Whether the guarantee of a cut extends to a group: its coordinator knows the group, a
    /// node that has responded has a replica, or the cut has one of its ancestors.
    fn must_cover(&self, cut: &Cut, coordinator: usize, group: GroupId) -> bool {
        let host = |node| self.nodes[self.plan.place_of(node, group)].host.as_ref();
        let responding = cut.groups().iter().flat_map(|at| &at.replicas);
        let mut shards = responding.filter_map(|node| Some(&host(index_of(*node))?.shard));
        host(coordinator).is_some_and(|it| it.view.with_group(group, |_| ()).is_some())
            || shards.any(|it| it.raft().replica(group).is_some() || it.has_stopped(group))
            || self.splits.ledger.lock().has_ancestor_in(cut, group)
    }

    fn finish_cut(&mut self, node: usize, started: Nanos, outcome: Outcome) {
        let Ok(reply) = outcome else { return };
        let Ok(cut) = Cut::parse(&reply) else { return };
        self.trace.note(self.now, &[90], || format!("CUT by node {}: {cut:?}", node + 1));
        // During a recovery, only its file has the keys of the group.
        let meets_recovery = self.splits.recovery.is_some() || started <= self.splits.recovered_at;
        if !meets_recovery && self.groups().into_iter().all(|it| self.must_cover(&cut, node, it)) {
            self.splits.cuts.push((self.now, cut));
        }
        self.call(node, release_of_cut(&reply), Caller::Nobody);
    }
}
