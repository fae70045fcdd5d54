//! The service of the `outboxes` workload, and the probe that one of its nodes runs.

use std::collections::VecDeque;
use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use ranges::{Client, Node, Pending, Rows, Service};
use serde::{Deserialize, Serialize};

use super::server::{PendingReply, encode, reply};
use crate::load::{Reply, Request, decode_request, key};

const WATCHERS: u64 = 10_000;
/// The writes in flight while timers are loaded, and while a rate is measured.
const LOAD_WINDOW: usize = 4096;
const RATE_WINDOW: usize = 256;
const SAMPLES: u64 = 40;
/// A cluster is idle once it has applied no entry for this long, and is then observed as long.
const IDLE_TIME: Duration = Duration::from_secs(6);
const TIMEOUT: Duration = Duration::from_secs(240);
const DAY: Duration = Duration::from_secs(86_400);
/// These keys sort after all others.
const HOT_KEY: &[u8] = b"~hot";
const PROBED_KEY: &[u8] = b"~probed";

pub(super) type Result<T = ()> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Each key has a count, with which commands and the query reply.
pub(super) struct Reminders;

#[derive(Deserialize, Serialize)]
pub(super) enum Command {
    Add,
    AddAt(SystemTime),
    /// Sends an `Add` to the hot key.
    Forward,
}

impl Service for Reminders {
    type Command = Command;
    type Query = ();
    type Reply = u64;
    type Error = ();

    fn apply(
        &self,
        key: &[u8],
        command: Command,
        rows: &mut Rows<'_>,
    ) -> std::result::Result<u64, ()> {
        match command {
            Command::Add => rows.store("", &(self.read(key, (), rows)? + 1)),
            Command::AddAt(time) => rows.schedule("", time, &Command::Add),
            Command::Forward => rows.send(HOT_KEY, &Command::Add),
        }
        Ok(0)
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> std::result::Result<u64, ()> {
        Ok(rows.load("").unwrap_or(0))
    }

    fn is_quick((): &()) -> bool {
        true
    }
}

/// Runs the `GET` with which the harness waits for a new cluster.
pub(super) fn submit(client: &Client<Reminders>, command: Reply) -> Option<PendingReply> {
    let Request::Get { key } = decode_request(command)? else { return None };
    Some(reply(client.read(key, ()), |_| encode([])))
}

/// The results of one probe.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Findings {
    pub(super) idle_entries: u64,
    /// The longest times until a watcher hears of a due timer, and of an acknowledged write.
    pub(super) timer_delay: Duration,
    pub(super) watch_delay: Duration,
    /// While all timers are due at once.
    pub(super) timers_per_second: f64,
    pub(super) longest_write: Duration,
    /// To the hot key.
    pub(super) writes_per_second: f64,
    pub(super) messages_per_second: f64,
}

/// Measures each rate for `time`.
pub(super) fn probe(node: &Node<Reminders>, timers: u64, time: Duration) -> Result<Findings> {
    let client = node.client();
    for at in [&key(timers / 2)[..], HOT_KEY] {
        node.admin().split_at(at)?;
    }
    let writes_per_second = rate(&client, time, |_| client.write(HOT_KEY, Command::Add))?;
    let forward = |number| client.write(key(number % timers), Command::Forward);
    let messages_per_second = rate(&client, time, forward)?;

    let schedule = |at| {
        let started = Instant::now();
        let writes = (0..timers).map(|number| client.write(key(number), Command::AddAt(at)));
        pipeline(writes, LOAD_WINDOW).map(|_| started.elapsed())
    };
    let load_time = schedule(SystemTime::now() + DAY)?;
    let (idle_entries, timer_delay, watch_delay) = beside_watchers(&client, timers, || {
        Ok((idle_entries(node)?, timer_delay(&client)?, watch_delay(&client)?))
    })?;

    let due = SystemTime::now() + 2 * load_time + Duration::from_secs(2);
    schedule(due)?;
    thread::sleep(due.duration_since(SystemTime::now()).map_err(|_| "the load took too long")?);
    let (time, longest_write) = drain(node, timers)?;
    let timers_per_second = timers as f64 / time.as_secs_f64();
    Ok(Findings {
        idle_entries,
        timer_delay,
        watch_delay,
        timers_per_second,
        longest_write,
        writes_per_second,
        messages_per_second,
    })
}

/// Keeps `window` writes in flight, and returns their number.
fn pipeline(writes: impl Iterator<Item = Pending<u64, ()>>, window: usize) -> Result<u64> {
    let (mut in_flight, mut count) = (VecDeque::new(), 0);
    for write in writes {
        in_flight.push_back(write);
        count += 1;
        if in_flight.len() == window {
            in_flight.pop_front().map(Pending::wait).transpose()?;
        }
    }
    in_flight.into_iter().try_for_each(|write| write.wait().map(drop))?;
    Ok(count)
}

