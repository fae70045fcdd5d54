//! The connection to the FlareDB cluster.

use std::io;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use super::checkpoint::KEY;
use super::commands::Commands;
use super::commit::{Errors, Failure, Store};
use super::error::{ImportError, Result};
use crate::cli::backup::{Destination, Progress, is_retryable, leader_in};
use crate::cli::dial::Dialed;
use crate::resp::reply::Reply;

const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The replies to more commands could fill a node's output buffer before the first is read.
const COMMANDS_MAX: usize = 1 << 20;
/// In a script, `SCAN` covers all groups even on the cluster port, and any node takes its cursor.
const SCAN: &[u8] = b"return redis.call('SCAN', ARGV[1], 'COUNT', 1000)";

/// A client of the node that leads the checkpoint's slot, and so coordinates every transaction.
pub(super) struct Target {
    destination: Destination,
    key: &'static [u8],
    leader: Option<SocketAddr>,
    dials: usize,
    /// A connection without pending replies, and whether it has an open transaction.
    connection: Option<(Dialed, bool)>,
    /// The connection of a transaction in flight, and the number of its replies.
    sent: Option<(Dialed, usize)>,
    failing_since: (Instant, Progress),
}

impl Target {
    pub(super) fn new(destination: Destination) -> Self {
        let failing_since = (Instant::now(), Progress::new());
        let (leader, connection, sent) = (None, None, None);
        Self { destination, key: KEY, leader, dials: 0, connection, sent, failing_since }
    }

    /// Returns a connection that has no open transaction.
    fn connect(&mut self) -> Result<Dialed, Failure> {
        if let Some((connection, false)) = self.connection.take() {
            return Ok(connection);
        }
        let nodes = self.destination.nodes();
        let addr = self.leader.take().unwrap_or(nodes[self.dials % nodes.len()]);
        self.dials += 1;
        let unreachable =
            |error| Failure::Transient(format!("node {addr} is unreachable: {error}"));
        self.destination.dialer().dial(addr).map_err(unreachable)
    }

    /// Sends commands and returns their replies. Fails with the first error reply.
    fn exchange(&mut self, node: &mut Dialed, commands: &Commands) -> Result<Vec<Reply>, Failure> {
        node.send(commands.bytes()).map_err(broken)?;
        self.replies(node, commands.count())
    }

    fn replies(&mut self, node: &mut Dialed, count: usize) -> Result<Vec<Reply>, Failure> {
        let replies: io::Result<Vec<_>> = (0..count).map(|_| node.hear()).collect();
        let replies = replies.map_err(broken)?;
        let Some(error) = replies.iter().find_map(error_text) else { return Ok(replies) };
        self.leader = leader_in(&error);
        // These would refuse every command, so none may be skipped for them.
        let is_general =
            ["OOM ", "NOAUTH ", "NOPERM ", "CROSSSLOT "].iter().any(|it| error.contains(it));
        Err(match is_general || is_retryable(error.as_bytes()) {
            true => Failure::Transient(error),
            false => Failure::Refused(error),
        })
    }
}

impl Store for Target {
    fn with_key(&self, key: &'static [u8]) -> Self {
        Self { key, ..Self::new(self.destination.clone()) }
    }

    /// `MULTI` is confirmed before any write is sent, so that none can run outside a transaction.
    fn begin(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        let (mut node, mut commands) = (self.connect()?, Commands::default());
        commands.add(&[b"WATCH", self.key]);
        commands.add(&[b"GET", self.key]);
        commands.add(&[b"MULTI"]);
        let replies = self.exchange(&mut node, &commands)?;
        self.connection = Some((node, true));
        Ok(replies[1].as_bytes().map(<[u8]>::to_vec))
    }

