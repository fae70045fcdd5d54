//! The queues in which a sequencer combines runs into batches.
//!
//! While one batch of a queue is in flight, the next one fills. So the commands on a hot key share
//! one round of locks. Times are in microseconds; this file reads no clock.

use std::collections::BTreeMap;

use crate::kv::batch::Shape;
use crate::state::sequencing::QueueId;

/// A batch that takes longer probably waits for a lock or a leader, so the next one starts.
const DELAY_MAX: u64 = 20_000;
/// Batches of scripts that overlap make each other run again.
const SCRIPT_DELAY_MAX: u64 = 200_000;
/// The next batch on contended keys would only wait for the locks.
const CONTENDED_DELAY_MAX: u64 = 1_000_000;

/// Identifies a batch in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchId {
    pub(super) queue: QueueId,
    pub(super) number: u64,
    pub(super) started: u64,
}

#[derive(Debug)]
struct Queue<M> {
    /// Oldest first.
    waiting: Vec<(Shape, M)>,
    /// The sum of their shapes.
    shape: Shape,
    wait: Wait,
}

/// What the next batch of a queue waits for.
#[derive(Clone, Copy, Debug)]
enum Wait {
    Nothing,
    Batch(BatchId),
    /// The clients of the last batch. Otherwise busy clients would form two halves that take turns.
    Members {
        count: usize,
        since: u64,
        limit: u64,
    },
}

impl<M> Queue<M> {
    /// How much longer the next batch waits. A clock that jumps ends the wait.
    fn delay(&self, id: QueueId, now: u64) -> u64 {
        let (since, limit) = match (self.wait, id) {
            (Wait::Batch(batch), QueueId::Contended(..)) => (batch.started, CONTENDED_DELAY_MAX),
            _ if !self.shape.is_valid() => return 0,
            (Wait::Batch(batch), QueueId::Local { has_scripts: true, .. }) => {
                (batch.started, SCRIPT_DELAY_MAX)
            }
            (Wait::Batch(batch), _) => (batch.started, DELAY_MAX),
            (Wait::Members { count, since, limit }, _) if self.waiting.len() < count => {
                (since, limit)
            }
            _ => return 0,
        };
        limit.saturating_sub(now.abs_diff(since))
    }

    /// Takes the next member, and the following ones of its kind that fit: all scripts, or none.
    /// Also takes all withdrawn members, which need no room.
    ///
    /// Behind a withdrawn member the newest goes next, because the older ones are about to give up
    /// too. Those ahead of it have outwaited it, and keep their turn.
    fn take(&mut self, is_withdrawn: impl Fn(&M) -> bool) -> Vec<M> {
        let (mut members, mut sum, mut is_full) = (Vec::new(), Shape::default(), false);
        let mut waiting = std::mem::take(&mut self.waiting);
        let ahead = waiting.iter().take_while(|(_, member)| !is_withdrawn(member)).count();
        waiting[ahead..].reverse();
        let (mut withdrawn, mut still_ahead) = (Vec::new(), 0);
        self.shape = Shape::default();
        for (place, (shape, member)) in waiting.into_iter().enumerate() {
            if place >= ahead && is_withdrawn(&member) {
                withdrawn.push(member);
                continue;
            }
            let is_of_kind = shape.has_scripts() == sum.has_scripts();
            is_full |= is_of_kind && !(sum + shape).is_valid();
            if members.is_empty() || is_of_kind && !is_full {
                sum = sum + shape;
                members.push(member);
            } else {
                self.shape = self.shape + shape;
                self.waiting.push((shape, member));
                still_ahead += usize::from(place < ahead);
            }
        }
        self.waiting[still_ahead..].reverse();
        members.append(&mut withdrawn);
        members
    }
}

/// The queues of a core, with members of type `M`. `checks` is that of [`Shape::is_valid`].
#[derive(Debug)]
pub(super) struct Queues<M> {
    queues: BTreeMap<QueueId, Queue<M>>,
    last_batch: u64,
}

impl<M> Queues<M> {
    pub(super) fn new() -> Self {
        Self { queues: BTreeMap::new(), last_batch: 0 }
    }

    pub(super) fn push(&mut self, id: QueueId, shape: Shape, member: M) {
        let new = || Queue { waiting: Vec::new(), shape: Shape::default(), wait: Wait::Nothing };
        let queue = self.queues.entry(id).or_insert_with(new);
        queue.shape = queue.shape + shape;
        queue.waiting.push((shape, member));
    }

    pub(super) fn members_mut(&mut self) -> impl Iterator<Item = &mut M> {
        self.queues.values_mut().flat_map(|queue| &mut queue.waiting).map(|(_, member)| member)
    }

    /// Takes a batch that is due, followed by the withdrawn members of its queue, which must not
    /// run. Call [`Queues::finish`] when it has ended.
    pub(super) fn start(
        &mut self,
        now: u64,
        is_withdrawn: impl Fn(&M) -> bool,
    ) -> Option<(BatchId, Vec<M>)> {
        self.queues.retain(|id, queue| !queue.waiting.is_empty() || queue.delay(*id, now) > 0);
        let (id, queue) = self.queues.iter_mut().find(|(id, queue)| queue.delay(**id, now) == 0)?;
        self.last_batch += 1;
        let batch = BatchId { queue: *id, number: self.last_batch, started: now };
        queue.wait = Wait::Batch(batch);
        Some((batch, queue.take(is_withdrawn)))
    }

