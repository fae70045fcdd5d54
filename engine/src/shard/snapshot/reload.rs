//! Reloads a replica from its own snapshot and log, after a panic has damaged its state in memory.
//!
//! To its peers, this looks like a restart of that one replica:
//!
//! 1. The stopped replica appends its term and vote to the WAL. Once they are durable, so are all
//!    its earlier writes.
//! 2. It drops its Raft core and state machine, and becomes an inactive replica.
//! 3. Its snapshot is restored like a received one. If that fails, it asks its peers for theirs.
//! 4. A new core starts from the WAL, and delivers the committed entries again.

use std::collections::BTreeMap;

use raft_core::{GroupId, HardState, Index, InitialState, Status, Storage, Tick};

use super::Snapshots;
use super::install::Source;
use super::jobs::{Arrived, NO_TERM};
use crate::api::state_machine::StateMachine;
use crate::shard::{Effects, InactiveReplica, Persisted, Shard};

/// Ticks between attempts to append to a full WAL.
const RETRY_TICKS: u64 = 10;

/// The replicas that are in the first step.
#[derive(Debug, Default)]
pub(super) struct Reloads {
    /// The WAL position of each one's term and vote, once they are appended.
    positions: BTreeMap<GroupId, Option<u64>>,
}

impl Reloads {
    pub(super) fn cancel(&mut self, group: GroupId) {
        self.positions.remove(&group);
    }

    pub(super) fn next_deadline(&self, now: Tick) -> Option<Tick> {
        (!self.positions.is_empty()).then_some(Tick(now.0 + RETRY_TICKS))
    }
}

/// Returns the hard state with which a stopped core starts again. The WAL may lack the core's last
/// entries, so only those known to be durable count as committed.
fn hard_state_to_keep(status: &Status) -> HardState {
    HardState { commit: status.hard.commit.min(status.durable), ..status.hard }
}

impl Snapshots {
    pub(super) fn is_reloading(&self, group: GroupId) -> bool {
        self.reloads.positions.contains_key(&group)
            || self.pending().any(|(it, from)| it.group == group && from == Source::Reload)
    }
}

impl<S: Storage> Shard<S> {
    /// Stops a replica whose state machine has failed, and reloads it if that is possible.
    pub(in crate::shard) fn reload(&mut self, group: GroupId, cause: &str, io: &mut impl Effects) {
        let runs = self.ctx.replicas.get(group).is_some_and(|replica| !replica.stopped)
            && self.ctx.raft.replica(group).is_some_and(|core| !core.is_stopped());
        if !runs || self.ctx.is_on_disk || self.ctx.machines.is_none() {
            return self.stop_failed(group, cause, io);
        }
        tracing::error!(
            %group, cause,
            "a state machine failed; reloading its replica from its snapshot and log"
        );
        self.stop_faulted(group, &format!("its state machine failed: {cause}"), io);
        self.snapshots.reloads.positions.insert(group, None);
    }

    /// Whether a replica that does not run is about to, because it is being opened or reloaded.
    pub(in crate::shard) fn is_starting(&self, group: GroupId) -> bool {
        self.disk.is_opening(group)
            || !self.ctx.failed
                && (self.snapshots.is_reloading(group) || self.adoptions.is_adopting(group))
    }

    /// Advances the replicas that are in the first step.
    #[inline]
    pub(super) fn advance_reloads(&mut self, io: &mut impl Effects) {
        if !self.snapshots.reloads.positions.is_empty() {
            self.unload_durable_replicas(io);
        }
    }

    #[cold]
    fn unload_durable_replicas(&mut self, io: &mut impl Effects) {
        for (group, position) in self.snapshots.reloads.positions.clone() {
            let is_durable = position.is_some_and(|it| self.persistence.has_reached(it));
            if self.ctx.failed {
                return;
            } else if position.is_none() {
                self.save_hard_state(group, io);
            } else if is_durable && !self.snapshots.is_writing_for(group) {
                self.unload(group, io);
            }
        }
    }

    fn save_hard_state(&mut self, group: GroupId, io: &mut impl Effects) {
        let Some(status) = self.ctx.raft.status(group) else {
            unreachable!("destroying a replica cancels its reload");
        };
        match self.persistence.append_hard_state(group, hard_state_to_keep(&status), io) {
            Persisted::At(at) => _ = self.snapshots.reloads.positions.insert(group, Some(at)),
            Persisted::Later => {}
            Persisted::Failed => self.fail(io),
        }
    }

    /// Makes a stopped replica inactive, and queues the restore of its snapshot.
    fn unload(&mut self, group: GroupId, io: &mut impl Effects) {
        self.unstage_group(group, io);
        let (Some(core), Some(replica), Some(machines)) = (
            self.ctx.raft.replica(group),
            self.ctx.replicas.get_mut(group),
            self.ctx.machines.clone(),
        ) else {
            unreachable!("destroying a replica cancels its reload");
        };
        let log = core.storage();
        let Ok(InitialState { conf, .. }) = log.initial_state() else {
            tracing::error!(%group, "replica not reloaded: its log is unreadable");
            return;
        };
        let (hard, meta) = (hard_state_to_keep(&core.status()), log.snapshot_meta());
        let inactive = InactiveReplica::new(self.ctx.node, (hard, conf), log, false);
        self.membership.deactivate(group, inactive);
        (replica.applied, replica.snapshot) = Default::default();
        self.garbage.retire(std::mem::replace(&mut replica.machine, machines(group)));
        // Cannot fail: the group exists.
        let _ = self.ctx.raft.unload(group);
        if meta.last.index == Index(0) {
            return self.finish_reload(group, machines(group), io);
        }
        // Only the sender of a snapshot needs its size.
        let own = Arrived { from: self.ctx.node, term: NO_TERM, group, meta, file_bytes: 0 };
        self.snapshots.arrived.push_front((own, Source::Reload));
        self.stage_next(io);
    }

    /// Starts the replica with a state machine that has the state of its snapshot.
    pub(super) fn finish_reload(
        &mut self,
        group: GroupId,
        machine: Box<dyn StateMachine>,
        io: &mut impl Effects,
    ) {
        if self.ctx.failed {
            return self.garbage.retire(machine);
        }
        self.ctx.clear_fault(group);
        if let Err(error) = self.activate(group, None, machine, io) {
            tracing::error!(%group, %error, "replica not reloaded; restart the node");
            return self.ctx.note_fault(group, &error.to_string());
        }
        let last = self.ctx.raft.status(group).map(|status| status.last).unwrap_or_default();
        tracing::info!(%group, %last, "replica reloaded; replaying its log");
        // The size of the entries is unknown, so progress is estimated from their number.
        self.replays.begin(&self.ctx, group, |_| (last, 0));
        if self.ctx.voters(group) == [self.ctx.node] {
            // Cannot fail: the group exists.
            let _ = self.ctx.raft.campaign(group);
        }
    }
}
