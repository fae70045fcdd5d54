//! When the leader of a range compares its replicas, sweeps its receipts, and gives names to its
//! old timers. An idle range whose replicas are equal gets none of these.

use std::collections::{BTreeMap, BTreeSet};

use engine::{GroupId, NodeId, NodeView};

use crate::registry::{Registry, Upkeep};

/// The time from a change of a range to its comparison.
const COMPARE_DELAY_MS: u64 = 2000;
/// A comparison that has found a difference or lacked a voter is repeated, ever more rarely.
const RETRY_MAX_MS: u64 = 600_000;
/// A range is swept this many times within its retention.
const SWEEPS_PER_RETENTION: u64 = 4;
const SWEEP_INTERVAL_MIN_MS: u64 = 1000;
/// The checks that a node runs at once.
const RUNNING_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Check {
    Compare,
    Sweep,
    Rewrite,
}

#[derive(Default)]
struct Schedule {
    /// The range's count of changes, and its connected voters, at the last comparison.
    compared: Option<(u64, Vec<NodeId>)>,
    compare_at_ms: Option<u64>,
    /// The time of the next attempt after a comparison that has failed.
    retry_at_ms: Option<u64>,
    retry_ms: u64,
    sweep_at_ms: Option<u64>,
    rewrite_at_ms: Option<u64>,
    /// The pause before the next rewrite. It grows while some commands do not decode.
    rewrite_pause_ms: u64,
}

#[derive(Default)]
pub(crate) struct Checks {
    led: BTreeMap<GroupId, Schedule>,
    running: BTreeSet<(GroupId, Check)>,
}

impl Checks {
    /// Returns the checks to begin. Each must be passed to [`Checks::finish`].
    pub(crate) fn due(
        &mut self,
        registry: &Registry,
        view: &NodeView,
        now_ms: u64,
    ) -> Vec<(GroupId, Check)> {
        let (mut earlier, mut due) = (std::mem::take(&mut self.led), Vec::new());
        for (group, upkeep) in registry.upkeep() {
            if view.leader(group) != Some(view.node()) {
                continue;
            }
            let mut schedule = earlier.remove(&group).unwrap_or_default();
            let mut voters = view.with_group(group, |it| it.replicas.clone()).unwrap_or_default();
            voters.retain(|node| *node == view.node() || view.is_connected(*node));
            let state = (upkeep.changes, voters);
            schedule.plan(&upkeep, &state, now_ms);
            let compare_at_ms =
                schedule.compare_at_ms.into_iter().chain(schedule.retry_at_ms).min();
            let unnamed = upkeep.unnamed.timers + upkeep.unnamed.failed_commands;
            schedule.plan_rewrite(unnamed > 0 && !view.has_old_peers(), now_ms);
            let times = [
                (Check::Compare, compare_at_ms),
                (Check::Sweep, schedule.sweep_at_ms),
                (Check::Rewrite, schedule.rewrite_at_ms),
            ];
            for (check, at_ms) in times {
                let at_ms = at_ms.filter(|at_ms| *at_ms <= now_ms);
                due.extend(at_ms.map(|at_ms| (at_ms, group, check, state.clone())));
            }
            self.led.insert(group, schedule);
        }
        // The earliest go first, so that busy ranges starve no others.
        due.sort_unstable();
        let mut begun = Vec::new();
        for (_, group, check, state) in due {
            if self.running.len() < RUNNING_MAX && self.running.insert((group, check)) {
                self.led.entry(group).or_default().begin(check, &state);
                begun.push((group, check));
            }
        }
        begun
    }

    pub(crate) fn finish(&mut self, group: GroupId, check: Check, has_passed: bool, now_ms: u64) {
        self.running.remove(&(group, check));
        let Some(schedule) = self.led.get_mut(&group).filter(|_| check == Check::Compare) else {
            return;
        };
        schedule.retry_ms = match has_passed {
            true => 0,
            false => (2 * schedule.retry_ms).clamp(COMPARE_DELAY_MS, RETRY_MAX_MS),
        };
        schedule.retry_at_ms = (!has_passed).then_some(now_ms + schedule.retry_ms);
    }
}

impl Schedule {
    fn plan(&mut self, upkeep: &Upkeep, state: &(u64, Vec<NodeId>), now_ms: u64) {
        if state.1.len() < 2 {
            (self.compared, self.compare_at_ms, self.retry_at_ms) = (None, None, None);
        } else if self.compared.as_ref() != Some(state) {
            self.compare_at_ms.get_or_insert(now_ms + COMPARE_DELAY_MS);
        }
        self.sweep_at_ms = upkeep.sweep_retention_ms.map(|retention_ms| {
            let interval_ms = (retention_ms / SWEEPS_PER_RETENTION).max(SWEEP_INTERVAL_MIN_MS);
            self.sweep_at_ms.unwrap_or(u64::MAX).min(now_ms + interval_ms)
        });
    }

    fn plan_rewrite(&mut self, is_needed: bool, now_ms: u64) {
        match is_needed {
            true => _ = self.rewrite_at_ms.get_or_insert(now_ms + self.rewrite_pause_ms),
            false => (self.rewrite_at_ms, self.rewrite_pause_ms) = (None, 0),
        }
    }

    fn begin(&mut self, check: Check, state: &(u64, Vec<NodeId>)) {
        match check {
            Check::Compare => {
                (self.compared, self.compare_at_ms, self.retry_at_ms) =
                    (Some(state.clone()), None, None);
            }
            Check::Sweep => self.sweep_at_ms = None,
            Check::Rewrite => {
                self.rewrite_at_ms = None;
                self.rewrite_pause_ms =
                    (2 * self.rewrite_pause_ms).clamp(COMPARE_DELAY_MS, RETRY_MAX_MS);
            }
        }
    }
}
