//! Runs the repair scenario, alone and with all other features.

use sim::{RepairCounts, Scenario};

use crate::seeds;

/// Together these have every kind of loss.
const SEEDS: [u64; 2] = [0, 5];

#[test]
fn lost_disks_are_repaired_and_a_lost_majority_loses_no_write() {
    let scenario = Scenario::default().with_repair(true);
    let runs = SEEDS.map(|seed| {
        let run = scenario.run(seed);
        assert_eq!(run.report.failure, None, "seed {seed}");
        println!("seed {seed}: {:?}", run.repair);
        run.repair
    });
    let kinds: [fn(&RepairCounts) -> u64; 5] =
        [|c| c.corrupted, |c| c.emptied, |c| c.rolled_back, |c| c.majorities, |c| c.rebuilt];
    assert!(kinds.iter().all(|kind| runs.iter().map(kind).sum::<u64>() > 0), "{runs:?}");
}

const COMBINED_SEEDS: u64 = 50;

#[test]
fn one_run_exercises_all_features() {
    let scenario = Scenario::default().combined();
    seeds::assert_any("combined has all features", scenario, COMBINED_SEEDS, |run| {
        let seed = run.report.seed;
        assert_eq!(run.report.failure, None, "`sim run --combined --seed {seed}` shows the trace");
        run.features().all(|(_, count)| count > 0)
    });
}

#[test]
fn strangers_change_nothing_at_a_first_start_and_during_an_upgrade() {
    let mut scenario = Scenario::default();
    scenario.strangers = true;
    seeds::assert_any("strangers come early and late", scenario, 50, |run| {
        let (seed, counts) = (run.report.seed, run.strangers);
        assert_eq!(run.report.failure, None, "`sim run --strangers --seed {seed}` shows the trace");
        let kinds = [counts.at_first_start, counts.during_upgrade, counts.connections];
        let has_copies = counts.copies > 0 && counts.emptied_founders > 0;
        !kinds.contains(&0) && has_copies && counts.arrived > counts.during_upgrade
    });
}

#[test]
fn a_cluster_gets_a_secret_node_by_node_and_admits_no_impostor() {
    let mut scenario = Scenario::default();
    scenario.strangers = true;
    seeds::assert_any("impostors come during a rollout", scenario, 50, |run| {
        let (seed, counts) = (run.report.seed, run.strangers);
        assert_eq!(run.report.failure, None, "`sim run --strangers --seed {seed}` shows the trace");
        counts.plaintext_connections > 0 && counts.impostors > 0
    });
}
