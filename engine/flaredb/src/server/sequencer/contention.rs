//! Turns the conflicts of batches into hints, and follows them.
//!
//! A core whose own batches often meet conflicts marks their slots. From then on the contended
//! queue sees the conflicts as keys that several members share, and renews the hints of only those.
//!
//! Runs with many keys also conflict without any hot key, on a different one each time. Such
//! *diffuse* contention needs hints for all their slots, and one anchor for all cores.

use std::collections::BTreeSet;

use engine::{GroupId, ProtocolContext};

use super::Sequencer;
use super::batch::{Batch, Member, YIELDS_MAX, slots_of};
use crate::kv::request::Envelope;
use crate::server::job::{Job, Report};
use crate::slots::slot_of;
use crate::state::sequencing::{Anchor, Header, QueueId, Run};

/// A batch's weight in [`WaitShare`] falls by one part in this many with each later one.
const DECAY: u64 = 32;
/// Runs of commands with this many slots on average may have diffuse contention.
const WIDE_SLOTS: usize = 8;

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
        let anchor = self.server.hints().anchor_of(&run.slots, context.unix_ms())?;
        let replicas_of = |group: GroupId| {
            view.with_group(group, |it| BTreeSet::from_iter(it.replicas.iter().copied()))
        };
        let replicas = replicas_of(table.group_of(anchor.slot()))
            .filter(|_| self.server.supports_extended_begin(view))?;
        let nodes = view.nodes();
        let absent = nodes.iter().filter(|node| !view.is_connected(node.id)).count();
        // A full node refuses the scripts of a whole batch.
        let has_reserve = 2 * (absent + 1) < replicas.len() && !self.server.is_any_node_full();
        if replicas.len() == nodes.len() || has_reserve {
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
        let is_contended = report.is_contended.get();
        let used = || {
            let mut slots = slots_of(&batch.members);
            if let Job::Script(job) = job {
                slots.extend(job.slots());
            }
            slots
        };
        let (anchor, mut slots) = match batch.id.queue {
            QueueId::Local { .. } => {
                let micros = context.unix_micros().abs_diff(batch.id.started);
                let is_stuck = batch.members.iter().any(|it| it.conflicts >= YIELDS_MAX - 1);
                if !(self.waits.add(micros, is_contended) || is_contended && is_stuck) {
                    return;
                }
                let slots = used();
                let lowest = || match is_wide(&batch.members) {
                    true => Some(Anchor::LOWEST),
                    false => slots_of(&batch.members).into_iter().map(Anchor::from).min(),
                };
                (hints.anchor_of(&slots, unix_ms).or_else(lowest), slots)
            }
            // Scripts that have stayed in one slot are faster at its leader.
            QueueId::Contended(..) if matches!(job, Job::Script(job) if job.slots().len() == 1) => {
                return;
            }
            QueueId::Contended(own, _) => {
                // After a conflict with another queue, the two merge.
                let mut slots = if is_contended { used() } else { Vec::new() };
                let (shared, is_diffuse) = contended_slots(&batch.members);
                slots.retain(|slot| {
                    hints.anchor_of(&[*slot], unix_ms).map_or(is_diffuse, |it| it != own)
                });
                let anchor = hints.anchor_of(&slots, unix_ms).map_or(own, |other| other.min(own));
                slots.extend(shared);
                (Some(anchor), slots)
            }
        };
        let Some(anchor) = anchor else { return };
        slots.retain(|slot| hints.is_needed(*slot, anchor, unix_ms));
        slots.sort_unstable();
        slots.dedup();
        if !slots.is_empty() && self.server.supports_extended_begin(context.view()) {
            hints.set(&slots, anchor, unix_ms);
            self.server.messenger().broadcast(&Header::Hint { anchor, slots }.encode(&[]));
        }
    }
}

fn is_wide(members: &[Member]) -> bool {
    let slots = members.iter().map(|it| it.run.slots.len()).sum::<usize>();
    slots >= WIDE_SLOTS * members.len() && !members[0].run.shape.has_scripts()
}

/// Returns the slots for which the members contend, and whether their contention is diffuse.
fn contended_slots(members: &[Member]) -> (Vec<u16>, bool) {
    let mut uses = Vec::new();
    for (index, member) in members.iter().enumerate() {
        let keys = Envelope::of_op(&member.run.op).keys();
        // A script without declared keys is routed by the slot of the empty key.
        let none = keys.is_empty().then_some(&b""[..]);
        uses.extend(keys.into_iter().chain(none).map(|key| (slot_of(key), key, index)));
    }
    uses.sort_unstable();
    uses.dedup();
    let shared = uses.chunk_by(|a, b| a.1 == b.1).filter(|users| users.len() > 1);
    if !is_wide(members) || shared.clone().any(|users| 2 * users.len() > members.len()) {
        return (shared.map(|users| users[0].0).collect(), false);
    }
    let users = BTreeSet::from_iter(shared.flatten().map(|(.., index)| *index));
    (users.into_iter().flat_map(|index| &members[index].run.slots).copied().collect(), true)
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
