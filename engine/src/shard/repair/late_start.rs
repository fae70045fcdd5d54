//! Starts an invited voter in a group that has no quorum without it. See decision 0165.
//!
//! A [rebuild](super::rebuild) needs such a quorum, because the node may have voted with a replica
//! that it has lost. A node that has never had one is only a slow founder, and proves that so:
//!
//! 1. When another voter creates its replica, the group has not run yet. That voter notes the
//!    latest run that it has seen of the node, and stores it with the invitation.
//! 2. Any replica on the node was thus created in that run or later. If its directory has lost
//!    nothing since then, the node has the record or the tombstone of each.
//! 3. With neither, it creates the replica as the other voters did.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft_core::{ConfState, GroupId, HardState, NodeId, Storage, Term, Tick};

use super::Repair;
use super::wire::{Creation, LateStart, RepairMessage};
use crate::api::admin::AdminError;
use crate::plant::Plant;
use crate::shard::membership::Membership;
use crate::shard::membership::annotations::{Annotation, Runs};
use crate::shard::membership::catalogue::{Mark, Record};
use crate::shard::membership::control::ControlMessage;
use crate::shard::{Context, Effects, Part, Shard};

/// The election timeouts for which a late start waits for a rebuild. That is the better way, since
/// a seeded replica counts as stopped until its snapshot has arrived.
const REBUILD_TIMEOUTS: u64 = 2;
/// How often that wait is repeated during a rebuild, whose leader may be unable to commit.
const REBUILD_WAITS_MAX: u32 = 30;

#[derive(Debug, Default)]
pub(super) struct LateStarts {
    /// The runs of the other voters, for each replica that was created since this node started.
    runs_at_creation: BTreeMap<GroupId, Box<[(NodeId, u64)]>>,
    /// The received offers, in the order in which they are due. Each has its number of waits.
    waiting: VecDeque<(Tick, LateStart, u32)>,
    /// The groups of these offers.
    waiting_groups: BTreeSet<GroupId>,
}

impl LateStarts {
    pub(super) fn next_deadline(&self) -> Option<Tick> {
        self.waiting.front().map(|(due, ..)| *due)
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.runs_at_creation.remove(&group);
    }

    fn pop(&mut self) -> Option<(Tick, LateStart, u32)> {
        let first = self.waiting.pop_front()?;
        self.waiting_groups.remove(&first.1.group);
        Some(first)
    }
}

/// The side of the voters that have a replica.
impl Repair {
    /// Call it when a caller has created a replica of a group that has never run. An invitation
    /// proves nothing like that: it may be repeated at any time.
    pub(in crate::shard) fn note_voter_runs(&mut self, group: GroupId, voters: &[NodeId]) {
        let Some(incarnations) = &self.incarnations else { return };
        let runs = voters.iter().map(|node| (*node, incarnations.seen(*node)));
        let runs = runs.filter(|(_, incarnation)| *incarnation > 0);
        self.late_starts.runs_at_creation.entry(group).or_insert_with(|| runs.collect());
    }

