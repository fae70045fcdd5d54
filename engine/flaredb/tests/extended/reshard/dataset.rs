//! A preloaded data set whose exact contents are known at all times.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use test_support::resp::{Connection, Reply, command, slot};
use test_support::wait::TIMEOUT;

use crate::support::client::Outcome;

/// Commands per pipeline.
const PIPELINE: usize = 100;
/// The earliest deadline of keys and fields that outlive the test: 2100-01-01, in Unix ms.
const DEADLINE_MS: usize = 4_102_444_800_000;
const STRING_BYTES: usize = 1000;
const FIELD_BYTES: usize = 200;
/// Approximate size of one record.
const RECORD_BYTES: usize = 4 * STRING_BYTES;

/// Returns a value that is specific to its name.
fn value(name: &str, bytes: usize) -> String {
    let mut value = format!("{name}.").repeat(bytes / name.len() + 1);
    value.truncate(bytes);
    value
}

fn string(key: &str) -> String {
    value(key, STRING_BYTES)
}

fn field(key: &str, name: &str) -> String {
    value(&format!("{key}.{name}"), FIELD_BYTES)
}

/// Numbered records. Record N consists of:
///
/// - `string:N`, and `ttl:N` with a distant deadline;
/// - `hash:N`, in which the field `ttl` has a distant deadline;
/// - `old:N` and the field `old`, which [`Self::replace`] deletes, writing `new:N` and `new`;
/// - `brief:N`, which expires during the test;
/// - the field `N` of the hash `large`, which is thus too large for one handoff batch.
pub(crate) struct Dataset {
    nodes: Vec<SocketAddr>,
    records: usize,
    /// Records below this number have been replaced.
    replaced: usize,
}

impl Dataset {
    /// Writes about `bytes` to the cluster.
    pub(crate) fn load(nodes: &[SocketAddr], bytes: usize) -> Self {
        let records = bytes / RECORD_BYTES;
        let mut commands = Vec::new();
        for n in 0..records {
            let set = |key: String| format!("SET {key} {}", string(&key));
            let (hash, deadline) = (format!("hash:{n}"), DEADLINE_MS + n);
            let pair = |name| format!("{name} {}", field(&hash, name));
            let lines = [
                set(format!("string:{n}")),
                set(format!("old:{n}")),
                format!("{} PXAT {deadline}", set(format!("ttl:{n}"))),
                format!("HSET {hash} {} {} {}", pair("a"), pair("b"), pair("old")),
                format!("HSETEX {hash} PXAT {deadline} FIELDS 1 {}", pair("ttl")),
                format!("HSET large {n} {}", field("large", &n.to_string())),
            ];
            commands.extend(lines);
        }
        pipeline(nodes, &commands);
        Self { nodes: nodes.to_vec(), records, replaced: 0 }
    }

    pub(crate) fn records(&self) -> usize {
        self.records
    }

    /// Writes the keys that expire within the next two seconds.
    pub(crate) fn write_brief_keys(&self) {
        let set = |n| format!("SET brief:{n} x PX {}", 500 + n * 1500 / self.records);
        pipeline(&self.nodes, &self.brief().map(set).collect::<Vec<_>>());
    }

    fn brief(&self) -> impl Iterator<Item = usize> {
        (0..self.records).step_by(8)
    }

    /// Replaces a few more records, but none from `end` on. Returns whether it replaced any. The
    /// size of the data set stays the same.
    pub(crate) fn replace(&mut self, end: usize) -> bool {
        let next: Range<usize> = self.replaced..end.min(self.replaced + 4);
        let commands = next.clone().flat_map(|n| {
            let (key, hash) = (format!("new:{n}"), format!("hash:{n}"));
            [
                format!("DEL old:{n}"),
                format!("HDEL {hash} old"),
                format!("SET {key} {}", string(&key)),
                format!("HSET {hash} new {}", field(&hash, "new")),
            ]
        });
        pipeline(&self.nodes, &commands.collect::<Vec<_>>());
        self.replaced += next.len();
        !next.is_empty()
    }

    /// Returns the prefixes of the key that record `n` has and of the one it lacks.
    fn present_and_absent(&self, n: usize) -> (&'static str, &'static str) {
        if n < self.replaced { ("new", "old") } else { ("old", "new") }
    }

    /// Returns the keys that exist once the brief ones have expired.
    pub(crate) fn keys(&self) -> BTreeSet<String> {
        let of_record = |n| {
            let (present, _) = self.present_and_absent(n);
            ["string", "ttl", "hash", present].map(|prefix| format!("{prefix}:{n}"))
        };
        (0..self.records).flat_map(of_record).chain(["large".to_owned()]).collect()
    }

