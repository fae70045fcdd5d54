//! The time on which the nodes agree.
//!
//! Every second, each node *reports* its wall clock in a read of the home group. The leader keeps
//! the recent reports in memory, and replies with their [`Summary`].
//!
//! # Invariant
//! The *agreed time* was that of a majority of the nodes' clocks. It advances by the monotonic
//! clock until the next summary that has a majority.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use engine::{NodeView, Op, Outcome};
use serde::{Deserialize, Serialize};

use crate::plant::Plant;
use crate::sync::lock;
use crate::wire::{self, BATCH_FORMAT, Query, Report};

const REPORT_INTERVAL_MS: u64 = 1000;
/// The interval until a node has an agreed time, which it needs for IDs and timers.
const PROMPT_INTERVAL_MS: u64 = 20;
/// It lasts this long after the first reply.
const PROMPT_MS: u64 = 500;
/// An older report or summary is ignored.
const AGE_MS_MAX: u64 = 3000;
/// Clocks agree if they differ by at most this. It includes the age of their reports.
const TOLERANCE_MS: u64 = 5000;
/// A node's clock serves as the log's time while it is this close to that of a majority. The
/// estimate of that is good to about half as much.
const LOG_TOLERANCE_MS: u64 = 600;
/// The time until a node warns that it has no agreed time, and between its warnings.
const WARNING_DELAY_MS: u64 = 60_000;
const WARNING_INTERVAL_MS: u64 = 600_000;

/// The reply to a [`Report`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// `None` if no majority agrees.
    unix_ms: Option<u64>,
    /// Release 0.1.4 writes this format from then on.
    entry_format: u8,
    /// The time that a majority of the clocks has reached. It counts only with `unix_ms`.
    reached_ms: u64,
}

/// The reports that a node has received as the leader of the home group.
#[derive(Debug, Default)]
struct Reports {
    /// The monotonic time at the last poll of this node's [`Reporter`].
    now_ms: u64,
    /// For each member of the cluster: its last report, and when that arrived.
    by_node: BTreeMap<u64, Option<(Report, u64)>>,
}

impl Reports {
    fn summarize(&self) -> Summary {
        let is_recent = |(_, at_ms): &&(Report, u64)| self.now_ms - at_ms <= AGE_MS_MAX;
        let recent = self.by_node.values().flatten().filter(is_recent).map(|(report, _)| report);
        let mut clocks = Vec::from_iter(recent.map(|report| report.unix_ms));
        clocks.sort_unstable();
        let majority = self.by_node.len() / 2 + 1;
        let agrees = |clocks: &&[u64]| clocks[majority - 1] - clocks[0] <= TOLERANCE_MS;
        let aged = |(report, at_ms): &(Report, u64)| report.unix_ms + (self.now_ms - at_ms);
        let mut current =
            Vec::from_iter(self.by_node.values().flatten().filter(is_recent).map(aged));
        current.sort_unstable();
        Summary {
            // Reports age, so the highest is the best estimate.
            unix_ms: clocks.windows(majority).rfind(agrees).map(|clocks| clocks[majority - 1]),
            entry_format: BATCH_FORMAT,
            reached_ms: current.into_iter().nth_back(majority - 1).unwrap_or(0),
        }
    }
}

/// What one node knows. Its routers read it without a lock.
#[derive(Debug, Default)]
pub(crate) struct Agreement {
    has_time: AtomicBool,
    /// The agreed time minus the monotonic time, wrapping.
    offset_ms: AtomicU64,
    /// Likewise, for the time that a majority has reached.
    reached_offset_ms: AtomicU64,
    reports: Mutex<Reports>,
}

impl Agreement {
    /// Returns the agreed time, if there has been one. That is the node's own wall clock,
    /// `unix_ms`, while it agrees.
    pub(crate) fn time(&self, now_ms: u64, unix_ms: u64) -> Option<u64> {
        if Plant::OwnClockTrusted.is_enabled() {
            return Some(unix_ms);
        }
        let offset_ms = self.has_time.load(SeqCst).then(|| self.offset_ms.load(SeqCst))?;
        let agreed_ms = now_ms.wrapping_add(offset_ms);
        Some(if agreed_ms.abs_diff(unix_ms) <= TOLERANCE_MS { unix_ms } else { agreed_ms })
    }

