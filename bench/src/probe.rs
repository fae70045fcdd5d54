//! Fixed-rate write probe. Latency counts from each write's scheduled time, which avoids
//! coordinated omission.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::control::Control;
use crate::error::{BenchError, Context};
use crate::load::{Connection, Reply, histogram, slot};
use crate::peers::Cluster;
use crate::report::Cells;

/// The writer threads. Each has one write in flight, so a slow reply delays its next write.
const WRITERS: u64 = 16;
const VALUE: [u8; 128] = [b'x'; 128];
/// Keys per writer and slot range.
const KEYS_PER_WRITER: u64 = 100;
/// The most keys that a probe creates in one slot range.
pub(crate) const PROBE_KEYS: u64 = WRITERS * KEYS_PER_WRITER;
/// How long a write is retried on different nodes.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// A write without a reply is retried after this time.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The scheduled time and latency of a write.
type Sample = (Instant, Duration);

/// A running probe. Dropping it stops the writers.
pub(crate) struct Probe {
    stop: Arc<AtomicBool>,
    failures: Arc<AtomicU64>,
    samples: Vec<Arc<Mutex<Vec<Sample>>>>,
    writers: Vec<JoinHandle<Result<(), BenchError>>>,
    control: Control,
}

/// The write latencies of an interval.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Latency {
    writes: u64,
    p50_millis: f64,
    pub(crate) p99_millis: f64,
    pub(crate) max_millis: f64,
    /// The longest write of the [`Control`].
    pub(crate) control_millis: f64,
}

impl Latency {
    /// Returns its row in a table of phases.
    pub(crate) fn cells(&self, phase: &str) -> Cells {
        Cells::new("phase", phase)
            .exact("writes", self.writes)
            .number("p50 ms", self.p50_millis)
            .number("p99 ms", self.p99_millis)
            .number("max ms", self.max_millis)
            .number("control ms", self.control_millis)
    }
}

impl Probe {
    /// Starts to write `rate` times per second, which must not be 0, into the groups after `last`.
    pub(crate) fn start(cluster: &Cluster, last: u64, rate: u64) -> Result<Self, BenchError> {
        let groups = cluster.groups(0).unwrap_or_default();
        let others: Vec<_> = groups.range(last + 1..).map(|(_, group)| group.slots).collect();
        if others.is_empty() {
            return Err(BenchError::Usage(
                "cannot start the write probe: node 1 reported no group to write to".to_owned(),
            ));
        }
        Self::start_on_slots(&cluster.clients(), &others, rate, cluster.dir())
    }

    /// Starts to write `rate` times per second, which must not be 0, to keys in these slot ranges.
    /// Its control writes in `dir`.
    pub(crate) fn start_on_slots(
        nodes: &[SocketAddr],
        slots: &[(usize, usize)],
        rate: u64,
        dir: &Path,
    ) -> Result<Self, BenchError> {
        let control = Control::start(dir, Duration::ZERO)?;
        let stop = Arc::new(AtomicBool::new(false));
        let failures = Arc::new(AtomicU64::new(0));
        let (mut samples, mut writers) = (Vec::new(), Vec::new());
        let interval = Duration::from_nanos(WRITERS * 1_000_000_000 / rate);
        for number in 0..WRITERS {
            let kept = Arc::new(Mutex::new(Vec::new()));
            let mut writer = Writer {
                number,
                nodes: nodes.to_vec(),
                slots: slots.to_vec(),
                connections: nodes.iter().map(|_| None).collect(),
                failures: Arc::clone(&failures),
                samples: Arc::clone(&kept),
                stop: Arc::clone(&stop),
            };
            samples.push(kept);
            let thread = thread::Builder::new().name(format!("probe-{number}"));
            let run = move || writer.run(interval, interval * number as u32 / WRITERS as u32);
            writers.push(thread.spawn(run).context("starting a writer")?);
        }
        Ok(Self { stop, failures, samples, writers, control })
    }

