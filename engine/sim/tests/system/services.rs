//! The simulation of a user's service, the `--ranges` workload, and the examples of their manual.

use std::panic::catch_unwind;
use std::time::Duration;

use ranges::kv::KeyValue;
use ranges::{Rows, Service};
use sim::{Scenario, Simulation, World};

mod bank {
    include!("bank.rs");

    #[test]
    fn the_example_passes() {
        main();
    }

    #[test]
    fn a_small_workload_gets_splits_and_merges() {
        let counts = Simulation::new(|| Bank).check(0..3, workload);
        assert!(counts.get("splits") > 0 && counts.get("merges") > 0, "{counts}");
    }
}

mod test_cluster {
    include!("test_cluster.rs");

    #[test]
    fn the_example_passes() {
        main().unwrap();
    }
}

fn scenario() -> Scenario {
    let mut scenario = Scenario::default();
    scenario.ranges = true;
    scenario
}

#[test]
fn the_manual_has_the_tested_examples() {
    let manual = include_str!("../../../docs/ranges/TESTING.md");
    assert!(manual.contains(include_str!("bank.rs")));
    assert!(manual.contains(include_str!("test_cluster.rs")));
}

#[test]
fn ranges_are_safe_with_each_ingredient() {
    let expected = "reads, writes, rejected writes, multi-key reads, multi-key writes, scans, \
        repeated IDs, expired IDs, cancelled, uncertain, with skewed clocks, automatic merges, \
        replicas on added nodes, backups during faults, locks in backups, pages with locks, \
        splits with locks, repeated_batches, redirects, resolved_locks, requests after healing, \
        backups dropped, backups ended by a crash, backups after an interruption, \
        restores dropped, restores ended by a crash, restores after an interruption";
    let mut missing = Vec::from_iter(expected.split(", "));
    for seed in 0..100 {
        let run = scenario().run(seed);
        assert_eq!(run.report.failure, None, "see `sim run --ranges --seed {seed}`");
        for label in ["splits", "merges", "nodes added", "nodes killed for good", "restores"] {
            assert!(run.service.get(label) > 0, "seed {seed} has no {label}");
        }
        missing.retain(|label| run.service.get(label) == 0);
        if missing.is_empty() {
            return;
        }
    }
    panic!("no run has {missing:?}");
}

#[test]
fn each_kind_of_damage_is_repaired() {
    let mut scenario = scenario();
    scenario.damage = true;
    let expected = "missing items, flipped keys, flipped values, old or deleted items, \
        bad blocks, bad blocks during a repair, outages of all storage, \
        diverged commands, damaged replicas replaced, pages of merges, splits, restores";
    let mut missing = Vec::from_iter(expected.split(", "));
    for seed in 0..20 {
        let run = scenario.run(seed);
        assert_eq!(run.report.failure, None, "see `sim run --ranges --damage --seed {seed}`");
        missing.retain(|label| run.service.get(label) == 0);
    }
    assert!(missing.is_empty(), "no run has {missing:?}");
}

#[test]
fn closures_and_snapshots_are_strictly_serializable() {
    let mut scenario = scenario();
    scenario.closures = true;
    let mut missing = vec!["closures run again", "repeated IDs", "snapshots", "splits", "merges"];
    for seed in 0..6 {
        let run = scenario.run(seed);
        assert_eq!(run.report.failure, None, "see `sim run --ranges --closures --seed {seed}`");
        missing.retain(|label| run.service.get(label) == 0);
    }
    assert!(missing.is_empty(), "no run has {missing:?}");
}

#[test]
fn timers_and_messages_run_once_and_watchers_catch_up() {
    let mut scenario = scenario();
    scenario.outboxes = true;
    let mut missing =
        vec!["replies to watchers", "failed commands", "restores", "splits", "merges"];
    // In the last one, a snapshot with other voters follows another at the end of a turn.
    for seed in [0, 1, 2, 27] {
        let run = scenario.run(seed);
        assert_eq!(run.report.failure, None, "see `sim run --ranges --outboxes --seed {seed}`");
        missing.retain(|label| run.service.get(label) == 0);
    }
    assert!(missing.is_empty(), "no run has {missing:?}");
}

