//! The overhead of tasks on a shard: iterations, allocations and time for Raft.

use std::thread;
use std::time::{Duration, Instant};

use engine::glommio::timer::sleep;
use engine::{EngineConfig, GroupSpec, NodeId, ShardHandle, glommio};
use rustix::time::{ClockId, clock_gettime};
use test_support::allocations::{self, Counting};
use test_support::temp_dir;
use test_support::wait::TIMEOUT;

use crate::support::{member, metric, nodes, single};
use crate::{FOREVER, GROUPS, count, quiet_node, run, start};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn burn(time: Duration) {
    let until = Instant::now() + time;
    while Instant::now() < until {}
}

/// Computes for ever. Yields after every step, or only when glommio asks for it.
pub(crate) async fn spin(always_yields: bool) {
    loop {
        burn(Duration::from_micros(100));
        if always_yields {
            futures_lite::future::yield_now().await;
        } else {
            glommio::yield_if_needed().await;
        }
    }
}

#[test]
fn a_shard_without_tasks_never_leaves_its_loop() {
    let (_dir, engine) = quiet_node();
    for written in 1..=20 {
        assert_eq!(count(engine.client().write(GROUPS[0], "a").wait()), written);
        thread::sleep(Duration::from_millis(2));
    }
    assert_eq!(metric(&engine, "task_pauses"), 0);
}

#[test]
fn an_idle_shard_with_sleeping_tasks_does_not_poll() {
    const IDLE: Duration = Duration::from_secs(2);
    let dir = temp_dir();
    let engine = start(EngineConfig { shards: 2, ..single(dir.path(), 2) });
    assert!(engine.wait_for_leaders(TIMEOUT));
    let (iterations, cpu, elapsed) = run(&engine, |shard| async move {
        glommio::spawn_local(sleep(FOREVER)).detach();
        let cpu = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
        // glommio counts the iterations of its own loop.
        let turns = || shard.view().shards()[0].loop_iterations.read();
        let runs = || glommio::executor().executor_stats().scheduler_runs();
        let (before, _) = ((turns(), cpu(), Instant::now()), runs());
        sleep(IDLE).await;
        (turns() - before.0 + runs(), cpu() - before.1, before.2.elapsed())
    });
    println!("idle for {elapsed:?}: {iterations} iterations, {cpu:?} of CPU time");
    assert!(iterations <= 20 * elapsed.as_secs(), "{iterations} iterations in {elapsed:?}");
}

#[test]
fn an_awaited_write_allocates_nothing() {
    const TASKS: u64 = 500;
    const WRITES: u64 = 40;
    async fn load(shard: &ShardHandle) -> u64 {
        let write = |shard: ShardHandle| async move {
            for _ in 0..WRITES {
                // A reply that is not empty has an allocation of its own.
                shard.write_async(GROUPS[0], "").await.unwrap();
            }
        };
        let tasks = Vec::from_iter((0..TASKS).map(|_| shard.spawn(write(shard.clone()))));
        let before = allocations::count();
        for task in tasks {
            task.await.unwrap();
        }
        allocations::count() - before
    }
    let (_dir, engine) = quiet_node();
    let (allocations, turns) = run(&engine, |shard| async move {
        load(&shard).await;
        let turns = || shard.view().shards()[0].loop_iterations.read();
        let before = turns();
        (load(&shard).await, turns() - before)
    });
    println!("{allocations} allocations for {} writes in {turns} turns", TASKS * WRITES);
    // A turn allocates for its batch, and glommio for each pause.
    assert!(allocations < TASKS * WRITES / 10 + 20 * turns, "{allocations} in {turns} turns");
}

#[test]
fn busy_tasks_are_polled_over_many_turns_and_write_in_one_batch() {
    let (_dir, engine) = quiet_node();
    let polls = run(&engine, |shard| async move {
        let step = |shard: ShardHandle| async move {
            burn(Duration::from_micros(100));
            let metrics = &shard.view().shards()[0];
            let (turn, requests) = (metrics.loop_iterations.read(), metrics.requests.read());
            shard.write_async(GROUPS[0], "a").await.unwrap();
            (turn, requests)
        };
        let mut polls = Vec::new();
        for task in Vec::from_iter((0..200).map(|_| shard.spawn(step(shard.clone())))) {
            polls.push(task.await.unwrap());
        }
        polls
    });
    let most = polls.chunk_by(|a, b| a.0 == b.0).map(<[_]>::len).max();
    assert!(most <= Some(10), "{most:?} polls in one turn");
    assert!(polls.iter().all(|(_, requests)| *requests == 0), "{polls:?}");
    assert_eq!(metric(&engine, "requests"), 200);
}

#[test]
fn busy_tasks_do_not_starve_raft() {
    let (dir, nodes) = (temp_dir(), nodes(3));
    let ids = [1, 2, 3].map(NodeId);
    let engines = ids.map(|id| {
        let engine = start(EngineConfig {
            groups: vec![GroupSpec { id: GROUPS[1], replicas: ids.to_vec() }],
            shards: 2,
            election_timeout_ticks: 500,
            ..member(id, nodes.clone(), dir.path().join(id.to_string()))
        });
        let started = engine.spawn_on(1, |shard| async move {
            for always_yields in [false, true] {
                shard.spawn(spin(always_yields));
                glommio::spawn_local(spin(always_yields)).detach();
            }
        });
        crate::join(started.unwrap()).unwrap();
        engine
    });
    let client = engines[2].client().forwarding();
    for written in 1..=10 {
        assert_eq!(count(client.write(GROUPS[1], "a").wait_timeout(TIMEOUT).unwrap()), written);
    }
    assert!(engines.iter().all(|engine| metric(engine, "tasks_active") == 2));
    thread::scope(|scope| engines.map(|engine| drop(scope.spawn(|| engine.shutdown()))));
}
