//! The coordinator's part in the splits and merges of ranges.
//!
//! A planned split first *searches* its key. It is then recorded, and attempted until the parent
//! has a verdict. A merge is recorded at once, and the leader of its source drives it.

use std::collections::BTreeMap;

use autopilot::coordinator::Condition;
use autopilot::host::{Keys, Resharder};
use autopilot::message::{Command, GroupUsage};
use autopilot::planner::{Observation, Plan, Proposal, SplitProposal};
use autopilot::{Reshard, Split};
use bytes::Bytes;
use engine::procedure::RequestSummary;
use engine::{GROUP_NUMBER_MAX, GroupId, NodeId, NodeView, Op, Outcome};
use serde::{Deserialize, Serialize};

use super::split::Attempt;
use crate::bounds::HOME;
use crate::wire::{self, Query};

/// A change leaves the record if the reports do not show its next state for this long.
const IDLE_MS: u64 = 5000;
/// The child of a refused split is ordered destroyed for this long, which spans two heartbeats.
const DESTROY_MS: u64 = 1000;
/// A split waits this long for a voter's report, which a new coordinator may not have yet. A voter
/// that is left out needs a snapshot of the child.
const REPORT_WAIT_MS: u64 = 1000;
/// A range that could not be split is left alone for this long.
const SPLIT_RETRY_MS: u64 = 3000;
/// Each refusal in a row doubles that time, up to this one, because it uses up a group number.
const SPLIT_RETRY_MAX_MS: u64 = 600_000;
/// A range that could not be merged is left alone for this long. A failing merge holds up others.
const MERGE_RETRY_MS: u64 = 30_000;

type Context<'a> = autopilot::coordinator::Context<'a, RangeResharder>;

/// A range's place in the key space. Reports carry no keys, since those can be long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Span {
    #[default]
    Empty,
    Last,
    /// Its right neighbour has this number.
    Before(u64),
}

/// An edge is named by the range to its right, so merges go only left.
impl Keys for Span {
    const SPLITS_IN_PLACE: bool = true;
    const KEEPS_CORES_BUSY: bool = false;
    const COUNTS_ENTRIES: bool = false;
    const DRAIN_COMMAND: &str = "Admin::drain_node";

    fn may_be_home(group: GroupId) -> bool {
        group.number() == HOME.number()
    }

    fn is_empty(&self) -> bool {
        *self == Self::Empty
    }

    fn is_divisible(&self) -> bool {
        !self.is_empty()
    }

    fn edges(&self) -> impl Iterator<Item = u64> {
        let next = if let Self::Before(next) = *self { Some(next) } else { None };
        next.into_iter()
    }

    fn adjacent_edges(&self, group: GroupId) -> impl Iterator<Item = u64> {
        std::iter::once(group.number())
    }
}

/// An order for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    Merge,
    /// Destroys the child of a refused split.
    Destroy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Key { parent: u64 },
    Split { child: u64, request: RequestSummary },
}

/// The search for the key at which to split a range.
#[derive(Debug)]
struct Search {
    by_load: bool,
    /// The range's reply: the key, if there is one.
    reply: Option<Option<Bytes>>,
}

#[derive(Debug, Default)]
pub(super) struct RangeResharder {
    /// By parent.
    searches: BTreeMap<u64, Search>,
    /// By child.
    attempts: BTreeMap<u64, Attempt>,
    /// The recorded merge was seen running.
    has_merge_begun: bool,
    /// The ranges whose last split has failed, each with the time of the next try.
    deferred_splits: BTreeMap<u64, u64>,
    deferred_merges: BTreeMap<u64, u64>,
    /// The ranges whose last split was refused, each with the length of its deferral.
    refusal_delays: BTreeMap<u64, u64>,
}

impl Resharder for RangeResharder {
    type Keys = Span;
    type Step = Step;
    type Request = Request;

