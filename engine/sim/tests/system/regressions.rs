//! Seeds that once found a bug.

use sim::{Options, Report, Scenario, run};

/// A group was left with voters that lacked its entries (108). A snapshot was acknowledged before
/// the log was reset to it (386). An operator's step ran on a membership that had changed since it
/// was planned (1488).
const PLAIN_SEEDS: [u64; 3] = [108, 386, 1488];

#[test]
fn what_long_runs_found_stays_mended() {
    for seed in PLAIN_SEEDS {
        let failure = run(seed, Options::default()).failure.map(|f| f.what);
        assert_eq!(failure, None, "`sim run --seed {seed}` shows the trace");
    }
}

/// With `--members`, a node acknowledged a repeated request to drop (26) or create (30) a replica,
/// and crashed before the record was durable. 73 and 122 ended with replicas that no leader heard
/// from.
const MEMBERSHIP_SEEDS: [u64; 4] = [26, 30, 73, 122];

#[test]
fn members_and_groups_come_and_go_on_bad_days() {
    let members = Options { members: true, ..Options::default() };
    let reports = MEMBERSHIP_SEEDS.map(|seed| run(seed, members));
    for report in &reports {
        let failure = report.failure.as_ref().map(|f| &f.what);
        assert_eq!(failure, None, "`sim run --members --seed {}` shows the trace", report.seed);
    }
    let any = |count: fn(&Report) -> u64| reports.iter().any(|report| count(report) > 0);
    assert!(any(|report| report.configurations), "no membership changed");
    assert!(any(|report| report.buried), "no replica was dropped");
    assert!(any(|report| report.destroyed), "no group was destroyed");
}

#[test]
fn a_cut_may_lack_what_a_leader_with_a_full_disk_has_not_applied() {
    let mut scenario = Scenario::from(Options::default()).with_cuts(true);
    scenario.short_turns = true;
    let trace = "`sim run --reshard --cuts --short-turns --seed 53` shows the trace";
    assert_eq!(scenario.run(53).report.failure, None, "{trace}");
}

#[test]
fn a_key_may_expire_just_before_the_replicas_are_compared() {
    let failure = Scenario::default().with_cuts(true).run(18).report.failure;
    assert_eq!(failure, None, "`sim run --reshard --cuts --seed 18` shows the trace");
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

/// A leader took a long queue on one of several equally slow disks for a hung disk.
#[test]
fn leaders_stay_on_equally_slow_disks_with_long_queues() {
    let mut scenario = Scenario::default();
    scenario.degraded = true;
    for seed in [1056, 1639] {
        assert_eq!(scenario.run(seed).report.failure, None, "seed {seed}");
    }
}

/// The autopilot forgot a failed split whose only replica was on a dead node, which then returned.
#[test]
fn the_group_of_a_failed_split_is_removed_when_its_node_returns() {
    let mut scenario = Scenario::default();
    scenario.autopilot = true;
    assert_eq!(scenario.run(1275).report.failure, None);
}

/// A leader with a slow database refused requests, so its lag stayed too small to replace it.
#[test]
fn a_leader_with_a_slow_database_is_replaced() {
    let mut scenario = Scenario::default();
    scenario.machine_faults = true;
    assert_eq!(scenario.run(104).report.failure, None);
}

/// A leader's script that copied values and waited for locks returned the report of that wait.
#[test]
fn a_script_that_waits_for_locks_gets_its_own_reply() {
    assert_eq!(Scenario::default().combined().run(5).report.failure, None);
}

/// A cut lacked the keys of a child whose shard was silent while that of its parent responded.
#[test]
fn a_cut_does_not_omit_the_silent_child_of_a_split() {
    assert_eq!(crate::splits::scenario().run(895).report.failure, None);
}

/// A node joined a group before it noticed its rollback, stopped that replica, and restarted.
#[test]
fn a_replica_that_a_rollback_has_stopped_stays_stopped_after_a_restart() {
    let options = Options { leases: true, ..Options::default() };
    let mut scenario = Scenario::from(options).with_transactions(true).with_repair(true);
    scenario.scripts = true;
    assert_eq!(scenario.run(1946).report.failure, None);
}

/// A copy of a node counted its own vote on the UUID of an upgraded cluster.
#[test]
fn a_copy_does_not_vote_on_the_uuid() {
    let mut scenario = Scenario::default();
    scenario.strangers = true;
    assert_eq!(scenario.run(1016).report.failure, None);
}
