//! Unequal and changing shard counts. `sim swarm --cores` runs more seeds.

use sim::{CORES_PLANT_SEEDS, CoresPlant, Options, Scenario, ScenarioReport};

use crate::seeds;

fn scenario() -> Scenario {
    Scenario::from(Options::default()).with_cores(true)
}

fn assert_passes(scenario: Scenario, seed: u64) -> ScenarioReport {
    let ran = scenario.run(seed);
    assert!(ran.report.failure.is_none(), "seed {seed}: {:?}", ran.report.failure);
    println!("seed {seed}: {}", ran.cores);
    ran
}

#[test]
fn counts_change_with_crashes_on_both_sides_of_the_commit() {
    let counts = assert_passes(scenario(), 1).cores;
    assert!(counts.changes > 0 && counts.refusals > 0);
    assert!(counts.crashes_before_commit > 0 && counts.crashes_after_commit > 0);
}

#[test]
fn forwarding_mail_and_cuts_work_between_unequal_nodes() {
    assert_passes(scenario().with_messaging(true), 1);
    assert_passes(scenario().with_cuts(true), 1);
}

#[test]
fn planted_bugs_are_found() {
    for (plant, invariant) in [
        (CoresPlant::RewriteLosesVote, "Core Change Keeps State"),
        (CoresPlant::RewriteLosesTombstone, "Core Change Keeps State"),
        (CoresPlant::RewriteLosesMark, "Core Change Keeps State"),
        (CoresPlant::CommitBeforeSync, "Core Change Keeps State"),
        (CoresPlant::BeatOnOtherConnection, "Idle Groups Quiesce"),
        (CoresPlant::FormerCountKept, "Equal States"),
    ] {
        let mut planted = scenario();
        planted.cores_plant = Some(plant);
        seeds::assert_found(plant, planted, CORES_PLANT_SEEDS, invariant);
    }
}