    /// Checks every value, field and deadline, and that deleted and expired keys are absent.
    pub(crate) fn verify(&self) {
        let mut checks = vec![("HLEN large".to_owned(), Reply::Integer(self.records as i64))];
        for n in 0..self.records {
            let (present, absent) = self.present_and_absent(n);
            let get = |key: String| (format!("GET {key}"), Reply::Text(string(&key)));
            let (hash, deadline) = (format!("hash:{n}"), Reply::Integer((DEADLINE_MS + n) as i64));
            let fields = ["a", "b", "ttl", present].map(|name| Reply::Text(field(&hash, name)));
            let deadlines = vec![deadline.clone(), Reply::Integer(-1), Reply::Integer(-2)];
            checks.extend([
                get(format!("string:{n}")),
                get(format!("ttl:{n}")),
                get(format!("{present}:{n}")),
                (format!("GET {absent}:{n}"), Reply::Nil),
                (format!("PEXPIRETIME string:{n}"), Reply::Integer(-1)),
                (format!("PEXPIRETIME ttl:{n}"), deadline),
                (format!("HLEN {hash}"), Reply::Integer(4)),
                (format!("HMGET {hash} a b ttl {present}"), Reply::List(fields.into())),
                (format!("HPEXPIRETIME {hash} FIELDS 3 ttl a {absent}"), Reply::List(deadlines)),
                (format!("HGET large {n}"), Reply::Text(field("large", &n.to_string()))),
            ]);
        }
        checks.extend(self.brief().map(|n| (format!("GET brief:{n}"), Reply::Nil)));
        let commands: Vec<_> = checks.iter().map(|(line, _)| line.clone()).collect();
        for ((line, expected), reply) in checks.iter().zip(pipeline(&self.nodes, &commands)) {
            assert_eq!(&reply, expected, "{line}");
        }
    }
}

/// Runs idempotent commands in any order, repeating each until it succeeds. Returns their replies.
pub(crate) fn pipeline(nodes: &[SocketAddr], lines: &[String]) -> Vec<Reply> {
    let commands = Vec::from_iter(lines.iter().map(|line| Vec::from_iter(line.split(' '))));
    let mut replies = vec![None; commands.len()];
    let mut progressed = Instant::now();
    let mut queues = BTreeMap::from([(nodes[0], (0..commands.len()).collect::<Vec<_>>())]);
    // Redirects seen so far, so that most commands are sent only once.
    let mut leaders: BTreeMap<u16, SocketAddr> = BTreeMap::new();
    while let Some((node, queue)) = queues.pop_first() {
        let next = nodes[(nodes.iter().position(|n| *n == node).unwrap() + 1) % nodes.len()];
        let mut connection = Connection::open(node, Duration::from_secs(10)).ok();
        let mut failure = None;
        for chunk in queue.chunks(PIPELINE) {
            let mut sent = Vec::new();
            for &n in chunk {
                match leaders.get(&slot(commands[n][1])).filter(|leader| **leader != node) {
                    Some(leader) => queues.entry(*leader).or_default().push(n),
                    None => sent.push(n),
                }
            }
            let batch = Vec::from_iter(sent.iter().map(|&n| commands[n].clone()));
            for (n, outcome) in sent.into_iter().zip(exchange(&mut connection, &batch)) {
                let moved = outcome.redirect();
                let why = match outcome.known() {
                    Ok(reply) => {
                        (replies[n], progressed) = (Some(reply), Instant::now());
                        continue;
                    }
                    Err(why) => why,
                };
                let to = moved.unwrap_or(next);
                leaders.insert(slot(commands[n][1]), to);
                queues.entry(to).or_default().push(n);
                assert!(progressed.elapsed() < TIMEOUT, "{:?}: {why}", &commands[n][..2]);
                failure = failure.or(moved.is_none().then_some(Duration::from_millis(50)));
            }
        }
        thread::sleep(failure.unwrap_or_default());
    }
    replies.into_iter().map(Option::unwrap).collect()
}

/// Sends one pipeline. Drops the connection if it fails.
fn exchange(connection: &mut Option<Connection>, batch: &[Vec<&str>]) -> Vec<Outcome> {
    let bytes: Vec<u8> = batch.iter().flat_map(|words| command(words)).collect();
    connection.take_if(|open| open.send(&bytes).is_err());
    let receive = |words: &Vec<&str>| {
        if let Some(Ok(reply)) = connection.as_mut().map(Connection::receive) {
            return Outcome::of(reply, words);
        }
        *connection = None;
        Outcome::Unknown("connection failed".to_owned())
    };
    batch.iter().map(receive).collect()
}
