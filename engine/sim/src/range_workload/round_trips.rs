//! The `--ranges --round-trips` workload: the cost of requests on healthy nodes that are 10 ms
//! apart, alone and on hot keys.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;
use ranges::kv::{Command, Get, KeyValue, Mismatch};
use ranges::{Client, Error, KeyRange, Transaction};

use crate::{Options, ScenarioReport, Simulation, World};

const ROUND_TRIP: Duration = Duration::from_millis(10);
const NODES: usize = 3;
/// Each has a range of its own.
const KEYS: usize = 30;
const PADDING_BYTES: usize = 3000;
const SPLIT_BYTES: u64 = 5000;

/// The limits, in round trips.
const LONE_WRITE_MAX: f64 = 1.3;
const WRITE_MAX: f64 = 4.5;
const READ_MAX: f64 = 2.5;
/// A request that waits for no message.
const LOCAL_MAX: f64 = 0.25;
/// A call to a range that no longer has its keys.
const REDIRECT: f64 = 2.0;
/// From the reply to a write until its watcher has the new value.
const WATCH_MAX: f64 = 1.75;
/// What each other client on the same keys may add to a request.
const TURN_MAX: f64 = 16.0;

const HOT_CLIENTS: usize = 24;
const HOT_TIME: Duration = Duration::from_secs(2);
/// Long enough for the locks and the commit record of a request to go.
const SETTLE_TIME: Duration = Duration::from_millis(80);

type Outcome = Result<(), Error<Mismatch>>;

fn key(number: usize) -> String {
    format!("{number:02}/value")
}

fn put(value: u64) -> Command {
    Command::Put(value.to_string().into())
}

async fn read_number(tx: &Transaction<KeyValue>, key: &str) -> Result<u64, Error<Mismatch>> {
    let value = tx.read(key, Get).await?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&value).parse().unwrap_or(0))
}

pub(super) fn run(seed: u64, options: Options) -> ScenarioReport {
    let simulation = Simulation::new(|| KeyValue)
        .faults_for(Duration::ZERO)
        .options(options)
        .placement(|placement| (placement.split_bytes, placement.merge_bytes) = (SPLIT_BYTES, 0));
    simulation.run(seed, async move |world| {
        let test = Test { world, has_leases: options.leases };
        test.load().await;
        test.lone_writes().await;
        test.uncontended().await;
        test.watchers().await;
        test.mix_on_hot_keys().await;
        test.one_hot_key().await;
        test.writer_among_readers().await;
        test.slow_holder().await;
        test.corrected_clock().await;
        test.wide_write_on_slow_links().await;
    })
}

#[derive(Clone)]
struct Test {
    world: World<KeyValue>,
    has_leases: bool,
}

impl Test {
    async fn load(&self) {
        let world = &self.world;
        world.heal().await;
        world.set_round_trip(Duration::ZERO);
        for number in 0..KEYS {
            let padding = world.client().put(format!("{number:02}"), vec![0; PADDING_BYTES]);
            self.expect("loading", padding).await;
        }
        while world.range_count() < KEYS {
            world.sleep(Duration::from_millis(200)).await;
        }
        // The autopilot spreads the leaders, and each router learns the ranges.
        world.sleep(Duration::from_secs(3)).await;
        for node in 0..NODES {
            let queries = (0..KEYS).map(|number| (key(number), Get));
            self.expect("a first read", world.client_of(node).read_many(queries)).await;
        }
        world.set_round_trip(ROUND_TRIP);
    }

    /// Returns the time of a request that must succeed, in round trips.
    async fn expect<T>(
        &self,
        label: &str,
        request: impl Future<Output = Result<T, Error<Mismatch>>>,
    ) -> f64 {
        let started = self.world.now();
        if let Err(error) = request.await {
            panic!("{label} fails: {error}");
        }
        (self.world.now() - started).div_duration_f64(ROUND_TRIP)
    }

    async fn expect_within<T>(
        &self,
        label: &str,
        limit: f64,
        request: impl Future<Output = Result<T, Error<Mismatch>>>,
    ) {
        let round_trips = self.expect(label, request).await;
        self.world.note(format_args!("{label} takes {round_trips:.2} round trips"));
        assert!(round_trips <= limit, "{label} takes {round_trips:.2} round trips, above {limit}");
    }

    /// The fastest node is that of the key's leader.
    async fn lone_writes(&self) {
        for key in [0, KEYS / 2, KEYS - 1].map(key) {
            let mut fastest = f64::MAX;
            for node in 0..NODES {
                let write = self.world.client_of(node).write(&key, put(0));
                fastest = fastest.min(self.expect("a lone write", write).await);
            }
            self.world.note(format_args!("a lone write takes {fastest:.2} round trips"));
            assert!(fastest <= LONE_WRITE_MAX, "a lone write takes {fastest:.2} round trips");
        }
    }

