//! Installs received snapshots atomically: a separate state machine is restored, and replaces the
//! old one when the core accepts the snapshot. An on-disk state machine is restored after that.

use std::time::Duration;

use raft_core::{GroupId, Index, InstallSnapshot, LogId, Message, SnapshotMeta, Storage};

use super::jobs::{Arrived, NO_TERM, OPERATOR, SnapshotEvent, SnapshotJob};
use crate::api::error::RestoreError;
use crate::api::state_machine::StateMachine;
use crate::shard::membership::Membership;
use crate::shard::replicas::replica::Replica;
use crate::shard::{Context, Effects, Shard};
use crate::telemetry::events::Event;

/// Where a snapshot that is to be restored comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// A peer or an upload.
    Received,
    /// The replica's own file.
    Reload,
}

/// A state machine being restored from a snapshot.
pub(super) struct Staging {
    arrived: Arrived,
    source: Source,
    machine: Box<dyn StateMachine>,
    /// All chunks are restored, and the snapshot was offered to the core.
    complete: bool,
}

impl Staging {
    /// Returns the snapshot while its restore is incomplete.
    pub(super) fn unfinished(&self) -> Option<(&Arrived, Source)> {
        (!self.complete).then_some((&self.arrived, self.source))
    }

    /// Whether a chunk of this snapshot is expected. Events of an aborted restore may arrive late.
    fn waits_for(&self, group: GroupId, index: Index) -> bool {
        let Arrived { group: own, meta, .. } = &self.arrived;
        !self.complete && (*own, meta.last.index) == (group, index)
    }
}

impl std::fmt::Debug for Staging {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Staging").field("arrived", &self.arrived).finish_non_exhaustive()
    }
}

impl<S: Storage> Shard<S> {
    /// Processes the result of a snapshot job.
    pub(crate) fn snapshot_news(&mut self, event: SnapshotEvent, io: &mut impl Effects) {
        match event {
            SnapshotEvent::Wrote => self.snapshots.chunk_written(),
            SnapshotEvent::Taken { group, meta } => self.snapshot_taken(group, &meta, io),
            SnapshotEvent::NotTaken { group, index } => {
                self.snapshots.snapshot_not_taken(&mut self.ctx, &mut self.disk, group, index, io)
            }
            SnapshotEvent::Loaded { group, index, piece } => {
                let staging = self.snapshots.staging.as_mut();
                let Some(staging) = staging.filter(|s| s.waits_for(group, index)) else {
                    return;
                };
                let begun = io.clock();
                let mut restore = |piece: &[u8]| {
                    let restored =
                        self.ctx.panics.query(group, || staging.machine.restore_chunk(piece));
                    restored.unwrap_or(Err(RestoreError("the state machine panicked")))
                };
                match piece {
                    Some(piece) => match restore(&piece) {
                        Ok(()) => {
                            let took = io.clock().saturating_sub(begun);
                            io.snapshot(SnapshotJob::Load { group, index, first: false, took });
                        }
                        // The replica's own file may be the only copy of its state.
                        Err(error) if staging.source == Source::Reload => {
                            tracing::error!(
                                %group, %index, %error,
                                "replica not reloaded: its snapshot failed to restore. It \
                                 recovers when another replica sends a snapshot"
                            );
                            self.unstage(io);
                        }
                        Err(error) => {
                            tracing::error!(
                                %group, %index, from = %staging.arrived.from, %error,
                                "failed to restore a received snapshot; deleting it and keeping \
                                 the current state"
                            );
                            self.ctx.faults.note_failed_restore(group, error.to_string());
                            io.snapshot(SnapshotJob::Reject { group, index });
                            self.unstage(io);
                        }
                    },
                    None => self.staged(io),
                }
            }
            SnapshotEvent::NotLoaded { group, index } => {
                if self.snapshots.staging.as_ref().is_some_and(|s| s.waits_for(group, index)) {
                    self.unstage(io);
                } else {
                    self.snapshots.snapshot_unreadable(&self.ctx, &mut self.disk, group, index, io);
                }
            }
            SnapshotEvent::Arrived(arrived) => {
                self.disk.note_file(arrived.group, arrived.meta.last.index);
                self.snapshots.arrived.push_back((arrived, Source::Received));
                self.stage_next(io);
            }
            SnapshotEvent::ToSend { to: OPERATOR, data, .. } => self.give_part(data, io),
            SnapshotEvent::Kept { from: OPERATOR, next, .. } => self.finish_upload(next, io),
            // The host handles these.
            SnapshotEvent::ToSend { .. } | SnapshotEvent::Kept { .. } => {}
        }
    }

    /// Starts restoring the next received snapshot.
    pub(super) fn stage_next(&mut self, io: &mut impl Effects) {
        // A paused core would accept the snapshot only after its state machine has been discarded.
        while self.snapshots.staging.is_none() && !self.repair.is_founding() {
            let must_wait = |group| {
                self.disk.is_restoring(group)
                    || self.handovers.must_replay_split(&self.ctx, &self.membership, group)
            };
            let next = self.snapshots.arrived.iter().position(|(it, _)| !must_wait(it.group));
            let queue = &mut self.snapshots.arrived;
            let Some((arrived, source)) = next.and_then(|place| queue.remove(place)) else {
                return;
            };
            let (group, index) = (arrived.group, arrived.meta.last.index);
            let needs_snapshot = self.membership.needs_snapshot(group);
            // A snapshot without a term must not reach Raft, which would follow its sender.
            let is_wanted = |r: &&Replica| needs_snapshot || !r.stopped && arrived.term != NO_TERM;
            let Some(replica) = self.ctx.replicas.get(group).filter(is_wanted) else {
                continue;
            };
            if index <= replica.applied.index {
                // There is nothing to install, but the leader needs a reply.
                offer_snapshot(&mut self.ctx, &self.membership, &arrived);
            } else if let Some(machines) = &self.ctx.machines {
                let machine = machines(group);
                self.snapshots.staging =
                    Some(Staging { arrived, source, machine, complete: false });
                if self.ctx.is_on_disk {
                    self.staged(io);
                    continue;
                }
                let took = Duration::ZERO;
                io.snapshot(SnapshotJob::Load { group, index, first: true, took });
            }
        }
    }

