//! Clients that survive the failure of a node, and report whether each command took effect.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use test_support::resp::{Connection, Reply, command, slot, text};
use test_support::wait::{TIMEOUT, wait_for};

const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The outcome of a request, as far as its client knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Known(Reply),
    /// It has not taken effect, and never will.
    Refused(String),
    /// It may take effect now, later or never.
    Unknown(String),
}

impl Outcome {
    /// Classifies the reply of a cluster port. Panics on an error that no fault explains.
    pub(crate) fn of(reply: Reply, words: &[&str]) -> Self {
        match reply.error_code() {
            None => Self::Known(reply),
            Some("MOVED" | "CLUSTERDOWN" | "LOADING" | "OVERLOADED") => {
                Self::Refused(reply.flattened())
            }
            Some("UNCERTAIN") => Self::Unknown(reply.flattened()),
            _ => panic!("{words:?} failed: {reply}"),
        }
    }

    /// Returns the node that a `MOVED` reply names.
    pub(crate) fn redirect(&self) -> Option<SocketAddr> {
        let Self::Refused(error) = self else { return None };
        Some(error.strip_prefix("MOVED ")?.split_once(' ')?.1.parse().unwrap())
    }

    /// Returns the reply, or the reason that there is none.
    pub(crate) fn known(self) -> Result<Reply, String> {
        match self {
            Self::Known(reply) => Ok(reply),
            Self::Refused(reason) | Self::Unknown(reason) => Err(reason),
        }
    }
}

/// A client of the cluster ports. It routes a command by its second word.
#[derive(Default)]
pub(crate) struct ClusterClient {
    nodes: Vec<SocketAddr>,
    connections: HashMap<SocketAddr, Connection>,
    leaders: HashMap<u16, SocketAddr>,
}

impl ClusterClient {
    pub(crate) fn new(nodes: &[SocketAddr]) -> Self {
        Self { nodes: nodes.to_vec(), ..Self::default() }
    }

    /// Repeats a command while it is refused, up to the timeout. It is applied at most once.
    pub(crate) fn call(&mut self, words: &[&str]) -> Outcome {
        self.call_on(words[1], words)
    }

    /// Like [`Self::call`], but panics unless the outcome is known.
    #[track_caller]
    pub(crate) fn run(&mut self, words: &[&str]) -> Reply {
        self.call(words).known().unwrap()
    }

    /// Repeats an idempotent command until its outcome is known.
    #[track_caller]
    pub(crate) fn retry(&mut self, words: &[&str]) -> Reply {
        self.retry_on(words[1], words).unwrap()
    }

    /// Repeats a SET until it is acknowledged.
    #[track_caller]
    pub(crate) fn set(&mut self, key: &str, value: &str) {
        assert_eq!(self.retry(&["SET", key, value]), text("OK"), "{key}");
    }

    /// Repeats a write in a session until its outcome is known. Returns `None` after the timeout.
    pub(crate) fn once(&mut self, session: &str, number: u64, words: &[&str]) -> Option<Reply> {
        let number = number.to_string();
        let wrapped = [&["FLARE.ONCE", session, &number, &number], words].concat();
        self.retry_on(words[1], &wrapped).ok()
    }

    /// Returns the last known leader of a key's group.
    pub(crate) fn leader(&self, key: &str) -> Option<SocketAddr> {
        self.leaders.get(&slot(key)).copied()
    }

    /// Sends a command on `key` once, to `node`. A new connection keeps `timeout` until it fails.
    pub(crate) fn attempt(
        &mut self,
        node: SocketAddr,
        key: &str,
        words: &[&str],
        timeout: Duration,
    ) -> Outcome {
        self.leaders.remove(&slot(key));
        let connection = match self.connections.entry(node) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(closed) => match Connection::open(node, timeout) {
                Ok(connection) => closed.insert(connection),
                Err(error) => return Outcome::Refused(format!("connect: {node}: {error}")),
            },
        };
        let outcome = match connection.call(words) {
            Ok(reply) => Outcome::of(reply, words),
            Err(error) => {
                self.connections.remove(&node);
                Outcome::Unknown(error.to_string())
            }
        };
        let leader = if let Outcome::Known(_) = outcome { Some(node) } else { outcome.redirect() };
        self.leaders.extend(leader.map(|leader| (slot(key), leader)));
        outcome
    }

    fn call_on(&mut self, key: &str, words: &[&str]) -> Outcome {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let node = self.leader(key).unwrap_or(self.nodes[0]);
            let outcome = self.attempt(node, key, words, REPLY_TIMEOUT);
            if !matches!(outcome, Outcome::Refused(_)) || Instant::now() > deadline {
                return outcome;
            }
            if outcome.redirect().is_none() {
                self.nodes.rotate_left(1);
                thread::sleep(RETRY_DELAY);
            }
        }
    }

    fn retry_on(&mut self, key: &str, words: &[&str]) -> Result<Reply, String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let result = self.call_on(key, words).known();
            if result.is_ok() || Instant::now() > deadline {
                return result.map_err(|reason| format!("{words:?}: {reason}"));
            }
        }
    }
}

