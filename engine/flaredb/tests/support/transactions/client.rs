//! A client that sends requests to any node and classifies their outcomes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use std::{fmt, io, thread};

use test_support::resp::{Connection, Reply, command};
use test_support::wait::wait_for;

use super::Snapshot;
use crate::support::chaos::Rng;
use crate::support::client::Outcome;

/// Longer than any injected fault.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
const FAILURE_BACKOFF: Duration = Duration::from_millis(50);

/// One command, or a MULTI block.
#[derive(Clone, Debug)]
pub(crate) struct Request(Vec<Vec<String>>);

impl Request {
    pub(crate) fn command(words: impl IntoIterator<Item = impl ToString>) -> Self {
        Self(vec![words.into_iter().map(|word| word.to_string()).collect()])
    }

    pub(crate) fn on_keys(name: &str, keys: &[String]) -> Self {
        Self::command([name].into_iter().chain(keys.iter().map(String::as_str)))
    }

    /// Returns an MSET or MSETNX that gives all keys the same value.
    pub(crate) fn set_all(name: &str, keys: &[String], value: &str) -> Self {
        Self::command([name].into_iter().chain(keys.iter().flat_map(|key| [key, value])))
    }

    pub(crate) fn multi(commands: impl IntoIterator<Item = Self>) -> Self {
        let all = [Self::command(["MULTI"])].into_iter().chain(commands);
        Self(all.chain([Self::command(["EXEC"])]).flat_map(|request| request.0).collect())
    }

    /// Wraps the command, or the EXEC, in FLARE.ONCE.
    pub(crate) fn once(mut self, session: i64, sequence: u64, first: u64) -> Self {
        let (sequence, first) = (sequence.to_string(), first.to_string());
        let head = ["FLARE.ONCE".to_owned(), session.to_string(), sequence, first];
        self.0.last_mut().unwrap().splice(..0, head);
        self
    }

    /// Returns the name of the command that produces the result.
    pub(crate) fn name(&self) -> &str {
        &self.0.last().unwrap()[0]
    }

    fn encode(&self) -> Vec<u8> {
        Vec::from_iter(self.0.iter().map(|words| command(words))).concat()
    }
}

/// Counts of events by name.
#[derive(Debug, Default)]
pub(crate) struct Counts(BTreeMap<String, u64>);

impl Counts {
    pub(crate) fn add(&mut self, name: &str) {
        *self.0.entry(name.to_owned()).or_default() += 1;
    }

    pub(crate) fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    pub(crate) fn merge(&mut self, other: Self) {
        for (name, count) in other.0 {
            *self.0.entry(name).or_default() += count;
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, count)| writeln!(f, "{count:9} {name}"))
    }
}

/// Keeps one connection, and opens the next to a random node when it fails.
pub(crate) struct Client {
    nodes: Vec<SocketAddr>,
    standalone: bool,
    connection: Option<Connection>,
    pub(crate) rng: Rng,
    pub(crate) counts: Counts,
}

impl Client {
    /// Returns a client of standalone ports, which must never redirect it.
    pub(crate) fn standalone(nodes: &[SocketAddr], seed: u64) -> Self {
        let (nodes, rng) = (nodes.to_vec(), Rng::new(seed, 3000));
        Self { nodes, standalone: true, connection: None, rng, counts: Counts::default() }
    }

    /// Returns a client of cluster ports, for which MOVED is a refusal.
    pub(crate) fn cluster(nodes: &[SocketAddr], seed: u64) -> Self {
        Self { standalone: false, ..Self::standalone(nodes, seed) }
    }

    pub(crate) fn is_standalone(&self) -> bool {
        self.standalone
    }

    pub(crate) fn disconnect(&mut self) {
        self.connection = None;
    }

    /// Returns `count` different items in random order.
    pub(crate) fn choose<T>(&mut self, from: impl IntoIterator<Item = T>, count: u64) -> Vec<T> {
        let mut rest = Vec::from_iter(from);
        (0..count).map(|_| rest.swap_remove(self.rng.below(rest.len() as u64) as usize)).collect()
    }

    /// Sends a request once. Errors that start with ERR are [`Outcome::Known`].
    pub(crate) fn call(&mut self, request: &Request) -> Outcome {
        let mut result = None;
        self.pipeline(std::slice::from_ref(request), |outcome| result = Some(outcome));
        result.unwrap()
    }

