//! The coordinator's part in the splits and merges of ranges.
//!
//! A planned split first *searches* its key. It is then recorded, and attempted until the parent
//! has a verdict. A merge is recorded at once, and the leader of its source drives it.

use std::collections::{BTreeMap, BTreeSet};

use autopilot::coordinator::Condition;
use autopilot::host::{Keys, Resharder};
use autopilot::message::{Command, GroupUsage};
use autopilot::planner::{Observation, Plan, Proposal, SplitProposal};
use autopilot::{Reshard, Split};
use bytes::Bytes;
use engine::internal::procedure::RequestSummary;
use engine::{GROUP_NUMBER_MAX, GroupId, NodeId, NodeView, Op, Outcome};
use serde::{Deserialize, Serialize};

use super::retries::Retries;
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
/// Each failure in a row doubles that time, up to this one.
const MERGE_RETRY_MAX_MS: u64 = 3_600_000;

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
    split_retries: Retries,
    merge_retries: Retries,
    /// The ranges that the log has named as too large and without a split key.
    oversized: BTreeSet<u64>,
}

impl Resharder for RangeResharder {
    type Keys = Span;
    type Step = Step;
    type Request = Request;

    fn conduct(&mut self, context: &mut Context<'_>, all_accounted_for: bool) {
        let now_ms = context.now_ms();
        let splits = std::mem::take(&mut context.next.splits);
        let is_recorded = |child: u64| splits.iter().any(|split| split.child == child);
        self.attempts.retain(|child, attempt| is_recorded(*child) && !attempt.has_failed());
        for split in splits {
            match self.advance_split(context, &split, all_accounted_for) {
                None => context.next.splits.push(split),
                Some(true) => {
                    self.split_retries.forget(split.parent);
                    self.oversized.remove(&split.parent);
                    context.next.splits_done += 1;
                    context.events.push(format!("{split}: finished"));
                }
                Some(false) => {
                    self.split_retries.back_off(
                        split.parent,
                        now_ms,
                        SPLIT_RETRY_MS,
                        SPLIT_RETRY_MAX_MS,
                    );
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
                self.defer_failed_merge(merge.from, now_ms);
                context.events.push(format!("{merge}: stopped early"));
            }
        }
    }

    fn restrict(&mut self, observation: &mut Observation<Span>, now_ms: u64) {
        let ids = BTreeSet::from_iter(observation.groups.iter().map(|group| group.id));
        self.split_retries.retain(|id| ids.contains(&id));
        self.merge_retries.retain(|id| ids.contains(&id));
        self.oversized.retain(|id| ids.contains(id));
        // A group without a leader may be a child that still needs its parent.
        let lacks_leader = observation.groups.iter().any(|group| !group.has_leader);
        for group in &mut observation.groups {
            group.is_split_deferred = self.split_retries.is_deferred(group.id, now_ms);
            group.split_failed_at_ms = self.split_retries.failed_at_ms(group.id);
            group.is_merge_deferred =
                lacks_leader || self.merge_retries.is_deferred(group.id, now_ms);
            group.merge_failed_at_ms = self.merge_retries.failed_at_ms(group.id);
        }
    }

    fn propose(&mut self, context: &mut Context<'_>, plan: &Plan, observation: &Observation<Span>) {
        let limit = context.next.policy.split_bytes;
        for group in observation.groups.iter().filter(|it| it.has_leader && it.bytes <= limit) {
            self.oversized.remove(&group.id);
        }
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
    fn defer_failed_merge(&mut self, source: u64, now_ms: u64) {
        self.merge_retries.back_off(source, now_ms, MERGE_RETRY_MS, MERGE_RETRY_MAX_MS);
    }

    /// Logs once that a range has no key that divides its bytes, if it is above `split_bytes`.
    fn report_oversized(&mut self, context: &Context<'_>, range: u64) {
        let limit = context.next.policy.split_bytes;
        let bytes = led(context, range).map_or(0, |(_, usage)| usage.bytes);
        if limit > 0 && bytes > limit && self.oversized.insert(range) {
            tracing::warn!("{}", oversized_warning(GroupId(range), bytes, limit));
        }
    }

    /// Searches the key of a split, and records the split once that is known.
    fn prepare_split(&mut self, context: &mut Context<'_>, proposal: &SplitProposal) {
        let SplitProposal { parent, child, is_large, is_hot, .. } = *proposal;
        let new = Search { by_load: !is_large, reply: None };
        let search = self.searches.entry(parent).or_insert(new);
        match search.reply.take() {
            None => {}
            Some(None) => {
                let was_by_size = !std::mem::replace(&mut search.by_load, true);
                if was_by_size {
                    self.report_oversized(context, parent);
                }
                // A range that is also hot continues with the search by load.
                if !(was_by_size && is_hot) {
                    self.searches.remove(&parent);
                    self.split_retries.defer(parent, context.now_ms(), SPLIT_RETRY_MS);
                }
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

/// Describes a range that is above `split_bytes` and has no split key.
pub(crate) fn oversized_warning(range: GroupId, bytes: u64, split_bytes: u64) -> String {
    format!(
        "range {} has {bytes} bytes, above split_bytes ({split_bytes}), but cannot be split: one \
         key holds most of it; spread that key's rows over several keys, or raise split_bytes",
        range.number()
    )
}

/// Returns the leader of a range, and its report on the contents.
fn led<'a>(context: &Context<'a>, id: u64) -> Option<(NodeId, &'a GroupUsage<Span>)> {
    let leader = context.observer.seen(GroupId(id)).leader()?.0;
    Some((leader, context.observer.usage(leader, GroupId(id))?))
}

#[cfg(test)]
mod tests {
    use autopilot::planner::{self, GroupState, NodeState, Status};

    use super::*;
    use crate::placement::Placement;

    /// Plans for a node with ranges of this size, from 2 on. `last` is the last one and its size.
    fn plan(resharder: &mut RangeResharder, now_ms: u64, bytes: u64, last: (u64, u64)) -> Plan {
        let range = |id| GroupState {
            id,
            has_leader: true,
            voters: vec![1],
            bytes: if id == last.0 { last.1 } else { bytes },
            ops_per_second: Some(0),
            keys: if id == last.0 { Span::Last } else { Span::Before(id + 1) },
            quiet_ms: u64::MAX,
            ..GroupState::default()
        };
        let node = NodeState { id: 1, status: Status::Up, zone: None, cores: 1, memory_limit: 0 };
        let groups = (2..=last.0).map(range).collect();
        let mut observation =
            Observation { nodes: vec![node], groups, initial_groups: 2, replicas: 1 };
        resharder.restrict(&mut observation, now_ms);
        planner::plan(&observation, &Placement::default().first_record(), 16)
    }

    #[test]
    fn nothing_merges_while_a_group_has_no_leader() {
        for has_leader in [false, true] {
            let group = |id, has_leader| GroupState { id, has_leader, ..GroupState::default() };
            let groups = vec![group(3, true), group(4, has_leader)];
            let mut observation =
                Observation { nodes: Vec::new(), groups, initial_groups: 2, replicas: 3 };
            RangeResharder::default().restrict(&mut observation, 0);
            assert_eq!(observation.groups[0].is_merge_deferred, !has_leader);
        }
    }

    #[test]
    fn failing_merges_back_off_and_starve_no_other() {
        let mut resharder = RangeResharder::default();
        let fail_merge = |now_ms| {
            let planned = plan(&mut resharder, now_ms, 4 << 20, (11, 5 << 20)).reshard;
            let Some(Proposal::Merge { from, .. }) = planned else { return None };
            resharder.defer_failed_merge(from, now_ms + IDLE_MS);
            Some(from)
        };
        let first_hour = (0..3_600_000).step_by(IDLE_MS as usize);
        let sources = Vec::from_iter(first_hour.filter_map(fail_merge));
        assert_eq!(sources[..9], Vec::from_iter(3..=11));
        for range in 3..=11 {
            // The delays are 30 seconds, and then 1, 2, 4, 8, 16 and 32 minutes.
            assert_eq!(sources.iter().filter(|source| **source == range).count(), 7);
        }
    }

    #[test]
    fn ranges_without_a_split_key_starve_no_other() {
        let mut resharder = RangeResharder::default();
        let is_last_planned = (0..20).map(|second| 1000 * second).any(|now_ms| {
            let splits = plan(&mut resharder, now_ms, 2 << 30, (50, 1 << 30)).splits;
            for split in &splits {
                resharder.split_retries.defer(split.parent, now_ms, SPLIT_RETRY_MS);
            }
            splits.iter().any(|split| split.parent == 50)
        });
        assert!(is_last_planned);
    }

    #[test]
    fn spans_keep_their_bytes() {
        assert_eq!(wire::encode(&[Span::Empty, Span::Last, Span::Before(7)]), [0, 1, 2, 7]);
    }
}
