//! The coordinator's part in splits and merges. The groups run the handoff themselves.

use autopilot::Reshard;
use autopilot::coordinator::Condition;
use autopilot::host::Resharder;
use autopilot::message::Command;
use autopilot::planner::{Observation, Plan, Proposal};
use engine::{GroupId, NodeId, NodeView, Op, Outcome};
use serde::{Deserialize, Serialize};

use super::host::from_json;
use crate::kv::handoff::Inspect;
use crate::placement::plan::Seen;
use crate::placement::split::{SlotBytes, SlotBytesPage, split_point};
use crate::slots::{SLOTS, SlotRange, SlotSet};

/// A split or merge fails if its handoff does not run for this long.
const IDLE_MS: u64 = 15_000;

type Context<'a> = autopilot::coordinator::Context<'a, Handoffs>;

/// An order for the leader of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    Handoff { to: u64, range: SlotRange, retire: bool },
}

/// A split that is not recorded yet: its slot and its group's generation are still unknown.
#[derive(Debug)]
struct Preparation {
    from: GroupId,
    number: u64,
    sizes: SlotBytes,
    /// The next page of `sizes`; `None` once they are complete.
    cursor: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Handoffs {
    preparation: Option<Preparation>,
    /// The source and target of the handoff that was last seen running.
    started: Option<(u64, u64)>,
}

impl Resharder for Handoffs {
    type Keys = SlotSet;
    type Step = Step;
    type Request = ();

    /// Reads the next page of the sizes of a group that is about to be split.
    fn requests(&self, _: &NodeView) -> Vec<((), GroupId, Op)> {
        let Some(Preparation { from, cursor: Some(cursor), .. }) = self.preparation else {
            return Vec::new();
        };
        vec![((), from, Op::Read(Inspect::SlotBytes(cursor).encode()))]
    }

    /// Takes that page. A wrong size can only make a split uneven.
    fn outcome(&mut self, (): (), outcome: Outcome) {
        let page = outcome.ok().and_then(|reply| from_json::<SlotBytesPage>(&reply));
        let (Some(preparation), Some(page)) = (&mut self.preparation, page) else {
            self.preparation = None;
            return;
        };
        for (slot, bytes) in page.bytes {
            *preparation.sizes.entry(slot).or_default() += bytes;
        }
        preparation.cursor = Some(page.next).filter(|next| *next != 0);
    }

    /// Records a merge at once, and a split when it has been prepared.
    fn propose(
        &mut self,
        context: &mut Context<'_>,
        plan: &Plan,
        observation: &Observation<SlotSet>,
    ) {
        let earlier = self.preparation.take();
        let reshard = match plan.reshard {
            None => return,
            Some(Proposal::Merge { from, to }) => Reshard::new(from, to, None),
            Some(Proposal::Split { from, number }) => {
                let (sizes, cursor) = (SlotBytes::new(), Some(0));
                let new = Preparation { from: GroupId(from), number, sizes, cursor };
                let same = earlier.filter(|old| (old.from, old.number) == (new.from, number));
                let preparation = self.preparation.insert(same.unwrap_or(new));
                let Some(split) = prepared(preparation, context, observation) else { return };
                self.preparation = None;
                context.next.last_number = number;
                split
            }
        };
        self.started = None;
        context.events.push(format!("{reshard}: started"));
        context.next.reshard = Some(reshard);
    }