#[test]
fn remote_clients_apply_each_write_once_through_lost_connections() {
    let mut missing = vec!["reset connections", "silent connections", "replies to watchers"];
    for (seed, flag) in [(0, "closures"), (1, "closures"), (2, "closures"), (0, "outboxes")] {
        let mut scenario = scenario();
        (scenario.closures, scenario.outboxes) = (flag == "closures", flag == "outboxes");
        scenario.remote = true;
        let run = scenario.run(seed);
        assert_eq!(
            run.report.failure, None,
            "see `sim run --ranges --{flag} --remote --seed {seed}`"
        );
        missing.retain(|label| run.service.get(label) == 0);
    }
    assert!(missing.is_empty(), "no run has {missing:?}");
}

#[test]
fn requests_stay_within_their_round_trips() {
    for leases in [false, true] {
        let mut scenario = scenario();
        (scenario.round_trips, scenario.options.leases) = (true, leases);
        assert_eq!(scenario.run(0).report.failure, None, "with leases: {leases}");
    }
}

#[test]
fn a_fault_of_one_range_or_node_delays_no_other_range() {
    let mut scenario = scenario();
    scenario.lateness = true;
    let mut backlogs = 0;
    // Each kind of fault, on three nodes and on five.
    for seed in 0..6 {
        let run = scenario.run(seed);
        assert_eq!(run.report.failure, None, "see `sim run --ranges --lateness --seed {seed}`");
        backlogs += run.service.get("backlogs");
    }
    assert!(backlogs > 0, "no run has a backlog");
}

#[test]
fn backups_and_restores_are_interrupted_at_their_main_steps() {
    let backup = ["Cut", "Base", "Part", "Pin"].map(|step| ("backup at", step));
    let restore =
        ["Write", "Destroy", "Claim", "Create", "Upload"].map(|step| ("restore at", step));
    for (area, step) in backup.into_iter().chain(restore) {
        crate::seeds::assert_any(&format!("ranges count {area}: {step}"), scenario(), 400, |run| {
            let seed = run.report.seed;
            assert_eq!(run.report.failure, None, "see `sim run --ranges --seed {seed}`");
            run.service.iter().any(|count| (count.0, count.1) == (area, step))
        });
    }
}

#[test]
fn a_run_with_ranges_is_deterministic() {
    for seed in 0..2 {
        let (first, second) = (scenario().run(seed), scenario().run_elsewhere(seed));
        assert_eq!(first.report.hash, second.report.hash, "seed {seed}");
    }
}

#[test]
fn an_assertion_in_a_task_fails_with_the_seed() {
    let workload = async |world: World<KeyValue>| {
        world.spawn(async { panic!("too few pears") });
        world.sleep(Duration::from_secs(1)).await;
    };
    let panic = catch_unwind(|| Simulation::new(|| KeyValue).check(7..9, workload)).unwrap_err();
    let message = panic.downcast_ref::<String>().unwrap();
    assert!(message.contains("Workload: too few pears") && message.ends_with("SIM_SEED=7"));
}

#[test]
fn a_workload_that_never_ends_fails() {
    let run = Simulation::new(|| KeyValue).nodes(1).run(0, |_| std::future::pending());
    assert!(run.report.failure.unwrap().what.contains("has not ended"));
}

#[test]
fn a_large_value_needs_a_higher_entry_limit() {
    let workload = async |world: World<KeyValue>| {
        world.heal().await;
        world.client().put("key", vec![1; 100_000]).await.unwrap();
    };
    let failure = Simulation::new(|| KeyValue).run(0, workload).report.failure.unwrap();
    assert!(failure.what.ends_with("raise `Simulation::entry_bytes`"), "{failure:?}");
    Simulation::new(|| KeyValue).entry_bytes(200_000).check(0..1, workload);
}

/// Each run has another reply.
struct Dice;

impl Service for Dice {
    type Command = ();
    type Query = ();
    type Reply = ranges::RequestId;
    type Error = ();
    const VERSION: u8 = 200;

    fn apply(&self, key: &[u8], (): (), rows: &mut Rows<'_>) -> Result<Self::Reply, ()> {
        self.read(key, (), rows)
    }

    fn read(&self, _: &[u8], (): (), _: &Rows<'_>) -> Result<Self::Reply, ()> {
        Ok(ranges::RequestId::random())
    }

    fn command_version((): &()) -> u8 {
        Self::VERSION
    }
}

#[test]
fn a_service_may_use_random_numbers() {
    Simulation::new(|| Dice).check(0..2, async |world| {
        world.heal().await;
        let (client, id) = (world.client(), world.request_id());
        let first = client.write_with_id(id, "key", ()).await.unwrap();
        assert_eq!(client.write_with_id(id, "key", ()).await, Ok(first));
    });
}