    fn conduct(&mut self, context: &mut Context<'_>, all_accounted_for: bool) {
        let now_ms = context.now_ms();
        self.deferred_splits.retain(|_, until| now_ms < *until);
        self.deferred_merges.retain(|_, until| now_ms < *until);
        let splits = std::mem::take(&mut context.next.splits);
        let is_recorded = |child: u64| splits.iter().any(|split| split.child == child);
        self.attempts.retain(|child, attempt| is_recorded(*child) && !attempt.has_failed());
        for split in splits {
            match self.advance_split(context, &split, all_accounted_for) {
                None => context.next.splits.push(split),
                Some(true) => {
                    self.refusal_delays.remove(&split.parent);
                    context.next.splits_done += 1;
                    context.events.push(format!("{split}: finished"));
                }
                Some(false) => {
                    self.defer_refused_split(split.parent, now_ms);
                    context.events.push(format!("{split}: failed"));
                }
            }
        }
        let Some(merge) = context.next.reshard.take() else {
            self.has_merge_begun = false;
            return;
        };
        match self.advance_merge(context, &merge) {
            None => context.next.reshard = Some(merge),
            Some(true) => {
                context.next.merges_done += 1;
                context.events.push(format!("{merge}: finished"));
            }
            Some(false) => {
                self.deferred_merges.insert(merge.from, now_ms + MERGE_RETRY_MS);
                context.events.push(format!("{merge}: stopped early"));
            }
        }
    }

    fn restrict(&mut self, observation: &mut Observation<Span>) {
        // A group without a leader may be a child that still needs its parent.
        let lacks_leader = observation.groups.iter().any(|group| !group.has_leader);
        for group in &mut observation.groups {
            group.is_split_deferred = self.deferred_splits.contains_key(&group.id);
            group.is_merge_deferred = lacks_leader || self.deferred_merges.contains_key(&group.id);
        }
    }

    fn propose(&mut self, context: &mut Context<'_>, plan: &Plan, _: &Observation<Span>) {
        self.searches.retain(|parent, _| plan.splits.iter().any(|split| split.parent == *parent));
        for proposal in &plan.splits {
            self.prepare_split(context, proposal);
        }
        if let Some(Proposal::Merge { from, to }) = plan.reshard {
            let merge = Reshard::new(from, to, None);
            context.events.push(format!("{merge}: started"));
            context.next.reshard = Some(merge);
        }
    }

    fn requests(&self, view: &NodeView) -> Vec<(Request, GroupId, Op)> {
        let mut requests = Vec::new();
        for (&parent, search) in self.searches.iter().filter(|(_, it)| it.reply.is_none()) {
            let query = Query::SplitKey { by_load: search.by_load }.encode();
            requests.push((Request::Key { parent }, GroupId(parent), Op::Read(query)));
        }
        for (&child, attempt) in &self.attempts {
            for (request, address, op) in attempt.requests(view) {
                requests.push((Request::Split { child, request }, address, op));
            }
        }
        requests
    }

    fn outcome(&mut self, request: Request, outcome: Outcome) {
        match request {
            Request::Key { parent } => match outcome.ok().and_then(|reply| wire::decode(&reply)) {
                Some(key) => _ = self.searches.entry(parent).and_modify(|it| it.reply = Some(key)),
                None => _ = self.searches.remove(&parent),
            },
            Request::Split { child, request } => {
                self.attempts.entry(child).and_modify(|it| it.outcome(request, outcome));
            }
        }
    }
}

impl RangeResharder {
    /// Rounds repeat this call until the record is stored, so it changes no running deferral.
    fn defer_refused_split(&mut self, parent: u64, now_ms: u64) {
        self.deferred_splits.entry(parent).or_insert_with(|| {
            let delay_ms = self.refusal_delays.entry(parent).or_default();
            *delay_ms = (2 * *delay_ms).clamp(SPLIT_RETRY_MS, SPLIT_RETRY_MAX_MS);
            now_ms + *delay_ms
        });
    }

    /// Searches the key of a split, and records the split once that is known.
    fn prepare_split(&mut self, context: &mut Context<'_>, proposal: &SplitProposal) {
        let SplitProposal { parent, child, is_large, is_hot, .. } = *proposal;
        let new = Search { by_load: !is_large, reply: None };
        let search = self.searches.entry(parent).or_insert(new);
        match search.reply.take() {
            None => {}
            Some(None) if is_hot && !search.by_load => search.by_load = true,
            Some(None) => {
                self.searches.remove(&parent);
                self.deferred_splits.insert(parent, context.now_ms() + SPLIT_RETRY_MS);
            }
            Some(Some(key)) => {
                self.searches.remove(&parent);
                let split = Split::new(parent, child, key.to_vec(), proposal.voters.clone());
                context.events.push(format!("{split}: started"));
                context.next.splits.push(split);
                context.next.last_number = child;
                if child > GROUP_NUMBER_MAX / 10 * 9 {
                    tracing::warn!(
                        "splits have used {child} of {GROUP_NUMBER_MAX} group numbers, and stop \
                         after the last; raise split_bytes and split_ops, or disable merges"
                    );
                }
            }
        }
    }

