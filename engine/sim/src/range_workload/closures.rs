//! The `--ranges --closures` workload: transactions that read and scan, and snapshots.
//!
//! Each *slot* is a run of adjacent keys, whose first is large so that ranges split. Writes move on
//! to later keys of each slot as time passes, so scans keep meeting new keys. A scan counts as a
//! read of every key that it has covered, which makes a phantom or a write skew a cycle.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;
use linearizability::list_append::{self, Element, History, Key, Outcome};
use ranges::{Client, Error, Failure, KeyRange, RequestId, Snapshot, Transaction};
use serde::{Deserialize, Serialize};

use super::lists::{Command, LOADED, List, Lists};
use super::noise::Noise;
use crate::{Options, ScenarioReport, Simulation, World};

const SLOTS: Key = 8;
const KEYS_PER_SLOT: Key = 12;
const KEYS: Key = SLOTS * KEYS_PER_SLOT;
/// Half of all requests use this slot, so that routers commit there.
const HOT_SLOT: Key = 2;
/// Writes move on to the next key of each slot after this many elements.
const ELEMENTS_PER_KEY: Element = 35;
const BURSTS: u64 = 30;
const BURST_MAX: u64 = 6;
const PAUSE_MS_MAX: u64 = 600;
const SNAPSHOT_LIFE: Duration = Duration::from_secs(20);

/// A call of a closure.
#[derive(Clone, Debug)]
enum Call {
    Read(Key),
    Scan { keys: Range<Key>, limit: usize, is_reverse: bool },
    Write(Key, Command),
}

/// What a transaction has seen and done, in its order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Step {
    Read(Key, List),
    Append(Key, Element),
}

type Steps = Result<Vec<Step>, Error<List>>;

struct Clients {
    world: World<Lists>,
    history: RefCell<History>,
    last_element: Cell<Element>,
}

fn name(key: Key) -> Vec<u8> {
    vec![b'a' + (key / KEYS_PER_SLOT) as u8, (key % KEYS_PER_SLOT) as u8]
}

fn span(keys: &Range<Key>) -> KeyRange {
    (name(keys.start)..name(keys.end)).into()
}

/// Returns a read of each of `keys`, which a scan has covered in this order.
fn reads_of_scan(keys: impl Iterator<Item = Key>, items: Vec<(Vec<u8>, List)>) -> Vec<Step> {
    let mut items = items.into_iter().peekable();
    let read = |key| Step::Read(key, items.next_if(|it| it.0 == name(key)).unwrap_or_default().1);
    let reads = keys.map(read).collect();
    assert_eq!(items.next(), None, "a scan returns a key out of order, or outside its span");
    reads
}

fn in_order(keys: Range<Key>, is_reverse: bool) -> Box<dyn Iterator<Item = Key>> {
    if is_reverse { Box::new(keys.rev()) } else { Box::new(keys) }
}

fn appends(calls: &[Call]) -> Vec<Step> {
    let append = |call: &Call| match call {
        Call::Write(key, Command::Append(it) | Command::AppendIfEven(it)) => {
            Some(Step::Append(*key, *it))
        }
        _ => None,
    };
    calls.iter().filter_map(append).collect()
}

pub(super) fn run(seed: u64, options: Options, is_remote: bool) -> ScenarioReport {
    // Every replica runs the commands that a leader on the first node then logs.
    let is_upgrading = seed % 5 == 4;
    let noise = (!is_upgrading).then(|| Noise::new(seed));
    let simulation = Simulation::new(move || Lists(noise.as_ref().map(Noise::next_release)))
        .upgrading(usize::from(is_upgrading))
        .nodes([3, 3, 5][seed as usize % 3])
        .faults_for(Duration::from_secs(6 + seed % 8))
        .options(options)
        .delaying_requests()
        .placement(|placement| (placement.split_bytes, placement.merge_bytes) = (3500, 500));
    simulation.retention(Duration::from_secs(30)).run(seed, async move |world| {
        if is_remote {
            world.start_remote_clients();
        }
        let (history, last_element) = (RefCell::default(), Cell::new(LOADED));
        let clients = Rc::new(Clients { world: world.clone(), history, last_element });
        clients.load().await;
        let mut tasks = Vec::new();
        for _ in 0..BURSTS {
            for _ in 0..=world.random(BURST_MAX) {
                let clients = Rc::clone(&clients);
                tasks.push(world.spawn(async move { clients.send_any_request().await }));
            }
            clients.sleep_up_to(PAUSE_MS_MAX).await;
        }
        for task in tasks {
            task.await;
        }
        world.heal().await;
        // The last read would otherwise see writes that are not in the history yet.
        while Rc::strong_count(&clients) > 1 {
            clients.sleep_up_to(PAUSE_MS_MAX).await;
        }
        clients.check().await;
    })
}

