//! Smoke seeds and the determinism check.

use sim::{
    MessagingCounts, NANOS_PER_MS, Options, Scenario, TransactionCounts, run, run_elsewhere,
};

/// Seeds with short runs. Each has its own cluster size and fault mix.
const SEEDS: [u64; 5] = [1, 4, 5, 10, 13];

#[test]
fn bad_days_break_no_law() {
    for seed in SEEDS {
        let report = run(seed, Options::default());
        let failure = report.failure.map(|f| f.what);
        assert_eq!(failure, None, "`sim run --seed {seed}` shows the trace");
        assert!(report.answered > 0 && report.elections > 0, "seed {seed} made no progress");
    }
}

#[test]
fn the_shards_forget_destroyed_groups() {
    let report =
        run(5, Options { members: true, leases: true, trace_from: 0, ..Options::default() });
    assert_eq!(report.failure, None);
    let line = report.trace.iter().find(|line| line.ends_with("groups must be forgotten"));
    assert!(line.is_some_and(|line| !line.contains(" 0 destroyed")), "{line:?}");
}

#[test]
fn a_node_may_die_at_any_operation_of_its_log() {
    let dies = |dies_at| run(1, Options { dies_at: Some(dies_at), ..Options::default() });
    let all = dies(0).log_operations;
    assert!(all > 50, "the run had only {all} WAL operations");
    for at in 1..=all {
        let failure = dies(at).failure.map(|f| f.what);
        assert_eq!(failure, None, "`sim run --seed 1 --dies-at {at}` shows the trace");
    }
}

#[test]
fn beyond_what_raft_survives_nobody_lies_who_can_know() {
    let beyond = Options { beyond: true, ..Options::default() };
    let reports = SEEDS.map(|seed| run(seed, beyond));
    for report in &reports {
        let failure = report.failure.as_ref().map(|f| &f.what);
        assert_eq!(failure, None, "`sim run --beyond --seed {}` shows the trace", report.seed);
    }
    assert!(reports.iter().any(|report| report.lost), "no majority lost data");
    assert!(reports.iter().any(|report| report.refusals > 0), "no corruption was detected");
}

#[test]
fn a_seed_gives_the_same_run_to_the_last_byte() {
    let short = Options { until: 8000 * NANOS_PER_MS, ..Options::default() };
    for seed in [1, 2] {
        let (one, two) = (run(seed, short), run_elsewhere(seed, short));
        assert_eq!((one.hash, one.events), (two.hash, two.events), "seed {seed}");
    }
    let hash = |seed| run(seed, short).hash;
    assert_ne!(hash(1), hash(2));
}

#[test]
fn messaging_survives_faults_and_takes_every_counted_path() {
    let mut counts = MessagingCounts::default();
    for seed in [1, 3, 4, 13] {
        let ran = Scenario::default().with_messaging(true).run(seed);
        assert_eq!(ran.report.failure, None, "`sim run --messaging --seed {seed}` shows the trace");
        counts.merge(&ran.messaging);
    }
    assert!(counts.iter().all(|(_, _, count)| count > 0), "a path was not taken:\n{counts}");
}

#[test]
fn messaging_is_deterministic() {
    let short = Options { until: 4000 * NANOS_PER_MS, ..Options::default() };
    let scenario = Scenario::from(short).with_messaging(true);
    let (one, two) = (scenario.run(4), scenario.run_elsewhere(4));
    assert_eq!((one.report.hash, one.messaging), (two.report.hash, two.messaging));
}

#[test]
fn slots_move_under_faults() {
    let ran = Scenario::default().with_reshard(true).run(1);
    assert_eq!(ran.report.failure, None, "`sim run --reshard --seed 1` shows the trace");
    let counts = ran.reshard;
    let releases = counts.iter().find(|(area, step, _)| (*area, *step) == ("steps", "release"));
    assert!(releases.is_some_and(|(.., count)| count > 0), "no slot moved:\n{counts}");
}

#[test]
fn resharding_is_deterministic() {
    let short = Options { until: 4000 * NANOS_PER_MS, ..Options::default() };
    let scenario = Scenario::from(short).with_reshard(true);
    let (one, two) = (scenario.run(1), scenario.run_elsewhere(1));
    assert_eq!((one.report.hash, one.reshard), (two.report.hash, two.reshard));
}