    pub(super) fn offer_late_start(
        &mut self,
        ctx: &Context<impl Storage>,
        membership: &Membership,
        group: GroupId,
        node: NodeId,
    ) {
        if let Some(start) = late_start_of(ctx, membership, group, node) {
            self.send(node, RepairMessage::LateStart(start));
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Stores the noted runs of the invited voters.
    pub(super) fn record_invited_runs(&mut self, group: GroupId, io: &mut impl Effects) {
        let annotations = self.membership.annotations();
        let noted = self.repair.late_starts.runs_at_creation.get(&group);
        let mut runs = Runs::from_iter(noted.into_iter().flatten().copied());
        runs.retain(|node, _| annotations.invitees(group).contains(node));
        let stored = annotations.invited_runs(group).cloned().unwrap_or_default();
        runs.extend(&stored);
        if runs != stored && !self.ctx.failed {
            self.annotate(group, Annotation::InvitedRuns(runs), io);
        }
    }
}

fn late_start_of(
    ctx: &Context<impl Storage>,
    membership: &Membership,
    group: GroupId,
    node: NodeId,
) -> Option<LateStart> {
    let annotations = membership.annotations();
    let incarnation = *annotations.invited_runs(group)?.get(&node)?;
    let core = ctx.raft.replica(group);
    if core.is_some_and(|core| !core.conf().contains(node)) {
        return None;
    }
    let creation = match (annotations.seed(group).cloned(), annotations.parent(group)) {
        (Some(seed), Some(parent)) => Creation::Reserved(parent, seed),
        (Some(seed), None) => Creation::Seeded(seed),
        (None, _) => Creation::Empty(core?.storage().initial_state().ok()?.conf.voters),
    };
    Some(LateStart { group, incarnation, creation })
}

/// The side of the invited voter.
impl Repair {
    pub(super) fn schedule_late_start(
        &mut self,
        ctx: &Context<impl Storage>,
        membership: &Membership,
        start: LateStart,
    ) {
        // Each voter repeats its offer on every new connection.
        let is_waiting = self.late_starts.waiting_groups.contains(&start.group);
        if !is_waiting && self.has_never_held(ctx, membership, &start) {
            self.wait_for_rebuild(ctx, start, 0);
        }
    }

    fn wait_for_rebuild(
        &mut self,
        ctx: &Context<impl Storage>,
        start: LateStart,
        earlier_waits: u32,
    ) {
        let due = ctx.after_timeouts(REBUILD_TIMEOUTS);
        self.late_starts.waiting_groups.insert(start.group);
        self.late_starts.waiting.push_back((due, start, earlier_waits + 1));
    }

    /// Whether this node has certainly never had a replica of the group, or of a later generation.
    fn has_never_held(
        &self,
        ctx: &Context<impl Storage>,
        membership: &Membership,
        &LateStart { group, incarnation, .. }: &LateStart,
    ) -> bool {
        let incarnations = self.incarnations.as_ref();
        let is_intact = incarnations.is_some_and(|it| it.is_intact_since(incarnation))
            || Plant::LateStartAfterLoss.is_enabled();
        let has_record = membership.is_superseded(ctx, group)
            || ctx.replicas.get(group).is_some()
            || ctx.raft.tombstone(group).is_some_and(|tombstone| tombstone.group >= group);
        is_intact && !has_record && ctx.may_hold(group) && !ctx.failed
    }
}

impl<S: Storage> Shard<S> {
    pub(super) fn run_late_starts(&mut self, io: &mut impl Effects) {
        while self.repair.next_deadline(&self.ctx) == Some(self.ctx.now) {
            let next = self.repair.late_starts.pop();
            let Some((_, start, waits)) = next
                .filter(|(_, it, _)| self.repair.has_never_held(&self.ctx, &self.membership, it))
            else {
                continue;
            };
            let group = start.group;
            // The attempt expires if the group loses its leader.
            if self.repair.is_rebuilding(group) && waits < REBUILD_WAITS_MAX {
                self.repair.wait_for_rebuild(&self.ctx, start, waits);
                continue;
            }
            match self.create_late(group, start.creation.clone(), io) {
                Ok(()) => {
                    tracing::info!(%group, "replica created for a group that this node had missed");
                    // The offer may come from a node that has missed a removal or a destruction.
                    for node in self.ctx.view.nodes().iter().filter(|node| node.id != self.ctx.node)
                    {
                        self.membership.send(node.id, ControlMessage::Holds { group });
                    }
                }
                // An earlier generation is in the way.
                Err(AdminError::Life | AdminError::Deleting) => {
                    self.repair.schedule_late_start(&self.ctx, &self.membership, start)
                }
                Err(error) => tracing::warn!(%group, %error, "failed to create an invited replica"),
            }
        }
    }

    fn create_late(
        &mut self,
        group: GroupId,
        creation: Creation,
        io: &mut impl Effects,
    ) -> Result<(), AdminError> {
        match creation {
            Creation::Seeded(seed) => self.create_seeded(group, seed, io),
            Creation::Reserved(parent, seed) => {
                self.create_seeded(group, seed, io)?;
                self.record_reservation(parent, group, io);
                Ok(())
            }
            Creation::Empty(_)
                if self.membership.is_unknown_generation(&self.ctx, group, false) =>
            {
                Err(AdminError::Life)
            }
            Creation::Empty(voters) => {
                self.ctx.check_new_group(group, &voters)?;
                let conf = ConfState::of_voters(voters);
                let record = Record::Created { group, voters: conf.voters.clone() };
                self.create_replica(group, &record, HardState::default(), conf, Vec::new(), io)
                    .map_err(|(error, _)| error)?;
                // Otherwise it would vote only for empty logs.
                self.mark(group, Mark::Succeeds(Term(0)), io);
                self.membership.apply_mark(&mut self.ctx, group);
                Ok(())
            }
        }
    }
}