impl Clients {
    async fn load(&self) {
        let (started, id) = (self.world.now(), self.world.request_id());
        let keys = (0..KEYS).step_by(KEYS_PER_SLOT as usize);
        let commands = || keys.clone().map(|key| (name(key), Command::Load));
        while self.world.client().write_many_with_id(id, commands()).await.is_err() {}
        self.record(started, &Ok(keys.map(|key| Step::Append(key, LOADED)).collect()), &[]);
    }

    async fn check(&self) {
        let (started, queries) = (self.world.now(), (0..KEYS).map(|key| (name(key), ())));
        let lists = self.world.client().read_many(queries).await;
        let lists = lists.unwrap_or_else(|error| panic!("the last read fails: {error}"));
        self.record(started, &Ok((0..).zip(lists).map(|it| Step::Read(it.0, it.1)).collect()), &[]);
        if let Err(anomaly) = self.history.borrow().check() {
            panic!("the history is not strictly serializable: {anomaly}");
        }
    }

    async fn sleep_up_to(&self, ms: u64) {
        self.world.sleep(Duration::from_micros(self.world.random(ms * 1000))).await;
    }

    fn one_in(&self, n: u64) -> bool {
        self.world.random(n) == 0
    }

    /// Some callers have a short timeout.
    fn client(&self) -> Client<Lists> {
        match self.one_in(12) {
            true => self.world.client().with_timeout(Duration::from_millis(self.world.random(40))),
            false => self.world.client(),
        }
    }

    fn draw_key(&self) -> Key {
        let slot = if self.one_in(3) { HOT_SLOT } else { self.world.random(SLOTS) };
        let offset = 1 + self.last_element.get() / ELEMENTS_PER_KEY + self.world.random(2);
        slot * KEYS_PER_SLOT + offset.min(KEYS_PER_SLOT - 1)
    }

    fn draw_write(&self) -> Call {
        let element = self.last_element.get() + 1;
        self.last_element.set(element);
        let command = if self.one_in(8) { Command::AppendIfEven } else { Command::Append };
        Call::Write(self.draw_key(), command(element))
    }

    fn draw_call(&self) -> Call {
        match self.world.random(5) {
            0 | 1 => self.draw_write(),
            2 | 3 => Call::Read(self.draw_key()),
            _ => {
                let first = self.world.random(KEYS);
                let keys = first..KEYS.min(first + 1 + self.world.random(KEYS));
                let limit = [2, 100][self.world.random(2) as usize];
                Call::Scan { keys, limit, is_reverse: self.one_in(3) }
            }
        }
    }

    /// Records the result of a request. It has appended the elements of `calls`, if any.
    fn record(&self, started: Duration, result: &Steps, calls: &[Call]) {
        self.world.note(format_args!("{calls:?} since {started:?} returns {result:?}"));
        let (outcome, steps) = match result {
            Ok(steps) => (Outcome::Ok { ended: self.world.now().as_nanos() as u64 }, steps.clone()),
            Err(error) if error.may_have_been_applied() => (Outcome::Unknown, appends(calls)),
            Err(_) => (Outcome::Failed, appends(calls)),
        };
        if let Err(Error::Failed(failure)) = result {
            self.note_failure(failure);
        }
        let mut transaction = list_append::Transaction::new(started.as_nanos() as u64, outcome);
        for step in steps {
            transaction = match step {
                Step::Read(key, list) => transaction.read(key, list),
                Step::Append(key, element) => transaction.append(key, element),
            };
        }
        self.history.borrow_mut().record(transaction);
    }

    fn note_failure(&self, failure: &Failure) {
        self.world.count(match failure {
            Failure::Uncertain => "uncertain",
            Failure::Unavailable(_) | Failure::Stopped => "unavailable",
            Failure::SnapshotExpired(_) => "expired snapshots",
            Failure::Expired => "expired IDs",
            _ => panic!("a request fails: {failure}"),
        });
    }

    async fn send_any_request(self: &Rc<Self>) {
        self.sleep_up_to([1, 30][self.world.random(2) as usize]).await;
        match self.world.random(13) {
            0..=4 => self.transact().await,
            5 | 6 => self.transact_with_id().await,
            7..=9 => self.write_many().await,
            10 => self.read_many().await,
            11 => _ = future::zip(self.read_snapshot(), self.write_for_a_while()).await,
            _ if self.one_in(4) => self.scan_beside_a_merge().await,
            _ if self.one_in(2) => self.write_when_ready().await,
            _ => self.read_many().await,
        }
    }

