//! redis-py and ioredis as child processes. The test chooses their commands and records the
//! history; the libraries do all routing, redirecting and retrying.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use test_support::hosts::PASSWORD;
use test_support::resp::{Reply, text};
use test_support::wait::TIMEOUT;

use crate::support::chaos::Rng;
use crate::support::chaos::history::{Action, Operation};
use crate::support::chaos::worker::{self, Log, Shared};
use crate::support::client::Outcome;
use crate::support::tools;

/// Parts of errors after which a command was not applied.
const REFUSALS: [&str; 15] = [
    "MOVED",
    "CLUSTERDOWN",
    "LOADING",
    "OVERLOADED",
    "MovedError",
    "ClusterDownError",
    "BusyLoadingError",
    "SlotNotCoveredError",
    "All slots are not covered",
    "TTL exhausted",
    "Redis Cluster cannot be connected",
    "could not agree on a valid slots cache",
    "Failed to refresh slots cache",
    "None of startup nodes",
    "Connection refused",
];

/// Parts of errors after which a command may have been applied.
const UNCERTAINTIES: [&str; 7] = [
    "UNCERTAIN",
    "ConnectionError",
    "TimeoutError",
    "Connection is closed",
    "Command aborted due to connection close",
    "MaxRetriesPerRequestError",
    "ECONN",
];

/// A library, and the command that runs its script.
pub(crate) struct Driver(Library, Command);

/// Installs the libraries, and returns two drivers for each. Skips if that fails.
pub(crate) fn drivers() -> Option<Vec<Driver>> {
    let python = || Some(Driver(Library::RedisPy, tools::redis_py("extended/reshard/driver.py")?));
    let node = || Some(Driver(Library::Ioredis, tools::ioredis("extended/reshard/driver.js")?));
    Some(vec![python()?, node()?, python()?, node()?])
}

