//! Runs the stall scenario, and checks that it detects each planted bug.

use sim::{Options, Scenario, StallPlant};

use crate::seeds;

fn with_stalls(mut scenario: Scenario) -> Scenario {
    scenario.stalls = true;
    scenario
}

#[test]
fn stalls_and_short_slices_break_no_invariant() {
    let leases = Scenario::from(Options { leases: true, ..Options::default() });
    let (messaging, combined) = (leases.with_messaging(true), Scenario::default().combined());
    for (scenario, seeds) in [(leases, 0..6), (messaging, 0..2), (combined, 1..2)] {
        for seed in seeds {
            assert_eq!(with_stalls(scenario).run(seed).report.failure, None, "seed {seed}");
        }
    }
}

#[test]
fn stall_bugs_are_found() {
    for (plant, invariant) in [
        (StallPlant::StallTakesNoTime, "Linearizability"),
        (StallPlant::NoBusyNotices, "Stalls Keep Leaders"),
        (StallPlant::UnreadNoticesIgnored, "Stalls Keep Leaders"),
        (StallPlant::UnboundedGrace, "Hung Shards Lose Leaders"),
        (StallPlant::LaggingReplicaAccepts, "Lagging Replicas Decline"),
    ] {
        let mut scenario = Scenario::from(Options { leases: true, ..Options::default() });
        scenario.stall_plant = Some(plant);
        scenario.messaging = plant == StallPlant::LaggingReplicaAccepts;
        seeds::assert_found(plant, scenario, StallPlant::SEEDS, invariant);
    }
}
