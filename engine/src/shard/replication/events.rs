//! Handles events of the Raft cores: role changes, faults, membership changes and fetches.

use multi_raft::MultiReady;
use raft_core::{
    Event, Fault, GroupId, Index, LogId, NodeId, Role, Storage, StorageError, Term, Tick,
};

use crate::shard::membership::catalogue::Mark;
use crate::shard::{Effects, Shard};
use crate::telemetry::events;

impl<S: Storage> Shard<S> {
    /// Handles the events of one poll.
    pub(in crate::shard) fn observe(&mut self, ready: &mut MultiReady, io: &mut impl Effects) {
        let mut held = None;
        for (group, event) in ready.events.drain(..) {
            match event {
                Event::Changed { role, term, leader } => {
                    self.changed(group, role, term, leader, io)
                }
                Event::Established { term } => {
                    tracing::debug!(%group, %term, "leader established");
                    self.announce_leader(group, None);
                }
                Event::Fault(fault) => {
                    tracing::error!(%group, ?fault, "replica stopped after a fault");
                    self.note_fault(group, &format!("Raft detected a fault: {fault:?}"));
                    self.stop_replica(group, io);
                    match fault {
                        Fault::CommitBeyondLog { .. } if self.repairs_automatically() => {
                            self.mark(group, Mark::Lost, io);
                        }
                        Fault::Storage { error: StorageError::Corrupt, .. } => {
                            self.allow_rebuild(group);
                        }
                        Fault::CommitBeyondLog { last: Index(0), .. } => self.drop_lost(group, io),
                        // The replica must not vote after a restart either.
                        Fault::CommitBeyondLog { .. } | Fault::CommittedConflict { .. } => {
                            self.mark(group, Mark::Stopped, io);
                        }
                        _ => {}
                    }
                }
                // A truncated entry may still commit elsewhere. Its outcome is decided when its
                // index is applied.
                Event::Lost { .. } => {}
                Event::Uncertain { id } => {
                    if held.replace(group) != Some(group) {
                        self.hold_pending_reads(group);
                    }
                    self.reply_uncertain(group, id, io);
                }
                Event::ConfChanged { index } => {
                    tracing::debug!(%group, %index, "membership changed");
                    self.view.events().publish(events::Event::Members { group, index });
                    self.publish_group(group);
                    self.review_leases(group);
                    if self.replicas.get(group).is_some_and(|replica| replica.leading) {
                        self.preferences.note_leader(group, self.node);
                    }
                }
                Event::TransferAborted { to } => {
                    tracing::debug!(%group, %to, "leadership transfer aborted");
                    self.balance.note_aborted(to, group);
                    self.finish_transfer(group, Some(to), io);
                    self.unpark(group, io);
                }
                // Already recorded by `mark_successors`.
                Event::Succeeds { .. } => {}
                Event::Fetch { from, to } => {
                    // Only a follower can need entries that are already applied here.
                    let behind = self.replica(group).is_some_and(|r| from <= r.applied.index);
                    let begun = match behind {
                        true => io.fetch_for_follower(group, from, to),
                        false => io.fetch(group, from, to),
                    };
                    if !begun {
                        self.fetched(group);
                    }
                }
            }
        }
    }

    /// Destroys an empty replica that the leader knows to have had entries: its disk was lost. The
    /// empty replacement must not vote, even after a restart.
    fn drop_lost(&mut self, group: GroupId, io: &mut impl Effects) {
        tracing::error!(
            %group,
            "replica dropped because its data was lost; add the node to the group again, and set \
             `join` to start a node that lost its disk"
        );
        self.destroy_replica(group, false, Vec::new(), io);
        self.keep_fault(group, "its data was lost");
    }

    /// Reports that fetched entries are in memory. The core reads them in the next turn.
    pub(crate) fn fetched(&mut self, group: GroupId) {
        // Fails only if the group has been removed since.
        let _ = self.raft.fetched(group);
    }

    fn changed(
        &mut self,
        group: GroupId,
        role: Role,
        term: Term,
        leader: Option<NodeId>,
        io: &mut impl Effects,
    ) {
        self.cancel_staging(group);
        self.review_leases(group);
        let deadline = Tick(self.now.0 + self.limits.outcome_timeout_ticks);
        let last = self.raft.status(group).map(|status| status.last);
        let Some(replica) = self.replica(group).filter(|r| !r.stopped) else { return };
        let (led, before) = (replica.leading, replica.leader);
        replica.leading = role == Role::Leader;
        replica.leader = leader;
        let leading = replica.leading;
        replica.has_old_writes = !replica.writes.is_empty();
        if leading {
            // Nothing is proposed yet, so the whole log precedes every future read.
            replica.newest = LogId::new(term, last.unwrap_or_default().index);
        }
        let newest_write = replica.writes.iter().map(|w| w.id.term).max();
        if led && !leading {
            let applied = replica.applied.index;
            self.outcome_deadlines
                .extend(newest_write.map(|term| (deadline, group, term, applied)));
            self.reroute_all(group, io);
        }
        self.view.note_leader(group, leader);
        if before != leader {
            self.view.events().publish(events::Event::Leader { group, leader, term });
        }
        self.count_led(led, leading);
        if leading && !led {
            self.metrics.elections_won.add(1);
            self.schedule_mail(group);
            self.preferences.note_leader(group, self.node);
            self.watch_new_leader(group, term);
            self.rates.note_leader(group);
            tracing::info!(%group, %term, "became leader");
        }
        if leading || leader.is_some_and(|l| l != self.node) {
            self.unpark(group, io);
        }
        if led && !leading {
            self.finish_transfer(group, None, io);
        }
    }
}