    /// Returns the highest rate that a probe sustains if each write takes `latency`.
    pub(crate) fn rate_max(latency: Duration) -> u64 {
        (WRITERS * 1_000_000_000).checked_div(latency.as_nanos() as u64).unwrap_or(u64::MAX)
    }

    /// Sleeps while the probe measures. Fails if a writer has given up.
    pub(crate) fn run_for(&self, time: Duration) -> Result<(), BenchError> {
        thread::sleep(time);
        if self.writers.iter().any(JoinHandle::is_finished) {
            return Err(BenchError::Reply(
                "no node accepted a probe write before the timeout".to_owned(),
            ));
        }
        Ok(())
    }

    /// Returns the seconds since `from` and the highest latency in milliseconds, for each `step` in
    /// which a write was scheduled.
    pub(crate) fn timeline(&self, from: Instant, step: Duration) -> Vec<(f64, f64)> {
        let mut longest = BTreeMap::new();
        for samples in &self.samples {
            let samples = samples.lock().unwrap_or_else(PoisonError::into_inner);
            for (due, elapsed) in samples.iter().filter(|(due, _)| *due >= from) {
                let index = (*due - from).as_nanos() / step.as_nanos().max(1);
                let longest: &mut Duration = longest.entry(index).or_default();
                *longest = (*longest).max(*elapsed);
            }
        }
        let point = |(index, elapsed): (u128, Duration)| {
            (index as f64 * step.as_secs_f64(), elapsed.as_secs_f64() * 1e3)
        };
        longest.into_iter().map(point).collect()
    }

    /// Waits until every write that was due before `until` has been answered, and thus recorded.
    pub(crate) fn wait_for_replies(&self, until: Instant) -> Result<(), BenchError> {
        let is_past = |samples: &Arc<Mutex<Vec<Sample>>>| {
            let samples = samples.lock().unwrap_or_else(PoisonError::into_inner);
            samples.last().is_some_and(|(due, _)| *due >= until)
        };
        while !self.samples.iter().all(is_past) {
            self.run_for(Duration::from_millis(20))?;
            if until.elapsed() > 2 * RETRY_TIMEOUT {
                let text = "the server cannot sustain the probe's write rate";
                return Err(BenchError::Usage(text.to_owned()));
            }
        }
        Ok(())
    }

    /// Returns the number of attempts that got neither a success nor a redirect.
    pub(crate) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// Returns the highest latency, in milliseconds, of the writes that were waiting at any time
    /// between `from` and `until`.
    pub(crate) fn longest_in_flight(&self, from: Instant, until: Instant) -> f64 {
        let mut longest = Duration::ZERO;
        for samples in &self.samples {
            let samples = samples.lock().unwrap_or_else(PoisonError::into_inner);
            let waiting =
                samples.iter().filter(|(due, elapsed)| *due <= until && *due + *elapsed >= from);
            longest = waiting.fold(longest, |longest, (_, elapsed)| longest.max(*elapsed));
        }
        longest.as_secs_f64() * 1e3
    }

    /// Returns the latencies of the completed writes that were scheduled in an interval.
    pub(crate) fn between(&self, from: Instant, until: Instant) -> Result<Latency, BenchError> {
        let mut latency = histogram()?;
        for samples in &self.samples {
            let samples = samples.lock().unwrap_or_else(PoisonError::into_inner);
            for (_, elapsed) in samples.iter().filter(|(due, _)| (from..until).contains(due)) {
                latency.saturating_record(elapsed.as_nanos() as u64);
            }
        }
        let millis = |nanos: u64| nanos as f64 / 1e6;
        Ok(Latency {
            writes: latency.len(),
            p50_millis: millis(latency.value_at_quantile(0.5)),
            p99_millis: millis(latency.value_at_quantile(0.99)),
            max_millis: millis(latency.max()),
            control_millis: self.control.longest_between(from, until),
        })
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for writer in self.writers.drain(..) {
            // The measurement is over, so an error no longer matters.
            let _ = writer.join();
        }
    }
}

