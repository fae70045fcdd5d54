//! What the cores have to say becomes log lines, counters, leader hints and decisions.

use multi_raft::MultiReady;
use raft_core::{Event, Fault, GroupId, Index, LogId, NodeId, Role, Storage, Term, Tick};

use super::membership::catalogue::Mark;
use super::{Effects, Shard};
use crate::telemetry::events;

impl<S: Storage> Shard<S> {
    /// Looks at everything that happened since the last poll.
    pub(super) fn observe(&mut self, ready: &mut MultiReady, io: &mut impl Effects) {
        for (group, event) in ready.events.drain(..) {
            match event {
                Event::Changed { role, term, leader } => {
                    self.changed(group, role, term, leader, io)
                }
                Event::Established { term } => {
                    tracing::debug!(%group, %term, "leader is established");
                    self.announce_leader(group, None);
                }
                Event::Fault(fault) => {
                    tracing::error!(%group, ?fault, "the replica stops: it cannot be trusted");
                    self.note_fault(group);
                    self.stop_replica(group, io);
                    match fault {
                        Fault::CommitBeyondLog { last: Index(0), .. } => self.drop_lost(group, io),
                        // The next start must not make a voter of it again.
                        Fault::CommitBeyondLog { .. } | Fault::CommittedConflict { .. } => {
                            self.mark(group, Mark::Stopped, io);
                        }
                        _ => {}
                    }
                }
                // Cut off here is not lost for good: the fate of a write is decided at its place in
                // the log.
                Event::Lost { .. } => {}
                Event::Uncertain { id } => self.reply_uncertain(group, id, io),
                Event::ConfChanged { index } => {
                    tracing::debug!(%group, %index, "the members of the group change");
                    self.view.events().publish(events::Event::Members { group, index });
                    self.members_changed(group);
                }
                Event::TransferAborted { to } => {
                    tracing::info!(%group, %to, "leads on: the other node did not take over");
                    self.finish_transfer(group, Some(to), io);
                    self.unpark(group, io);
                }
                // On record already: see `mark_successors`.
                Event::Succeeds { .. } => {}
                Event::Fetch { from, to } => {
                    // What is applied here only a follower can still want.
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

    /// The leader counts on a replica that had entries, and here is none: it was on a disk that is
    /// lost. What begins anew in its place must not vote, also not after the next start.
    fn drop_lost(&mut self, group: GroupId, io: &mut impl Effects) {
        tracing::error!(
            %group,
            "the disk of this replica was lost: the node holds none until it is added again; start \
             a node that lost its disk with --join"
        );
        self.destroy_replica(group, false, Vec::new(), io);
    }

    /// Entries that had to be fetched are there: the core reads them with the next turn.
    pub(crate) fn fetched(&mut self, group: GroupId) {
        // A group that is gone meanwhile wants them no more.
        let _ = self.raft.fetched(group);
    }

    /// The replica of a group does not run here any more, or never did.
    pub(super) fn note_fault(&self, group: GroupId) {
        self.metrics.groups_faulted.add(1);
        self.view.events().publish(events::Event::Faulted { group });
    }

    fn changed(
        &mut self,
        group: GroupId,
        role: Role,
        term: Term,
        leader: Option<NodeId>,
        io: &mut impl Effects,
    ) {
        let deadline = Tick(self.now.0 + self.limits.outcome_timeout_ticks);
        let last = self.raft.status(group).map(|status| status.last);
        let Some(replica) = self.replica(group).filter(|r| !r.stopped) else { return };
        let (led, before) = (replica.leading, replica.leader);
        replica.leading = role == Role::Leader;
        replica.leader = leader;
        let leading = replica.leading;
        if leading {
            // Nothing was proposed yet: what is in the log is older than any read to come.
            replica.newest = LogId::new(term, last.unwrap_or_default().index);
        }
        let newest_write = replica.writes.iter().map(|w| w.id.term).max();
        if led && !leading {
            self.outcome_deadlines.extend(newest_write.map(|newest| (deadline, group, newest)));
            self.reroute_all(group, io);
        }
        self.view.note_leader(group, leader);
        if before != leader {
            self.view.events().publish(events::Event::Leader { group, leader, term });
        }
        self.count_led(led, leading);
        if leading && !led {
            self.metrics.elections_won.add(1);
            tracing::info!(%group, %term, "leads");
        }
        if leading || leader.is_some_and(|l| l != self.node) {
            self.unpark(group, io);
        }
        if led && !leading {
            self.finish_transfer(group, None, io);
        }
    }
}
