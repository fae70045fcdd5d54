//! The `--ranges --lateness` workload: while one group is down or stuck, or one node is dead, the
//! requests, timers, messages and watches of the other ranges end within a bound.

use std::time::Duration;

use engine::GroupId;
use futures_lite::future;
use ranges::bare::HOME;
use ranges::{Client, Error};

use super::tallies::{Command, Tallies};
use crate::service::Outage;
use crate::{Options, ScenarioReport, Simulation, World};

/// The bound for ranges that have a leader. `docs/ranges/TIMERS.md` states both.
const LATENESS_MAX: Duration = Duration::from_secs(2);
/// The time from the death of a node until its ranges have other leaders.
const FAILOVER_MAX: Duration = Duration::from_secs(3);

const ROUND_TRIP: Duration = Duration::from_millis(2);
const RANGES: u64 = 4;
const SPLIT_BYTES: u64 = 512 << 10;
/// While there are too few ranges, one splits at four times this size.
const MERGE_BYTES: u64 = 2000;
const TIMER_DELAY: Duration = Duration::from_secs(1);
/// The probes outlast the 16 election timeouts after which a stuck leader fails its writes.
const PROBE_ROUNDS: usize = 6;
const PROBE_PAUSE: Duration = Duration::from_secs(2);
/// These exceed the shipments, the hints and the timers that a range may have at once.
const WAITING_TARGETS: usize = 1500;
const SHARED_TARGETS: usize = 4;
const SENDERS: usize = 50;
const LOCKED_TIMERS: u64 = 300;
/// The time for that backlog once its range is back.
const DRAIN_TIME: Duration = Duration::from_secs(60);

pub(super) fn run(seed: u64, options: Options) -> ScenarioReport {
    let nodes = [3, 5][seed as usize / 3 % 2];
    let simulation = Simulation::new(|| Tallies)
        .nodes(nodes)
        .faults_for(Duration::ZERO)
        .options(options)
        .entry_bytes(256 << 10)
        .placement(|placement| {
            (placement.split_bytes, placement.merge_bytes) = (SPLIT_BYTES, MERGE_BYTES);
            placement.min_ranges = RANGES;
        });
    simulation.run(seed, async move |world| {
        let test = Test::load(world, nodes).await;
        // This order gives the first seeds the last range, the first and the home group.
        let index = [3, 0, 4, 2, 1][(seed / 3 + seed % 3) as usize % 5];
        match seed % 3 {
            0 => test.without_group(index, |it| Outage { stuck: Some(it), down: None }).await,
            1 => test.without_node().await,
            _ => test.without_group(index, |it| Outage { down: Some(it), stuck: None }).await,
        }
    })
}

#[derive(Clone)]
struct Test {
    world: World<Tallies>,
    /// The indexes of the nodes that stay alive.
    nodes: Vec<usize>,
    /// The ranges that stay in service, each with a prefix of keys that it owns.
    ranges: Vec<(GroupId, String)>,
}

impl Test {
    async fn load(world: World<Tallies>, nodes: usize) -> Self {
        world.heal().await;
        world.set_round_trip(ROUND_TRIP);
        let deadline = world.now() + super::PLACEMENT_TIMEOUT;
        while world.range_count() < RANGES as usize {
            assert!(world.now() < deadline, "the number of ranges stays {}", world.range_count());
            // The other nodes' routers must not learn the ranges. A small replica that has come
            // from a snapshot finds its split key only after a write.
            for number in 0..RANGES {
                let padding = world.client_of(0).write(number.to_string(), Command::Pad);
                assert!(padding.await.is_ok(), "loading fails");
            }
            world.sleep(Duration::from_secs(1)).await;
        }
        // The autopilot spreads the replicas and the leaders.
        world.sleep(Duration::from_secs(5)).await;
        let starts = world.range_starts().into_iter();
        let ranges = starts.map(|(group, start)| (group, format!("{}/", start.escape_ascii())));
        Self { ranges: ranges.collect(), nodes: (0..nodes).collect(), world }
    }