    /// Returns whether `split` has succeeded, or `None` while it runs.
    fn advance_split(
        &mut self,
        context: &mut Context<'_>,
        split: &Split,
        all_accounted_for: bool,
    ) -> Option<bool> {
        let [parent, child] =
            [split.parent, split.child].map(|id| context.observer.seen(GroupId(id)));
        context.watch(&parent);
        let idle = Condition::ReshardIdle(split.parent, split.child);
        match self.attempts.get(&split.child).and_then(Attempt::verdict) {
            Some(true) => {
                // The next plan must not see the parent's old size.
                let shrunk = Span::Before(GroupId(split.child).number());
                let is_reported = child.leader().is_some()
                    && led(context, split.parent).is_some_and(|(_, usage)| usage.keys == shrunk);
                (is_reported || context.has_lasted(idle, IDLE_MS)).then_some(true)
            }
            Some(false) => {
                // The tombstones also end late reservations, and those on absent nodes.
                for node in &child.reachable {
                    context.order(*node, GroupId(split.child), Command::Reshard(Step::Destroy));
                }
                (child.reports.is_empty() && context.has_lasted(idle, DESTROY_MS)).then_some(false)
            }
            None => {
                let has_reported = |node: &u64| parent.reachable.contains(&NodeId(*node));
                let may_start = !self.attempts.contains_key(&split.child)
                    && (split.voters.iter().all(has_reported)
                        || context.has_lasted(idle, REPORT_WAIT_MS));
                if let Some((leader, _)) = parent.leader().filter(|_| may_start) {
                    let attempt = Attempt::new(split, leader, &parent.reachable);
                    self.attempts.insert(split.child, attempt);
                }
                let is_parent_gone = parent.reports.is_empty() && all_accounted_for;
                (is_parent_gone && context.has_lasted(idle, IDLE_MS)).then_some(false)
            }
        }
    }

    /// Returns whether `merge` has moved all keys, or `None` while it runs.
    fn advance_merge(&mut self, context: &mut Context<'_>, merge: &Reshard) -> Option<bool> {
        let from = GroupId(merge.from);
        let [source, target] = [from, GroupId(merge.to)].map(|id| context.observer.seen(id));
        context.watch(&source);
        context.watch(&target);
        if let Some((leader, usage)) = led(context, merge.from) {
            if usage.is_sending {
                self.has_merge_begun = true;
                return None;
            }
            if !usage.is_busy && !self.has_merge_begun {
                context.order(leader, from, Command::Reshard(Step::Merge));
            }
        }
        let is_absorbed =
            led(context, merge.to).is_some_and(|(_, it)| it.keys != Span::Before(from.number()));
        let is_over = is_absorbed && source.reports.is_empty()
            || context.has_lasted(Condition::ReshardIdle(merge.from, merge.to), IDLE_MS);
        is_over.then_some(is_absorbed)
    }
}

/// Returns the leader of a range, and its report on the contents.
fn led<'a>(context: &Context<'a>, id: u64) -> Option<(NodeId, &'a GroupUsage<Span>)> {
    let leader = context.observer.seen(GroupId(id)).leader()?.0;
    Some((leader, context.observer.usage(leader, GroupId(id))?))
}

#[cfg(test)]
mod tests {
    use autopilot::planner::GroupState;

    use super::*;

    #[test]
    fn nothing_merges_while_a_group_has_no_leader() {
        for has_leader in [false, true] {
            let group = |id, has_leader| GroupState { id, has_leader, ..GroupState::default() };
            let groups = vec![group(3, true), group(4, has_leader)];
            let mut observation =
                Observation { nodes: Vec::new(), groups, initial_groups: 2, replicas: 3 };
            RangeResharder::default().restrict(&mut observation);
            assert_eq!(observation.groups[0].is_merge_deferred, !has_leader);
        }
    }

    #[test]
    fn each_refusal_doubles_the_delay_once() {
        let mut resharder = RangeResharder::default();
        for delay_ms in [3000, 6000, 12_000] {
            (0..2).for_each(|now_ms| resharder.defer_refused_split(2, now_ms));
            assert_eq!(resharder.deferred_splits.remove(&2), Some(delay_ms));
        }
    }

    #[test]
    fn spans_keep_their_bytes() {
        assert_eq!(wire::encode(&[Span::Empty, Span::Last, Span::Before(7)]), [0, 1, 2, 7]);
    }
}