struct Writer {
    number: u64,
    nodes: Vec<SocketAddr>,
    slots: Vec<(usize, usize)>,
    connections: Vec<Option<Connection>>,
    failures: Arc<AtomicU64>,
    samples: Arc<Mutex<Vec<Sample>>>,
    stop: Arc<AtomicBool>,
}

impl Writer {
    fn run(&mut self, interval: Duration, offset: Duration) -> Result<(), BenchError> {
        let mut due = Instant::now() + offset;
        let mut leaders = vec![0; self.slots.len()];
        for count in 0u64.. {
            if self.stop.load(Ordering::Relaxed) {
                break;
            }
            thread::sleep(due.saturating_duration_since(Instant::now()));
            let index = (count + self.number) as usize % self.slots.len();
            let key = self.key(index, count);
            leaders[index] = self.write(&key, leaders[index])?;
            let sample = (due, due.elapsed());
            self.samples.lock().unwrap_or_else(PoisonError::into_inner).push(sample);
            due += interval;
        }
        Ok(())
    }

    /// Returns one of this writer's keys in the slot range `index`.
    fn key(&self, index: usize, count: u64) -> String {
        let (first, last) = self.slots[index];
        let names =
            (count % KEYS_PER_WRITER * 1_000_000..).map(|n| format!("small:{}:{n}", self.number));
        let mut inside =
            names.into_iter().filter(|key| (first..=last).contains(&slot(key.as_bytes())));
        inside.next().unwrap_or_default()
    }

    /// Tries the nodes, starting with `first`, and returns the one that accepted the write.
    fn write(&mut self, key: &str, first: usize) -> Result<usize, BenchError> {
        let mut node = first;
        let mut last = None;
        let started = Instant::now();
        while started.elapsed() < RETRY_TIMEOUT {
            match self.request(node, key) {
                Ok(Reply::Text(_)) => return Ok(node),
                Ok(Reply::Error(text)) => {
                    let leader = text.strip_prefix("MOVED ").and_then(|t| t.rsplit(' ').next());
                    let leader = leader.and_then(|address| address.parse().ok());
                    let index = self.nodes.iter().position(|at| Some(*at) == leader);
                    if index.is_none() {
                        self.failures.fetch_add(1, Ordering::Relaxed);
                        thread::sleep(Duration::from_millis(5));
                    }
                    node = index.unwrap_or((node + 1) % self.nodes.len());
                }
                other => {
                    self.failures.fetch_add(1, Ordering::Relaxed);
                    self.connections[node] = None;
                    last = Some(format!("{other:?}"));
                    node = (node + 1) % self.nodes.len();
                    thread::sleep(Duration::from_millis(1));
                }
            }
        }
        let reason = last.unwrap_or_else(|| "only redirects or error replies".to_owned());
        Err(BenchError::Reply(format!("no node accepted a write of {key}: {reason}")))
    }

    fn request(&mut self, node: usize, key: &str) -> Result<Reply, BenchError> {
        let connection = match &mut self.connections[node] {
            Some(open) => open,
            closed => closed.insert(Connection::open(self.nodes[node], TIMEOUT)?),
        };
        connection.request(&[b"SET", key.as_bytes(), &VALUE])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_in_flight_from_its_scheduled_time_until_its_reply() {
        let (zero, ms) = (Instant::now(), Duration::from_millis);
        let samples = vec![(zero, ms(50)), (zero + ms(90), ms(20)), (zero + ms(130), ms(70))];
        let probe = Probe {
            control: Control::start(&std::env::temp_dir(), Duration::ZERO).unwrap(),
            stop: Arc::default(),
            failures: Arc::default(),
            samples: vec![Arc::new(Mutex::new(samples))],
            writers: Vec::new(),
        };
        let longest = |from, until| probe.longest_in_flight(zero + ms(from), zero + ms(until));
        assert_eq!([longest(60, 80), longest(100, 120), longest(100, 140)], [0.0, 20.0, 70.0]);
    }
}
