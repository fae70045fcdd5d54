//! A cluster in one process, for the tests of a service.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use engine::{Engine, EngineConfig, NodeId};

use super::builder::{Opened, SEGMENT_BYTES_MIN};
use super::{Admin, Config, NodeBuilder, Parts, StartError};
use crate::client::Client;
use crate::registry::Agenda;
use crate::request_id::unix_ms;
use crate::router::millis;
use crate::service::Service;
use crate::sync::lock;

type Result<T = (), E = Box<dyn Error + Send + Sync>> = std::result::Result<T, E>;

/// The time that timers and messages may take after [`TestCluster::advance_time`].
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const SKIPPED_MAX: Duration = Duration::from_secs(10_000 * 365 * 86_400);

/// The nodes that the engine's test cluster has begun to start.
type Starting<S> = Mutex<Vec<(NodeId, Result<Opened<S>, StartError>)>>;

/// Real nodes in one process, with real files and loopback sockets, that a test can kill and
/// partition. Dropping it kills the nodes, and leaves their directories.
///
/// Each node has one core and a small cache. Ranges do not merge, so that those from
/// [`TestCluster::split_at`] stay.
pub struct TestCluster<S: Service> {
    running: BTreeMap<NodeId, Parts<S>>,
    engines: engine::TestCluster,
    starting: Arc<Starting<S>>,
    skipped: Mutex<Duration>,
}

impl<S: Service> TestCluster<S> {
    /// Starts nodes `1..=nodes` under `dir`. They share `service`.
    ///
    /// # Errors
    /// If a node fails to start.
    pub fn new(dir: impl Into<PathBuf>, nodes: u64, service: S) -> Result<Self> {
        Self::with_config(dir, nodes, service, |_| {})
    }

    /// Like [`TestCluster::new`], but calls `adjust` at every start of a node. It may change all
    /// settings but the node's ID, directory, addresses and TLS.
    ///
    /// # Errors
    /// If a node fails to start.
    pub fn with_config(
        dir: impl Into<PathBuf>,
        nodes: u64,
        service: S,
        adjust: impl Fn(&mut Config) + Send + Sync + 'static,
    ) -> Result<Self> {
        let (service, starting) = (Arc::new(service), Arc::<Starting<S>>::default());
        let shared = Arc::clone(&starting);
        let engines = engine::TestCluster::new(dir, nodes, 0, move |given| {
            let (node, mut config) = (given.node, test_config(&given));
            adjust(&mut config);
            let builder = NodeBuilder::shared(config, Arc::clone(&service))
                .engine_config(|engine| engine.segment_bytes = SEGMENT_BYTES_MIN);
            let (builder, opened) = match builder.open() {
                Ok((builder, opened)) => (builder, Ok(opened)),
                // This builder fails, because it has no state machine.
                Err(error) => (Engine::builder(given), Err(error)),
            };
            lock(&shared).push((node, opened));
            builder
        });
        let opened = take_opened(&starting)?;
        let (running, skipped) = Default::default();
        let mut cluster = Self { running, engines: engines?, starting, skipped };
        cluster.attach(opened)?;
        Ok(cluster)
    }

    /// Starts a node that is not running. One with a new ID joins: pass its
    /// [address](TestCluster::address) to [`Admin::add_node`].
    ///
    /// # Errors
    /// If the node is running or fails to start.
    pub fn start(&mut self, node: u64) -> Result {
        let started = self.engines.start(NodeId(node));
        let opened = take_opened(&self.starting)?;
        started.and_then(|()| self.attach(opened))
    }

    fn attach(&mut self, opened: Vec<(NodeId, Opened<S>)>) -> Result {
        for (node, opened) in opened {
            let parts = opened.attach(self.engines.engine(node))?;
            parts.store.registry().set_skipped_time(millis(*lock(&self.skipped)));
            self.running.insert(node, parts);
        }
        Ok(())
    }

    /// Shuts a node down gracefully, if it is running.
    pub fn stop(&mut self, node: u64) {
        self.running.remove(&NodeId(node));
        self.engines.stop(NodeId(node));
    }

    /// Stops a node at once, if it is running. It sends nothing more, and transfers no leadership.
    /// Its database is closed, though: this is no power loss.
    pub fn kill(&mut self, node: u64) {
        self.running.remove(&NodeId(node));
        self.engines.kill(NodeId(node));
    }

    /// Holds back all traffic between these nodes and the others. Replaces any earlier partition.
    pub fn partition(&self, nodes: &[u64]) {
        self.engines.partition(&Vec::from_iter(nodes.iter().copied().map(NodeId)));
    }

    /// Ends the partition.
    pub fn heal(&self) {
        self.engines.heal();
    }

