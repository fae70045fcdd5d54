//! Restores an RDB file by writing its keys as a client, in pipelined batches.
//!
//! The command sequence of each key is idempotent, so it is resent after a node failure, leader
//! change or handoff until it succeeds. A key that is too large for one log entry is built under a
//! temporary name instead, in chunks: each under `FLARE.ONCE` and after the previous one has been
//! acknowledged.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use engine::GroupId;

use super::chunk::{self, Chunk, Session};
use super::replies::{first_error, is_retryable, leader_in, may_write_in_place};
use super::validate::Filter;
use super::{BackupError, Progress, RestoreStats, owners};
use crate::cli::admin::remote::Cluster;
use crate::cli::dial::{Dialed, Dialer};
use crate::rdb::{Object, ObjectEntry, Reader, Value};
use crate::resp::reply::{Reply, put_command};
use crate::slots::{SlotMap, SlotTable, slot_of};

/// Keys are gathered until their commands take so much, in bytes.
const BATCH_BYTES: usize = 1 << 20;
/// A longer key is not repeated in each command of a large hash.
const REPEATED_KEY_BYTES_MAX: usize = 1024;
/// Before keys are sent again that were not taken.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A key that was rejected, and the error reply.
type Rejection = (Vec<u8>, String);

/// Why the chunks of a key were not all written.
enum Stop {
    /// The cluster rejected a chunk with this error. Other keys can still be restored.
    Rejected(String),
    Failed(BackupError),
}

/// The commands that restore one key, or one chunk of it.
struct KeyCommands {
    key: Vec<u8>,
    commands: Vec<u8>,
    count: usize,
}

impl KeyCommands {
    fn new(key: &[u8]) -> Self {
        Self { key: key.to_vec(), commands: Vec::new(), count: 0 }
    }

    fn add(&mut self, words: &[&[u8]]) {
        put_command(&mut self.commands, words);
        self.count += 1;
    }

    fn chunk(key: &[u8], chunk: Chunk, session: Option<&mut Session>) -> Self {
        let (commands, count) = chunk.finish(session);
        Self { key: key.to_vec(), commands, count }
    }

    fn delete(key: &[u8]) -> Self {
        let mut unit = Self::new(key);
        unit.add(&[b"DEL", key]);
        unit
    }

    fn string(key: &[u8], value: &[u8], deadline: Option<&[u8]>) -> Self {
        let mut unit = Self::new(key);
        match deadline {
            Some(at) => unit.add(&[b"SET", key, value, b"PXAT", at]),
            None => unit.add(&[b"SET", key, value]),
        }
        unit
    }

