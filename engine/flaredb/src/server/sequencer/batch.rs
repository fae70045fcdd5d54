//! Merges the members of a batch into one job, and divides its outcome.

use std::collections::BTreeSet;
use std::sync::Weak;

use bytes::Bytes;
use engine::{NodeId, Op, Outcome, ProtocolContext, RequestError};

use super::queues::BatchId;
use super::{Sequencer, Task};
use crate::kv::batch::{Layout, Shape, merge};
use crate::kv::distributed::Delegate;
use crate::kv::resend::Sequence;
use crate::kv::script::Verdict;
use crate::plant::Plant;
use crate::server::job::{Job, publish_messages};
use crate::slots::SlotList;
use crate::state::sequencing::{
    Header, QueueId, Run, ScriptCost, ScriptUsage, Settled, Status, Waiter,
};

/// A run that has yielded so often causes a hint, and then waits for its locks.
pub(super) const YIELDS_MAX: u8 = 3;
/// How long the next batch may wait for the clients of this node, in microseconds.
const LOCAL_GATHER_MAX: u64 = 2000;
/// How long it may wait if some clients are on other nodes.
const REMOTE_GATHER_MAX: u64 = 100_000;

#[derive(Debug)]
pub(super) struct Member {
    pub(super) run: Run,
    pub(super) origin: Origin,
    /// How many of its batches have yielded.
    pub(super) conflicts: u8,
}

#[derive(Debug)]
pub(super) enum Origin {
    Connection(Weak<Waiter>),
    /// The sequencer of another node, with the fields of [`Header::Run`].
    Node {
        node: NodeId,
        core: usize,
        sequence: Sequence,
        key: Bytes,
        /// Set by [`Header::Withdraw`].
        is_withdrawn: bool,
    },
}

impl Member {
    fn is_local(&self) -> bool {
        matches!(self.origin, Origin::Connection(_))
    }

    /// Whether its client has left. Once true, it stays true.
    pub(super) fn is_withdrawn(&self) -> bool {
        match &self.origin {
            Origin::Connection(waiter) => Waiter::has_left(waiter),
            Origin::Node { is_withdrawn, .. } => *is_withdrawn,
        }
    }

    pub(super) fn note_withdrawals(&mut self, from: NodeId, sequences: &BTreeSet<Sequence>) {
        if let Origin::Node { node, sequence, is_withdrawn, .. } = &mut self.origin {
            *is_withdrawn |= *node == from && sequences.contains(sequence);
        }
    }
}

#[derive(Debug)]
pub(super) struct Batch {
    pub(super) id: BatchId,
    /// The members from other nodes come first.
    pub(super) members: Vec<Member>,
    /// `None` if the job is the run of its only member.
    layout: Option<Layout>,
}

/// Returns the distinct slots of the members' declared keys, in ascending order.
fn slots_of(members: &[Member]) -> SlotList {
    let mut slots = SlotList::from_iter(members.iter().flat_map(|it| &it.run.slots).copied());
    slots.sort_unstable();
    slots.dedup();
    slots
}

impl Sequencer {
    pub(super) fn start_batch(
        &mut self,
        id: BatchId,
        mut members: Vec<Member>,
        context: &mut ProtocolContext<'_>,
    ) {
        members.retain(|member| {
            let is_withdrawn = member.is_withdrawn();
            if is_withdrawn {
                self.send_share(&member.origin, None, &ScriptUsage::default());
            }
            !is_withdrawn
        });
        members.sort_by_key(Member::is_local);
        let (run, layout) = match &members[..] {
            [] => return self.queues.finish(id, 0, id.started, 0),
            [only] if only.is_local() => (only.run.clone(), None),
            all => {
                let shape = all.iter().fold(Shape::default(), |sum, it| sum + it.run.shape);
                let ops = all.iter().map(|it| &it.run.op);
                let (entry, layout) = merge(ops, shape, context.unix_ms());
                (Run { op: Op::Write(entry), slots: slots_of(all), shape }, Some(layout))
            }
        };
        let blocks = layout.iter().flat_map(Layout::blocks);
        let delegates = members.iter().zip(blocks).map_while(|(member, block)| {
            let Origin::Node { sequence, key, .. } = &member.origin else { return None };
            Some(Delegate { key: key.clone(), sequence: *sequence, block: *block })
        });
        let mut job = Job::of_run(
            run,
            delegates.collect(),
            [self.shard as u64, id.number],
            &self.server,
            context,
        );
        // Batches that wait for each other would delay the hint, and then the contended queue.
        let yields = matches!(id.queue, QueueId::Local { .. })
            && members.iter().all(|it| it.conflicts < YIELDS_MAX);
        job.set_yields(yields);
        if let (Job::Script(job), QueueId::Local { .. }, 2..) = (&mut job, id.queue, members.len())
        {
            job.end_before_discovery();
        }
        self.server.counters(self.shard).shared_batches.add((members.len() > 1).into());
        self.start_job(job, Task::Batch(Batch { id, members, layout }), context);
    }

