//! Sends the commands of many keys to their leaders, and retries them until they are answered.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use engine::GroupId;

use super::chunk::{Chunk, Session};
use super::replies::{first_error, is_retryable, leader_in};
use super::{BackupError, Progress, owners};
use crate::cli::admin::remote::Cluster;
use crate::cli::dial::{Dialed, Dialer};
use crate::rdb::Object;
use crate::resp::reply::{Reply, put_command};
use crate::slots::{SlotMap, SlotTable, slot_of};

/// The size of the commands that are sent together, in bytes.
pub(super) const BATCH_BYTES: usize = 1 << 20;
/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A key that was rejected, and the error reply.
type Rejection = (Vec<u8>, String);

/// A key with its first error reply, or else with its last reply if that is a number, or zero.
type Answer = (Vec<u8>, Result<u64, String>);

/// Why the chunks of a key were not all written.
pub(super) enum Stop {
    /// The cluster rejected a chunk with this error. Other keys can still be restored.
    Rejected(String),
    Failed(BackupError),
}

/// The commands for one key, or for one chunk of it.
pub(super) struct KeyCommands {
    key: Vec<u8>,
    commands: Vec<u8>,
    count: usize,
}

impl KeyCommands {
    fn new(key: &[u8]) -> Self {
        Self { key: key.to_vec(), commands: Vec::new(), count: 0 }
    }

    pub(super) fn bytes(&self) -> usize {
        self.commands.len()
    }

    fn add(&mut self, words: &[&[u8]]) {
        put_command(&mut self.commands, words);
        self.count += 1;
    }

    pub(super) fn chunk(key: &[u8], chunk: Chunk, session: Option<&mut Session>) -> Self {
        let (commands, count) = chunk.finish(session);
        Self { key: key.to_vec(), commands, count }
    }

    pub(super) fn delete(key: &[u8]) -> Self {
        let mut unit = Self::new(key);
        unit.add(&[b"DEL", key]);
        unit
    }

    pub(super) fn string(key: &[u8], value: &[u8], deadline: Option<&[u8]>) -> Self {
        let mut unit = Self::new(key);
        match deadline {
            Some(at) => unit.add(&[b"SET", key, value, b"PXAT", at]),
            None => unit.add(&[b"SET", key, value]),
        }
        unit
    }

    /// Not atomic. Without `replace`, the key must not exist.
    pub(super) fn hash(key: &[u8], hash: &Object, deadline: Option<u64>, replace: bool) -> Self {
        let mut unit = Self::new(key);
        if replace {
            unit.add(&[b"DEL", key]);
        }
        let Ok(()) = hash.for_each_command(key, |name, args| {
            unit.add(&[&[name.as_bytes()], args].concat());
            Ok::<_, Infallible>(())
        });
        deadline.iter().for_each(|at| unit.add(&[b"PEXPIREAT", key, at.to_string().as_bytes()]));
        unit
    }
}

/// A cluster client that caches leader addresses and connections.
pub(super) struct Pipeline {
    dialer: Dialer,
    cluster: Cluster,
    slots: SlotTable,
    nodes: Vec<SocketAddr>,
    leaders: BTreeMap<GroupId, SocketAddr>,
    connections: BTreeMap<SocketAddr, Dialed>,
    timeout: Duration,
    /// The keys that were answered since the start of the current [`Pipeline::run`].
    answers: Vec<Answer>,
}

impl Pipeline {
    /// The node `at` gets the commands of groups whose leader is unknown.
    pub(super) fn new(
        dialer: Dialer,
        mut cluster: Cluster,
        initial: SlotMap,
        at: SocketAddr,
        timeout: Duration,
    ) -> Self {
        let records = cluster.records().values().filter(|record| !record.removed);
        let others = records.filter_map(|record| record.spec.client_addr);
        let nodes = std::iter::once(at).chain(others).collect();
        let slots = SlotTable::new(initial);
        owners::refresh(&mut cluster, &slots);
        let (leaders, connections, answers) = Default::default();
        Self { dialer, cluster, slots, nodes, leaders, connections, timeout, answers }
    }

    pub(super) fn disconnect(&mut self) {
        self.connections.clear();
    }

    pub(super) fn open_session(&mut self) -> Result<Session, Stop> {
        let until = Instant::now() + self.timeout;
        loop {
            let dialed = self.dialer.dial(self.nodes[0]);
            let why = match dialed.and_then(|mut node| node.ask(&[b"FLARE.SESSION", b"OPEN"])) {
                Ok(Reply::Integer(id)) => return Ok(Session::new(id)),
                Ok(Reply::Error(text)) => String::from_utf8_lossy(&text).into_owned(),
                Ok(_) => "unexpected reply to FLARE.SESSION OPEN".to_owned(),
                Err(error) => format!("node {} is unreachable: {error}", self.nodes[0]),
            };
            if why.starts_with("NOPERM") {
                return Err(Stop::Rejected(why));
            } else if Instant::now() > until {
                return Err(Stop::Failed(BackupError::Stuck { patience: self.timeout, why }));
            }
            self.nodes.rotate_left(1);
            thread::sleep(RETRY_DELAY);
        }
    }

    /// Sends each unit until it is applied or rejected. Returns the rejected ones.
    pub(super) fn write(&mut self, units: Vec<KeyCommands>) -> Result<Vec<Rejection>, BackupError> {
        let answers = self.run(units)?.into_iter();
        Ok(answers.filter_map(|(key, result)| Some((key, result.err()?))).collect())
    }

