//! The `--ranges --outboxes` workload: the log's time, timers, messages and watchers, through
//! faults and a restore. Its service is in `relays`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ranges::Error;

use super::noise::Noise;
use super::relays::{Command, KEYS, Query, Relays, Reply};
use crate::node::WALL_START_MS;
use crate::{Options, ScenarioReport, Simulation, World};

const BURST_MAX: u64 = 6;
const PAUSE_MS_MAX: u64 = 400;
const TIMER_NAMES: u64 = 5;
const DELAY_MS_MAX: u64 = 4000;
/// Some timers are this far ahead, and fire only because the workload advances the time.
const LONG_DELAY: Duration = Duration::from_secs(600);
/// The nodes' clocks differ by seconds, except for one that jumps by a day.
const CLOCK_ERROR_MS_MAX: u64 = 120_000;
/// A node still puts such a clock into the log.
const TOLERATED_CLOCK_ERROR: Duration = Duration::from_millis(500);
/// After healing: the time for all timers and messages, and then for the watchers.
const DRAIN_TIME: Duration = Duration::from_secs(40);
const WATCH_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

struct Clients {
    world: World<Relays>,
    skipped: Cell<Duration>,
    /// By key: the highest time in a reply, and the number of commands that its watcher has seen.
    times_ms: RefCell<[u64; KEYS as usize]>,
    watched: RefCell<[u64; KEYS as usize]>,
}

pub(super) fn run(seed: u64, options: Options, is_remote: bool) -> ScenarioReport {
    let retention = Duration::from_secs([1, 1, 20][seed as usize % 3]);
    let noise = Noise::new(seed);
    let simulation = Simulation::new(move || Relays(noise.next_release()))
        .nodes([3, 3, 3, 5][seed as usize % 4])
        .options(options)
        .entry_bytes(64 << 10)
        .placement(|placement| (placement.split_bytes, placement.merge_bytes) = (6000, 500));
    simulation.retention(retention).run(seed, async move |world| {
        let clients = Clients::start(&world, Duration::ZERO, is_remote);
        clients.send_bursts(0..20).await;
        let backup = if seed.is_multiple_of(2) { Some(world.backup().await) } else { None };
        clients.send_bursts(20..40).await;
        clients.heal_and_check().await;
        if let Some(backup) = backup {
            world.restore(&backup, [1, 3][world.random(2) as usize]).await;
            let clients = Clients::start(&world, clients.skipped.get(), is_remote);
            clients.send_bursts(0..5).await;
            clients.heal_and_check().await;
        }
    })
}

impl Clients {
    fn start(world: &World<Relays>, skipped: Duration, is_remote: bool) -> Rc<Self> {
        if is_remote {
            world.start_remote_clients();
        }
        let (times_ms, watched) = Default::default();
        let clients =
            Rc::new(Self { world: world.clone(), skipped: skipped.into(), times_ms, watched });
        for key in 0..KEYS {
            let clients = Rc::clone(&clients);
            world.spawn(async move { clients.watch(key).await });
        }
        clients
    }

    /// Moves to another node after a failure.
    async fn watch(&self, key: u8) {
        loop {
            let mut watch = self.world.client().watch([key], Query::State);
            while let Ok(Reply { commands, .. }) = watch.next().await {
                let seen = &mut self.watched.borrow_mut()[usize::from(key)];
                assert!(*seen <= commands, "the watcher of key {key} gets an older reply");
                *seen = commands;
                self.world.count("replies to watchers");
            }
            self.world.sleep(POLL_INTERVAL).await;
        }
    }

    /// Later bursts use fewer keys, so that no further write hides a change that a watcher missed.
    async fn send_bursts(self: &Rc<Self>, bursts: std::ops::Range<u8>) {
        for burst in bursts {
            for _ in 0..=self.world.random(BURST_MAX) {
                let clients = Rc::clone(self);
                self.world.spawn(async move { clients.send_any_request(burst).await });
            }
            if self.world.random(30) == 0 {
                self.advance_time();
            }
            self.world.sleep(Duration::from_millis(self.world.random(PAUSE_MS_MAX))).await;
        }
    }

    fn advance_time(&self) {
        self.skipped.set(self.skipped.get() + LONG_DELAY);
        self.world.advance_time(LONG_DELAY);
    }

    fn draw_key(&self, burst: u8) -> u8 {
        let used = KEYS - burst.saturating_sub(20) / 2;
        // Five has no factor in common with the number of keys, so this scatters those in use.
        self.world.random(used.into()) as u8 * 5 % KEYS
    }

    fn draw_command(&self, burst: u8) -> Command {
        let random = |limit| self.world.random(limit);
        let (name, target) = (random(TIMER_NAMES) as u8, self.draw_key(burst));
        match random(12) {
            0 => Command::Cancel { name },
            1 => Command::SendPoison { target },
            2 => Command::Schedule { name, delay_ms: LONG_DELAY.as_millis() as u64, target },
            3..=6 => Command::Schedule { name, delay_ms: random(DELAY_MS_MAX), target },
            _ => Command::Send { target, count: 1 + random(3) as u8, hops: random(4) as u8 / 3 },
        }
    }

