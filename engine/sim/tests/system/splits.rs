//! Splits in place, full databases and recoveries.

use sim::{Scenario, SplitCounts};

use crate::seeds;

pub(crate) fn scenario() -> Scenario {
    let mut scenario = Scenario::default();
    scenario.splits = true;
    scenario
}

#[test]
fn splits_are_safe_with_each_ingredient() {
    for (area, label, _) in SplitCounts::default().iter() {
        // Only about one run in a hundred is interrupted at a given step of a recovery.
        let budget = if area == "stopped at" { 2000 } else { 200 };
        seeds::assert_any(&format!("splits count {area}: {label}"), scenario(), budget, |run| {
            let seed = run.report.seed;
            assert_eq!(run.report.failure, None, "see `sim run --splits --seed {seed}`");
            run.splits.iter().any(|count| (count.0, count.1) == (area, label) && count.2 > 0)
        });
    }
}

#[test]
fn a_run_with_splits_is_deterministic() {
    for seed in 0..4 {
        let (first, second) = (scenario().run(seed), scenario().run_elsewhere(seed));
        assert_eq!(first.report.hash, second.report.hash, "seed {seed}");
    }
}
