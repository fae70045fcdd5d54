//! The differential tester: it sends the same commands to FlareDB and to the installed Redis, and
//! compares the replies byte for byte, except where a test's [`Tolerance`] allows a difference.
//!
//! `redis_parity` and `data_types::differential` provide the commands.

mod events;
mod grammar;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::UNIX_EPOCH;

use test_support::resp::{Connection, Redis, Value, command, connect};

use self::events::Subscribers;
pub(crate) use self::grammar::{Command, Grammar};
use crate::common::{Client, Host};

/// The number of commands that a failure shows.
const HISTORY: usize = 20;

/// Returns whether two different replies to a command, FlareDB's and Redis's, are both correct.
pub(crate) type Tolerance = fn(&mut Tester, &[String], &Value, &Value) -> bool;

/// One side of a comparison.
pub(crate) enum Server {
    Socket(Connection),
    InMemory(Box<(Host, Client)>),
}

impl Server {
    pub(crate) fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Value {
        self.exchange(&command(words), 1).remove(0)
    }

    /// Sends a pipeline of `count` commands, and returns their replies.
    fn exchange(&mut self, request: &[u8], count: usize) -> Vec<Value> {
        let replies: std::io::Result<_> = match self {
            Self::Socket(connection) => {
                connection.send(request).unwrap();
                (0..count).map(|_| connection.receive_exact()).collect()
            }
            Self::InMemory(node) => {
                let (host, client) = &mut **node;
                host.unix_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
                let mut output = &client.send(host, request)[..];
                let replies = (0..count).map(|_| Value::read(&mut output)).collect();
                assert!(output.is_empty(), "surplus output: {}", output.escape_ascii());
                replies
            }
        };
        let shown = request[..request.len().min(1000)].escape_ascii();
        replies.unwrap_or_else(|error| panic!("no valid reply to {shown}: {error}"))
    }
}

pub(crate) struct Tester {
    /// FlareDB and Redis. All pairs in this module have that order.
    servers: [Server; 2],
    tolerance: Tolerance,
    is_newer: bool,
    subscribers: Option<Subscribers>,
    history: VecDeque<Command>,
}

impl Tester {
    pub(crate) fn new(ours: Server, redis: &Redis, tolerance: Tolerance) -> Self {
        let servers = [ours, Server::Socket(connect(redis.address()))];
        let is_newer = !redis.run("INFO server").text().contains("redis_version:7.");
        Self { servers, tolerance, is_newer, subscribers: None, history: VecDeque::new() }
    }

    /// Returns whether Redis is newer than version 7.
    pub(crate) fn is_newer(&self) -> bool {
        self.is_newer
    }

    pub(crate) fn servers(&mut self) -> [&mut Server; 2] {
        self.servers.each_mut()
    }

    /// From now on, also compares the keyspace notifications of each pipeline.
    pub(crate) fn subscribe(&mut self, addresses: [SocketAddr; 2], protocol: &str) {
        self.subscribers = Some(Subscribers::new(addresses, protocol));
    }

    /// Sends a pipeline to both servers, and returns the replies without comparing them.
    pub(crate) fn send(&mut self, commands: &[Command]) -> [Vec<Value>; 2] {
        self.history.drain(..self.history.len().saturating_sub(HISTORY));
        self.history.extend(commands.iter().cloned());
        let request = Vec::from_iter(commands.iter().map(|words| command(words))).concat();
        let replies = self.servers().map(|server| server.exchange(&request, commands.len()));
        if let Some([ours, theirs]) = self.subscribers.as_mut().map(Subscribers::take) {
            self.check(&words("keyspace notifications"), &ours, &theirs);
        }
        replies
    }

    /// Like [`Self::send`], for one command.
    pub(crate) fn call(&mut self, command: &[String]) -> [Value; 2] {
        self.send(&[command.to_vec()]).map(|mut replies| replies.remove(0))
    }

    /// Sends a pipeline to both servers, and compares the replies.
    pub(crate) fn compare(&mut self, commands: &[Command]) {
        let [ours, theirs] = self.send(commands);
        self.check_each(commands, &ours, &theirs);
    }

    /// Compares replies to EXEC or EVAL, which have an element for each step unless they fail.
    pub(crate) fn check_batch(
        &mut self,
        name: &str,
        steps: &[Command],
        [ours, theirs]: [&Value; 2],
    ) {
        if [ours, theirs].iter().all(|it| it.kind() == b'*' && it.items().len() == steps.len()) {
            self.check_each(steps, ours.items(), theirs.items());
        } else {
            self.check(&words(name), ours, theirs);
        }
    }

    pub(crate) fn check_each(&mut self, commands: &[Command], ours: &[Value], theirs: &[Value]) {
        for ((command, ours), theirs) in commands.iter().zip(ours).zip(theirs) {
            self.check(command, ours, theirs);
        }
    }

    /// Panics on a difference that is not tolerated.
    pub(crate) fn check(&mut self, command: &[String], ours: &Value, theirs: &Value) {
        if ours != theirs && !(self.tolerance)(self, command, ours, theirs) {
            let show = |words: &[String]| format!("{:.500}", format!("{words:?}"));
            self.history.iter().for_each(|words| eprintln!("sent {}", show(words)));
            panic!("{} {}", show(command), difference(ours, theirs));
        }
    }
}

/// Splits a command at its spaces.
pub(crate) fn words(line: &str) -> Command {
    line.split(' ').map(str::to_owned).collect()
}

/// Describes where two unequal replies first differ.
fn difference(ours: &Value, theirs: &Value) -> String {
    let is_alike = ours.kind() == theirs.kind() && ours.items().len() == theirs.items().len();
    let mut pairs = ours.items().iter().zip(theirs.items()).enumerate();
    match pairs.find(|(_, (a, b))| a != b) {
        Some((at, (a, b))) if is_alike => format!("[{at}]{}", difference(a, b)),
        _ => format!(
            "\n  FlareDB {:.300}\n  Redis   {:.300}",
            format!("{ours:?}"),
            format!("{theirs:?}")
        ),
    }
}