    /// Routes the members of a batch that has yielded again.
    pub(super) fn reroute(&mut self, batch: Batch, context: &ProtocolContext<'_>) {
        self.queues.finish(batch.id, 0, context.unix_micros(), 0);
        for Member { run, origin, conflicts } in batch.members {
            let Origin::Connection(waiter) = origin else { unreachable!("its queue is local") };
            self.route(batch.id.queue, run, waiter, conflicts.saturating_add(1), context);
        }
    }

    pub(super) fn finish_batch(
        &mut self,
        batch: Batch,
        mut scripts: ScriptUsage,
        outcome: Outcome,
        rounds: u64,
        now: u64,
    ) {
        let Batch { id, mut members, layout } = batch;
        // The commit takes three round trips, and each other round one. A client of another node
        // needs a little more than one to return.
        let duration = now.abs_diff(id.started);
        let gather = match members[0].is_local() {
            true => LOCAL_GATHER_MAX.min(duration / 3),
            false => REMOTE_GATHER_MAX.min(duration / (rounds + 2) * 3 / 2),
        };
        self.queues.finish(id, members.len(), now, gather);
        // Among several members, the slow one is unknown.
        if members.len() > 1 {
            scripts.cost = scripts.cost.min(ScriptCost::High);
        }
        let shares = divide(layout.as_ref(), outcome);
        if Plant::BatchRepliesSwapped.is_enabled() {
            members.reverse();
        }
        for (Member { origin, .. }, share) in members.into_iter().zip(shares) {
            self.send_share(&origin, share, &scripts);
        }
    }

    /// Gives a member its outcome. `None` means that its run has had no effect.
    fn send_share(&self, origin: &Origin, share: Option<Outcome>, scripts: &ScriptUsage) {
        match *origin {
            Origin::Connection(ref waiter) => self.settle(waiter, share, scripts.clone()),
            Origin::Node { node, core, sequence, .. } => {
                let (status, reply) = match share {
                    Some(Ok(reply)) if scripts.cost == ScriptCost::Excessive => {
                        (Status::Slow, reply)
                    }
                    Some(Ok(reply)) => (Status::Done, reply),
                    Some(Err(_)) => (Status::Uncertain, Bytes::new()),
                    None => (Status::Excluded, Bytes::new()),
                };
                let result =
                    |status, reply| Header::Result { core, sequence, status }.encode(reply);
                if !self.server.send_to_node(node, result(status, &reply)) {
                    // If the queue has room for this, the origin needs no timeout.
                    self.server.send_to_node(node, result(Status::Uncertain, &[]));
                }
            }
        }
    }

    /// Gives a connection of this node its share of a batch. The messages of its scripts are
    /// published here, so that they keep their order with its other messages.
    pub(super) fn settle(
        &self,
        waiter: &Weak<Waiter>,
        mut outcome: Option<Outcome>,
        scripts: ScriptUsage,
    ) {
        if let Some(Ok(reply)) = &mut outcome
            && let Some(Verdict::Done { answer, messages, .. }) = Verdict::of_reply(reply)
        {
            publish_messages(&self.server, messages);
            *reply = answer.into();
        }
        if let Some(waiter) = waiter.upgrade() {
            waiter.settle(Settled { outcome, scripts });
        }
    }
}

/// Returns the outcome of each member. `None` means that the batch had no effect.
fn divide(layout: Option<&Layout>, outcome: Outcome) -> Vec<Option<Outcome>> {
    let Some(layout) = layout else { return vec![Some(outcome)] };
    match outcome.as_ref().ok().and_then(|reply| layout.split_with_messages(reply)) {
        // A slow client must not keep the replies of the others in memory.
        Some(all) => all.iter().map(|reply| Some(Ok(Bytes::copy_from_slice(reply)))).collect(),
        None => {
            let is_unknown = matches!(outcome, Err(RequestError::Uncertain { .. }));
            vec![is_unknown.then_some(outcome); layout.blocks().len()]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Write, failure};
    use crate::server::job::LOST;

    #[test]
    fn only_an_unknown_outcome_is_shared() {
        let op = Op::Write(Write::Take(b"k").encode(0));
        let (_, layout) = merge([&op, &op].into_iter(), Shape::default(), 0);
        assert_eq!(divide(Some(&layout), Err(LOST)), [Some(Err(LOST)), Some(Err(LOST))]);
        for outcome in
            [Err(RequestError::NoLeader), Err(RequestError::TooLarge), Ok(failure("OOM"))]
        {
            assert_eq!(divide(Some(&layout), outcome.clone()), [None, None]);
            assert_eq!(divide(None, outcome.clone()), [Some(outcome)]);
        }
    }
}
