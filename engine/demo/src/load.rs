//! The clients: tasks on the shards of one node, each with one request in flight.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use engine::{Bytes, Engine, GroupId, Outcome, ShardHandle, TaskHandle, glommio};
use hdrhistogram::Histogram;

use crate::{Result, TIMEOUT, ledger};

pub(crate) const VALUE_BYTES: usize = 128;
/// With more groups than this, each group gets one client.
const CLIENTS: usize = 960;

/// A client that writes to one group.
#[derive(Clone, Copy)]
pub(crate) struct Writer {
    id: u64,
    group: GroupId,
    acknowledged: u64,
}

pub(crate) struct Load {
    shared: Arc<Shared>,
    clients: usize,
    shards: Vec<TaskHandle<Result<Vec<Writer>>>>,
}

struct Shared {
    /// In microseconds, with the time at which the histogram was empty.
    latencies: Mutex<(Histogram<u64>, Instant)>,
    is_stopped: AtomicBool,
}

impl Load {
    pub(crate) fn start(engine: &Engine) -> Result<Self> {
        let histogram = Histogram::new_with_max(TIMEOUT.as_micros() as u64, 3)?;
        let latencies = Mutex::new((histogram, Instant::now()));
        let shared = Arc::new(Shared { latencies, is_stopped: AtomicBool::new(false) });
        let groups = engine.view().groups();
        let clients = CLIENTS.max(groups.len());
        let writers = (0..clients as u64).zip(groups.iter().cycle());
        let writers = writers.map(|(id, group)| Writer { id, group: group.id, acknowledged: 0 });
        let for_tasks = Arc::clone(&shared);
        let write = move |writer: Writer, shard| writer.write(shard, Arc::clone(&for_tasks));
        Ok(Self { shards: spawn_all(engine, writers.collect(), write)?, shared, clients })
    }

    pub(crate) fn clients(&self) -> usize {
        self.clients
    }

    /// Returns the latencies in microseconds since the last call, and the time since then.
    pub(crate) fn take_latencies(&self) -> (Histogram<u64>, Duration) {
        let mut current = self.shared.latencies.lock().unwrap_or_else(PoisonError::into_inner);
        let next = (Histogram::new_from(&current.0), Instant::now());
        let (latencies, since) = std::mem::replace(&mut *current, next);
        (latencies, since.elapsed())
    }

    /// Lets each client finish its write in flight.
    pub(crate) fn stop(self) -> Result<Vec<Writer>> {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        let mut writers = Vec::new();
        for shard in self.shards {
            writers.extend(shard.wait()??);
        }
        Ok(writers)
    }
}

/// Checks with linearizable reads that the cluster has exactly the acknowledged writes.
pub(crate) fn verify(engine: &Engine, writers: Vec<Writer>) -> Result<()> {
    for shard in spawn_all(engine, writers, Writer::verify)? {
        shard.wait()??;
    }
    Ok(())
}

/// Runs a task for each client on the shard of its group. Returns one handle per shard.
fn spawn_all<T: Send + 'static, F: Future<Output = Result<T>> + 'static>(
    engine: &Engine,
    writers: Vec<Writer>,
    task: impl Fn(Writer, ShardHandle) -> F + Clone + Send + 'static,
) -> Result<Vec<TaskHandle<Result<Vec<T>>>>> {
    Ok(engine.spawn_on_each(move |shard| async move {
        let is_local = |writer: &Writer| shard.view().shard_of(writer.group) == shard.shard();
        let spawn = |writer| shard.spawn(task(writer, shard.forwarding()));
        let mut outputs = Vec::new();
        for task in Vec::from_iter(writers.into_iter().filter(is_local).map(spawn)) {
            outputs.push(task.await??);
        }
        Ok(outputs)
    })?)
}

impl Writer {
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    async fn write(mut self, shard: ShardHandle, shared: Arc<Shared>) -> Result<Self> {
        while !shared.is_stopped.load(Ordering::Relaxed) {
            let (number, started) = (self.acknowledged + 1, Instant::now());
            let command = || ledger::command(self.id, number, &[number as u8; VALUE_BYTES]);
            self.retry(started, || shard.write_async(self.group, command())).await?;
            self.acknowledged = number;
            let mut latencies = shared.latencies.lock().unwrap_or_else(PoisonError::into_inner);
            latencies.0.saturating_record(started.elapsed().as_micros() as u64);
        }
        Ok(self)
    }

    async fn verify(self, shard: ShardHandle) -> Result<()> {
        let Self { id, group, acknowledged } = self;
        let read = || shard.read_async(group, id.to_be_bytes().to_vec());
        let found = u64::from_be_bytes(self.retry(Instant::now(), read).await?[..].try_into()?);
        if found != acknowledged {
            let counts = format!("{acknowledged} acknowledged writes, but {found} are stored");
            return Err(format!("client {id} of group {group} has {counts}").into());
        }
        Ok(())
    }

    /// Repeats a request until it succeeds. The ledger makes that safe even after an uncertain
    /// outcome.
    async fn retry<F>(&self, started: Instant, request: impl Fn() -> F) -> Result<Bytes>
    where
        F: Future<Output = Outcome>,
    {
        loop {
            match request().await {
                Ok(reply) => return Ok(reply),
                Err(error) if started.elapsed() > TIMEOUT => {
                    return Err(format!("group {} is unavailable: {error}", self.group).into());
                }
                Err(_) => glommio::timer::sleep(Duration::from_millis(10)).await,
            }
        }
    }
}
