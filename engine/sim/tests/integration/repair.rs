//! Runs the repair scenario, and checks that it detects each planted bug.

use sim::{RepairCounts, RepairPlant, Scenario};

use crate::seeds;

/// Together these have every kind of loss.
const SEEDS: [u64; 2] = [0, 2];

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

#[test]
fn repair_bugs_are_found() {
    let silent = "Lost Replicas Are Silent";
    for (plant, invariant) in [
        (RepairPlant::RebuildInSameTerm, "Sound Nodes Serve"),
        (RepairPlant::RolledBackReplicaVotes, silent),
        (RepairPlant::EmptyDirectoryFounds, silent),
        (RepairPlant::QuarantineRestartsEmpty, silent),
        (RepairPlant::PeerIncarnationNotStored, silent),
        (RepairPlant::IncarnationsComparedByOrder, silent),
    ] {
        let mut scenario = Scenario::default();
        scenario.repair_plant = Some(plant);
        seeds::assert_found(plant, scenario, RepairPlant::SEEDS, invariant);
    }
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
fn a_rebuilt_replica_that_the_view_lacks_is_found() {
    let mut scenario = Scenario::default().combined();
    scenario.repair_plant = Some(RepairPlant::RebuildNotPublished);
    seeds::assert_any("RebuildNotPublished hides a group", scenario, COMBINED_SEEDS, |run| {
        let failure = run.report.failure.as_ref();
        failure.is_some_and(|f| f.law() == "View Lists Replicas" && f.what.ends_with("has None"))
    });
}

#[test]
fn all_features_hold_with_short_turns() {
    let (whole, mut short) = (Scenario::default().combined(), Scenario::default().combined());
    short.short_turns = true;
    let runs = [1, 2].map(|seed| short.run(seed).report);
    runs.iter().for_each(|run| assert_eq!(run.failure, None, "seed {}", run.seed));
    // A seed that enables leases has none.
    assert!(
        runs.iter().any(|run| run.hash != whole.run(run.seed).report.hash),
        "no short turn ran"
    );
}

#[test]
fn a_rerouted_write_gets_the_time_of_its_new_leader() {
    assert_eq!(Scenario::default().combined().run(1404).report.failure, None);
}

/// An operator moves slots to the incomplete group of a split (42), or empties its source (341).
#[test]
fn a_split_ends_although_an_operator_interferes() {
    for seed in [42, 341] {
        let failure = Scenario::default().combined().run(seed).report.failure;
        assert_eq!(failure.map(|failure| failure.what), None, "seed {seed}");
    }
}
