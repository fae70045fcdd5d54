//! Runs the repair scenario, and checks that it detects each planted bug.

use sim::{RepairCounts, RepairPlant, Scenario};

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
    // The first seed detects the bug quickly. The others allow for changes to the traces.
    for (plant, first, invariant) in [
        (RepairPlant::RebuildInSameTerm, 2, "Sound Nodes Serve"),
        (RepairPlant::RolledBackReplicaVotes, 1, silent),
        (RepairPlant::EmptyDirectoryFounds, 32, silent),
        (RepairPlant::QuarantineRestartsEmpty, 35, silent),
        (RepairPlant::PeerIncarnationNotStored, 3, silent),
        (RepairPlant::IncarnationsComparedByOrder, 3, silent),
    ] {
        let mut scenario = Scenario::default();
        scenario.repair_plant = Some(plant);
        let seeds = [first].into_iter().chain(0..RepairPlant::SEEDS);
        let mut failures = seeds.filter_map(|seed| scenario.run(seed).report.failure);
        assert!(failures.any(|f| f.law() == invariant), "{plant:?} never violates {invariant}");
        println!("{plant:?} violates {invariant}");
    }
}

/// Returns the first seed for which `is_wanted` holds. `first` is known to, which saves time.
fn find_combined_seed(first: u64, is_wanted: impl Fn(u64) -> bool) -> Option<u64> {
    [first].into_iter().chain(0..20).find(|seed| is_wanted(*seed))
}

#[test]
fn one_run_exercises_all_features() {
    let found = find_combined_seed(5, |seed| {
        let run = Scenario::default().combined().run(seed);
        assert_eq!(run.report.failure, None, "`sim run --combined --seed {seed}` shows the trace");
        println!("seed {seed}: {:?}", Vec::from_iter(run.features()));
        run.features().all(|(_, count)| count > 0)
    });
    assert!(found.is_some());
}

#[test]
fn a_rebuilt_replica_that_the_view_lacks_is_found() {
    let mut scenario = Scenario::default().combined();
    scenario.repair_plant = Some(RepairPlant::RebuildNotPublished);
    let found = find_combined_seed(4, |seed| {
        let failure = scenario.run(seed).report.failure;
        failure.is_some_and(|f| f.law() == "View Lists Replicas" && f.what.ends_with("has None"))
    });
    println!("found with seed {found:?}");
    assert!(found.is_some());
}

#[test]
fn a_split_finishes_although_an_operator_moves_slots_to_its_incomplete_group() {
    let failure = Scenario::default().combined().run(42).report.failure;
    assert_eq!(failure.map(|failure| failure.what), None);
}