    /// Sends a request once, and returns its reply if the outcome is known.
    pub(crate) fn reply(&mut self, request: &Request) -> Option<Reply> {
        self.call(request).known().ok()
    }

    /// Repeats an idempotent request until its outcome is known.
    pub(crate) fn retry(&mut self, request: &Request) -> Reply {
        wait_for(&format!("{} has a known outcome", request.name()), || self.call(request).known())
    }

    /// Sends requests in one write, and passes each outcome to `on_outcome` as it arrives.
    pub(crate) fn pipeline(&mut self, requests: &[Request], mut on_outcome: impl FnMut(Outcome)) {
        if self.connection.is_none() {
            self.connection = Connection::open(*self.rng.pick(&self.nodes), REPLY_TIMEOUT).ok();
        }
        let Some(connection) = &mut self.connection else {
            requests.iter().for_each(|_| on_outcome(Outcome::Refused("no connection".to_owned())));
            return thread::sleep(FAILURE_BACKOFF);
        };
        let bytes = requests.iter().map(Request::encode).collect::<Vec<_>>().concat();
        let mut alive = connection.send(&bytes).map_err(|error| error.kind());
        let (mut failed, mut moved) = (false, false);
        for request in requests {
            let reply = alive.and_then(|()| receive(connection, request).map_err(|e| e.kind()));
            alive = reply.as_ref().map(drop).map_err(|kind| *kind);
            let outcome = match reply {
                Ok(reply) => classify(reply),
                Err(io::ErrorKind::WouldBlock) => Outcome::Unknown("timeout".to_owned()),
                Err(_) => Outcome::Unknown("disconnected".to_owned()),
            };
            if let Outcome::Refused(text) | Outcome::Unknown(text) = &outcome {
                self.counts.add(&format!("error: {}", text.split(' ').next().unwrap()));
                failed = true;
                moved |= text.starts_with("MOVED");
            }
            assert!(!(moved && self.standalone), "{request:?} on a standalone port: {outcome:?}");
            on_outcome(outcome);
        }
        if alive.is_err() || moved {
            self.disconnect();
        }
        if failed && !moved {
            thread::sleep(FAILURE_BACKOFF);
        }
    }
}

/// Returns the last reply of a request. For EXECABORT, returns the error that caused it.
fn receive(connection: &mut Connection, request: &Request) -> io::Result<Reply> {
    let mut cause = None;
    for words in &request.0[..request.0.len() - 1] {
        match (words[0].as_str(), connection.receive()?) {
            ("MULTI", reply) => assert_eq!(reply, ok(), "MULTI"),
            (_, Reply::Error(text)) => drop(cause.get_or_insert(text)),
            (name, reply) => assert_eq!(reply.text(), "QUEUED", "{name}"),
        }
    }
    Ok(match (connection.receive()?, cause) {
        (Reply::Error(text), Some(cause)) if text.starts_with("EXECABORT") => Reply::Error(cause),
        (reply @ Reply::Error(_), _) | (reply, None) => reply,
        (reply, Some(cause)) => panic!("EXEC replied {reply:?} after {cause}"),
    })
}

fn classify(reply: Reply) -> Outcome {
    let Reply::Error(text) = &reply else { return Outcome::Known(reply) };
    match text.split(' ').next().unwrap() {
        // A node replies CROSSSLOT until it has seen the version of every other node.
        "MOVED" | "CLUSTERDOWN" | "LOADING" | "OVERLOADED" | "CROSSSLOT" => {
            Outcome::Refused(text.clone())
        }
        "UNCERTAIN" => Outcome::Unknown(text.clone()),
        _ => Outcome::Known(reply),
    }
}

pub(crate) fn ok() -> Reply {
    Reply::Text("OK".to_owned())
}

/// Returns `count` keys with a common prefix and no hash tag.
pub(crate) fn keys(prefix: &str, count: u64) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}:{n}")).collect()
}

/// Pairs keys with the values that an MGET, or an EXEC of GETs, returned for them.
pub(crate) fn snapshot(keys: &[String], values: &[Reply]) -> Snapshot {
    assert_eq!(keys.len(), values.len(), "{values:?}");
    let present = keys.iter().zip(values).filter(|(_, value)| **value != Reply::Nil);
    present.map(|(key, value)| (key.clone(), value.text().to_owned())).collect()
}
