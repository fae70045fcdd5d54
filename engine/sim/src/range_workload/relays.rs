//! The service of the `--outboxes` workload. Each key records in its rows what it has scheduled,
//! sent and received, so a command can tell that it is early, repeated or out of order.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ranges::{KeyRange, Rows, Service};
use serde::{Deserialize, Serialize};

use super::noise::Noise;

/// Makes ranges split.
const PADDING_BYTES: usize = 500;

pub(super) struct Relays(pub(super) Noise);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Command {
    /// The timer then sends a message to `target`.
    Schedule {
        name: u8,
        delay_ms: u64,
        target: u8,
    },
    Cancel {
        name: u8,
    },
    Fire {
        name: u8,
        number: u64,
        target: u8,
    },
    /// Each message is passed on to the next key `hops` times.
    Send {
        target: u8,
        count: u8,
        hops: u8,
    },
    Receive {
        sender: u8,
        number: u64,
        hops: u8,
    },
    SendPoison {
        target: u8,
    },
    /// Is always rejected.
    Poison,
    Give,
    /// Is rejected unless a `Give` has preceded it.
    Take,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Query {
    State,
    Time,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reply {
    /// Zero in the reply to [`Query::State`].
    pub(super) time_ms: u64,
    /// The commands that the key has applied.
    pub(super) commands: u64,
    pub(super) timers: usize,
    /// The number of messages, by the other key.
    pub(super) sent: Vec<(u8, u64)>,
    pub(super) received: Vec<(u8, u64)>,
    pub(super) poisons: u64,
}

pub(super) const KEYS: u8 = 12;

fn add(rows: &mut Rows<'_>, name: &[u8]) -> u64 {
    let count = rows.load::<u64>(name).unwrap_or(0) + 1;
    rows.store(name, &count);
    count
}

fn counts(rows: &Rows<'_>, prefix: u8) -> Vec<(u8, u64)> {
    rows.load_each(KeyRange::prefix([prefix])).map(|(name, count)| (name[1], count)).collect()
}

fn send(rows: &mut Rows<'_>, sender: u8, target: u8, hops: u8) {
    let number = add(rows, &[b's', target]);
    rows.send([target], &Command::Receive { sender, number, hops });
}

fn checked_time(rows: &Rows<'_>) -> SystemTime {
    let earlier = rows.load("now").unwrap_or(UNIX_EPOCH);
    assert!(earlier <= rows.now(), "the time of a key has fallen");
    rows.now()
}

fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

impl Service for Relays {
    type Command = Command;
    type Query = Query;
    type Reply = Reply;
    type Error = ();

    fn apply(&self, key: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<Reply, ()> {
        let (own, now, commands) = (key[0], checked_time(rows), add(rows, b"all"));
        rows.store("now", &now);
        rows.put("padding", vec![0; PADDING_BYTES]);
        self.0.store(rows);
        // These rows are separate, so a lost update of the first shows in their sum.
        let has_caller = !matches!(command, Command::Fire { .. } | Command::Receive { .. });
        add(rows, &[b'c', has_caller.into()]);
        let sum: u64 = counts(rows, b'c').iter().map(|(_, count)| count).sum();
        assert_eq!(commands, sum, "an update is lost");
        match command {
            Command::Schedule { name, delay_ms, target } => {
                let due = now + Duration::from_millis(delay_ms);
                rows.store([b't', name], &(due, commands));
                rows.schedule([name], due, &Command::Fire { name, number: commands, target });
            }
            Command::Cancel { name } => {
                rows.delete([b't', name]);
                rows.cancel([name]);
            }
            Command::Fire { name, number, target } => {
                let timers = rows.load_each::<(SystemTime, u64)>(KeyRange::prefix("t"));
                let first = timers.map(|(name, (due, number))| (due, name[1], number)).min();
                let is_next = |(due, first, its)| due <= now && (first, its) == (name, number);
                assert!(first.is_some_and(is_next), "a timer is early, repeated or out of order");
                rows.delete([b't', name]);
                send(rows, own, target, 0);
            }
            Command::Send { target, count, hops } => {
                (0..count).for_each(|_| send(rows, own, target, hops));
            }
            Command::Receive { sender, number, hops } => {
                let expected = add(rows, &[b'r', sender]);
                assert_eq!(number, expected, "a message is lost, repeated or out of order");
                hops.checked_sub(1)
                    .into_iter()
                    .for_each(|it| send(rows, own, (own + 1) % KEYS, it));
            }
            Command::SendPoison { target } => {
                add(rows, b"poisons");
                rows.send([target], &Command::Poison);
            }
            Command::Poison => return Err(()),
            Command::Give => rows.put("gift", []),
            Command::Take if rows.contains("gift") => rows.delete("gift"),
            Command::Take => return Err(()),
        }
        Ok(Reply { time_ms: millis(now), commands, ..Reply::default() })
    }

    fn read(&self, _: &[u8], query: Query, rows: &Rows<'_>) -> Result<Reply, ()> {
        Ok(match query {
            Query::Time => Reply { time_ms: millis(checked_time(rows)), ..Reply::default() },
            Query::State => Reply {
                time_ms: 0,
                commands: rows.load("all").unwrap_or(0),
                timers: rows.scan(KeyRange::prefix("t")).count(),
                sent: counts(rows, b's'),
                received: counts(rows, b'r'),
                poisons: rows.load("poisons").unwrap_or(0),
            },
        })
    }
}
