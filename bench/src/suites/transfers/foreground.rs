//! The foreground load of `--loaded`: SETs to the small groups, at half of their capacity.
//!
//! The load generator supplies the load. A [`Probe`] measures the latency, because it follows
//! redirects, and transfers move leaders.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::results::Sample;
use super::{LARGE_GROUPS, POLL, Scenario};
use crate::error::BenchError;
use crate::load::{Keys, OnError, Plan, Shape, Workload, key, run_until, slot};
use crate::network::Link;
use crate::peers::{Cluster, flaredb};
use crate::probe::Probe;
use crate::wait::join;

const SHAPE: Shape = Shape::closed_loop(Workload::Set, 128, 16);
const KEYS: usize = 10_000;
const VALUE_BYTES: usize = 128;
const WARMUP: Duration = Duration::from_secs(2);
/// The load generator needs a duration, although the end of the transfer stops it.
const LOAD_TIME: Duration = Duration::from_secs(3600);
/// A writer of the probe gets at least this many round trips per write, so it rarely falls behind.
const PROBE_ROUND_TRIPS: u32 = 4;

pub(super) struct Foreground {
    nodes: Vec<SocketAddr>,
    /// The slot ranges of the small groups.
    slots: Vec<(usize, usize)>,
    plan: Plan,
    probe_rate: u64,
    baseline: Duration,
    dir: PathBuf,
}

impl Foreground {
    /// Measures the capacity of the small groups with a closed loop.
    pub(super) fn calibrate(
        cluster: &mut Cluster,
        link: Link,
        scenario: &Scenario<'_>,
    ) -> Result<Self, BenchError> {
        let mut groups = cluster.groups(0).unwrap_or_default();
        groups.retain(|id, _| !LARGE_GROUPS.contains(id));
        let slots = Vec::from_iter(groups.values().map(|group| group.slots));
        if slots.is_empty() {
            return Err(BenchError::Reply("INFO lists no group for --loaded".to_owned()));
        }
        let is_in_small_group = |number: &u64| {
            let slot = slot(&key(*number));
            slots.iter().any(|&(first, last)| (first..=last).contains(&slot))
        };
        let keys = Keys::Listed((0u64..).filter(is_in_small_group).take(KEYS).collect());
        let mut plan = Plan {
            on_error: OnError::Count,
            warmup: WARMUP,
            measured: scenario.baseline,
            ..Plan::new(SHAPE, keys, VALUE_BYTES)
        };
        cluster.refresh_leaders()?;
        let capacity = cluster.with_stable_leaders(|cluster| cluster.run(&plan))?.per_second();
        println!("{link}: the other groups have a capacity of {capacity:.0} SETs/s");
        plan.shape.rate = Some(capacity / 2.0);
        plan.measured = LOAD_TIME;
        let probe_rate = scenario.probe_rate.min(Probe::rate_max(link.rtt() * PROBE_ROUND_TRIPS));
        let (nodes, dir) = (cluster.clients(), cluster.dir().to_owned());
        Ok(Self { nodes, dir, slots, plan, probe_rate, baseline: scenario.baseline })
    }

    /// Runs a baseline and then `transfer` under the load, and adds both latencies to its sample.
    pub(super) fn during(
        &self,
        transfer: impl FnOnce() -> Result<Sample, BenchError>,
    ) -> Result<Sample, BenchError> {
        let stop = AtomicBool::new(false);
        thread::scope(|scope| {
            let load = scope.spawn(|| self.send_load(&stop));
            let sample = self.probe(transfer);
            stop.store(true, Ordering::Relaxed);
            let sent = join(load);
            sample.and_then(|sample| sent.map(|()| sample))
        })
    }

    fn probe(
        &self,
        transfer: impl FnOnce() -> Result<Sample, BenchError>,
    ) -> Result<Sample, BenchError> {
        let probe = Probe::start_on_slots(&self.nodes, &self.slots, self.probe_rate, &self.dir)?;
        probe.run_for(WARMUP + self.baseline)?;
        let started = Instant::now();
        let sample = transfer()?;
        let ended = Instant::now();
        probe.wait_for_replies(ended)?;
        let before = probe.between(started - self.baseline, started)?;
        let offered = self.plan.shape.rate.unwrap_or_default();
        Ok(sample.with_latency(offered, before, probe.between(started, ended)?))
    }

    /// Sends the load until `stop` is set. After a redirect, it starts again with the new leaders.
    fn send_load(&self, stop: &AtomicBool) -> Result<(), BenchError> {
        while !stop.load(Ordering::Relaxed) {
            // During an election, some slots have no leader.
            let Ok(target) = flaredb::target(self.nodes[0]) else {
                thread::sleep(POLL);
                continue;
            };
            match run_until(&target, &self.plan, || Ok(stop.load(Ordering::Relaxed))) {
                Ok(_) | Err(BenchError::Moved(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
