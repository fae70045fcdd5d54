//! Decides when the conflicts of batches call for hints, sends these, and follows them.

use std::collections::{BTreeMap, BTreeSet};

use engine::{GroupId, ProtocolContext};

use super::Sequencer;
use super::batch::{Batch, YIELDS_MAX};
use super::conflicts::{ConflictSet, Footprint, anchor_of_run};
use crate::server::job::{Job, Report};
use crate::state::sequencing::{Anchor, Header, Hint, QueueId, Run, Subject};

/// A batch's weight in [`WaitShare`] falls by one part in this many with each later one.
const DECAY: u64 = 32;
/// The hint of each set in a batch names at most this many of its undeclared keys.
const UNDECLARED_KEYS_MAX: usize = 256;

/// The duration of the core's recent batches, and of those among them that were contended.
#[derive(Debug, Default)]
pub(super) struct WaitShare {
    total: u64,
    contended: u64,
}

impl WaitShare {
    /// Adds a batch. Returns whether it calls for a hint. Rare conflicts do not: under a high load
    /// their hints would send all work to one core.
    fn add(&mut self, micros: u64, is_contended: bool) -> bool {
        self.total = self.total - self.total / DECAY + micros;
        self.contended = self.contended - self.contended / DECAY + micros * u64::from(is_contended);
        is_contended && 3 * self.contended >= self.total
    }
}

impl Sequencer {
    /// Returns the fields of the contended queue that a run should join instead of its local one.
    pub(super) fn follow_hints(
        &self,
        local: QueueId,
        run: &Run,
        context: &ProtocolContext<'_>,
    ) -> Option<(Anchor, Option<u64>)> {
        let QueueId::Local { replica_sets, .. } = local else { return None };
        let (view, table) = (context.view(), self.server.slot_table());
        let hints = Some(self.server.hints()).filter(|it| !it.is_empty(context.unix_ms()))?;
        let anchor = anchor_of_run(run, hints, context.unix_ms())?;
        let replicas_of = |group: GroupId| {
            view.with_group(group, |it| BTreeSet::from_iter(it.replicas.iter().copied()))
        };
        let replicas = replicas_of(table.group_of(anchor.slot()))?;
        let has_reserve = || {
            let absent = view.disconnected_count();
            // A full node refuses the scripts of a whole batch.
            2 * (absent + 1) < replicas.len() && !self.server.is_any_node_full()
        };
        if replicas.len() == view.node_count() || has_reserve() {
            return Some((anchor, None));
        }
        // The run must not come to depend on a quorum that it does not need by itself.
        let is_needed = |slot: &u16| replicas_of(table.group_of(*slot)).as_ref() == Some(&replicas);
        run.slots.iter().any(is_needed).then_some((anchor, Some(replica_sets)))
    }

    pub(super) fn update_hints(
        &mut self,
        batch: &Batch,
        job: &Job,
        report: &Report,
        context: &ProtocolContext<'_>,
    ) {
        let (hints, unix_ms) = (self.server.hints(), context.unix_ms());
        let is_contended = report.is_contended;
        let script = if let Job::Script(job) = job { Some(job) } else { None };
        let queue = match batch.id.queue {
            QueueId::Local { .. } => {
                let micros = context.unix_micros().abs_diff(batch.id.started);
                let is_stuck = batch.members.iter().any(|it| it.conflicts >= YIELDS_MAX - 1);
                if !(self.waits.add(micros, is_contended) || is_contended && is_stuck) {
                    return;
                }
                None
            }
            // Scripts that have stayed in one slot are faster at its leader.
            QueueId::Contended(..) if script.is_some_and(|job| job.slots().len() == 1) => return,
            QueueId::Contended(anchor, _) => Some(anchor),
        };
        let undeclared =
            script.filter(|_| is_contended).into_iter().flat_map(|it| it.undeclared_keys());
        let undeclared =
            Vec::from_iter(undeclared.take(UNDECLARED_KEYS_MAX).map(|key| Subject::of_key(key)));
        let members = Vec::from_iter(batch.members.iter().map(|it| Footprint::of(&it.run)));
        let mut new = BTreeMap::<_, Vec<_>>::new();
        let mut sets = ConflictSet::partition(&members);
        if let Some(anchor) = queue {
            self.pairs.update(anchor, script.is_some(), &mut sets);
        }
        for set in sets {
            let Hint { anchor, replaces, mut subjects } = match queue {
                None => set.first_hint(&undeclared, hints, unix_ms),
                Some(own) => {
                    set.next_hint(own, is_contended.then_some(&undeclared), hints, unix_ms)
                }
            };
            subjects.retain(|it| replaces.is_some() || hints.is_needed(*it, anchor, unix_ms));
            new.entry((anchor, replaces)).or_default().extend(subjects);
        }
        for ((anchor, replaces), mut subjects) in new.into_iter().filter(|(_, it)| !it.is_empty()) {
            subjects.sort_unstable();
            subjects.dedup();
            let hint = Hint { anchor, replaces, subjects };
            hints.apply(&hint, unix_ms);
            self.server.messenger().broadcast(&Header::Hint(hint).encode(&[]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_frequent_conflicts_cause_hints() {
        let hints = |period| {
            let mut share = WaitShare::default();
            let batches = (1..=1000).map(|number| number % period == 0);
            batches.filter(|waits| share.add(if *waits { 9000 } else { 3000 }, *waits)).count()
        };
        assert_eq!([20, 4].map(hints), [0, 250]);
    }
}
