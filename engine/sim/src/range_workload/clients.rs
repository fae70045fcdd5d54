//! The clients of the `--ranges` workload.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;
use linearizability::list_append::{Element, Key};
use ranges::{Client, Error, Failure, KeyRange, Pending, RequestId, ScanError};

use super::history::{Commands, DELETED, HOT_INTERVAL, History, KEYS, WriteResult, is_cold};
use super::lists::{Command, LOADED, List, Lists};
use crate::{Task, World};

/// The longest pause between two bursts, and the most requests that begin in one.
const PAUSE_MS_MAX: u64 = 700;
const BURST_MAX: u64 = 5;
/// The lists must stay small enough for their ranges to merge.
const ELEMENTS_MAX: Element = 400;
const PROBE_WRITES: usize = 4;
const CLOCK_SKEW: Duration = Duration::from_secs(10);

/// A write with an ID that was applied or rejected.
#[derive(Clone)]
pub(super) struct Decided {
    id: RequestId,
    commands: Commands,
    result: WriteResult,
}

pub(super) struct Clients {
    world: World<Lists>,
    retention: Duration,
    has_leases: bool,
    history: RefCell<History>,
    decided: RefCell<Vec<Decided>>,
    last_element: Cell<Element>,
    is_running: Cell<bool>,
    tasks: RefCell<Vec<Task<()>>>,
}

/// Returns the bytes of a key. Some keys are prefixes of others, and some have a zero byte.
fn name(key: Key) -> Vec<u8> {
    let suffix: &[u8] = [&[][..], &[0], &[0, 0], &[u8::MAX]][key as usize % 4];
    [&[b'a' + (key / 4) as u8], suffix].concat()
}

fn named(commands: &Commands) -> impl Iterator<Item = (Vec<u8>, Command)> {
    commands.iter().map(|(key, command)| (name(*key), *command))
}

fn is_decided(result: &WriteResult) -> bool {
    !matches!(result, Err(Error::Failed(_)))
}

impl Clients {
    pub(super) fn new(world: World<Lists>, retention: Duration, has_leases: bool) -> Rc<Self> {
        let (history, decided, is_running, tasks) = Default::default();
        let last_element = Cell::new(DELETED);
        Rc::new(Self {
            world,
            retention,
            has_leases,
            history,
            decided,
            last_element,
            is_running,
            tasks,
        })
    }

    pub(super) fn start(self: &Rc<Self>) {
        self.is_running.set(true);
        self.spawn(async |this| {
            while this.is_running.get() {
                // Most bugs need a fault, and requests are the main cost of a run.
                if this.world.has_faults() || this.one_in(4) {
                    this.send_burst();
                }
                this.sleep_up_to(PAUSE_MS_MAX).await;
            }
        });
    }

    /// Sends several requests at once, so that they contend for keys and share batches.
    pub(super) fn send_burst(self: &Rc<Self>) {
        for _ in 0..=self.world.random(BURST_MAX) {
            self.spawn(async |this| this.send_any_request().await);
        }
    }

    /// Returns when all requests have ended.
    pub(super) async fn stop(&self) {
        self.is_running.set(false);
        for task in self.tasks.take() {
            task.await;
        }
    }

