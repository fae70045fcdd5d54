//! Tells blocked clients when their keys have elements. Nothing here is replicated state.
//!
//! A *poll* is a linearizable query that registers a waiter in the leader's `table`. After a batch
//! of entries, the keys that it wrote wake their waiters through `node`.
//!
//! The operands of a poll are the [`WaiterId`] and the [`Wanted`] type in the postcard format, then
//! length-prefixed pairs of a key and, for a stream, the ID to read after. The reply is an array
//! with one item per key: its [`KeyState`] (1 byte), then the ID that `$` stands for, if that was
//! given. If a slot is not served here, the reply is the slot table instead.

mod command;
mod node;
mod table;

pub(crate) use self::command::BlockingCommand;
use self::node::SharedTable;
pub(crate) use self::node::{MESSAGE_TAG, Registrations, Unblock, Waiter, Waiters};
pub(crate) use self::table::WaiterId;
use self::table::Wanted;
use super::Kv;
use super::handoff::Inspect;
use crate::kv::format::Answer;
use crate::kv::format::answer::ArrayWriter;
use crate::kv::format::codec::{Reader, take_value};
use crate::kv::format::kind::Kind;
use crate::kv::partition::Partition;
use crate::kv::partition::keys::Keys;
use crate::kv::partition::types::{Db, Operation, first_token, is_null};
use crate::plant::CollectionPlant;
use crate::resp::Token;
use crate::slots::slot_of;
use crate::sync::lock;

/// What a poll has found at a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyState {
    Empty = 0,
    /// An element is reserved for the waiter, or the stream has entries for it.
    Ready = 1,
    WrongType = 2,
    /// The key is locked, or all its elements are reserved for other waiters.
    Contended = 3,
}

/// Returns the state and the last stream ID of each key.
pub(crate) fn decode_poll_reply(reply: &[u8]) -> Option<Vec<(KeyState, &[u8])>> {
    use KeyState::{Contended, Empty, Ready, WrongType};
    let Answer::Array(items) = Answer::decode(reply)? else { return None };
    let items = items.iter().map(|item| {
        let (state, id) = item?.split_first()?;
        Some((*[Empty, Ready, WrongType, Contended].get(usize::from(*state))?, id))
    });
    items.collect()
}

/// The waiters of a replica that has some.
#[derive(Debug)]
pub(super) struct ReplicaWaiters {
    table: SharedTable,
    /// The keys with waiters that the current batch has written.
    written: Vec<Vec<u8>>,
}

impl ReplicaWaiters {
    pub(super) fn note_write(&mut self, keys: Keys<'_>) {
        let table = lock(&self.table);
        keys.for_each(&mut |key| {
            if table.has_waiters(key) && self.written.last().is_none_or(|last| last != key) {
                self.written.push(key.to_vec());
            }
        });
    }
}

impl Kv {
    /// Returns `None` if the poll is malformed.
    pub(super) fn answer_poll(
        &mut self,
        stamp: u64,
        operands: &[u8],
        reply: &mut Vec<u8>,
    ) -> Option<()> {
        let ((waiter, wanted), keys) = take_value::<(WaiterId, Wanted)>(operands)?;
        let (keys, node) = (Reader(keys).list()?, self.node.as_ref()?.waiters());
        if keys.pairs().any(|(key, _)| self.owner(slot_of(key)).is_none()) {
            self.inspect((Inspect::SlotTable, &[]), reply);
            return Some(());
        }
        let new = || ReplicaWaiters { table: node.create_table(self.group), written: Vec::new() };
        let shared = self.waiters.get_or_insert_with(|| Box::new(new())).table.clone();
        let (mut table, mut woken) = (lock(&shared), Vec::new());
        table.expire(stamp, &mut woken);
        let mut states = ArrayWriter::array(reply);
        for (key, after) in keys.pairs() {
            let partition = &self.partitions[self.owner(slot_of(key))?];
            let found = elements(partition, key, &wanted);
            // Readers do not consume entries, so only a write wakes them.
            let count = found.filter(|_| wanted != Wanted::Stream).unwrap_or(0);
            let is_reserved = table.poll((waiter, &wanted), (key, count), stamp, &mut woken);
            let state = if is_reserved {
                KeyState::Ready
            } else if count > 0 || self.is_locked(key) {
                KeyState::Contended
            } else if found.is_none() {
                KeyState::WrongType
            } else if wanted == Wanted::Stream && has_entries(partition, key, after) {
                KeyState::Ready
            } else {
                KeyState::Empty
            };
            let id = if after == b"$" { last_stream_id(partition, key) } else { Vec::new() };
            states.item(Some(&[&[state as u8], &id[..]].concat()));
        }
        drop(table);
        woken.retain(|other| *other != waiter);
        node.notify(self.group.number(), woken);
        Some(())
    }

