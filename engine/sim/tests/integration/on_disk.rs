//! Runs on-disk state machines, and checks that each planted bug is detected.

use sim::{DiskPlant, Options, Scenario};

use crate::seeds;

#[test]
fn on_disk_state_machines_break_no_invariant() {
    let plain = Scenario::default();
    let members = Scenario::from(Options { members: true, ..Options::default() });
    let mut installs = 0;
    for mut scenario in [plain, members.with_messaging(true), plain.with_repair(true)] {
        (scenario.on_disk, scenario.follower_reads) = (true, true);
        for seed in 0..3 {
            let report = scenario.run(seed).report;
            assert_eq!(report.failure, None, "seed {seed}");
            installs += report.installs;
        }
    }
    assert!(installs > 0);
}

#[test]
fn on_disk_bugs_are_found() {
    for (plant, invariant) in [
        (DiskPlant::EarlyCompaction, "Sound Nodes Start"),
        (DiskPlant::CheckpointWithoutSync, "Sound Nodes Start"),
        (DiskPlant::AppliedIndexIgnored, "Sound Nodes Serve"),
        (DiskPlant::DestroyWithoutReplacement, "Sound Nodes Start"),
        (DiskPlant::CheckpointWithoutIndex, "Equal States"),
    ] {
        let mut scenario = Scenario::default();
        scenario.disk_plant = Some(plant);
        seeds::assert_found(plant, scenario, DiskPlant::SEEDS, invariant);
    }
}
