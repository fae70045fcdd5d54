//! Finds the primaries of the source, and sends ordinary commands to them.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use server_common::address::Address;

use super::checkpoint::Position;
use super::commands::{BATCH_COMMANDS, Commands};
use super::ending::local_ms;
use super::error::{ImportError, Result};
use super::history::History;
use crate::cli::backup::Progress;
use crate::cli::dial::{Dialed, Dialer};
use crate::database::Database;
use crate::resp::reply::Reply;
use crate::slots::{SLOTS, SlotRange, SlotSet, slot_of};
use crate::sync::lock;

/// Long enough for a failover with the default `cluster-node-timeout`.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(250);

pub(super) struct Source {
    address: Address,
    dialer: Dialer,
    is_cluster: bool,
    /// Whether it is read by `SCAN` instead of `PSYNC`.
    is_scanned: bool,
    /// The nodes of a cluster, to ask when the one in the URL is down.
    known: Mutex<BTreeSet<SocketAddr>>,
}

/// A line of `CLUSTER NODES`.
struct Node {
    addr: SocketAddr,
    slots: SlotSet,
    /// A node reports only its own migrations.
    is_migrating: bool,
    is_live_replica: bool,
}

impl Source {
    pub(super) fn connect(address: Address, dialer: Dialer, is_scanned: bool) -> Result<Self> {
        let mut source =
            Self { address, dialer, is_cluster: false, is_scanned, known: Mutex::default() };
        let (_, info) = source.ask_any(&[b"INFO", b"cluster"])?;
        source.is_cluster = field(&info, "cluster_enabled") == Some("1");
        Ok(source)
    }

    pub(super) fn dial(&self, addr: SocketAddr) -> Result<Dialed> {
        self.dialer.dial(addr).map_err(|error| failed(addr, error))
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.is_cluster
    }

    pub(super) fn is_scanned(&self) -> bool {
        self.is_scanned
    }

    /// Returns the time of a shard's primary, or the local time if it reports none.
    pub(super) fn now_ms(&self, slots: &SlotSet) -> Result<u64> {
        let info = self.ask(self.primary(slots)?, &[b"INFO", b"server"])?;
        let micros = field(&info, "server_time_usec").and_then(|it| it.parse::<u64>().ok());
        Ok(micros.map_or_else(local_ms, |micros| micros / 1000))
    }

    /// Fails while the server is loading its data, and so does not know its history yet.
    pub(super) fn read_history(
        &self,
        connection: &mut Dialed,
        addr: SocketAddr,
    ) -> Result<History> {
        let reply = connection.tell(&[b"PING"]).and_then(|()| connection.ask(&[b"INFO"]));
        let reply = reply.map_err(|error| failed(addr, error))?;
        Ok(self.history(&text_of(reply, addr)?))
    }

    fn history(&self, info: &str) -> History {
        if self.is_scanned { History::parse(info).scanned() } else { History::parse(info) }
    }

    /// Sends a command on a new connection, and returns its reply, which may be an error.
    pub(super) fn request(&self, addr: SocketAddr, words: &[&[u8]]) -> Result<Reply> {
        self.dial(addr)?.ask(words).map_err(|error| failed(addr, error))
    }

    /// Sends a command on a new connection, and returns its reply as text.
    pub(super) fn ask(&self, addr: SocketAddr, words: &[&[u8]]) -> Result<String> {
        text_of(self.request(addr, words)?, addr)
    }

    /// Looks up a shard's keys among `stored`, which makes it delete those that have expired.
    /// `database` is the only one that is imported, if any. Error replies are ignored.
    pub(super) fn look_up(
        &self,
        slots: &SlotSet,
        stored: &[&[u8]],
        database: Option<u64>,
    ) -> Result<()> {
        let addr = self.primary(slots)?;
        let (mut server, mut selected) = (self.dial(addr)?, 0);
        for keys in stored.chunks(BATCH_COMMANDS) {
            let mut commands = Commands::default();
            for key in keys.iter().filter(|key| slots.contains(slot_of(key))) {
                let (target, name) = Database::split(key);
                let number = database.unwrap_or(target.number());
                if std::mem::replace(&mut selected, number) != number {
                    commands.add(&[b"SELECT", number.to_string().as_bytes()]);
                }
                commands.add(&[b"EXISTS", name]);
            }
            let sent = server.send(commands.bytes());
            sent.and_then(|()| (0..commands.count()).try_for_each(|_| server.hear().map(drop)))
                .map_err(|error| failed(addr, error))?;
        }
        Ok(())
    }

    /// Returns the slots of each shard, in ascending order. Together they are all slots.
    pub(super) fn shards(&self) -> Result<Vec<SlotSet>> {
        if !self.is_cluster {
            return Ok(vec![SlotSet::all()]);
        }
        let mut shards = Vec::from_iter(self.primaries()?.into_iter().map(|node| node.slots));
        shards.sort_by_key(SlotSet::first);
        let missing = SlotSet::all().difference(&SlotSet::union_of(shards.iter()));
        if !missing.is_empty() {
            return Err(failed(&self.address, format!("slots {missing} have no primary")));
        }
        Ok(shards)
    }

