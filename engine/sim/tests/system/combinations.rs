//! Runs that combine several flags.

use sim::{Options, Scenario};

#[test]
fn forwarding_mail_and_cuts_work_between_unequal_nodes() {
    let cores = Scenario::default().with_cores(true);
    assert_eq!(cores.with_messaging(true).run(1).report.failure, None);
    assert_eq!(cores.with_cuts(true).run(1).report.failure, None);
}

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
fn a_healthy_majority_serves_through_state_machine_faults() {
    let mut scenario = Scenario::default();
    scenario.machine_faults = true;
    for seed in 5..9 {
        assert_eq!(scenario.run(seed).report.failure, None, "seed {seed}");
    }
}

#[test]
fn stalls_and_short_slices_break_no_invariant() {
    let leases = Scenario::from(Options { leases: true, ..Options::default() });
    let (messaging, combined) = (leases.with_messaging(true), Scenario::default().combined());
    for (mut scenario, seeds) in [(leases, 0..6), (messaging, 0..2), (combined, 1..2)] {
        scenario.stalls = true;
        for seed in seeds {
            assert_eq!(scenario.run(seed).report.failure, None, "seed {seed}");
        }
    }
}

#[test]
fn replicas_that_pause_within_entries_agree_with_the_others() {
    let mut scenario = Scenario::default().with_transactions(true);
    scenario.stalls = true;
    let has_paused = (0..20).any(|seed| {
        let ran = scenario.run(seed);
        assert_eq!(ran.report.failure, None, "seed {seed}");
        ran.reshard.iter().any(|count| matches!(count, (_, "pauses within an entry", 1..)))
    });
    assert!(has_paused);
}

#[test]
fn all_features_hold_with_short_turns() {
    let (whole, mut short) = (Scenario::default().combined(), Scenario::default().combined());
    short.short_turns = true;
    let runs = [1, 2].map(|seed| short.run(seed).report);
    runs.iter().for_each(|run| assert_eq!(run.failure, None, "seed {}", run.seed));
    assert!(
        runs.iter().any(|run| run.hash != whole.run(run.seed).report.hash),
        "no short turn ran"
    );
}

#[test]
fn the_cluster_serves_while_a_fault_lasts() {
    let plain = Scenario::default();
    for (mut scenario, seeds) in [(plain, 0..16), (plain.combined(), 1..3)] {
        scenario.degraded = true;
        for seed in seeds {
            assert_eq!(scenario.run(seed).report.failure, None, "seed {seed}");
        }
    }
}