    /// Orders the next steps of the running split or merge, and of the failed splits.
    fn conduct(&mut self, context: &mut Context<'_>, all_accounted_for: bool) {
        let observer = context.observer;
        if let Some(preparation) = &self.preparation {
            for node in observer.present() {
                context.probe(node, preparation.number);
            }
        }
        for id in context.next.abandoned.clone() {
            let (group, seen) = (GroupId(id), observer.seen(GroupId(id)));
            let usage = seen.leader().and_then(|(leader, _)| observer.usage(leader, group));
            // A dead node may return with the only replica.
            let is_gone = seen.reports.is_empty()
                && all_accounted_for
                && context.next.dead.is_empty()
                && context.has_lasted(Condition::NeverCreated(id), IDLE_MS);
            if is_gone || usage.is_some_and(|usage| !usage.keys.is_empty() && !usage.is_busy) {
                context.next.abandoned.remove(&id);
            } else if let (None, Some(report)) = (seen.leader(), seen.reports.values().next()) {
                // Only a group with a leader can retire.
                let voters = Vec::from_iter(report.conf.voters.iter().map(|node| node.0));
                create(context, group, &seen, &voters);
            }
        }
        let Some(reshard) = context.next.reshard.clone() else { return };
        let Some(has_succeeded) = self.advance(context, &reshard) else { return };
        let next = &mut context.next;
        next.reshard = None;
        match (has_succeeded, reshard.split.is_some()) {
            (true, true) => next.splits_done += 1,
            (true, false) => next.merges_done += u64::from(!next.abandoned.remove(&reshard.from)),
            (false, true) => next.abandoned.extend([reshard.to]),
            (false, false) => {}
        }
        let how = if has_succeeded { "finished" } else { "failed or was cancelled" };
        context.events.push(format!("{reshard}: {how}"));
    }
}

impl Handoffs {
    /// Returns whether `reshard` has succeeded, or `None` while it runs.
    fn advance(&mut self, context: &mut Context<'_>, reshard: &Reshard) -> Option<bool> {
        let (observer, ids) = (context.observer, (reshard.from, reshard.to));
        let (from, to) = (GroupId(reshard.from), GroupId(reshard.to));
        let (source, target) = (observer.seen(from), observer.seen(to));
        context.watch(&source);
        context.watch(&target);
        let (first, retire) = reshard.split.as_ref().map_or((0, true), |(slot, _)| (*slot, false));
        let range = SlotRange { first, last: SLOTS - 1 };
        let idle = Condition::ReshardIdle(ids.0, ids.1);
        let leader = source.leader().filter(|(_, report)| report.established).map(|(id, _)| id);
        if let Some((leader, usage)) = leader.and_then(|id| Some((id, observer.usage(id, from)?))) {
            if usage.is_sending {
                // An operator may have started a handoff to the new group before it was complete.
                let is_new = !target.reports.is_empty()
                    && target.reports.values().all(|report| report.last.0 == 0);
                if let Some((_, voters)) = reshard.split.as_ref().filter(|_| is_new) {
                    create(context, to, &target, voters);
                }
                self.started = Some(ids);
                return None;
            }
            // An empty group that is not busy has yet to retire.
            if usage.keys.intersection(&range.into()).is_empty() && (usage.is_busy || !retire) {
                let usage = target.leader().and_then(|(leader, _)| observer.usage(leader, to));
                if retire || usage.is_some_and(|usage| !usage.keys.is_empty()) {
                    return Some(true);
                }
                // The target's report is late, or an operator has moved the slots elsewhere.
                return context.has_lasted(idle, IDLE_MS).then_some(false);
            }
            if self.started == Some(ids) {
                return Some(false);
            }
            if let Some((_, voters)) = &reshard.split {
                create(context, to, &target, voters);
            }
            if target.leader().is_some_and(|(_, report)| report.established) {
                let handoff = Step::Handoff { to: to.0, range, retire };
                context.order(leader, from, Command::Reshard(handoff));
            }
        }
        // The nodes destroy a retired group by themselves.
        let is_merged = retire && source.reports.is_empty();
        context.has_lasted(idle, IDLE_MS).then_some(is_merged)
    }
}

fn prepared(
    preparation: &Preparation,
    context: &Context<'_>,
    observation: &Observation<SlotSet>,
) -> Option<Reshard> {
    let to =
        context.observer.next_id(preparation.number).filter(|_| preparation.cursor.is_none())?;
    let source = observation.groups.iter().find(|group| group.id == preparation.from.0)?;
    let slot = split_point(&source.keys, &preparation.sizes)?;
    Some(Reshard::new(source.id, to.0, Some((slot, source.voters.clone()))))
}

/// Orders the missing replicas of a new group, and its first election.
fn create(context: &mut Context<'_>, group: GroupId, seen: &Seen, voters: &[u64]) {
    // A replica that has acknowledged an entry and is missing now must not be created in place.
    let is_new = |node: NodeId| match seen.leader() {
        Some((_, leader)) => leader.peer(node).is_some_and(|peer| peer.matched.0 == 0),
        None => {
            voters.iter().all(|id| seen.reachable.contains(&NodeId(*id)))
                && seen.reports.values().all(|report| report.last.0 == 0)
        }
    };
    let missing = voters.iter().map(|id| NodeId(*id)).filter(|id| !seen.reports.contains_key(id));
    let missing = Vec::from_iter(missing);
    for node in missing.iter().filter(|node| is_new(**node)) {
        context.order(*node, group, Command::Create { voters: voters.to_vec() });
    }
    if let Some(first) = voters.first().filter(|_| missing.is_empty() && seen.leader().is_none()) {
        context.order(NodeId(*first), group, Command::Campaign);
    }
}