    async fn uncontended(&self) {
        let world = &self.world;
        for (node, count) in (0..NODES).flat_map(|node| [2, 10, KEYS].map(|count| (node, count))) {
            let (client, first) = (world.client_of(node), world.random(KEYS as u64) as usize);
            let keys = Vec::from_iter((first..first + count).map(|number| key(number % KEYS)));
            let label = |call| format!("`{call}` of {count} ranges on node {}", node + 1);
            let (queries, commands) =
                (|| keys.iter().map(|key| (key, Get)), || keys.iter().map(|key| (key, put(0))));

            self.expect_within(&label("write_many"), WRITE_MAX, client.write_many(commands()))
                .await;
            world.sleep(SETTLE_TIME).await;
            let write = client.write_many_with_id(world.request_id(), commands());
            self.expect_within(&label("write_many_with_id"), WRITE_MAX, write).await;
            world.sleep(SETTLE_TIME).await;

            let entries = world.client_entries();
            let limit = if self.has_leases { LOCAL_MAX } else { READ_MAX };
            self.expect_within(&label("read_many"), limit, client.read_many(queries())).await;
            assert_eq!(world.client_entries(), entries, "{} logs an entry", label("read_many"));

            let transaction = client.transact(async |tx| {
                tx.read_many(queries()).await?;
                commands().for_each(|(key, command)| tx.write(key, command));
                Ok(())
            });
            let reads = if self.has_leases { 0.0 } else { 1.0 };
            self.expect_within(&label("transact"), WRITE_MAX + reads, transaction).await;
            world.sleep(SETTLE_TIME).await;
        }
    }

    async fn watchers(&self) {
        for (watcher, writer) in (0..NODES).flat_map(|node| (0..NODES).map(move |it| (node, it))) {
            let key = key(self.world.random(KEYS as u64) as usize);
            let mut watch = self.world.client_of(watcher).watch(&key, Get);
            self.expect("the first reply to a watcher", watch.next()).await;
            let next = self.world.spawn(async move { watch.next().await });
            self.world.sleep(SETTLE_TIME).await;
            let value = put(self.world.now().as_micros() as u64);
            self.expect("a watched write", self.world.client_of(writer).write(&key, value)).await;
            self.expect_within("the reply to a watcher", WATCH_MAX, next).await;
        }
    }

