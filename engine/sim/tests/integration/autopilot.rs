//! The autopilot under faults. `sim swarm --autopilot` runs more seeds, and `sim plants` more bugs.

use sim::{AUTOPILOT_PLANT_SEEDS, AutopilotPlant, Scenario};

use crate::seeds;

#[test]
fn the_autopilot_replaces_a_node_and_settles() {
    let mut scenario = Scenario::default();
    scenario.autopilot = true;
    for label in ["nodes replaced", "moves for balance", "rebuilds", "splits"] {
        seeds::assert_any(
            &format!("autopilot has {label}"),
            scenario,
            AUTOPILOT_PLANT_SEEDS,
            |run| {
                assert_eq!(run.report.failure, None, "seed {}", run.report.seed);
                run.reshard
                    .iter()
                    .any(|count| matches!(count, ("autopilot", it, 1..) if it == label))
            },
        );
    }
}

fn assert_found(plant: AutopilotPlant, invariant: &str) {
    let mut scenario = Scenario::default();
    scenario.autopilot_plant = Some(plant);
    seeds::assert_found(plant, scenario, AUTOPILOT_PLANT_SEEDS, invariant);
}

#[test]
fn unsafe_changes_are_found() {
    assert_found(AutopilotPlant::RemoveBeforeAdd, "Voters Kept");
    assert_found(AutopilotPlant::StalePlannerUnfenced, "Record Fenced");
    assert_found(AutopilotPlant::GroupNumberIssuedTwice, "Numbers Unique");
    assert_found(AutopilotPlant::GraceIgnored, "Grace Period");
}

#[test]
fn endless_rebalancing_is_found() {
    assert_found(AutopilotPlant::EndlessRebalancing, "Autopilot Settles");
}
