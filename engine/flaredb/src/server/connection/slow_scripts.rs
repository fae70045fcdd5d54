//! The scripts of a connection that were recently slow, and so are kept apart from other clients.

use std::collections::BTreeMap;

use engine::Op;

use crate::kv::request::Envelope;
use crate::state::sequencing::ScriptCost;

/// How long a script counts as slow unless it runs again, in milliseconds.
const KEPT_MS: u64 = 60_000;

/// The cost and the time of the last run, by SHA-1 digest.
#[derive(Debug, Default)]
pub(super) struct SlowScripts(BTreeMap<Vec<u8>, (ScriptCost, u64)>);

impl SlowScripts {
    /// Records the cost of the scripts in requests that have run together.
    pub(super) fn record<'a>(
        &mut self,
        ops: impl Iterator<Item = &'a Op>,
        cost: ScriptCost,
        now_ms: u64,
    ) {
        if cost == ScriptCost::Normal && self.0.is_empty() {
            return;
        }
        for sha in ops.flat_map(|op| Envelope::of_op(op).scripts()) {
            self.0.insert(sha.to_vec(), (cost, now_ms));
        }
        self.0.retain(|_, (cost, at)| *cost > ScriptCost::Normal && at.abs_diff(now_ms) < KEPT_MS);
    }

    /// The highest cost that a script of this request has had in its last run.
    pub(super) fn cost_of(&self, op: &Op) -> ScriptCost {
        if self.0.is_empty() {
            return ScriptCost::Normal;
        }
        let known = Envelope::of_op(op).scripts().filter_map(|sha| self.0.get(sha));
        known.map(|(cost, _)| *cost).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::script::ScriptCall;

    #[test]
    fn a_script_is_slow_until_it_runs_quickly_or_is_unused() {
        use ScriptCost::{Excessive, High, Normal};
        let ops =
            [b"a", b"b"].map(|sha| Op::Write(ScriptCall { sha, ..ScriptCall::default() }.encode()));
        let mut slow = SlowScripts::default();
        for (script, cost, now_ms, expected) in [
            (0, Excessive, 0, [Excessive, Normal]),
            (1, High, 1, [Excessive, High]),
            (1, Normal, 2, [Excessive, Normal]),
            (1, Normal, KEPT_MS, [Normal, Normal]),
        ] {
            slow.record([&ops[script]].into_iter(), cost, now_ms);
            assert_eq!(ops.each_ref().map(|op| slow.cost_of(op)), expected);
        }
    }
}