/// Returns how many of these writes reach the hot key per second, until the last has.
fn rate(
    client: &Client<Reminders>,
    time: Duration,
    write: impl Fn(u64) -> Pending<u64, ()>,
) -> Result<f64> {
    let (before, started) = (client.read(HOT_KEY, ()).wait()?, Instant::now());
    let count = pipeline((0..).take_while(|_| started.elapsed() < time).map(write), RATE_WINDOW)?;
    let mut watch = client.watch(HOT_KEY, ());
    while watch.next().wait()? < before + count {}
    Ok(count as f64 / started.elapsed().as_secs_f64())
}

/// Calls `measure` while watchers wait on keys of all ranges.
fn beside_watchers<T>(
    client: &Client<Reminders>,
    keys: u64,
    measure: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let watch = |index| client.watch(key(index * keys / WATCHERS), ());
    let mut watches = Vec::from_iter((0..WATCHERS).map(watch));
    let mut first = Vec::from_iter(watches.iter_mut().map(|watch| watch.next()));
    first.retain_mut(is_pending);
    first.into_iter().try_for_each(|future| future.wait().map(drop))?;
    let mut waiting = Vec::from_iter(watches.iter_mut().map(|watch| watch.next()));
    let mut are_waiting = || waiting.iter_mut().all(is_pending);
    let result = are_waiting().then(measure).filter(|_| are_waiting());
    result.ok_or("an idle watcher has ended")?
}

/// Starts a future, or looks whether it has ended.
fn is_pending(future: &mut (impl Future + Unpin)) -> bool {
    Pin::new(future).poll(&mut Context::from_waker(Waker::noop())).is_pending()
}

/// Returns the entries that the node applies in a quiet cluster. It has a replica of every range.
fn idle_entries(node: &Node<Reminders>) -> Result<u64> {
    let applied = || -> u64 {
        node.engine().view().shards().iter().map(|shard| shard.entries_applied.read()).sum()
    };
    let (started, mut last) = (Instant::now(), (applied(), Instant::now()));
    // Splits, moves and comparisons follow the load.
    while last.1.elapsed() < IDLE_TIME && started.elapsed() < TIMEOUT {
        thread::sleep(Duration::from_millis(100));
        if applied() != last.0 {
            last = (applied(), Instant::now());
        }
    }
    thread::sleep(IDLE_TIME);
    Ok(applied() - last.0)
}

/// The timers lie among the pending ones.
fn timer_delay(client: &Client<Reminders>) -> Result<Duration> {
    let sample = |number| -> Result<Duration> {
        let key = [&key(number)[..], b"/timer"].concat();
        let (mut watch, due) =
            (client.watch(&key, ()), SystemTime::now() + Duration::from_millis(150));
        watch.next().wait()?;
        client.write(&key, Command::AddAt(due)).wait()?;
        watch.next().wait()?;
        Ok(due.elapsed().map_err(|_| "a timer has fired early")?)
    };
    (0..SAMPLES).try_fold(Duration::ZERO, |longest, number| Ok(longest.max(sample(number)?)))
}

fn watch_delay(client: &Client<Reminders>) -> Result<Duration> {
    let sample = |key: &[u8]| -> Result<Duration> {
        let mut watch = client.watch(key, ());
        watch.next().wait()?;
        thread::scope(|scope| {
            let heard = scope.spawn(|| watch.next().wait().map(|_| Instant::now()));
            thread::sleep(Duration::from_millis(80));
            client.write(key, Command::Add).wait()?;
            let acknowledged = Instant::now();
            let heard = heard.join().map_err(|_| "the watcher has panicked")??;
            Ok(heard.saturating_duration_since(acknowledged))
        })
    };
    // The first and the last range usually have different leaders.
    let mut keys = [&b""[..], PROBED_KEY].into_iter().cycle().take(SAMPLES as usize);
    keys.try_fold(Duration::ZERO, |longest, key| Ok(longest.max(sample(key)?)))
}

/// Writes to a key among the due timers until all have fired. Returns that time and the longest
/// write.
fn drain(node: &Node<Reminders>, timers: u64) -> Result<(Duration, Duration)> {
    let (client, started, mut longest) = (node.client(), Instant::now(), Duration::ZERO);
    while node.admin().status()?.ranges.iter().any(|it| it.timers > 0 || it.leader.is_none()) {
        if started.elapsed() > TIMEOUT {
            return Err("the timers do not fire".into());
        }
        for number in [0, timers - 1].repeat(5) {
            let sent = Instant::now();
            client.write([&key(number)[..], b"/write"].concat(), Command::Add).wait()?;
            longest = longest.max(sent.elapsed());
        }
    }
    let time = started.elapsed();
    let mut total = 0;
    for item in client.scan_all(..HOT_KEY, ()) {
        let (name, count) = item?;
        total += u64::from(name.len() == key(0).len() && count == 1);
    }
    if total != timers {
        return Err(format!("{total} of {timers} timers have fired once").into());
    }
    Ok((time, longest))
}
