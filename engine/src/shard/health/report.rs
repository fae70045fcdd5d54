//! Reports the state of a shard's replicas on request. It keeps no state and wakes no group.

use raft_core::{GroupId, NodeId, PeerState, PeerStatus, RaftCore, Role, Storage};

use crate::api::health::wire::{
    Details, ElectionState, Member, Progress, ReplicaState, ShardHealth, VoteRule,
};
use crate::shard::repair::Repair;
use crate::shard::replicas::replica::Replica;
use crate::shard::{Context, Shard};

/// A follower is behind if more committed entries than this have not even been sent to it. Those
/// in flight do not count, so that the result does not depend on the write rate.
const UNSENT_ENTRIES_MAX: u64 = 1024;

impl<S: Storage> Shard<S> {
    pub(in crate::shard) fn health(&self) -> ShardHealth {
        ShardHealth {
            shard: self.ctx.index,
            shards: self.ctx.shards as usize,
            is_disk_full: self.persistence.is_full(self.ctx.now) || self.disk.lacks_space(),
            replicas: self.ctx.replicas.iter().map(|r| (r.id, self.replica_state(r))).collect(),
            details: Details {
                failing_snapshots: self.snapshots.failing_groups().collect(),
                elections: self
                    .ctx
                    .replicas
                    .iter()
                    .filter_map(|r| election_state(&self.ctx, &self.repair, r))
                    .collect(),
            },
        }
    }

    fn replica_state(&self, replica: &Replica) -> ReplicaState {
        let core = self.ctx.raft.replica(replica.id);
        let Some(core) = core.filter(|core| !replica.stopped && !core.is_stopped()) else {
            let is_starting = self.is_starting(replica.id);
            return if is_starting { ReplicaState::CatchingUp } else { ReplicaState::Stopped };
        };
        // Until then, a leader serves no read, and a follower may have its whole log to replay.
        let has_applied_term = replica.applied.term >= core.term();
        let epoch = core.conf_index().0;
        match (core.role(), core.leader()) {
            _ if self.disk.is_unavailable(replica.id, self.ctx.now) => ReplicaState::CatchingUp,
            (Role::Leader, _) if !has_applied_term => {
                // It has yet to learn how far its followers are.
                let current = |member| Member { progress: Progress::Current, ..member };
                let members = members(&self.ctx, core).into_iter().map(current).collect();
                ReplicaState::Leaderless { epoch, members }
            }
            (Role::Leader, _) => {
                ReplicaState::Leading { term: core.term().0, members: members(&self.ctx, core) }
            }
            (_, Some(_)) => {
                // An idle follower learns only from a heartbeat that its leader's no-op committed.
                let is_idle = || core.status().last.index <= replica.applied.index.next();
                let works = has_applied_term || is_idle() || self.persistence.is_full(self.ctx.now);
                if works { ReplicaState::Following } else { ReplicaState::CatchingUp }
            }
            (_, None) => ReplicaState::Leaderless { epoch, members: members(&self.ctx, core) },
        }
    }
}

impl<S: Storage> Context<S> {
    /// Whether this node leads the group, and a follower that responds is behind.
    pub(in crate::shard) fn has_lagging_follower(&self, group: GroupId) -> bool {
        let core = self.raft.replica(group);
        core.is_some_and(|core| {
            core.peers().any(|it| progress(self, core, &it) == Progress::Behind)
        })
    }
}

/// Returns `None` for a replica that does not run, or has a leader and votes as usual.
fn election_state(
    ctx: &Context<impl Storage>,
    repair: &Repair,
    replica: &Replica,
) -> Option<(GroupId, ElectionState)> {
    let core = ctx.raft.replica(replica.id).filter(|_| !replica.stopped)?;
    let last = core.status().last;
    let rule = if repair.is_founding() {
        VoteRule::Nobody
    } else if core.is_log_maybe_lost() {
        VoteRule::EmptyLog
    } else {
        VoteRule::AtLeast(core.promised())
    };
    // A replica that may not vote for itself never campaigns, and so keeps a dead leader.
    let is_usual = core.leader().is_some() && rule == VoteRule::AtLeast(last);
    (!is_usual).then_some((replica.id, ElectionState { last, rule }))
}

fn members<S: Storage>(ctx: &Context<S>, core: &RaftCore<S>) -> Vec<Member> {
    let conf = core.conf();
    let outgoing = conf.voters_outgoing.iter().filter(|node| !conf.voters.contains(node));
    let member = |node: &NodeId| {
        let peer = core.peers().find(|peer| peer.id == *node);
        Member {
            node: *node,
            votes: [conf.voters.contains(node), conf.voters_outgoing.contains(node)],
            progress: peer.map_or(Progress::Current, |peer| progress(ctx, core, &peer)),
        }
    };
    conf.voters.iter().chain(outgoing).chain(&conf.learners).map(member).collect()
}

/// The clock of a quiesced leader stands still, so `active` is as of its last input. That is
/// still true: it gets an input whenever a follower's node times out or its replica stops.
fn progress<S: Storage>(ctx: &Context<S>, core: &RaftCore<S>, peer: &PeerStatus) -> Progress {
    let commit = core.commit();
    let keeps_up =
        peer.state == PeerState::Replicate && peer.next.0 + UNSENT_ENTRIES_MAX > commit.0;
    if !peer.active || !ctx.view.is_connected(peer.id) {
        Progress::Silent
    } else if peer.matched >= commit || keeps_up {
        Progress::Current
    } else {
        Progress::Behind
    }
}
