//! The load of a library node: closed-loop writes to the groups it leads, from its shard's thread.

use std::cell::Cell;
use std::mem;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use engine::{Engine, GroupId, ShardHandle};
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::store::command;
use crate::error::BenchError;
use crate::load::{Access, histogram, sample_keys};

/// Keys are drawn in advance, so that drawing is not charged to the node. This many draws per key
/// reach 98 % of uniform keys.
const DRAWS_PER_KEY: usize = 4;

/// The load. Key `k` is value `k / groups` of group `k % groups + 1`.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) struct Job {
    pub(super) keys: u64,
    pub(super) value_bytes: usize,
    /// The key distribution, or `None` to write every key once.
    pub(super) access: Option<Access>,
    pub(super) in_flight: usize,
}

impl Job {
    /// Returns the keys in the order of writing.
    pub(super) fn draw_keys(&self) -> Vec<u64> {
        match self.access {
            Some(access) => {
                sample_keys(access, self.keys).take(self.keys as usize * DRAWS_PER_KEY).collect()
            }
            None => (0..self.keys).collect(),
        }
    }
}

/// The outcomes since the previous report.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Progress {
    /// Latencies in nanoseconds, each with its count.
    pub(super) latencies: Vec<(u64, u64)>,
    /// The first error of the job.
    pub(super) error: Option<String>,
    pub(super) is_done: bool,
}

#[derive(Debug)]
struct Tally {
    latency: Histogram<u64>,
    error: Option<String>,
    /// Chains of writes that have not ended.
    chains: usize,
    is_stopped: bool,
}

/// A running job. Dropping it stops the job.
#[derive(Debug)]
pub(super) struct Writer(Arc<Mutex<Tally>>);

/// The state of a job on the shard.
struct Load {
    handle: ShardHandle,
    /// Groups and indexes, in the order of writing.
    targets: Vec<(GroupId, u64)>,
    repeats: bool,
    sent: Cell<usize>,
    value: Vec<u8>,
    tally: Arc<Mutex<Tally>>,
}

impl Writer {
    pub(super) fn start(engine: &Engine, job: &Job) -> Result<Self, BenchError> {
        let view = engine.view();
        let groups = view.groups().len() as u64;
        let keys = job.draw_keys();
        let all = keys.into_iter().map(|key| (GroupId(key % groups + 1), key / groups));
        let targets = all.filter(|(group, _)| view.leader(*group) == Some(view.node())).collect();
        let (chains, repeats, value) =
            (job.in_flight, job.access.is_some(), vec![b'x'; job.value_bytes]);
        let tally = Tally { latency: histogram()?, error: None, chains, is_stopped: false };
        let writer = Self(Arc::new(Mutex::new(tally)));
        let tally = Arc::clone(&writer.0);
        let is_running = engine.run_on(0, move |handle| {
            let (handle, sent) = (handle.clone(), Cell::new(0));
            let load = Rc::new(Load { handle, targets, repeats, sent, value, tally });
            (0..chains).for_each(|_| load.write_next(Instant::now()));
        });
        is_running
            .then_some(writer)
            .ok_or_else(|| BenchError::Usage("the shard has stopped".to_owned()))
    }

    pub(super) fn take_progress(&self) -> Progress {
        let mut tally = lock(&self.0);
        let empty = Histogram::new_from(&tally.latency);
        let latency = mem::replace(&mut tally.latency, empty);
        let (error, is_done) = (tally.error.clone(), tally.chains == 0);
        drop(tally);
        let steps = latency.iter_recorded();
        let latencies =
            steps.map(|step| (step.value_iterated_to(), step.count_at_value())).collect();
        Progress { latencies, error, is_done }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        lock(&self.0).is_stopped = true;
    }
}

impl Load {
    fn write_next(self: &Rc<Self>, started: Instant) {
        let sent = self.sent.replace(self.sent.get() + 1);
        let at = if self.repeats { sent % self.targets.len().max(1) } else { sent };
        let Some(&(group, index)) = self.targets.get(at) else {
            lock(&self.tally).chains -= 1;
            return;
        };
        let load = Rc::clone(self);
        self.handle.write(group, command(index, &self.value), move |outcome| {
            let (now, mut tally) = (Instant::now(), lock(&load.tally));
            match outcome {
                Ok(_) => tally.latency.saturating_record((now - started).as_nanos() as u64),
                Err(error) => drop(tally.error.get_or_insert_with(|| error.to_string())),
            }
            if tally.is_stopped || tally.error.is_some() {
                tally.chains -= 1;
                return;
            }
            drop(tally);
            load.write_next(now);
        });
    }
}

fn lock(tally: &Mutex<Tally>) -> MutexGuard<'_, Tally> {
    tally.lock().unwrap_or_else(PoisonError::into_inner)
}