    fn send(&mut self, next: Option<&[u8]>, commands: &Commands) -> Result<(), Failure> {
        if commands.count() > COMMANDS_MAX {
            return Err(Failure::Refused("it exceeds the size limit of a transaction".into()));
        }
        let Some((mut node, true)) = self.connection.take() else {
            unreachable!("a transaction is begun before it is executed");
        };
        // The checkpoint comes first: at a memory limit, only the later writes fail.
        let mut all = Commands::default();
        match next {
            Some(checkpoint) => all.add(&[b"SET", self.key, checkpoint]),
            None => all.add(&[b"DEL", self.key]),
        }
        all.append(commands);
        all.add(&[b"EXEC"]);
        node.send(all.bytes()).map_err(broken)?;
        self.sent = Some((node, all.count()));
        Ok(())
    }

    fn receive(&mut self) -> Result<Errors, Failure> {
        let Some((mut node, count)) = self.sent.take() else {
            unreachable!("a transaction is sent before its outcome is read");
        };
        let Some(Reply::Array(replies)) = self.replies(&mut node, count)?.pop() else {
            return Err(Failure::Transient("the checkpoint has changed".into()));
        };
        self.connection = Some((node, false));
        let error = |(index, reply)| Some((index, error_text(reply)?));
        Ok(replies.iter().skip(1).enumerate().filter_map(error).collect())
    }

    /// A transaction is routed by its first key, and may then read any slot.
    fn query(&mut self, commands: &Commands) -> Result<Vec<Reply>, Failure> {
        let (mut node, mut all) = (self.connect()?, Commands::default());
        all.add(&[b"MULTI"]);
        all.add(&[b"GET", self.key]);
        all.append(commands);
        all.add(&[b"EXEC"]);
        match self.exchange(&mut node, &all).map(|mut replies| replies.pop()) {
            Ok(Some(Reply::Array(mut replies))) if replies.len() == commands.count() + 1 => {
                self.connection = Some((node, false));
                Ok(replies.split_off(1))
            }
            Ok(_) => Err(Failure::Refused("malformed reply to EXEC".into())),
            // The caller can use a backup instead.
            Err(Failure::Transient(why)) if why.contains("NOPERM ") => Err(Failure::Refused(why)),
            Err(failure) => Err(failure),
        }
    }

    fn scan(&mut self, cursor: &[u8]) -> Result<(Vec<u8>, Vec<Vec<u8>>), Failure> {
        let (mut node, mut commands) = (self.connect()?, Commands::default());
        commands.add(&[b"EVAL_RO", SCAN, b"0", cursor]);
        // The script can exceed its time limit on a busy node.
        let retry = |(Failure::Transient(why) | Failure::Refused(why))| Failure::Transient(why);
        let reply = self.exchange(&mut node, &commands).map_err(retry)?.pop();
        self.connection = Some((node, false));
        if let Some(Reply::Array(page)) = reply
            && let [Reply::Bulk(cursor), Reply::Array(keys)] = &page[..]
        {
            let keys = keys.iter().filter_map(Reply::as_bytes).map(<[u8]>::to_vec);
            return Ok((cursor.clone(), keys.collect()));
        }
        Err(Failure::Refused("malformed reply to SCAN".into()))
    }

    fn back_off(&mut self, retries: u32, why: &str) -> Result<()> {
        if retries == 0 {
            self.failing_since = (Instant::now(), Progress::new());
        }
        let ((since, progress), timeout) = (&mut self.failing_since, self.destination.timeout());
        if since.elapsed() > timeout {
            return Err(ImportError::Timeout { timeout, why: why.to_owned() });
        }
        progress.print(|| format!("waiting for FlareDB: {why}"));
        if retries > 0 {
            thread::sleep(RETRY_DELAY);
        }
        Ok(())
    }
}

fn broken(error: io::Error) -> Failure {
    Failure::Transient(format!("request failed: {error}"))
}

fn error_text(reply: &Reply) -> Option<String> {
    let Reply::Error(text) = reply else { return None };
    Some(String::from_utf8_lossy(text).into_owned())
}