/// Starts the drivers and waits until they are connected.
pub(crate) fn start(drivers: Vec<Driver>, nodes: &[SocketAddr], faults: bool) -> Vec<Client> {
    let addresses = Vec::from_iter(nodes.iter().map(SocketAddr::to_string)).join(",");
    let start = |Driver(library, mut command)| {
        let mode = if faults { "faults" } else { "defaults" };
        command.arg(&addresses).arg(mode).env_remove("PASSWORD");
        if !nodes[0].ip().is_loopback() {
            command.env("PASSWORD", PASSWORD);
        }
        Client::spawn(library, command)
    };
    let clients = Vec::from_iter(drivers.into_iter().map(start));
    for client in &clients {
        assert_eq!(client.read_line(), "ready");
    }
    clients
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Library {
    RedisPy,
    Ioredis,
}

/// A driver's report of one command or pipeline.
#[derive(Deserialize)]
struct Output {
    results: Vec<Value>,
    /// Connections that broke. The library may have resent the commands once for each.
    broken: usize,
    /// Whether a pipeline failed as a whole, so that its commands have no results of their own.
    aborted: bool,
    /// Positions of the redirected commands that ioredis resent one by one. Reported only under
    /// faults, where their separate retries can overtake each other.
    #[serde(default)]
    detached: Vec<usize>,
}

/// One driver process.
pub(crate) struct Client {
    library: Library,
    child: Child,
    lines: Receiver<String>,
    succeeded: u64,
    pipelines: u64,
    /// The number of commands that failed, by the error's text without its digits.
    errors: BTreeMap<String, u64>,
}

impl Client {
    fn spawn(library: Library, mut command: Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || output.lines().map_while(Result::ok).all(|l| sender.send(l).is_ok()));
        Self { library, child, lines, succeeded: 0, pipelines: 0, errors: BTreeMap::new() }
    }

    /// Returns the errors that reached the application.
    pub(crate) fn errors(&self) -> &BTreeMap<String, u64> {
        &self.errors
    }

    pub(crate) fn summary(&self) -> String {
        let Self { library, succeeded, pipelines, errors, .. } = self;
        format!("{library:?}: {succeeded} commands, {pipelines} pipelines, errors {errors:?}")
    }

    /// Sends commands and pipelines until `shared.end` is set, and at least one has succeeded
    /// since then.
    pub(crate) fn work(&mut self, id: usize, shared: &Shared) -> Log {
        let mut rng = Rng::new(shared.seed, 1 + id as u64);
        let mut log = Log::default();
        let mut failures_at_end = 0;
        for number in 0u64.. {
            let ending = shared.end.load(Ordering::Relaxed);
            let unique = format!("{id}.{number}");
            let succeeded = match rng.below(8) {
                0 => self.check_pipeline_order(id, shared, &unique, &mut log),
                kind => {
                    let length = if kind < 3 { 2 + rng.below(6) } else { 1 };
                    let batch = self.batch(&mut rng, shared.now(), length, &unique);
                    self.execute(id, shared, &batch, &mut log).is_some()
                }
            };
            if ending && succeeded {
                break;
            }
            failures_at_end += u32::from(ending);
            assert!(failures_at_end < 300, "no recovery after the faults: {}", self.summary());
            let pause_us = if succeeded { rng.below(4000) } else { 100_000 };
            thread::sleep(Duration::from_micros(pause_us));
        }
        log
    }

    /// Chooses commands on the keys that all clients share.
    fn batch(&self, rng: &mut Rng, now: u64, length: u64, unique: &str) -> Vec<(String, Action)> {
        let first = worker::key(rng, now);
        let command = |place| {
            // ioredis rejects a pipeline whose keys are on several nodes.
            let (kind, key) = match self.library {
                Library::Ioredis => first.clone(),
                Library::RedisPy => worker::key(rng, now),
            };
            (key, worker::action(rng, kind, &format!("{unique}.{place}")))
        };
        (0..length).map(command).collect()
    }

    /// Runs a pipeline on a key that nobody else uses, so that its order determines every reply.
    /// The linearizability check alone would accept any order. Returns whether it succeeded.
    fn check_pipeline_order(
        &mut self,
        id: usize,
        shared: &Shared,
        unique: &str,
        log: &mut Log,
    ) -> bool {
        let key = format!("ordered-{}-{unique}", shared.seed);
        let append = Action::Append("b".to_owned());
        let actions = [Action::Get, Action::set("a"), Action::Get, append, Action::Get];
        let batch: Vec<_> = actions.into_iter().map(|action| (key.clone(), action)).collect();
        let Some((replies, detached)) = self.execute(id, shared, &batch, log) else { return false };
        let expected = [Reply::Nil, text("OK"), text("a"), Reply::Integer(2), text("ab")];
        // After the first redirect, the node must redirect the rest of the pipeline too.
        let intact = expected.len() - detached.len();
        assert!(
            detached.iter().copied().eq(intact..expected.len())
                && replies[..intact] == expected[..intact],
            "{:?}: the pipeline on {key} was reordered: {replies:?}, resent singly: {detached:?}",
            self.library
        );
        if replies != expected {
            println!("ioredis reordered the commands {detached:?} while resending: {replies:?}");
        }
        true
    }

    /// Runs a batch and records it. If every command succeeded and no connection broke, returns
    /// the replies and [`Output::detached`].
    fn execute(
        &mut self,
        id: usize,
        shared: &Shared,
        batch: &[(String, Action)],
        log: &mut Log,
    ) -> Option<(Vec<Reply>, Vec<usize>)> {
        let commands: Vec<_> = batch.iter().map(|(key, action)| action.words(key)).collect();
        let line = serde_json::to_string(&commands).unwrap() + "\n";
        let started = shared.now();
        self.child.stdin.as_mut().unwrap().write_all(line.as_bytes()).unwrap();
        let output: Output = serde_json::from_str(&self.read_line()).unwrap();
        let ended = shared.now();
        assert_eq!(output.results.len(), batch.len());
        self.pipelines += u64::from(batch.len() > 1);
        let mut replies = Vec::new();
        for ((key, action), result) in batch.iter().zip(&output.results) {
            let attempt = Operation::new(id, started, action.clone());
            for _ in 0..output.broken {
                log.record(key, attempt.clone(), Outcome::Unknown("resent".to_owned()), ended);
            }
            let outcome = self.classify(result, output.aborted);
            if let Outcome::Known(reply) = &outcome {
                self.succeeded += 1;
                replies.push(reply.clone());
            }
            log.record(key, attempt, outcome, ended);
        }
        (replies.len() == batch.len() && output.broken == 0).then_some((replies, output.detached))
    }

    /// Panics on an error that no fault explains.
    fn classify(&mut self, result: &Value, aborted: bool) -> Outcome {
        let error = match result {
            Value::Null => return Outcome::Known(Reply::Nil),
            Value::String(text) => return Outcome::Known(Reply::Text(text.clone())),
            Value::Number(n) => return Outcome::Known(Reply::Integer(n.as_i64().unwrap())),
            other => other["error"].as_str().unwrap().to_owned(),
        };
        let kind: String = error.chars().filter(|c| !c.is_ascii_digit()).take(60).collect();
        *self.errors.entry(kind).or_default() += 1;
        let is_any = |parts: &[&str]| parts.iter().any(|part| error.contains(part));
        match (is_any(&REFUSALS), is_any(&UNCERTAINTIES)) {
            (true, _) if !aborted => Outcome::Refused(error),
            (false, false) => panic!("{:?} got an unexpected error: {error}", self.library),
            _ => Outcome::Unknown(error),
        }
    }

    fn read_line(&self) -> String {
        let line = self.lines.recv_timeout(TIMEOUT);
        line.unwrap_or_else(|error| panic!("no output from {:?}: {error}", self.library))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