    /// Ends a batch. The next one waits for as many new `members`, but at most for `limit`.
    pub(super) fn finish(&mut self, batch: BatchId, members: usize, now: u64, limit: u64) {
        let queue = self.queues.get_mut(&batch.queue);
        if let Some(queue) =
            queue.filter(|it| matches!(it.wait, Wait::Batch(newest) if newest == batch))
        {
            queue.wait = Wait::Members { count: queue.waiting.len() + members, since: now, limit };
        }
    }

    /// Returns the time until a batch is due, if any member waits.
    pub(super) fn delay(&self, now: u64) -> Option<u64> {
        let filled = self.queues.iter().filter(|(_, queue)| !queue.waiting.is_empty());
        filled.map(|(id, queue)| queue.delay(*id, now)).min()
    }
}

#[cfg(test)]
mod tests {
    use engine::Op;

    use super::*;
    use crate::kv::Write;
    use crate::kv::script::ScriptCall;

    const fn local(replica_sets: u64) -> QueueId {
        QueueId::Local { replica_sets, has_scripts: false, declared_slot: None, client: None }
    }

    fn keys(count: usize) -> Shape {
        Shape::of(&Op::Write(Write::Persist(b"k").encode(0)), count).unwrap()
    }

    fn with_batch_in_flight(id: QueueId) -> (Queues<u8>, BatchId) {
        let mut queues = Queues::new();
        queues.push(id, keys(1), 0);
        let (batch, _) = queues.start(0, |_| false).unwrap();
        (queues, batch)
    }

    fn start(queues: &mut Queues<u8>, now: u64) -> Vec<u8> {
        queues.start(now, |_| false).map(|(_, members)| members).unwrap_or_default()
    }

    #[test]
    fn a_batch_in_flight_delays_only_its_own_queue_and_not_for_long() {
        let (mut queues, _) = with_batch_in_flight(local(1));
        queues.push(local(1), keys(1), 1);
        queues.push(local(2), keys(1), 2);
        assert_eq!(start(&mut queues, 1), [2]);
        assert_eq!(queues.delay(1), Some(DELAY_MAX - 1));
        assert!(start(&mut queues, DELAY_MAX - 1).is_empty());
        assert_eq!(start(&mut queues, DELAY_MAX), [1]);
        assert!(start(&mut queues, 2 * DELAY_MAX).is_empty() && queues.queues.is_empty());
    }

    #[test]
    fn a_full_batch_starts_at_once_unless_its_keys_are_contended() {
        for (id, expected) in [(local(1), &[1, 2][..]), (QueueId::Contended(1.into(), None), &[])] {
            let (mut queues, _) = with_batch_in_flight(id);
            (1..=3).for_each(|member| queues.push(id, keys(1000), member));
            queues.push(id, keys(1), 4);
            assert_eq!(start(&mut queues, 1), expected);
        }
    }

    #[test]
    fn the_next_batch_waits_briefly_for_the_members_of_the_last() {
        let (mut queues, batch) = with_batch_in_flight(local(1));
        queues.push(local(1), keys(1), 1);
        queues.finish(batch, 1, 100, 30);
        assert_eq!([110, 130, 0].map(|now| queues.delay(now)), [20, 0, 0].map(Some));
        queues.push(local(1), keys(1), 0);
        assert_eq!(start(&mut queues, 110), [1, 0]);
    }

    #[test]
    fn the_newest_members_overtake_only_those_behind_a_withdrawn_one() {
        for (withdrawn, expected) in [
            ([2, 4], [&[1, 7, 4, 2][..], &[3, 5], &[6]]),
            ([4, 5], [&[1, 2, 5, 4][..], &[3, 6], &[7]]),
        ] {
            let mut queues = Queues::<u8>::new();
            (1..=7).for_each(|member| queues.push(local(1), keys(1000), member));
            for members in expected {
                let (batch, taken) = queues.start(0, |it| withdrawn.contains(it)).unwrap();
                assert_eq!(taken, members);
                queues.finish(batch, 0, 0, 0);
            }
        }
    }

    #[test]
    fn scripts_and_commands_on_contended_keys_take_turns() {
        let id = QueueId::Contended(1.into(), None);
        let script = Shape::of(&Op::Write(ScriptCall::default().encode()), 1).unwrap();
        let (mut queues, batch) = with_batch_in_flight(id);
        (1..=4).for_each(|n| queues.push(id, if n % 2 == 1 { script } else { keys(1) }, n));
        queues.finish(batch, 0, 1, 0);
        let (batch, members) = queues.start(1, |_| false).unwrap();
        assert!(members == [1, 3] && start(&mut queues, 2).is_empty());
        queues.finish(batch, 0, 3, 0);
        assert_eq!(start(&mut queues, 3), [2, 4]);
    }
}