    async fn send_any_request(&self, burst: u8) {
        let (client, key) = (self.world.client(), self.draw_key(burst));
        let earlier_ms = self.times_ms.borrow()[usize::from(key)];
        let command = || self.draw_command(burst);
        let reply = match self.world.random(8) {
            0 | 1 => client.read([key], Query::Time).await,
            2 | 3 => {
                let commands = [key, self.draw_key(burst)].map(|key| ([key], command()));
                client.write_many(commands).await.map(|mut replies| replies.remove(0))
            }
            4 => {
                let transaction = client.transact(async |tx| {
                    let reply = tx.read([key], Query::Time).await?;
                    tx.write([self.draw_key(burst)], command());
                    Ok(reply)
                });
                transaction.await
            }
            _ => client.write([key], command()).await,
        };
        let Ok(Reply { time_ms, .. }) = reply else { return };
        assert!(earlier_ms <= time_ms, "the time of key {key} has fallen");
        let true_ms = WALL_START_MS + (self.world.now() + self.skipped.get()).as_millis() as u64;
        assert!(time_ms < true_ms + CLOCK_ERROR_MS_MAX, "a wrong clock has moved the log's time");
        let latest_ms = &mut self.times_ms.borrow_mut()[usize::from(key)];
        *latest_ms = time_ms.max(*latest_ms);
    }

    async fn heal_and_check(&self) {
        self.world.sleep(Duration::from_millis(self.world.random(DELAY_MS_MAX))).await;
        self.world.heal().await;
        // The later writes to all keys would hide a change that a watcher has missed.
        self.drain_and_check_watchers().await;
        self.merge_pending_timers().await;
        self.drain_and_check_watchers().await;
        for _ in 0..4 {
            self.take_gift().await;
        }
    }

    async fn drain_and_check_watchers(&self) {
        let states = self.drain().await;
        let commands = Vec::from_iter(states.iter().map(|state| state.commands));
        let deadline = self.world.now() + WATCH_TIME;
        while self.watched.borrow().iter().zip(&commands).any(|(seen, current)| seen < current) {
            assert!(self.world.now() < deadline, "a watcher stays behind: {:?}", self.watched);
            self.world.sleep(POLL_INTERVAL).await;
        }
    }

    /// Without faults, no new leader reads the timers again. The later ranges get a later time.
    async fn merge_pending_timers(&self) {
        let schedule = |key| ([key], Command::Schedule { name: 0, delay_ms: 1000, target: key });
        // A request can outlast the short retention of some seeds.
        let _ = self.world.client().write_many((0..KEYS).map(schedule)).await;
        self.world.sleep(POLL_INTERVAL).await;
        let touch = |key| ([key], Command::Cancel { name: u8::MAX });
        self.world.set_clock_ahead(0, TOLERATED_CLOCK_ERROR);
        let _ = self.world.client_of(0).write_many((self.draw_key(0)..KEYS).map(touch)).await;
        self.world.set_clock_ahead(0, Duration::ZERO);
        self.world.merge_any_range();
        self.world.sleep(POLL_INTERVAL).await;
        let _ = self.world.client().write_many((0..KEYS).map(touch)).await;
    }

    /// Waits until all timers have fired and all messages have arrived, and returns the keys.
    async fn drain(&self) -> Vec<Reply> {
        let deadline = self.world.now() + DRAIN_TIME;
        loop {
            let client = self.world.client();
            let failed = client.failed_commands(..).await.unwrap_or_default();
            for failed in &failed {
                let is_poison = matches!(failed.command(), Ok(Command::Poison));
                assert!(is_poison, "{:?} has failed: {failed:?}", failed.command());
            }
            let states = client.read_many((0..KEYS).map(|key| ([key], Query::State))).await;
            let states = states.unwrap_or_default();
            if is_drained(&states, failed.len()) {
                failed.iter().for_each(|_| self.world.count("failed commands"));
                return states;
            }
            assert!(self.world.now() < deadline, "timers or messages stay: {states:?}");
            self.advance_time();
            self.world.sleep(POLL_INTERVAL).await;
        }
    }

    /// A command waits for one that is sent at about the same time.
    async fn take_gift(&self) {
        let key = [self.draw_key(0)];
        let take = self.world.client().write_when_ready(key, Command::Take, WATCH_TIME);
        self.world.sleep(Duration::from_micros(self.world.random(20_000))).await;
        let given = self.world.client().write(key, Command::Give).await;
        let is_missed = matches!(take.await, Err(Error::Rejected { .. }));
        assert!(given.is_err() || !is_missed, "a waiting command has missed a change");
    }
}

fn is_drained(states: &[Reply], failed_commands: usize) -> bool {
    let has_arrived = |(sender, state): (u8, &Reply)| {
        let is_received = |(target, count): &(u8, u64)| {
            states[usize::from(*target)].received.contains(&(sender, *count))
        };
        state.timers == 0 && state.sent.iter().all(is_received)
    };
    let poisons: u64 = states.iter().map(|state| state.poisons).sum();
    !states.is_empty() && (0..).zip(states).all(has_arrived) && poisons == failed_commands as u64
}