    fn draw<'a, T>(&self, choices: &'a [T]) -> &'a T {
        &choices[self.world.random(choices.len() as u64) as usize]
    }

    fn client(&self) -> Client<Tallies> {
        self.world.client_of(*self.draw(&self.nodes))
    }

    async fn expect<T>(
        &self,
        label: &str,
        limit: Duration,
        request: impl Future<Output = Result<T, Error<()>>>,
    ) {
        let started = self.world.now();
        let timeout = async {
            self.world.sleep(limit).await;
            panic!("{label} takes over {limit:?}")
        };
        if let Err(error) = future::or(request, timeout).await {
            panic!("{label} fails: {error}");
        }
        self.world.note(format_args!("{label} takes {:?}", self.world.now() - started));
    }

    /// Starts a watcher, which ends once the key has this count.
    fn watch(&self, key: &str, count: u64) -> crate::Task<Result<(), Error<()>>> {
        let mut watch = self.client().watch(key, ());
        self.world.spawn(async move {
            while watch.next().await? < count {}
            Ok(())
        })
    }

    /// Sends each kind of request to each range, in several rounds.
    async fn probe_all(&self) {
        for round in 0..PROBE_ROUNDS {
            let start = |(index, (_, prefix)): (usize, &(_, String))| {
                let (test, key) = (self.clone(), format!("{prefix}probe/{round}"));
                let other = format!("{}other/{round}/{index}", self.draw(&self.ranges).1);
                self.world.spawn(async move { test.probe(&key, &other).await })
            };
            for probe in Vec::from_iter(self.ranges.iter().enumerate().map(start)) {
                probe.await;
            }
            self.world.sleep(PROBE_PAUSE).await;
        }
    }

    /// Both keys must be new.
    async fn probe(&self, key: &str, other: &str) {
        let (client, limit) = (self.client(), LATENESS_MAX);
        let label = |kind| format!("{kind} for {key} and {other}");
        let (written, fired, arrived) =
            (self.watch(key, 1), self.watch(key, 4), self.watch(other, 2));
        self.expect(&label("a read"), limit, client.read_many([(key, ()), (other, ())])).await;
        self.expect(&label("a write"), limit, client.write(key, Command::Add)).await;
        self.expect(&label("a watch"), limit, written).await;
        let commands = [(key, Command::Add), (other, Command::Add)];
        self.expect(&label("a write of two keys"), limit, client.write_many(commands)).await;
        let closure = client.transact(async |tx| {
            tx.write(key, Command::Add);
            tx.read(other, ()).await
        });
        self.expect(&label("a closure"), limit, closure).await;
        let commands = [Command::Send(vec![other.to_owned()]), Command::AddLater(TIMER_DELAY)];
        let write = client.write_many(commands.map(|command| (key, command)));
        self.expect(&label("a write of the outbox"), limit, write).await;
        let due = self.world.now() + TIMER_DELAY;
        self.expect(&label("a message"), limit, arrived).await;
        self.expect(&label("a timer"), (due + limit).saturating_sub(self.world.now()), fired).await;
    }

    /// The node dies between the commit of a request and the end of its lock. No request follows.
    async fn without_node(mut self) {
        let dead = self.nodes.remove(self.world.random(self.nodes.len() as u64) as usize);
        let (locked, committing) = (self.draw(&self.ranges[..2]), self.draw(&self.ranges[2..]));
        let (key, client) = (format!("{}locked", locked.1), self.world.client_of(dead));
        let (written, fired) = (self.watch(&key, 1), self.watch(&key, 2));
        self.world.sleep(Duration::from_millis(100 + self.world.random(2000))).await;
        let commands = [
            (key.clone(), Command::Add),
            (key, Command::AddLater(TIMER_DELAY)),
            (format!("{}commit", committing.1), Command::Add),
        ];
        self.expect("the last write of a node", LATENESS_MAX, client.write_many(commands)).await;
        self.world.cut_power(dead);

        let reads = [locked, committing].map(|(_, prefix)| (prefix, ()));
        self.expect("a failover", FAILOVER_MAX, self.client().read_many(reads)).await;
        let due = self.world.now() + TIMER_DELAY;
        self.expect("a watch of a dead node's write", LATENESS_MAX, written).await;
        let limit = (due + LATENESS_MAX).saturating_sub(self.world.now());
        self.expect("a timer of a dead node's write", limit, fired).await;
        self.probe_all().await;
    }

    /// The index after those of the ranges is that of the home group.
    async fn without_group(mut self, index: usize, outage: impl Fn(GroupId) -> Outage) {
        if index == self.ranges.len() {
            self.world.set_outage(outage(HOME));
            self.probe_all().await;
            return self.world.set_outage(Outage::default());
        }
        let (group, failed) = self.ranges.remove(index);
        let (client, source) = (self.client(), self.draw(&self.ranges[..index.max(1)]).1.clone());
        let locked = format!("{source}locked");
        let timer = |it| (&locked, Command::AddLater(TIMER_DELAY + Duration::from_nanos(it)));
        let timers = client.write_many((0..LOCKED_TIMERS).map(timer));
        self.expect("setting timers", LATENESS_MAX, timers).await;
        self.world.set_outage(outage(group));

        // If it commits in the failed range, it keeps the key of those timers locked.
        let commands = [&locked, &failed].map(|key| (key, Command::Send(Vec::new())));
        self.world.spawn(client.write_many(commands));
        let targets = Vec::from_iter((0..WAITING_TARGETS).map(|it| format!("{failed}{it}")));
        let send = |sender| {
            let count = if sender == 0 { WAITING_TARGETS } else { SHARED_TARGETS };
            (format!("{source}from/{sender}"), Command::Send(targets[..count].to_vec()))
        };
        let messages = self.client().write_many((0..SENDERS).map(send));
        self.expect("sending messages", LATENESS_MAX, messages).await;
        self.probe_all().await;

        self.world.set_outage(Outage::default());
        self.world.heal().await;
        let last = &targets[WAITING_TARGETS - 1];
        for (key, count) in [(&locked, LOCKED_TIMERS), (&targets[0], SENDERS as u64), (last, 1)] {
            self.expect(&format!("the backlog of {key}"), DRAIN_TIME, self.watch(key, count)).await;
        }
        self.world.count("backlogs");
    }
}