#[test]
fn staged_writes_survive_faults_handoffs_and_cuts() {
    let mut scenario = Scenario::default().with_cuts(true);
    scenario.staging = true;
    let ran = scenario.run(1);
    assert_eq!(ran.report.failure, None, "see `sim run --reshard --cuts --staging --seed 1`");
    assert!(ran.reshard.iter().any(|it| matches!(it, ("staging", "incomplete parts", 1..))));
}

#[test]
fn cuts_are_consistent_while_slots_move() {
    let short = Options { until: 5000 * NANOS_PER_MS, ..Options::default() };
    let ran = Scenario::from(short).with_cuts(true).run(1);
    assert_eq!(ran.report.failure, None, "`sim run --reshard --cuts --seed 1` shows the trace");
    assert!(ran.reshard.iter().any(|count| matches!(count, ("cuts", "taken", 1..))));
}

#[test]
fn collections_survive_faults_and_handoffs_deterministically() {
    let (mut scenario, mut counts) = (Scenario::default(), sim::CollectionCounts::default());
    scenario.collections = true;
    for seed in [0, 1] {
        let ran = scenario.run(seed);
        let hint = format!("`sim run --reshard --collections --seed {seed}` shows the trace");
        assert_eq!(ran.report.failure, None, "{hint}");
        counts.merge(&ran.collections);
    }
    assert!(counts.iter().all(|(.., count)| count > 0), "a path was not taken:\n{counts}");
    scenario.options.until = 3500 * NANOS_PER_MS;
    assert_eq!(scenario.run(1).report.hash, scenario.run_elsewhere(1).report.hash);
}

#[test]
fn transactions_survive_faults_handoffs_and_cuts() {
    let mut counts = TransactionCounts::default();
    for seed in [0, 2, 5, 29] {
        let ran = Scenario::default().with_transactions(true).run(seed);
        assert_eq!(
            ran.report.failure, None,
            "`sim run --transactions --seed {seed}` shows the trace"
        );
        counts.merge(&ran.transactions);
    }
    let mut wanted = counts.iter().filter(|(area, ..)| matches!(*area, "cross-slot" | "objects"));
    assert!(wanted.all(|(.., count)| count > 0), "a path was not taken:\n{counts}");
}

#[test]
fn transactions_are_deterministic() {
    let short = Options { until: 3000 * NANOS_PER_MS, ..Options::default() };
    let scenario = Scenario::from(short).with_transactions(true);
    let (one, two) = (scenario.run(1), scenario.run_elsewhere(1));
    assert!(one.report.answered > 0);
    assert_eq!((one.report.hash, one.transactions), (two.report.hash, two.transactions));
}

#[test]
fn scripts_survive_faults_and_handoffs_deterministically() {
    let mut scenario = Scenario::default();
    scenario.scripts = true;
    let ran = scenario.run(0);
    let hint = "`sim run --transactions --scripts --seed 0` shows the trace";
    assert_eq!(ran.report.failure, None, "{hint}");
    let counts = ran.transactions;
    let mut wanted = counts.iter().filter(|(area, ..)| *area == "scripts");
    assert!(wanted.all(|(.., count)| count > 0), "a path was not taken:\n{counts}");
    scenario.options.until = 3000 * NANOS_PER_MS;
    assert_eq!(scenario.run(1).report.hash, scenario.run_elsewhere(1).report.hash);
}

#[test]
fn on_disk_state_machines_survive_faults() {
    let mut scenario = Scenario::default();
    scenario.on_disk = true;
    let failure = scenario.run(1).report.failure;
    assert_eq!(failure, None, "`sim run --on-disk --seed 1` shows the trace");
}

#[test]
fn leases_survive_stalls() {
    let mut scenario = Scenario::from(Options { leases: true, ..Options::default() });
    scenario.stalls = true;
    let failure = scenario.run(1).report.failure;
    assert_eq!(failure, None, "`sim run --stalls --leases --seed 1` shows the trace");
}
