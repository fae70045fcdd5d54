//! Handles events of the Raft cores: role changes, faults, membership changes and fetches.

use multi_raft::MultiReady;
use raft_core::{Event, Fault, GroupId, Index, LogId, NodeId, Role, Storage, StorageError, Term};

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
                    self.membership.announce_leader(&self.ctx, group, None);
                }
                Event::Fault(fault) => {
                    tracing::error!(%group, ?fault, "replica stopped after a fault");
                    self.ctx.note_fault(group, &format!("Raft detected a fault: {fault:?}"));
                    self.stop_replica(group, io);
                    match fault {
                        Fault::CommitBeyondLog { .. } if self.repair.is_automatic() => {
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
                        self.pipelines.hold_pending_reads(&mut self.ctx, group);
                    }
                    self.reply_uncertain(group, id, io);
                }
                Event::ConfChanged { index } => {
                    tracing::debug!(%group, %index, "membership changed");
                    self.ctx.view.events().publish(events::Event::Members { group, index });
                    self.membership.publish_group(&self.ctx, &self.repair, group);
                    self.review_leases(group);
                    if self.ctx.replicas.get(group).is_some_and(|replica| replica.leading) {
                        self.leadership.note_new_members(group, self.ctx.node);
                    }
                }
                Event::TransferAborted { to } => {
                    tracing::debug!(%group, %to, "leadership transfer aborted");
                    self.leadership.balance_mut().note_aborted(to, group);
                    self.finish_transfer(group, Some(to), io);
                    self.unpark(group, io);
                }
                // Already recorded by `mark_successors`.
                Event::Succeeds { .. } => {}
                Event::Fetch { from, to } => {
                    // Only a follower can need entries that are already applied here.
                    let behind =
                        self.ctx.replicas.get(group).is_some_and(|r| from <= r.applied.index);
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
        self.ctx.keep_fault(group, "its data was lost");
    }

    /// Reports that fetched entries are in memory. The core reads them in the next turn.
    pub(crate) fn fetched(&mut self, group: GroupId) {
        // Fails only if the group has been removed since.
        let _ = self.ctx.raft.fetched(group);
    }

    fn changed(
        &mut self,
        group: GroupId,
        role: Role,
        term: Term,
        leader: Option<NodeId>,
        io: &mut impl Effects,
    ) {
        self.staged.cancel(&mut self.ctx, &mut self.parking, group);
        self.review_leases(group);
        let last = self.ctx.raft.status(group).map(|status| status.last);
        let Some(replica) = self.ctx.replicas.get_mut(group).filter(|r| !r.stopped) else { return };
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
            if let Some(term) = newest_write {
                self.outcome_deadlines.start(&self.ctx, group, term, applied);
            }
            self.reroute_all(group, io);
        }
        self.ctx.view.note_leader(group, leader);
        if before != leader {
            self.ctx.view.events().publish(events::Event::Leader { group, leader, term });
        }
        self.ctx.count_led(led, leading);
        if leading && !led {
            self.ctx.metrics.elections_won.add(1);
            self.mail.schedule_group(&self.ctx, group);
            self.leadership.note_election(group, self.ctx.node);
            self.watch_new_leader(group, term);
            tracing::info!(%group, %term, "became leader");
        }
        if leading || leader.is_some_and(|l| l != self.ctx.node) {
            self.unpark(group, io);
            if before != leader {
                self.forwarding.note_new_leader(group);
            }
        }
        if led && !leading {
            self.finish_transfer(group, None, io);
        }
    }
}