    /// Like [`Agreement::time`], but no single clock moves it by more than a second.
    pub(crate) fn majority_time(&self, now_ms: u64, unix_ms: u64) -> Option<u64> {
        let offset_ms = self.has_time.load(SeqCst).then(|| self.reached_offset_ms.load(SeqCst))?;
        let reached_ms = now_ms.wrapping_add(offset_ms);
        let is_close = reached_ms.abs_diff(unix_ms) <= LOG_TOLERANCE_MS;
        Some(if is_close || Plant::OwnClockInLog.is_enabled() { unix_ms } else { reached_ms })
    }

    /// Takes a report, as the leader of the home group.
    pub(crate) fn receive(&self, report: Report) -> Summary {
        let reports = &mut *lock(&self.reports);
        reports.by_node.entry(report.node).and_modify(|it| *it = Some((report, reports.now_ms)));
        reports.summarize()
    }

    fn set_members(&self, members: &[u64], now_ms: u64) {
        let reports = &mut *lock(&self.reports);
        reports.now_ms = reports.now_ms.max(now_ms);
        reports.by_node.retain(|node, _| members.contains(node));
        members.iter().for_each(|node| _ = reports.by_node.entry(*node).or_default());
    }
}

/// Sends a node's reports, and stores their summaries in its [`Agreement`].
#[derive(Debug, Default)]
pub(crate) struct Reporter {
    next_report_ms: u64,
    /// When the report in flight was sent.
    sent_ms: Option<u64>,
    outcome: Option<Outcome>,
    prompt_until_ms: Option<u64>,
    is_clock_wrong: bool,
    next_warning_ms: Option<u64>,
}

impl Reporter {
    /// Returns the read to send to the home group, if one is due. `now_ms` is the monotonic time of
    /// the node's routers.
    pub(crate) fn poll(
        &mut self,
        agreement: &Agreement,
        view: &NodeView,
        now_ms: u64,
        unix_ms: u64,
    ) -> Option<Op> {
        agreement.set_members(&Vec::from_iter(view.nodes().iter().map(|it| it.id.0)), now_ms);
        if let Some(outcome) = self.outcome.take() {
            self.learn(agreement, outcome.ok().and_then(|reply| wire::decode(&reply)), now_ms);
            self.log_clock(agreement.time(now_ms, unix_ms).unwrap_or(unix_ms), unix_ms);
        }
        self.warn_without_time(agreement.time(now_ms, unix_ms).is_some(), now_ms);
        if self.next_deadline_ms()? > now_ms {
            return None;
        }
        self.sent_ms = Some(now_ms);
        let report = Report { node: view.node().0, unix_ms, entry_format: BATCH_FORMAT };
        Some(Op::Read(Query::Report(report).encode()))
    }

    /// Takes the outcome of the report in flight, for the next poll.
    pub(crate) fn outcome(&mut self, outcome: Outcome) {
        self.outcome = Some(outcome);
    }