    /// Runs the calls of a closure, with pauses between them.
    async fn run_calls(&self, tx: &Transaction<Lists>, calls: &[Call]) -> Steps {
        let mut steps = Vec::new();
        for call in calls {
            if self.one_in(3) {
                self.sleep_up_to(if self.one_in(20) { 2000 } else { 20 }).await;
            }
            match call.clone() {
                Call::Read(key) => steps.push(Step::Read(key, tx.read(name(key), ()).await?)),
                Call::Write(key, command) => {
                    tx.write(name(key), command);
                    steps.extend(appends(std::slice::from_ref(call)));
                }
                Call::Scan { keys, limit, is_reverse } => {
                    let page = match is_reverse {
                        true => tx.scan_reverse(span(&keys), (), limit).await?,
                        false => tx.scan(span(&keys), (), limit).await?,
                    };
                    assert!(page.items.len() == limit || page.rest.is_none(), "{limit}: {page:?}");
                    let is_left = |key: &Key, rest: &KeyRange| {
                        *rest.start() <= name(*key) && rest.end().is_none_or(|it| *it > name(*key))
                    };
                    let is_covered = |key: &Key| page.rest.iter().all(|it| !is_left(key, it));
                    let covered = in_order(keys, is_reverse).filter(is_covered);
                    steps.extend(reads_of_scan(covered, page.items));
                }
            }
        }
        Ok(steps)
    }

    /// A closure that ends with an error has still read at one instant.
    async fn transact(&self) {
        let (started, fails) = (self.world.now(), self.one_in(5));
        let calls = Vec::from_iter((0..2 + self.world.random(4)).map(|_| self.draw_call()));
        let (runs, last_steps) = (Cell::new(0), Cell::new(Vec::new()));
        let transaction = self.client().transact(async |tx| {
            runs.set(runs.get() + 1);
            last_steps.take();
            let steps = self.run_calls(&tx, &calls).await?;
            last_steps.set(steps.clone());
            if fails { Err(Error::rejected(List::new())) } else { Ok(steps) }
        });
        let cancel = async {
            self.sleep_up_to(60).await;
            Err(Failure::Uncertain.into())
        };
        let result = match self.one_in(15) {
            true => future::or(transaction, cancel).await,
            false => transaction.await,
        };
        self.world.count(match &result {
            Ok(_) if runs.get() > 1 => "closures run again",
            Ok(_) => "closures",
            Err(Error::Rejected { .. }) => "rejected closures",
            Err(_) => "failed closures",
        });
        self.record(started, &result, &calls);
        if matches!(result, Err(Error::Rejected { .. })) {
            let own = appends(&calls);
            let read = |step| match step {
                Step::Read(key, mut list) => {
                    list.retain(|element| !own.contains(&Step::Append(key, *element)));
                    Some(Step::Read(key, list))
                }
                Step::Append(..) => None,
            };
            self.record(
                started,
                &Ok(last_steps.take().into_iter().filter_map(read).collect()),
                &[],
            );
        }
    }

    /// A closure holds all keys while a range merges. A write must not get past its scan.
    async fn scan_beside_a_merge(self: &Rc<Self>) {
        let scan = Call::Scan { keys: 0..KEYS, limit: 100, is_reverse: false };
        let (calls, started, runs) = ([scan, self.draw_write()], self.world.now(), Cell::new(0));
        let Call::Write(own_key, _) = calls[1] else { unreachable!("it is a write") };
        let transaction = self.world.client().transact(async |tx| {
            let steps = self.run_calls(&tx, &calls).await?;
            if runs.replace(runs.get() + 1) == 0 {
                self.write_many().await;
                return Ok(steps);
            }
            if self.world.has_faults() {
                self.world.merge_any_range();
            }
            for _ in 0..3 {
                let clients = Rc::clone(self);
                self.world.spawn(async move {
                    clients.sleep_up_to(60).await;
                    clients.send_writes(vec![clients.draw_write()]).await;
                    clients.read_keys([own_key]).await;
                });
            }
            self.sleep_up_to(300).await;
            Ok(steps)
        });
        self.record(started, &transaction.await, &calls);
    }

    /// Some of these commit between the pins of a snapshot.
    async fn write_for_a_while(&self) {
        for _ in 0..4 {
            self.write_many().await;
        }
    }

    async fn transact_with_id(&self) {
        let calls = Vec::from_iter((0..2 + self.world.random(3)).map(|_| self.draw_call()));
        let send = async |id| {
            self.client().transact_with_id(id, async |tx| self.run_calls(&tx, &calls).await).await
        };
        self.send_thrice(&calls, send).await;
    }

    async fn write_many(&self) {
        let calls = Vec::from_iter((0..2 + self.world.random(3)).map(|_| self.draw_write()));
        self.send_writes(calls).await;
    }

