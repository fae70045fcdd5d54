//! Unequal and changing shard counts. `sim swarm --cores` runs more seeds.

use sim::{CORES_PLANT_SEEDS, CoresPlant, Options, Scenario, ScenarioReport};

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
    for (plant, seed, law) in [
        (CoresPlant::RewriteLosesVote, 1, "Core Change Keeps State"),
        (CoresPlant::RewriteLosesTombstone, 1, "Core Change Keeps State"),
        (CoresPlant::RewriteLosesMark, 1, "Core Change Keeps State"),
        (CoresPlant::CommitBeforeSync, 1, "Core Change Keeps State"),
        (CoresPlant::BeatOnOtherConnection, 1, "Idle Groups Quiesce"),
        (CoresPlant::FormerCountKept, 2, "Equal States"),
    ] {
        let mut planted = scenario();
        planted.cores_plant = Some(plant);
        // Start with a seed that is known to find it, to save time.
        let mut seeds = [seed].into_iter().chain(0..CORES_PLANT_SEEDS);
        let finds = |seed| planted.run(seed).report.failure.is_some_and(|f| f.what.contains(law));
        let found = seeds.find(|seed| finds(*seed));
        assert!(found.is_some(), "{plant:?} does not break {law}");
        println!("{plant:?}: seed {found:?} breaks {law}");
    }
}