/// A client of the standalone ports, which moves to the next node after a failure.
pub(crate) struct StandaloneClient {
    nodes: Vec<SocketAddr>,
    refusals: Vec<&'static str>,
    connection: Option<Connection>,
    stays_after_error: bool,
}

impl StandaloneClient {
    /// Starts at the node with the index `first`. The client panics on errors other than
    /// `UNCERTAIN`, `CLUSTERDOWN`, `LOADING` and the codes in `refusals`.
    pub(crate) fn new(nodes: &[SocketAddr], first: usize, refusals: &[&'static str]) -> Self {
        let nodes = nodes.iter().cycle().skip(first).take(nodes.len()).copied().collect();
        let refusals = [&["CLUSTERDOWN", "LOADING"], refusals].concat();
        Self { nodes, refusals, connection: None, stays_after_error: false }
    }

    /// Keeps using the connection after an error reply, which shows that it still works.
    pub(crate) fn staying_after_errors(self) -> Self {
        Self { stays_after_error: true, ..self }
    }

    /// Sends a command once.
    pub(crate) fn call(&mut self, words: &[&str]) -> Outcome {
        self.send(&command(words), 1).remove(0)
    }

    /// Sends inline commands once, as a pipeline. Fails unless every outcome is known.
    pub(crate) fn pipeline(&mut self, lines: &[String]) -> Result<Vec<Reply>, String> {
        let request = lines.join("\r\n") + "\r\n";
        self.send(request.as_bytes(), lines.len()).into_iter().map(Outcome::known).collect()
    }

    /// Repeats an idempotent pipeline until every outcome is known.
    pub(crate) fn retry(&mut self, lines: &[String]) -> Vec<Reply> {
        wait_for("the pipeline succeeds", || self.pipeline(lines))
    }

    fn send(&mut self, request: &[u8], count: usize) -> Vec<Outcome> {
        let open = || Connection::open(self.nodes[0], TIMEOUT).ok();
        self.connection = self.connection.take().or_else(open);
        let replies = self.connection.as_mut().map(|connection| -> io::Result<Vec<Reply>> {
            connection.send(request)?;
            (0..count).map(|_| connection.receive()).collect()
        });
        let stays = self.stays_after_error && matches!(replies, Some(Ok(_)));
        let outcomes = match replies {
            None => vec![Outcome::Refused("no connection".to_owned())],
            Some(Ok(replies)) => replies.into_iter().map(|it| self.classify(it, request)).collect(),
            Some(Err(error)) => {
                assert_ne!(error.kind(), ErrorKind::WouldBlock, "{}", request.escape_ascii());
                vec![Outcome::Unknown(error.to_string())]
            }
        };
        if !outcomes.iter().all(|outcome| matches!(outcome, Outcome::Known(_))) {
            if !stays {
                self.connection = None;
                self.nodes.rotate_left(1);
            }
            thread::sleep(RETRY_DELAY);
        }
        outcomes
    }

    fn classify(&self, reply: Reply, request: &[u8]) -> Outcome {
        match reply.error_code() {
            None => Outcome::Known(reply),
            Some("UNCERTAIN") => Outcome::Unknown(reply.flattened()),
            Some(code) if self.refusals.contains(&code) => Outcome::Refused(reply.flattened()),
            // An earlier attempt of this XADD has added the entry.
            _ if reply.flattened().contains("equal or smaller") => Outcome::Known(reply),
            _ => panic!("{} failed: {reply}", request.escape_ascii()),
        }
    }
}
