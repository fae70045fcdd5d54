//! Async tasks on the shards, through the public API.

#![expect(clippy::unwrap_used, reason = "test code")]

mod blocking;
mod callers;
mod cost;
mod lifecycle;
mod requests;
#[path = "../../examples/sharded_service.rs"]
#[expect(dead_code, reason = "its `main` uses fixed ports")]
mod sharded_service;
mod sockets;
#[path = "../support/mod.rs"]
mod support;
mod wakeups;

use std::future::Future;
use std::sync::mpsc;
use std::time::Duration;

use engine::{
    ApplyBatch, Engine, EngineConfig, GroupId, Outcome, ShardHandle, StateMachine, TaskError,
    TaskHandle,
};
use tempfile::TempDir;
use test_support::temp_dir;
use test_support::wait::TIMEOUT;

use crate::support::single;

const FOREVER: Duration = Duration::from_secs(3600);
/// The group of shard 0, and that of shard 1.
const GROUPS: [GroupId; 2] = [GroupId(2), GroupId(1)];

/// Replies with the number of commands so far. An empty command has an empty reply.
#[derive(Default)]
struct Tally(u64);

impl StateMachine for Tally {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, command, reply)) = batch.next_entry() {
            self.0 += 1;
            if !command.is_empty() {
                self.read(&[], reply);
            }
        }
    }
    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(self.0.to_le_bytes());
    }
    fn digest(&self) -> u64 {
        self.0
    }
}

fn count(outcome: Outcome) -> u64 {
    u64::from_le_bytes(outcome.unwrap()[..].try_into().unwrap())
}

fn start(config: EngineConfig) -> Engine {
    Engine::builder(config).state_machine(|_| Box::<Tally>::default()).start().unwrap()
}

/// A single node whose ticks are so long that no timer of its own can hide a lost wake-up.
fn quiet_node() -> (TempDir, Engine) {
    let dir = temp_dir();
    let engine = start(EngineConfig { shards: 2, tick: FOREVER, ..single(dir.path(), 2) });
    assert!(engine.wait_for_leaders(TIMEOUT));
    (dir, engine)
}

#[track_caller]
fn join<T: Send + 'static>(task: TaskHandle<T>) -> Result<T, TaskError> {
    let (done, result) = mpsc::channel();
    std::thread::spawn(move || drop(done.send(task.wait())));
    result.recv_timeout(TIMEOUT).unwrap()
}

/// Runs a task on shard 0 to its end.
#[track_caller]
fn run<F>(engine: &Engine, make: impl FnOnce(ShardHandle) -> F + Send + 'static) -> F::Output
where
    F: Future<Output: Send> + 'static,
{
    join(engine.spawn_on(0, make).unwrap()).unwrap()
}

#[test]
fn the_sharded_service_example_runs() {
    sharded_service::run(&test_support::ports::addresses(3)).unwrap();
}
