//! The `--ranges` workload, which uses only the public API of [`Simulation`].
//!
//! Its service keeps `lists`. The `clients` append to a few *hot* keys and read all keys, and the
//! `history` of that must be strictly serializable. The other keys are *cold*: each is loaded with
//! one large element, so that ranges split, and is later deleted, so that they merge.

mod clients;
mod closures;
mod damage;
mod history;
mod lateness;
mod lists;
mod noise;
mod outboxes;
mod relays;
mod round_trips;
mod tallies;

use std::time::Duration;

use self::clients::Clients;
use self::lists::{Command, Lists};
use self::noise::Noise;
use crate::{Options, Scenario, ScenarioReport, Simulation, World};

/// The assertions of this workload.
pub(crate) const INVARIANTS: &[&str] =
    &["Workload: The history is strictly serializable, with the restored backup as one read. All \
     calls with one request ID have one result, and scans return each key once and in order. \
     Ranges split after the load, and merge after the deletion. With --round-trips, no request \
     exceeds its number of round trips, and no closure runs a third time. With --outboxes, the \
     time of a key never falls, each timer and message runs once and in order, no timer is early, \
     and each watcher ends with the current reply. With --lateness, a fault of one group or node \
     delays no request, timer, message or watch of the other ranges beyond a bound."];

/// The number of ranges that the load must lead to.
const LOADED_RANGES: usize = 3;
/// The time for a split or merge that is due.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(120);
/// The retention in the runs that do not test its end. Receipts count towards the size of a range,
/// so they must expire before ranges can merge.
const RETENTION: Duration = Duration::from_secs(30);

pub(crate) fn run(seed: u64, scenario: Scenario) -> ScenarioReport {
    let Scenario { options, remote, .. } = scenario;
    if let Some(bug) = scenario.bug {
        bug.enable();
    }
    let report = if scenario.damage {
        damage::run(seed, options)
    } else if scenario.closures {
        closures::run(seed, options, remote)
    } else if scenario.outboxes {
        outboxes::run(seed, options, remote)
    } else if scenario.round_trips {
        round_trips::run(seed, options)
    } else if scenario.lateness {
        lateness::run(seed, options)
    } else {
        run_lists(seed, options)
    };
    engine::internal::plant_switch::clear();
    report
}

fn run_lists(seed: u64, options: Options) -> ScenarioReport {
    let retention = if seed % 3 == 1 { Duration::from_secs(1) } else { RETENTION };
    let noise = Noise::new(seed);
    let simulation = Simulation::new(move || Lists(Some(noise.next_release())))
        .spare_nodes(2)
        .dividing_write_sets(seed.is_multiple_of(4).then_some(200))
        .faults_for(Duration::from_secs(5 + seed % 10))
        .options(options)
        .placement(|placement| {
            placement.split_bytes = 4400;
            placement.merge_bytes = 1100;
            placement.min_ranges = 2;
        });
    simulation.retention(retention).run(seed, |world| operate(world, retention, options.leases))
}

async fn operate(world: World<Lists>, retention: Duration, has_leases: bool) {
    let pause = async || world.sleep(Duration::from_millis(world.random(2000))).await;
    let clients = Clients::new(world.clone(), retention, has_leases);
    clients.change_cold_keys(Command::Load).await;
    clients.start();
    await_ranges(&world, |count| count >= LOADED_RANGES).await;
    // Each start has a service with another effect.
    for node in 1..=3 {
        world.restart_node(node);
        pause().await;
    }
    world.add_node();
    world.add_node();
    pause().await;
    world.kill_node(1 + world.random(4)).await;
    pause().await;

    clients.send_burst();
    let (started, earlier_writes) = (world.now(), clients.writes_with_ids());
    let backup = world.backup().await;
    let backup_time = started..world.now();

    clients.change_cold_keys(Command::Delete).await;
    pause().await;
    clients.stop().await;
    world.heal().await;
    await_ranges(&world, |count| count < LOADED_RANGES).await;
    clients.check().await;

    world.restore(&backup, [1, 2, 3, 3][world.random(4) as usize]).await;
    clients.continue_from_backup(backup_time, earlier_writes).await;
    clients.start();
    pause().await;
    clients.stop().await;
    world.heal().await;
    clients.check().await;
}

async fn await_ranges(world: &World<Lists>, is_wanted: impl Fn(usize) -> bool) {
    let deadline = world.now() + PLACEMENT_TIMEOUT;
    while !is_wanted(world.range_count()) {
        assert!(world.now() < deadline, "the number of ranges stays {}", world.range_count());
        world.sleep(Duration::from_millis(100)).await;
    }
}