    /// Not atomic. Without `replace`, the key must not exist.
    fn hash(key: &[u8], hash: &Object, deadline: Option<u64>, replace: bool) -> Self {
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

/// A cluster client that writes keys, caching leader addresses and connections.
pub(super) struct Loader {
    dialer: Dialer,
    cluster: Cluster,
    slots: SlotTable,
    nodes: Vec<SocketAddr>,
    leaders: BTreeMap<GroupId, SocketAddr>,
    connections: BTreeMap<SocketAddr, Dialed>,
    timeout: Duration,
    replace: bool,
    restored: RestoreStats,
    /// The keys that were rejected since the start of the current [`Loader::write`].
    rejected: Vec<Rejection>,
    session: Option<Session>,
}

impl Loader {
    pub(super) fn new(
        dialer: Dialer,
        mut cluster: Cluster,
        initial: SlotMap,
        nodes: Vec<SocketAddr>,
        timeout: Duration,
        replace: bool,
    ) -> Self {
        let (leaders, connections) = (BTreeMap::new(), BTreeMap::new());
        let restored = RestoreStats::default();
        let slots = SlotTable::new(initial);
        owners::refresh(&mut cluster, &slots);
        let (rejected, session) = (Vec::new(), None);
        Self {
            dialer,
            cluster,
            slots,
            nodes,
            leaders,
            connections,
            timeout,
            replace,
            restored,
            rejected,
            session,
        }
    }

    /// Writes the keys of the file that pass `filter`.
    pub(super) fn load(
        mut self,
        input: impl Read,
        filter: Filter,
    ) -> Result<RestoreStats, BackupError> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let mut progress = Progress::new();
        for entry in Reader::new(input)?.objects() {
            let mut entry = entry?;
            // An interrupted run may have begun a large key that has expired since.
            let may_have_remnant = self.replace
                && chunk::may_have_expired(&entry)
                && filter.target(entry.db).is_some()
                && Chunk::whole(&entry, chunk::SMALL_BYTES_MAX).is_none();
            if filter.apply(&mut entry).is_some() {
                if may_have_remnant {
                    self.delete(&chunk::temporary_name(&entry.key))?;
                }
                continue;
            }
            let deadline = entry.deadline.map(|at| at.to_string().into_bytes());
            let (key, deadline) = (&entry.key, deadline.as_deref());
            let unit = match &entry.object {
                Object::Basic(Value::String(value)) => {
                    Some(KeyCommands::string(key, value, deadline))
                }
                hash @ Object::Basic(Value::Hash(_))
                    if !self.replace && key.len() <= REPEATED_KEY_BYTES_MAX =>
                {
                    Some(KeyCommands::hash(key, hash, entry.deadline, false))
                }
                _ => Chunk::whole(&entry, chunk::BYTES_MAX)
                    .map(|chunk| KeyCommands::chunk(key, chunk, None)),
            };
            match unit {
                Some(unit) => {
                    bytes += unit.commands.len();
                    batch.push((unit, entry));
                }
                None => self.write_large(&entry, chunk::BYTES_MAX)?,
            }
            if bytes >= BATCH_BYTES {
                self.write_batch(std::mem::take(&mut batch))?;
                bytes = 0;
            }
            progress.print(|| format!("restored {} keys so far", self.restored.keys));
        }
        self.write_batch(batch)?;
        Ok(self.restored)
    }

    /// Builds a key in chunks of `bytes_max`, and counts it. Its old value stays until the end.
    fn write_large(&mut self, entry: &ObjectEntry, bytes_max: usize) -> Result<(), BackupError> {
        let name = chunk::temporary_name(&entry.key);
        let mut result =
            self.build(entry, &name, bytes_max).and_then(|()| self.rename(&name, entry));
        if let Err(Stop::Rejected(why)) = &mut result {
            if why.starts_with("NOPERM") {
                // A denied EXEC may have left its transaction open.
                self.connections.clear();
            }
            self.delete(&name)?;
            if why.starts_with("OOM") && self.replace {
                why.push_str(
                    " Replacing a large key needs memory for both values; delete it first",
                );
            }
        }
        self.conclude(entry, result, bytes_max)
    }

    /// Writes the value of `entry` to the key `name`, which is deleted if it stays incomplete.
    fn build(&mut self, entry: &ObjectEntry, name: &[u8], bytes_max: usize) -> Result<(), Stop> {
        // A session must not expire between two attempts at a chunk, so it is renewed only here.
        self.session.take_if(|session| session.is_old());
        let (mut chunk, mut written, mut progress) = (Chunk::default(), 0, Progress::new());
        let add = |words: &[&[u8]]| -> Result<(), Stop> {
            if !chunk.has_room_for(words, bytes_max) {
                self.write_chunk(name, std::mem::take(&mut chunk))?;
                written += 1;
                progress.print(|| format!("restored {written} chunks of a large key so far"));
            }
            chunk.add(words);
            Ok(())
        };
        let result = chunk::for_each_command(entry, name, bytes_max, add)
            .and_then(|()| self.write_chunk(name, chunk));
        if written > 0 && matches!(result, Err(Stop::Rejected(_))) {
            self.delete(name).map_err(Stop::Failed)?;
        }
        result
    }

    /// A separate chunk: in the last one, RENAME would also run after a command that has failed.
    fn rename(&mut self, name: &[u8], entry: &ObjectEntry) -> Result<(), Stop> {
        let mut rename = Chunk::default();
        rename.add(&[b"RENAME", name, &entry.key]);
        match self.write_chunk(name, rename) {
            Err(Stop::Rejected(why))
                if why == "ERR no such key" && chunk::may_have_expired(entry) =>
            {
                if self.replace {
                    self.write_one(KeyCommands::delete(&entry.key))
                } else {
                    Ok(())
                }
            }
            result => result,
        }
    }

    /// Deletes an incomplete key, if the cluster allows it.
    fn delete(&mut self, key: &[u8]) -> Result<(), BackupError> {
        self.write(vec![KeyCommands::delete(key)]).map(drop)
    }

    /// Counts a key as restored or refused, unless another way to write it remains.
    fn conclude(
        &mut self,
        entry: &ObjectEntry,
        mut result: Result<(), Stop>,
        bytes_max: usize,
    ) -> Result<(), BackupError> {
        if let (Err(Stop::Rejected(why)), chunk::BYTES_MAX) = (&result, bytes_max) {
            // The nodes do not tell their limit.
            if why.starts_with("ERR command exceeds") {
                return self.write_large(entry, chunk::SMALL_BYTES_MAX);
            }
            if may_write_in_place(why) {
                let ObjectEntry { key, object, deadline, .. } = entry;
                if matches!(object, Object::Basic(Value::Hash(_))) {
                    result =
                        self.write_one(KeyCommands::hash(key, object, *deadline, self.replace));
                } else if !matches!(object, Object::Basic(_))
                    && Chunk::whole(entry, bytes_max).is_none()
                {
                    result = self.build(entry, key, bytes_max);
                }
            }
        }
        match result {
            Ok(()) => self.restored.keys += 1,
            Err(Stop::Rejected(why)) => self.restored.refuse(&entry.key, &why),
            Err(Stop::Failed(error)) => return Err(error),
        }
        Ok(())
    }

    /// Applies a chunk exactly once.
    fn write_chunk(&mut self, key: &[u8], chunk: Chunk) -> Result<(), Stop> {
        if self.session.is_none() {
            self.session = Some(self.open_session()?);
        }
        let unit = KeyCommands::chunk(key, chunk, self.session.as_mut());
        self.write_one(unit)
    }

    fn write_one(&mut self, unit: KeyCommands) -> Result<(), Stop> {
        let rejection = self.write(vec![unit]).map_err(Stop::Failed)?.pop();
        rejection.map_or(Ok(()), |(_, why)| Err(Stop::Rejected(why)))
    }

    fn open_session(&mut self) -> Result<Session, Stop> {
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

    /// Writes whole keys, and counts them.
    fn write_batch(&mut self, batch: Vec<(KeyCommands, ObjectEntry)>) -> Result<(), BackupError> {
        let (units, entries): (_, Vec<_>) = batch.into_iter().unzip();
        let rejected = BTreeMap::from_iter(self.write(units)?);
        for entry in entries {
            let stop = rejected.get(&entry.key).cloned().map(Stop::Rejected);
            self.conclude(&entry, stop.map_or(Ok(()), Err), chunk::BYTES_MAX)?;
        }
        Ok(())
    }

    /// Sends each unit until it is applied or rejected. Returns the rejected ones.
    fn write(&mut self, mut units: Vec<KeyCommands>) -> Result<Vec<Rejection>, BackupError> {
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
        Ok(std::mem::take(&mut self.rejected))
    }

    /// Sends everybody what is theirs, then hears what they say. Gives the keys that were not
    /// taken, and what was said of one of them.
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

    /// Hears what became of each key. Those that were not taken go to `left`; when the connection
    /// fails `units` are those that nothing is known of.
    fn hear(
        &mut self,
        mut dialed: Dialed,
        units: &mut VecDeque<KeyCommands>,
        left: &mut Vec<KeyCommands>,
        why: &mut String,
    ) -> io::Result<Dialed> {
        while let Some(unit) = units.front() {
            let mut refusal = None;
            for _ in 0..unit.count {
                refusal = refusal.or(first_error(dialed.hear()?));
            }
            let Some(unit) = units.pop_front() else { break };
            match refusal {
                None => {}
                Some(text) if is_retryable(&text) => {
                    let text = String::from_utf8_lossy(&text).into_owned();
                    match leader_in(&text) {
                        Some(leader) => self.leaders.insert(self.group_of(&unit), leader),
                        None => self.leaders.remove(&self.group_of(&unit)),
                    };
                    *why = text;
                    left.push(unit);
                }
                Some(text) => {
                    self.rejected.push((unit.key, String::from_utf8_lossy(&text).into_owned()));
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
        let hash = |fields| Object::Basic(Value::Hash(fields));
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