    /// Returns the bytes that each key takes in a replica, which are zero if it does not exist.
    pub(super) fn memory_usage<'a>(
        &mut self,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Vec<Answer>, BackupError> {
        let query = |key| {
            let mut unit = KeyCommands::new(key);
            unit.add(&[b"MEMORY", b"USAGE", key, b"SAMPLES", b"0"]);
            unit
        };
        self.run(keys.map(query).collect())
    }

    fn run(&mut self, mut units: Vec<KeyCommands>) -> Result<Vec<Answer>, BackupError> {
        let mut until = Instant::now() + self.timeout;
        let mut progress = Progress::new();
        while !units.is_empty() {
            let before = units.len();
            let (left, why) = self.send(units);
            units = left;
            if units.len() < before {
                until = Instant::now() + self.timeout;
            } else if Instant::now() > until {
                return Err(BackupError::Stuck { patience: self.timeout, why });
            }
            if !units.is_empty() {
                progress.print(|| format!("retrying {} keys: {why}", units.len()));
                thread::sleep(RETRY_DELAY);
                owners::refresh(&mut self.cluster, &self.slots);
            }
        }
        Ok(std::mem::take(&mut self.answers))
    }

    /// Sends each node its units, then reads the replies. Returns the units to retry, and the error
    /// of one of them.
    fn send(&mut self, units: Vec<KeyCommands>) -> (Vec<KeyCommands>, String) {
        let mut shares: BTreeMap<SocketAddr, Vec<KeyCommands>> = BTreeMap::new();
        for unit in units {
            let node = self.leaders.get(&self.group_of(&unit)).copied().unwrap_or(self.nodes[0]);
            shares.entry(node).or_default().push(unit);
        }
        let (mut left, mut why) = (Vec::new(), String::new());
        let sent: Vec<_> = shares
            .into_iter()
            .map(|(node, units)| (node, self.tell(node, &units), VecDeque::from(units)))
            .collect();
        for (node, told, mut units) in sent {
            let heard = told.and_then(|dialed| self.hear(dialed, &mut units, &mut left, &mut why));
            match heard {
                Ok(dialed) => drop(self.connections.insert(node, dialed)),
                Err(error) => {
                    why = format!("node {node} is unreachable: {error}");
                    self.leaders.retain(|_, leader| *leader != node);
                    self.nodes.rotate_left(1);
                }
            }
            left.extend(units);
        }
        (left, why)
    }

    fn group_of(&self, unit: &KeyCommands) -> GroupId {
        self.slots.group_of(slot_of(&unit.key))
    }

    fn tell(&mut self, node: SocketAddr, units: &[KeyCommands]) -> io::Result<Dialed> {
        let known = self.connections.remove(&node);
        let mut dialed = known.map_or_else(|| self.dialer.dial(node), Ok)?;
        units.iter().try_for_each(|unit| dialed.send(&unit.commands))?;
        Ok(dialed)
    }

    /// Reads the replies of each unit, and moves those to retry to `left`. If the connection fails,
    /// the unanswered ones remain in `units`.
    fn hear(
        &mut self,
        mut dialed: Dialed,
        units: &mut VecDeque<KeyCommands>,
        left: &mut Vec<KeyCommands>,
        why: &mut String,
    ) -> io::Result<Dialed> {
        // Thousands of redirects may end with the same host name, which is resolved once.
        let mut resolved = BTreeMap::new();
        while let Some(unit) = units.front() {
            let (mut refusal, mut number) = (None, 0);
            for _ in 0..unit.count {
                let reply = dialed.hear()?;
                number = if let Reply::Integer(it) = reply { it.unsigned_abs() } else { 0 };
                refusal = refusal.or(first_error(reply));
            }
            let Some(unit) = units.pop_front() else { break };
            match refusal {
                None => self.answers.push((unit.key, Ok(number))),
                Some(text) if is_retryable(&text) => {
                    let text = String::from_utf8_lossy(&text).into_owned();
                    let target = text.rsplit(' ').next().unwrap_or_default().to_owned();
                    match *resolved.entry(target).or_insert_with(|| leader_in(&text)) {
                        Some(leader) => self.leaders.insert(self.group_of(&unit), leader),
                        None => self.leaders.remove(&self.group_of(&unit)),
                    };
                    *why = text;
                    left.push(unit);
                }
                Some(text) => {
                    self.answers.push((unit.key, Err(String::from_utf8_lossy(&text).into_owned())));
                }
            }
        }
        Ok(dialed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::Field;

    #[test]
    fn a_long_hash_is_set_in_several_commands_and_each_field_once() {
        let field = |n: u32, bytes| Field {
            name: n.to_string().into_bytes(),
            value: vec![b'v'; bytes],
            deadline: None,
        };
        let fields: Vec<_> = (0..10).map(|n| field(n, 20_000)).collect();
        let hash = Object::Hash;
        let unit = KeyCommands::hash(b"key", &hash(fields.clone()), Some(9), true);
        let (mut rest, mut words) = (&unit.commands[..], Vec::new());
        while let Some((Reply::Array(command), length)) = Reply::parse(rest).unwrap() {
            rest = &rest[length..];
            words.push(command);
        }
        assert_eq!((rest.len(), words.len()), (0, unit.count));
        let sets = words.iter().filter(|c| c[0] == Reply::Bulk(b"hset".to_vec()));
        assert_eq!(sets.clone().count(), 4);
        assert_eq!(sets.map(|c| (c.len() - 2) / 2).sum::<usize>(), fields.len());
        let long = hash(vec![field(1, 200_000)]);
        assert_eq!(
            KeyCommands::hash(b"key", &long, None, false).count,
            1,
            "a field is not divided"
        );
    }
}