    /// Returns the time of the next report, unless one is in flight.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.sent_ms.is_none().then_some(self.next_report_ms)
    }

    fn learn(&mut self, agreement: &Agreement, summary: Option<Summary>, now_ms: u64) {
        let is_recent = self.sent_ms.take().is_some_and(|at_ms| now_ms <= at_ms + AGE_MS_MAX);
        if is_recent && let Some(Summary { unix_ms: Some(unix_ms), reached_ms, .. }) = summary {
            agreement.offset_ms.store(unix_ms.wrapping_sub(now_ms), SeqCst);
            agreement.reached_offset_ms.store(reached_ms.wrapping_sub(now_ms), SeqCst);
            agreement.has_time.store(true, SeqCst);
        }
        let is_early = now_ms < *self.prompt_until_ms.get_or_insert(now_ms + PROMPT_MS);
        let is_urgent = is_early && !agreement.has_time.load(SeqCst);
        self.next_report_ms =
            now_ms + if is_urgent { PROMPT_INTERVAL_MS } else { REPORT_INTERVAL_MS };
    }

    fn warn_without_time(&mut self, has_time: bool, now_ms: u64) {
        if !has_time && now_ms >= *self.next_warning_ms.get_or_insert(now_ms + WARNING_DELAY_MS) {
            self.next_warning_ms = Some(now_ms + WARNING_INTERVAL_MS);
            tracing::warn!(
                "no majority of the nodes agrees on the time, so request IDs do not expire and \
                 their receipts use disk space; check NTP"
            );
        }
    }

    fn log_clock(&mut self, agreed_ms: u64, unix_ms: u64) {
        let is_wrong = agreed_ms != unix_ms;
        match (std::mem::replace(&mut self.is_clock_wrong, is_wrong), is_wrong) {
            (false, true) => tracing::warn!(
                unix_ms,
                agreed_ms,
                "this node's clock differs from the majority's, which it uses instead; check NTP"
            ),
            (true, false) => tracing::info!("this node's clock agrees with the majority's again"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    /// Returns the leader of `nodes` nodes, and its summary after the first have reported `clocks`.
    fn leader(nodes: u64, clocks: &[u64]) -> (Agreement, Summary) {
        let leader = Agreement::default();
        leader.set_members(&Vec::from_iter(1..=nodes), 0);
        let report = |(node, &unix_ms)| leader.receive(Report { node, unix_ms, entry_format: 2 });
        let summary = Vec::from_iter((1..).zip(clocks).map(report)).pop().unwrap();
        (leader, summary)
    }

    #[test]
    fn only_a_majority_sets_the_time() {
        for (nodes, clocks, unix_ms) in [
            (1, &[7][..], Some(7)),
            (2, &[DAY_MS, 7], None),
            (3, &[7], None),
            (3, &[7, 900], Some(900)),
            (3, &[7, DAY_MS, 900], Some(900)),
            (3, &[DAY_MS, 7, DAY_MS], Some(DAY_MS)),
            (5, &[DAY_MS, DAY_MS, 7, 7], None),
            // The last one is no member.
            (2, &[DAY_MS, 7, 7], None),
        ] {
            assert_eq!(leader(nodes, clocks).1.unix_ms, unix_ms, "{clocks:?}");
        }
    }

    #[test]
    fn old_reports_and_late_summaries_do_not_count() {
        let (leader, summary) = leader(3, &[7, 7, 7]);
        leader.set_members(&[1, 2, 3], AGE_MS_MAX + 1);
        let later = leader.receive(Report { node: 1, unix_ms: 8, entry_format: 2 });
        assert_eq!(later, Summary { unix_ms: None, entry_format: 3, reached_ms: 0 });

        let mut reporter = Reporter { sent_ms: Some(0), ..Reporter::default() };
        reporter.learn(&leader, Some(summary), AGE_MS_MAX + 1);
        assert_eq!(leader.time(0, 7), None);
    }

    #[test]
    fn a_wrong_clock_is_replaced_by_the_agreed_time() {
        let (node, summary) = leader(1, &[DAY_MS]);
        Reporter { sent_ms: Some(0), ..Reporter::default() }.learn(&node, Some(summary), 10);
        let times = [0, DAY_MS + 900, 2 * DAY_MS].map(|unix_ms| node.time(60, unix_ms).unwrap());
        assert_eq!(times, [DAY_MS + 50, DAY_MS + 900, DAY_MS + 50]);
    }

    #[test]
    fn a_clock_that_is_a_few_seconds_wrong_does_not_move_the_time_of_the_log() {
        for wrong_ms in [DAY_MS - 4000, DAY_MS + 4000] {
            let (node, summary) = leader(3, &[wrong_ms, DAY_MS, DAY_MS]);
            Reporter { sent_ms: Some(0), ..Reporter::default() }.learn(&node, Some(summary), 0);
            let times = [wrong_ms, DAY_MS + 90].map(|unix_ms| node.majority_time(60, unix_ms));
            assert_eq!(times, [Some(DAY_MS + 60), Some(DAY_MS + 90)]);
        }
    }

    #[test]
    fn the_format_is_stable() {
        let query = Query::Report(Report { node: 3, unix_ms: 4, entry_format: 2 }).encode();
        assert_eq!(query[..], [1, 0, 1, 5, 3, 4, 2]);
        let summary = Summary { unix_ms: Some(4), entry_format: 2, reached_ms: 3 };
        assert_eq!(wire::encode(&summary), [1, 4, 2, 3]);
    }
}
