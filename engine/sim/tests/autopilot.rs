//! The autopilot under faults. `sim swarm --autopilot` runs more seeds, and `sim plants` more bugs.

use sim::{AUTOPILOT_PLANT_SEEDS, AutopilotPlant, Scenario};

#[test]
fn the_autopilot_replaces_a_node_and_settles() {
    let mut scenario = Scenario::default();
    scenario.autopilot = true;
    let mut missing = vec!["nodes replaced", "moves for balance", "rebuilds", "splits"];
    for seed in 1..AUTOPILOT_PLANT_SEEDS {
        let ran = scenario.run(seed);
        assert_eq!(ran.report.failure, None, "seed {seed}");
        let counts =
            ran.reshard.iter().filter(|(area, _, count)| *area == "autopilot" && *count > 0);
        for (_, label, count) in counts {
            println!("seed {seed}: {count} {label}");
            missing.retain(|wanted| *wanted != label);
        }
        if missing.is_empty() {
            return;
        }
    }
    panic!("no seed has {missing:?}");
}

/// The first seed detects the bug quickly. The others allow for changes to the traces.
fn assert_found(plant: AutopilotPlant, first: u64, invariant: &str) {
    let mut scenario = Scenario::default();
    scenario.autopilot_plant = Some(plant);
    let mut seeds = [first].into_iter().chain(0..AUTOPILOT_PLANT_SEEDS);
    let detects = |seed: &u64| {
        scenario.run(*seed).report.failure.is_some_and(|failure| failure.law() == invariant)
    };
    match seeds.find(detects) {
        Some(seed) => println!("{plant:?} violates {invariant} with seed {seed}"),
        None => panic!("{plant:?} never violates {invariant}"),
    }
}

#[test]
fn unsafe_changes_are_found() {
    assert_found(AutopilotPlant::RemoveBeforeAdd, 0, "Voters Kept");
    assert_found(AutopilotPlant::StalePlannerUnfenced, 2, "Record Fenced");
    assert_found(AutopilotPlant::GroupNumberIssuedTwice, 0, "Numbers Unique");
    assert_found(AutopilotPlant::GraceIgnored, 2, "Grace Period");
}

#[test]
fn endless_rebalancing_is_found() {
    assert_found(AutopilotPlant::EndlessRebalancing, 0, "Autopilot Settles");
}
