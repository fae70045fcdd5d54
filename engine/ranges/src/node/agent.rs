//! The thread that gives the autopilot its time, and submits its requests. It may trim the heap.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::thread::{self, JoinHandle, Thread};
use std::time::Duration;

use engine::{Client, Engine, GroupId, Op, Pending};

use super::Config;
use super::memory::Trimmer;
use crate::health::LocalDatabase;
use crate::placement::Agent;
use crate::registry::Registry;
use crate::request_id::random;

/// Runs an [`Agent`] until it is dropped.
pub(super) struct AgentThread {
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl AgentThread {
    pub(super) fn start(
        engine: &Engine,
        config: &Config,
        registry: Arc<Registry>,
        database: LocalDatabase,
    ) -> io::Result<Self> {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let (client, flag) = (engine.client().forwarding(), Arc::clone(&is_stopped));
        let Config { node, placement, zone, replicas, scrub_interval_ms, .. } = config.clone();
        let trimmer = config.trim_heap.then(|| Trimmer::new(config.cache_bytes));
        let process = random();
        let thread =
            thread::Builder::new().name(format!("n{node}-autopilot")).spawn(move || {
                let agent = Agent::new(process, placement, zone, replicas, Arc::clone(&registry))
                    .with_scrub_interval(scrub_interval_ms)
                    .with_database(database);
                run(agent, trimmer, &registry, &client, &flag);
            })?;
        Ok(Self { is_stopped, thread: Some(thread) })
    }

    /// Returns the flag that is set when the node begins to stop.
    pub(super) fn stop_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_stopped)
    }
}

impl Drop for AgentThread {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Release);
        let Some(thread) = self.thread.take() else { return };
        thread.thread().unpark();
        if thread.join().is_err() {
            tracing::error!("the autopilot's thread has panicked");
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn run(
    mut agent: Agent,
    mut trimmer: Option<Trimmer>,
    registry: &Registry,
    client: &Client,
    is_stopped: &AtomicBool,
) {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    agent.set_waker(waker.clone());
    let mut in_flight = Vec::new();
    while !is_stopped.load(Ordering::Acquire) {
        let now_ms = client.view().uptime().as_millis() as u64;
        for (ticket, group, op) in agent.poll(client.view(), now_ms, registry.unix_ms()) {
            in_flight.push((ticket, submit(client, group, op)));
        }
        if let Some(trimmer) = &mut trimmer {
            trimmer.poll(now_ms);
        }
        let submitted = in_flight.len();
        in_flight.retain_mut(|(ticket, pending)| {
            let polled = Pin::new(pending).poll(&mut Context::from_waker(&waker));
            polled.map(|outcome| agent.outcome(*ticket, outcome)).is_pending()
        });
        if in_flight.len() == submitted {
            thread::park_timeout(Duration::from_millis(agent.pause_ms(now_ms)));
        }
    }
}

fn submit(client: &Client, group: GroupId, op: Op) -> Pending {
    match op {
        Op::Write(command) => client.write(group, command),
        Op::Read(query) => client.read(group, query),
        Op::ReadHere(query) => client.read_stale(group, query),
        Op::Admin(step) => client.admin(group, *step),
    }
}