    /// Returns the current primary of a shard.
    pub(super) fn primary(&self, slots: &SlotSet) -> Result<SocketAddr> {
        if !self.is_cluster {
            return Ok(self.ask_any(&[b"PING"])?.0);
        }
        let primary = self.primaries()?.into_iter().find(|node| node.slots == *slots);
        primary.map(|node| node.addr).ok_or_else(|| failed(&self.address, "slots have moved"))
    }

    /// Returns whether a primary has a slot in the migrating or importing state.
    pub(super) fn is_migrating(&self) -> Result<bool> {
        for Node { addr, .. } in if self.is_cluster { self.primaries()? } else { Vec::new() } {
            let text = self.ask(addr, &[b"CLUSTER", b"NODES"])?;
            if parse_nodes(&text, addr.ip()).any(|node| node.is_migrating) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the end of a shard's stream. Fails on a replica, which may lack writes.
    pub(super) fn position(&self, slots: &SlotSet) -> Result<Position> {
        let addr = self.primary(slots)?;
        let info = self.ask(addr, &[b"INFO"])?;
        let position = self.history(&info).end();
        let position = position.filter(|_| field(&info, "role") == Some("master"));
        position.ok_or_else(|| failed(addr, "it is not a primary; name the primary in --from"))
    }

    /// Returns the history of each shard's primary. Retries after transient errors.
    pub(super) fn histories(&self, shards: &[SlotSet]) -> Result<Vec<History>> {
        let read = |addr| self.read_history(&mut self.dial(addr)?, addr);
        let (started, mut progress) = (Instant::now(), Progress::new());
        loop {
            match shards.iter().map(|slots| read(self.primary(slots)?)).collect::<Result<_>>() {
                Err(error) if error.is_transient() && started.elapsed() < RETRY_TIMEOUT => {
                    progress.print(|| format!("{error}; retrying"));
                    thread::sleep(RETRY_DELAY);
                }
                result => return result,
            }
        }
    }

    /// Returns the replicas that a cluster can promote.
    pub(super) fn replicas(&self) -> Result<Vec<SocketAddr>> {
        if !self.is_cluster {
            return Ok(Vec::new());
        }
        let (asked, text) = self.ask_any(&[b"CLUSTER", b"NODES"])?;
        let replicas = parse_nodes(&text, asked.ip()).filter(|node| node.is_live_replica);
        Ok(replicas.map(|node| node.addr).collect())
    }

    fn primaries(&self) -> Result<Vec<Node>> {
        let (asked, text) = self.ask_any(&[b"CLUSTER", b"NODES"])?;
        let mut nodes = Vec::from_iter(parse_nodes(&text, asked.ip()));
        *lock(&self.known) = nodes.iter().map(|node| node.addr).collect();
        nodes.retain(|node| !node.slots.is_empty());
        Ok(nodes)
    }

    /// Returns the first node that replies, and its reply. The URL's host is resolved each time.
    fn ask_any(&self, words: &[&[u8]]) -> Result<(SocketAddr, String)> {
        let (known, mut first_error) = (lock(&self.known).clone(), None);
        for addr in self.address.resolve().into_iter().chain(known) {
            match self.ask(addr, words) {
                Ok(reply) => return Ok((addr, reply)),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(|| failed(&self.address, "the host name does not resolve")))
    }
}

pub(super) fn text_of(reply: Reply, addr: SocketAddr) -> Result<String> {
    match reply {
        Reply::Error(text) => Err(failed(addr, String::from_utf8_lossy(&text))),
        reply => Ok(String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()).into()),
    }
}

/// Builds an error, with the flags and variables that apply to the source.
pub(super) fn failed(addr: impl Display, why: impl Display) -> ImportError {
    let mut why = why.to_string().replace(" --c", " --source-c").replace("--sni", "--source-sni");
    if why.starts_with("NOAUTH") || why.starts_with("WRONGPASS") {
        why += " Pass the password in the URL or in IMPORT_SOURCE_PASSWORD";
    } else if ["psync", "replconf"].iter().any(|name| why.to_lowercase().contains(name)) {
        why += ". If the source cannot allow replication, stop its writes and pass --scan";
    }
    ImportError::Source { addr: addr.to_string(), why }
}

/// Returns a field of an `INFO` reply.
pub(super) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// Parses the reply of the node at `asked`, which may not know its own IP address.
fn parse_nodes(text: &str, asked: IpAddr) -> impl Iterator<Item = Node> {
    let range = |word: &str| {
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        let (first, last) = (first.parse().ok()?, last.parse().ok()?);
        (first <= last && last < SLOTS).then_some(SlotRange { first, last })
    };
    text.lines().filter_map(move |line| {
        let (ip, port) = line.split(' ').nth(1)?.split('@').next()?.rsplit_once(':')?;
        let is_own = ip.is_empty() && line.contains("myself");
        let addr =
            SocketAddr::new(if is_own { asked } else { ip.parse().ok()? }, port.parse().ok()?);
        let slots = line.split(' ').skip(8).filter_map(range).collect();
        let flags = line.split(' ').nth(2)?;
        let has = |flag| flags.split(',').any(|own| own == flag);
        let is_live_replica = has("slave") && !has("fail");
        Some(Node { addr, slots, is_migrating: line.contains(" ["), is_live_replica })
    })
}