    /// Has each of `clients` repeat a request until `until` ends. Returns how many have ended.
    async fn beside<F: Future<Output = ()> + 'static>(
        &self,
        clients: usize,
        request: impl Fn(Self, Client<KeyValue>, usize) -> F + Clone + 'static,
        until: impl Future<Output = ()>,
    ) -> usize {
        let (is_running, count) = (Rc::new(Cell::new(true)), Rc::new(Cell::new(0)));
        let start = |index| {
            let (test, request) = (self.clone(), request.clone());
            let (is_running, count) = (Rc::clone(&is_running), Rc::clone(&count));
            self.world.spawn(async move {
                test.world.sleep(ROUND_TRIP * index as u32 / 3).await;
                while is_running.get() {
                    request(test.clone(), test.world.client_of(index % NODES), index).await;
                    count.set(count.get() + usize::from(is_running.get()));
                }
            })
        };
        let tasks = Vec::from_iter((0..clients).map(start));
        until.await;
        is_running.set(false);
        for task in tasks {
            task.await;
        }
        self.world.sleep(SETTLE_TIME).await;
        count.get()
    }

    /// Increments keys, after scanning the keys before `scan_end`. It runs at most twice.
    async fn increment(client: &Client<KeyValue>, keys: &[String], scan_end: usize) -> Outcome {
        let runs = Cell::new(0);
        let transaction = client.transact(async |tx| {
            runs.set(runs.get() + 1);
            assert!(runs.get() <= 2, "a closure on {keys:?} runs a third time");
            tx.scan(KeyRange::from(..format!("{scan_end:02}")), Get, 100).await?;
            for key in keys {
                tx.write(key, put(read_number(&tx, key).await? + 1));
            }
            Ok(())
        });
        transaction.await
    }

    async fn mix_on_hot_keys(&self) {
        let request = async |test: Self, client: Client<KeyValue>, _| {
            let keys = [(); 2].map(|()| key(test.world.random(3) as usize));
            let kind = test.world.random(6);
            let send = async {
                match kind {
                    0 => client.write(&keys[0], put(0)).await.map(drop),
                    1 => client.get(&keys[0]).await.map(drop),
                    2 => client.write_many(keys.iter().map(|key| (key, put(0)))).await.map(drop),
                    3 => client.read_many(keys.iter().map(|key| (key, Get))).await.map(drop),
                    4 => Self::increment(&client, &keys, 0).await,
                    _ => Self::increment(&client, &keys[..1], 3).await,
                }
            };
            let label = format!("a request of kind {kind} on hot keys");
            test.expect_within(&label, TURN_MAX * HOT_CLIENTS as f64, send).await;
            // Local reads take no time.
            test.world.sleep(ROUND_TRIP / 10).await;
        };
        self.beside(HOT_CLIENTS, request, self.world.sleep(HOT_TIME)).await;
    }

    /// Requests that all write one key, or all check one, do not wait for each other.
    async fn one_hot_key(&self) {
        let shared = key(self.world.random(KEYS as u64) as usize);
        let (written, checked) = (shared.clone(), shared);
        let write = move |test: Self, client: Client<KeyValue>, index| {
            let commands = [(format!("{}/own", key(index)), put(0)), (written.clone(), put(0))];
            async move {
                test.expect("a write of the hot key", client.write_many(commands)).await;
            }
        };
        let check = move |test: Self, client, index| {
            let key = checked.clone();
            async move { test.check_and_write(client, &key, index).await }
        };
        let time = HOT_TIME / 2;
        for (label, count) in [
            ("write", self.beside(HOT_CLIENTS, write, self.world.sleep(time)).await),
            ("check", self.beside(HOT_CLIENTS, check, self.world.sleep(time)).await),
        ] {
            let each = time.div_duration_f64(ROUND_TRIP) * HOT_CLIENTS as f64 / count as f64;
            self.world
                .note(format_args!("requests that {label} one key take {each:.2} round trips"));
            assert!(
                each <= 2.0 * WRITE_MAX,
                "requests that {label} one key take {each} round trips"
            );
        }
    }

    async fn check_and_write(&self, client: Client<KeyValue>, checked: &str, index: usize) {
        let transaction = client.transact(async |tx| {
            tx.write(format!("{}/own", key(index)), put(read_number(&tx, checked).await?));
            Ok(())
        });
        self.expect("a check of a shared key", transaction).await;
    }

    async fn writer_among_readers(&self) {
        let read = async |test: Self, client, index| {
            test.check_and_write(client, &key(0), 1 + index).await;
        };
        let write = async {
            self.world.sleep(10 * ROUND_TRIP).await;
            let write = self.world.client().write(key(0), put(7));
            self.expect_within("a write among shared locks", TURN_MAX, write).await;
        };
        self.beside(HOT_CLIENTS, read, write).await;
    }

    /// A closure keeps its locks for longer than a waiter allows a silent holder.
    async fn slow_holder(&self) {
        let (client, runs) = (self.world.client(), Cell::new(0));
        let transaction = client.transact(async |tx| {
            runs.set(runs.get() + 1);
            assert!(runs.get() <= 2, "a slow closure has lost its locks");
            tx.write(key(1), put(read_number(&tx, &key(0)).await?));
            let change = self.world.client().write(key(0), put(100 + runs.get()));
            match runs.get() {
                1 => drop(change.await),
                _ => future::or(async { drop(change.await) }, self.world.sleep(HOT_TIME)).await,
            }
            Ok(())
        });
        self.expect("a slow closure", transaction).await;
    }

    /// A request begins while its node's clock is ahead, which makes it seem younger than those of
    /// the next seconds.
    async fn corrected_clock(&self) {
        const CLIENTS: usize = 6;
        fn commands() -> [(String, Command); 2] {
            [0, 1].map(|number| (key(number), put(0)))
        }
        let write = async |test: Self, client: Client<KeyValue>, _| {
            test.expect("a contended write", client.write_many(commands())).await;
        };
        let late = async {
            self.world.sleep(10 * ROUND_TRIP).await;
            self.world.set_clock_ahead(0, Duration::from_secs(4));
            let request = self.world.client_of(0).write_many(commands());
            self.world.sleep(ROUND_TRIP).await;
            self.world.set_clock_ahead(0, Duration::ZERO);
            let limit = TURN_MAX * CLIENTS as f64;
            self.expect_within("a write from a wrong clock", limit, request).await;
        };
        self.beside(CLIENTS, write, late).await;
    }

    async fn wide_write_on_slow_links(&self) {
        const SLOWNESS: u32 = 10;
        self.world.set_round_trip(SLOWNESS * ROUND_TRIP);
        let read = async |test: Self, client: Client<KeyValue>, _| {
            test.expect("a read of a locked key", client.get(key(0))).await;
            test.world.sleep(ROUND_TRIP).await;
        };
        let write = async {
            let write = self.world.client().write_many((0..KEYS).map(|it| (key(it), put(0))));
            // The earlier requests have made ranges split, so the router may be redirected.
            let limit = (WRITE_MAX + REDIRECT) * f64::from(SLOWNESS);
            self.expect_within("a wide write on slow links", limit, write).await;
        };
        self.beside(1, read, write).await;
        self.world.set_round_trip(Duration::ZERO);
    }
}