    /// Wakes the waiters of the keys that a batch of entries has written.
    #[inline]
    pub(super) fn wake_waiters(&mut self) {
        let Some(mut waiters) = self.waiters.take() else { return };
        let (mut table, mut woken) = (lock(&waiters.table), Vec::new());
        for key in waiters.written.drain(..) {
            if let Some(partition) = self.owner(slot_of(&key)).map(|at| &self.partitions[at]) {
                let count = |wanted: &Wanted| match wanted {
                    Wanted::Group(_) if CollectionPlant::ConsumersNotWoken.is_enabled() => 0,
                    _ => elements(partition, &key, wanted).unwrap_or(0),
                };
                table.written(&key, count, &mut woken);
            }
        }
        let is_used = !table.is_empty();
        drop(table);
        if let Some(node) = &self.node {
            node.waiters().notify(self.group.number(), woken);
        }
        self.waiters = is_used.then_some(waiters);
    }

    /// Notes a key that a distributed transaction may have written.
    pub(super) fn note_unlocked(&mut self, key: &[u8]) {
        if let Some(waiters) = &mut self.waiters
            && !CollectionPlant::CommitWakesNobody.is_enabled()
        {
            waiters.note_write(Keys::One(key));
        }
    }
}

/// The number of waiters that a key can serve, or `None` if it has another type.
fn elements(partition: &Partition, key: &[u8], wanted: &Wanted) -> Option<u64> {
    let db = Db::new(partition, partition.clock.now);
    let (kind, length) = match wanted {
        Wanted::List => (Kind::List, "llen"),
        Wanted::SortedSet => (Kind::SortedSet, "zcard"),
        Wanted::Stream => (Kind::Stream, ""),
        // Without the group, all its waiters are due for an error.
        Wanted::Group(name) => {
            let stream = db.get(key, Kind::Stream).ok().flatten();
            return Some(stream.and_then(|stream| stream.undelivered(name)).unwrap_or(u64::MAX));
        }
    };
    match db.get(key, kind).ok()? {
        None => Some(0),
        Some(_) if *wanted == Wanted::Stream => Some(u64::MAX),
        Some(_) => match first_token(&read(partition, length, &[key]))? {
            (Token::Integer(count), _) => u64::try_from(count).ok(),
            _ => None,
        },
    }
}

/// The ID that `$` stands for.
fn last_stream_id(partition: &Partition, key: &[u8]) -> Vec<u8> {
    let stream = Db::new(partition, partition.clock.now).get(key, Kind::Stream).ok().flatten();
    stream.map_or("0-0".to_owned(), |stream| stream.last_stream_id()).into_bytes()
}

fn has_entries(partition: &Partition, key: &[u8], after: &[u8]) -> bool {
    !is_null(&read(partition, "xread", &[b"COUNT", b"1", b"STREAMS", key, after]))
}

/// Returns the reply of a read command.
fn read(partition: &Partition, command: &str, args: &[&[u8]]) -> Vec<u8> {
    let (query, mut reply) = (Operation::encode_named(command, args), Vec::new());
    if let Some(operation) = Operation::of_request(&query) {
        operation.answer(partition, partition.clock.now, &mut reply);
    }
    reply
}