    /// Delays all traffic between nodes by half of `round_trip` in each direction.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.engines.set_round_trip(round_trip);
    }

    /// Delays every WAL sync by a random time of up to `longest`, like
    /// [`engine::TestCluster::delay_wal_syncs`].
    pub fn delay_wal_syncs(&self, seed: u64, longest: Duration) {
        self.engines.delay_wal_syncs(seed, longest);
    }

    /// Puts the wall clock by which a node orders and expires requests ahead of the system's, until
    /// it stops. Panics if the node is not running.
    pub fn set_clock_ahead(&self, node: u64, ahead: Duration) {
        let ms = u64::try_from(ahead.as_millis()).unwrap_or(u64::MAX);
        self.parts(node).store.registry().set_clock_ahead(ms);
    }

    /// Moves the [log's time](crate::Rows::now) forward, also for nodes that start later. Returns
    /// once the timers that are then due have fired, and all messages have arrived. Timeouts and
    /// request IDs keep the real time.
    ///
    /// # Errors
    /// If timers or messages still wait after a minute.
    pub fn advance_time(&self, duration: Duration) -> Result {
        let skipped_ms = {
            let mut skipped = lock(&self.skipped);
            let sum = Some(skipped.saturating_add(duration)).filter(|sum| *sum <= SKIPPED_MAX);
            *skipped = sum.ok_or("cannot advance the time by over 10,000 years")?;
            millis(*skipped)
        };
        let registries = || self.running.values().map(|parts| parts.store.registry());
        registries().for_each(|registry| registry.set_skipped_time(skipped_ms));
        let (time_ms, started) = (unix_ms().saturating_add(skipped_ms), Instant::now());
        // After a start, a range has its latest timers only once it serves a read.
        self.running.values().take(1).for_each(|parts| drop(parts.admin.describe_ranges()));
        // A message can move from a range that is yet to be examined to one that has been.
        while !(self.has_settled(time_ms) && self.has_settled(time_ms)) {
            if started.elapsed() > SETTLE_TIMEOUT {
                return Err("timers or messages are still waiting after a minute; a range is \
                            down, or they keep causing each other"
                    .into());
            }
            thread::sleep(Duration::from_millis(2));
        }
        Ok(())
    }

    /// Returns whether the leaders have no message, and have fired the timers up to `time_ms`.
    fn has_settled(&self, time_ms: u64) -> bool {
        let replicas = self.running.values().flat_map(|parts| parts.store.registry().gauges());
        let mut by_range = BTreeMap::<_, (bool, Option<bool>)>::new();
        for (group, gauges) in replicas {
            let of_agenda = |it: &mut Agenda| (it.is_firing(), it.has_fired_all(time_ms));
            let (agenda, backlog) = (gauges.agenda().with(of_agenda), gauges.backlog());
            let (has_outbox, is_done) = by_range.entry(group).or_default();
            *has_outbox |= backlog.timers + backlog.messages > 0;
            if let Some((is_firing, has_fired_all)) = agenda {
                let has_no_timer = has_fired_all || backlog.timers == 0 && !is_firing;
                *is_done = Some(*is_done != Some(false) && has_no_timer && backlog.messages == 0);
            }
        }
        by_range.into_values().all(|(has_outbox, is_done)| is_done.unwrap_or(!has_outbox))
    }

    /// Makes `key` the first key of a range, through the first running node.
    ///
    /// # Errors
    /// If no node runs, or as for [`Admin::split_at`].
    pub fn split_at(&self, key: impl AsRef<[u8]>) -> Result {
        let parts = self.running.values().next().ok_or("cannot split: no node is running")?;
        Ok(parts.admin.split_at(key)?)
    }

    /// Returns a client that works until its node stops. Panics if the node is not running.
    #[must_use]
    pub fn client(&self, node: u64) -> Client<S> {
        self.parts(node).client.clone()
    }

    /// Returns an `Admin` that works until its node stops. Panics if the node is not running.
    #[must_use]
    pub fn admin(&self, node: u64) -> Admin {
        self.parts(node).admin.clone()
    }

    /// Returns the engine of a node. Panics if the node is not running.
    #[must_use]
    pub fn engine(&self, node: u64) -> &Engine {
        self.engines.engine(NodeId(node))
    }

    /// Returns the peer address of any node, running or not.
    ///
    /// # Errors
    /// If no port can be bound.
    pub fn address(&mut self, node: u64) -> Result<SocketAddr> {
        Ok(self.engines.spec(NodeId(node))?.peer_addr)
    }

    /// Returns a node's data directory. Delete it while the node is down to simulate a lost disk.
    #[must_use]
    pub fn data_dir(&self, node: u64) -> PathBuf {
        self.engines.data_dir(NodeId(node))
    }

    fn parts(&self, node: u64) -> &Parts<S> {
        self.running.get(&NodeId(node)).unwrap_or_else(|| panic!("node {node} is not running"))
    }
}

impl<S: Service> std::fmt::Debug for TestCluster<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.engines.fmt(f)
    }
}

fn test_config(given: &EngineConfig) -> Config {
    let nodes = given.nodes.iter().map(|node| (node.id.0, node.peer_addr));
    let mut config = Config::new(given.node.0, &given.data, nodes);
    config.placement.merge_bytes = 0;
    Config { join: given.join, cores: 1, cache_bytes: 16 << 20, ..config }
}

fn take_opened<S>(starting: &Starting<S>) -> Result<Vec<(NodeId, Opened<S>)>> {
    lock(starting).drain(..).map(|(node, opened)| Ok((node, opened?))).collect()
}
