//! Runs flow control on a saturated link, and under the usual faults.

use sim::{Options, Scenario};

use crate::seeds;

fn with_bandwidth(mut scenario: Scenario) -> Scenario {
    scenario.bandwidth = true;
    scenario
}

#[test]
fn bulk_traffic_fills_a_link_and_causes_no_election() {
    for seed in 0..8 {
        let run = with_bandwidth(Scenario::default()).run(seed);
        assert_eq!(run.report.failure, None, "`sim run --bandwidth --seed {seed}` shows the trace");
        assert!(run.report.faults.is_empty() && run.report.answered > 0, "seed {seed}");
    }
}

#[test]
fn flow_control_is_safe_under_faults() {
    let scenario = with_bandwidth(Options { members: true, ..Options::default() }.into());
    for seed in 0..2 {
        let report = scenario.run(seed).report;
        assert_eq!(report.failure, None, "see `sim run --bandwidth --members --seed {seed}`");
        assert!(!report.faults.is_empty(), "seed {seed}");
    }
}

#[test]
fn pipelines_keep_their_order_with_large_replies_and_postponed_reads() {
    let scenario = with_bandwidth(Scenario::default().with_messaging(true));
    seeds::assert_any("bandwidth takes all paths", scenario, 50, |run| {
        let seed = run.report.seed;
        assert_eq!(run.report.failure, None, "see `sim run --bandwidth --messaging --seed {seed}`");
        run.bandwidth.iter().all(|(_, _, count)| count > 0)
    });
}