    fn spawn<F: Future<Output = ()> + 'static>(self: &Rc<Self>, task: impl FnOnce(Rc<Self>) -> F) {
        self.tasks.borrow_mut().push(self.world.spawn(task(Rc::clone(self))));
    }

    async fn sleep_up_to(&self, ms: u64) {
        self.world.sleep(Duration::from_micros(self.world.random(ms * 1000))).await;
    }

    fn one_in(&self, n: u64) -> bool {
        self.world.random(n) == 0
    }

    /// Whether the first request ID may be older than the retention, by clocks that differ.
    fn may_expire(&self) -> bool {
        self.world.now() + CLOCK_SKEW > self.retention
    }

    fn hot_key(&self) -> Key {
        self.world.random(KEYS / HOT_INTERVAL) * HOT_INTERVAL
    }

    /// Sends a request to any node. Some callers have a short timeout, or drop their request.
    async fn send<T>(
        &self,
        request: impl FnOnce(Client<Lists>) -> Pending<T, List>,
    ) -> Result<T, Error<List>> {
        let (client, world) = (self.world.client(), &self.world);
        let cancel = async {
            self.sleep_up_to(20).await;
            world.count("cancelled");
            Err(Failure::Uncertain.into())
        };
        let result = match world.random(12) {
            0 => request(client.with_timeout(Duration::from_millis(world.random(30)))).await,
            1 => future::or(request(client), cancel).await,
            _ => request(client).await,
        };
        if let Err(Error::Failed(failure)) = &result {
            world.count(match failure {
                Failure::Uncertain => "uncertain",
                Failure::Unavailable(_) | Failure::Stopped => "unavailable",
                Failure::Expired if self.may_expire() => "expired IDs",
                _ => panic!("a request fails: {failure}"),
            });
        }
        result
    }

    async fn send_any_request(&self) {
        if self.one_in(2) {
            self.sleep_up_to(20).await;
        }
        let has_room = self.last_element.get() < ELEMENTS_MAX;
        match self.world.random(10) {
            0 if has_room && self.has_leases => self.probe_leases().await,
            0..=3 if has_room => self.write().await,
            4 | 5 if has_room => self.write_with_id().await,
            6 => self.repeat_old_write().await,
            7 if self.one_in(2) => self.scan().await,
            7 => self.scan_all().await,
            _ => self.read((0..=self.world.random(3)).map(|_| self.hot_key()).collect()).await,
        }
    }

    async fn read(&self, keys: Vec<Key>) {
        let (started, queries) = (self.world.now(), keys.iter().map(|key| (name(*key), ())));
        if let Ok(lists) = self.send(|client| client.read_many(queries)).await {
            self.world.count(if keys.len() > 1 { "multi-key reads" } else { "reads" });
            assert_eq!(lists.len(), keys.len(), "a read has one reply per key");
            self.record_read("a read", started, keys.into_iter().zip(lists).collect());
        }
    }

    fn record_read(&self, label: &str, started: Duration, lists: Vec<(Key, List)>) {
        self.world.note(format_args!("{label} since {started:?} returns {lists:?}"));
        self.history.borrow_mut().read(label, started..self.world.now(), lists);
    }

    /// Each key that a scan has passed counts as a read of its own, also if it was not returned.
    async fn scan(&self) {
        let (started, first) = (self.world.now(), self.world.random(KEYS));
        let (keys, limit) = (first..KEYS.min(first + 12), 1 + self.world.random(12) as usize);
        let range = KeyRange::from(name(keys.start)..name(keys.end));
        let Ok(page) = self.send(|client| client.scan(range, (), limit)).await else { return };
        self.world.count("scans");
        let is_full = page.items.len() == limit;
        assert!(is_full || page.items.len() < limit && page.rest.is_none(), "{limit}: {page:?}");
        assert!(page.items.is_sorted_by(|a, b| a.0 < b.0), "a scan is out of order: {page:?}");
        assert!(page.items.iter().all(|it| !it.1.is_empty()), "a scan has a missing key: {page:?}");
        let mut items = BTreeMap::from_iter(page.items);
        for key in keys.filter(|key| page.rest.as_ref().is_none_or(|it| *it.start() > name(*key))) {
            let list = items.remove(&name(key)).unwrap_or_default();
            self.record_read("a scan", started, vec![(key, list)]);
        }
        assert!(items.is_empty(), "a scan returns keys outside its range: {items:?}");
    }

    /// Like [`Clients::scan`], in either order. The keys before an error count too.
    async fn scan_all(&self) {
        let (started, first) = (self.world.now(), self.world.random(KEYS));
        let (keys, is_reverse) = (first..KEYS.min(first + 12), self.one_in(2));
        let scan = self.world.client().scan_all(name(keys.start)..name(keys.end), ());
        let (mut scan, mut keys) = (scan, Vec::from_iter(keys));
        match is_reverse {
            true => scan = scan.reverse(),
            false => keys.reverse(),
        }
        while !keys.is_empty() {
            let item = match scan.next().await.transpose().map_err(ScanError::into_error) {
                Ok(item) => item,
                Err(Error::Failed(Failure::Unavailable(_) | Failure::Stopped)) => return,
                Err(error) => panic!("a scan fails: {error}"),
            };
            let is_next = |key: &mut Key| item.as_ref().is_some_and(|it| it.0 == name(*key));
            while let Some(absent) = keys.pop_if(|key| !is_next(key)) {
                self.record_read("a streamed scan", started, vec![(absent, List::default())]);
            }
            if let Some((found, list)) = item {
                let Some(key) = keys.pop() else { panic!("a scan is out of order at {found:?}") };
                assert!(!list.is_empty(), "a scan has the missing key {found:?}");
                self.record_read("a streamed scan", started, vec![(key, list)]);
            }
        }
        self.world.count(if is_reverse { "reverse scans" } else { "streamed scans" });
    }

    fn draw_commands(&self) -> Commands {
        let command = |_| {
            let element = self.last_element.get() + 1;
            self.last_element.set(element);
            let command = if self.one_in(5) { Command::AppendIfEven } else { Command::Append };
            (self.hot_key(), command(element))
        };
        (0..=self.world.random(3)).map(command).collect()
    }

    fn record_write(&self, time: Range<Duration>, commands: &Commands, result: &WriteResult) {
        self.world.note(format_args!("{commands:?} in {time:?} returns {result:?}"));
        self.history.borrow_mut().write(time, commands, result);
        match result {
            Ok(lists) if lists.len() > 1 => self.world.count("multi-key writes"),
            Ok(_) => self.world.count("writes"),
            Err(Error::Rejected { .. }) => self.world.count("rejected writes"),
            Err(_) => {}
        }
    }

    async fn write(&self) {
        let (started, commands) = (self.world.now(), self.draw_commands());
        let result = self.send(|client| client.write_many(named(&commands))).await;
        self.record_write(started..self.world.now(), &commands, &result);
        // The locks of a write outlast its reply.
        if self.one_in(3) {
            self.world.sleep(Duration::from_micros(1)).await;
            self.read(vec![commands[0].0]).await;
        }
    }

    /// Appends to one key, and then at once reads it on nodes that have just asked for a lease.
    async fn probe_leases(&self) {
        let (key, readers) = (self.hot_key(), [(); 3].map(|()| self.world.client()));
        let read = async |client: &Client<Lists>| {
            let started = self.world.now();
            if let Ok(list) = client.read(name(key), ()).await {
                self.record_read("a probe", started, vec![(key, list)]);
            }
        };
        let read_on_all =
            || future::zip(read(&readers[0]), future::zip(read(&readers[1]), read(&readers[2])));
        read_on_all().await;
        self.sleep_up_to(50).await;
        for _ in 0..PROBE_WRITES {
            let (started, element) = (self.world.now(), self.last_element.get() + 1);
            self.last_element.set(element);
            let commands = vec![(key, Command::Append(element))];
            let result = self.send(|client| client.write_many(named(&commands))).await;
            self.record_write(started..self.world.now(), &commands, &result);
            self.world.sleep(Duration::from_micros(1)).await;
            read_on_all().await;
        }
    }

    /// Sends a write to two nodes at about the same time, and then to a third.
    async fn write_with_id(&self) {
        let (started, id, commands) =
            (self.world.now(), self.world.request_id(), self.draw_commands());
        let call = async |delay_ms| {
            self.sleep_up_to(delay_ms).await;
            let result = self.send(|it| it.write_many_with_id(id, named(&commands))).await;
            (self.world.now(), result)
        };
        let mut calls = Vec::from(<[_; 2]>::from(future::zip(call(0), call(20)).await));
        if !calls.iter().any(|(_, result)| is_decided(result)) {
            calls.push(call(500).await);
        }
        // The first decided call counts, or else one that may have been applied.
        calls.sort_by_key(|(ended, result)| {
            let is_unknown = result.as_ref().is_err_and(Error::may_have_been_applied);
            (!is_decided(result), !is_unknown, *ended)
        });
        let (ended, result) = calls.remove(0);
        self.record_write(started..ended, &commands, &result);
        if is_decided(&result) {
            let decided = Decided { id, commands, result };
            calls.iter().for_each(|(_, other)| self.check_repetition(&decided, other));
            self.decided.borrow_mut().push(decided);
        }
    }

    async fn repeat_old_write(&self) {
        let choice = self.world.random(self.decided.borrow().len() as u64) as usize;
        let Some(old) = self.decided.borrow().get(choice).cloned() else { return };
        let result = self.send(|it| it.write_many_with_id(old.id, named(&old.commands))).await;
        self.check_repetition(&old, &result);
    }

    fn check_repetition(&self, Decided { id, commands, result }: &Decided, repeated: &WriteResult) {
        if is_decided(repeated) {
            self.world.count("repeated IDs");
            assert_eq!(repeated, result, "request {id} with {commands:?} has two results");
        }
    }

    pub(super) fn writes_with_ids(&self) -> Vec<Decided> {
        self.decided.borrow().clone()
    }

    /// Loads or deletes all cold keys in one request, which is repeated until it has succeeded.
    pub(super) async fn change_cold_keys(&self, command: Command) {
        let commands = Vec::from_iter((0..KEYS).filter(|it| is_cold(*it)).map(|it| (it, command)));
        // This further key rejects every attempt after the first, also one that arrives late.
        let guard = (format!("~{command:?}").into_bytes(), Command::AppendIfEven(0));
        let started = self.world.now();
        let request = |it: Client<Lists>| it.write_many(named(&commands).chain([guard.clone()]));
        while !is_decided(&self.send(request).await) {}
        let list = Vec::from_iter((command == Command::Load).then_some(LOADED));
        self.record_write(started..self.world.now(), &commands, &Ok(vec![list; commands.len()]));
    }

    async fn read_all(&self) -> Vec<List> {
        loop {
            let queries = (0..KEYS).map(|key| (name(key), ()));
            if let Ok(lists) = self.send(|client| client.read_many(queries)).await {
                return lists;
            }
        }
    }

    /// Sends a last write, reads all keys, and checks the history.
    pub(super) async fn check(&self) {
        self.write().await;
        let started = self.world.now();
        self.record_read("the last read", started, (0..).zip(self.read_all().await).collect());
        self.history.borrow().check();
    }

    /// Checks the restored keys as a read of the old cluster, and begins a new history with them.
    /// `decided` are the writes whose IDs the backup must know.
    pub(super) async fn continue_from_backup(&self, time: Range<Duration>, decided: Vec<Decided>) {
        let lists = self.read_all().await;
        let mut old = self.history.replace(History::starting_with(&lists));
        old.read("the backup", time, (0..).zip(lists));
        old.check();
        self.decided.replace(decided);
        self.repeat_old_write().await;
    }
}