    /// Offers a fully restored snapshot to the core, or starts an inactive replica with it.
    fn staged(&mut self, io: &mut impl Effects) {
        if let Some(mut staging) = self.snapshots.staging.take() {
            let group = staging.arrived.group;
            if staging.source == Source::Reload {
                self.ctx.panics.guard(group, || staging.machine.installed());
                return self.finish_reload(group, staging.machine, io);
            }
            if self.membership.needs_snapshot(group) {
                return self.reactivate(&staging.arrived, staging.machine, io);
            }
            staging.complete = true;
            offer_snapshot(&mut self.ctx, &self.membership, &staging.arrived);
            // The core may have new members now, and this can follow the last poll of a turn.
            self.membership.publish_group(&self.ctx, &self.repair, group);
            self.snapshots.staging = Some(staging);
        }
    }

    /// Discards the pending snapshot work of a replica that is being destroyed or unloaded.
    pub(in crate::shard) fn unstage_group(&mut self, group: GroupId, io: &mut impl Effects) {
        self.snapshots.arrived.retain(|(arrived, _)| arrived.group != group);
        self.snapshots.replacements.remove(&group);
        self.snapshots.reloads.cancel(group);
        self.snapshots.clear_failure(&self.ctx, group);
        if let Some(ended) = self.snapshots.staging.take_if(|s| s.arrived.group == group) {
            self.garbage.retire(ended.machine);
            self.stage_next(io);
        }
    }

    /// Discards a failed restore and starts the next one.
    fn unstage(&mut self, io: &mut impl Effects) {
        if let Some(Staging { arrived, machine, .. }) = self.snapshots.staging.take() {
            self.snapshots.refused.push(arrived);
            self.garbage.retire(machine);
        }
        self.stage_next(io);
    }

    /// At the end of a turn, discards a restored state machine that the core did not accept, and
    /// starts the next restore. Returns whether the core has a new snapshot to accept.
    pub(in crate::shard) fn drop_unwanted(&mut self, io: &mut impl Effects) -> bool {
        if !self.is_receiving_snapshots() {
            return false;
        }
        if let Some(unwanted) = self.snapshots.staging.take_if(|staging| staging.complete) {
            self.garbage.retire(unwanted.machine);
        }
        self.stage_next(io);
        self.snapshots.staging.as_ref().is_some_and(|staging| staging.complete)
    }

    /// Replaces a group's state with the snapshot that the core accepted. Returns false if it is
    /// not staged; the replica must then stop.
    pub(in crate::shard) fn install_snapshot(
        &mut self,
        group: GroupId,
        meta: &SnapshotMeta,
        io: &mut impl Effects,
    ) -> bool {
        let fits = |s: &mut Staging| {
            s.complete && s.arrived.group == group && s.arrived.meta.last == meta.last
        };
        let staged = self.snapshots.staging.take_if(fits);
        let Some(replica) = self.ctx.replicas.get_mut(group) else {
            return false;
        };
        let old = match staged {
            Some(staging) => Some(std::mem::replace(&mut replica.machine, staging.machine)),
            // The state machine was restored from this snapshot at startup; only the log still
            // needs the reset.
            None if replica.applied == meta.last => None,
            None => return false,
        };
        self.ctx.panics.guard(group, || replica.machine.installed());
        if self.ctx.is_on_disk && old.is_some() {
            self.disk.restore(group, meta.clone());
        }
        replica.applied = meta.last;
        replica.snapshot = meta.last.index;
        replica.log_bytes = 0;
        self.replays.note_replayed(&self.ctx, group, meta.last, 0);
        self.ctx.clear_fault(group);
        if !self.ctx.is_on_disk {
            self.ctx.publish_installed(group, meta.last);
        }
        old.into_iter().for_each(|machine| self.garbage.retire(machine));
        self.snapshots.replacements.remove(&group);
        self.snapshots.abort(group, io);
        self.fail_deferred(group, io);
        self.notice_splits(group);
        io.keep_snapshot(group, meta);
        io.snapshot(SnapshotJob::Installed { group, index: meta.last.index });
        true
    }
}

impl<S: Storage> Context<S> {
    /// Announces that the state machine has the state of a snapshot.
    pub(in crate::shard) fn publish_installed(&self, group: GroupId, last: LogId) {
        self.metrics.snapshots_installed.add(1);
        self.view.events().publish(Event::SnapshotInstalled { group, last });
        tracing::info!(%group, %last, "snapshot installed");
    }
}

fn offer_snapshot(ctx: &mut Context<impl Storage>, membership: &Membership, arrived: &Arrived) {
    if membership.is_sealed(arrived.group) {
        return;
    }
    let Arrived { from, term, group, meta, .. } = arrived;
    let message = InstallSnapshot { term: *term, snapshot: Box::new(meta.clone()) };
    if let Err(error) = ctx.raft.step(*group, *from, Message::InstallSnapshot(message)) {
        tracing::debug!(%group, %from, %error, "snapshot rejected");
    }
}