    async fn send_writes(&self, calls: Vec<Call>) {
        let command = |call: &Call| match call {
            Call::Write(key, command) => (name(*key), *command),
            _ => unreachable!("all calls are writes"),
        };
        let steps = |lists: Vec<List>| {
            let with_read = |(append, list)| match append {
                Step::Append(key, _) => [append, Step::Read(key, list)],
                Step::Read(..) => unreachable!("all steps are appends"),
            };
            appends(&calls).into_iter().zip(lists).flat_map(with_read).collect()
        };
        let commands = || calls.iter().map(command);
        if self.one_in(3) {
            let send = async |id| self.client().write_many_with_id(id, commands()).await.map(steps);
            return self.send_thrice(&calls, send).await;
        }
        let started = self.world.now();
        self.record(started, &self.client().write_many(commands()).await.map(steps), &calls);
    }

    /// Sends a request to two nodes at about the same time, and later to a third.
    async fn send_thrice(&self, calls: &[Call], send: impl AsyncFn(RequestId) -> Steps) {
        let (started, id) = (self.world.now(), self.world.request_id());
        let send_within = async |ms| {
            self.sleep_up_to(ms).await;
            send(id).await
        };
        let (first, second) = future::zip(send_within(0), send_within(20)).await;
        let mut results = [first, second, send_within(1500).await];
        // A verdict counts, or else a failure that may have been applied.
        results.sort_by_key(|result| match result {
            Err(Error::Failed(failure)) => 1 + u8::from(!failure.may_have_been_applied()),
            _ => 0,
        });
        for other in results[1..].iter().filter(|it| !matches!(it, Err(Error::Failed(_)))) {
            self.world.count("repeated IDs");
            assert_eq!(*other, results[0], "request {id} with {calls:?} has two results");
        }
        self.record(started, &results[0], calls);
    }

    /// It waits until another write has made the length of its list even.
    async fn write_when_ready(&self) {
        let Call::Write(key, Command::Append(element) | Command::AppendIfEven(element)) =
            self.draw_write()
        else {
            unreachable!("it is an append");
        };
        let (command, started) = (Command::AppendIfEven(element), self.world.now());
        let limit = Duration::from_millis(self.world.random(1000));
        let list = self.client().write_when_ready(name(key), command, limit).await;
        let steps = list.map(|list| vec![Step::Append(key, element), Step::Read(key, list)]);
        self.record(started, &steps, &[Call::Write(key, command)]);
    }

    async fn read_many(&self) {
        self.read_keys([(); 6].map(|()| self.draw_key())).await;
    }

    async fn read_keys<const N: usize>(&self, keys: [Key; N]) {
        let started = self.world.now();
        let lists = self.client().read_many(keys.map(|key| (name(key), ()))).await;
        let read = |(key, list)| Step::Read(key, list);
        self.record(started, &lists.map(|it| keys.into_iter().zip(it).map(read).collect()), &[]);
    }

    /// The reads of a snapshot count as one, during the call that has taken it.
    async fn read_snapshot(&self) {
        let (started, mut steps) = (self.world.now(), Vec::new());
        let snapshot = self.client().snapshot(SNAPSHOT_LIFE).await;
        let outcome = Outcome::Ok { ended: self.world.now().as_nanos() as u64 };
        let read = async { self.read_all(&snapshot?, &mut steps).await };
        match read.await {
            Ok(()) => self.world.count("snapshots"),
            Err(Error::Failed(failure)) => self.note_failure(&failure),
            Err(error) => panic!("a snapshot fails: {error}"),
        }
        self.world.note(format_args!("a snapshot since {started:?} has {steps:?}"));
        let mut transaction = list_append::Transaction::new(started.as_nanos() as u64, outcome);
        for step in steps {
            let Step::Read(key, list) = step else { unreachable!("a snapshot only reads") };
            transaction = transaction.read(key, list);
        }
        self.history.borrow_mut().record(transaction.labelled("a snapshot"));
    }

    async fn read_all(
        &self,
        snapshot: &Snapshot<Lists>,
        steps: &mut Vec<Step>,
    ) -> Result<(), Error<List>> {
        let keys = [(); 3].map(|()| self.draw_key());
        let lists = snapshot.read_many(keys.map(|key| (name(key), ()))).await?;
        steps.extend(keys.into_iter().zip(lists).map(|(key, list)| Step::Read(key, list)));
        // Ranges split and merge meanwhile.
        self.sleep_up_to(3000).await;
        let (scan, is_reverse) = (snapshot.scan_all(.., ()), self.one_in(2));
        let (mut scan, mut items) = (if is_reverse { scan.reverse() } else { scan }, Vec::new());
        while let Some(item) = scan.next().await {
            items.push(item?);
        }
        steps.extend(reads_of_scan(in_order(0..KEYS, is_reverse), items));
        Ok(())
    }
}
