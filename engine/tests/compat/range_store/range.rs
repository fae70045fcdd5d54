//! The replicated logic of one group, which owns one range of keys.
//!
//! Group 1 starts with all keys. A split moves the upper part of a range to a new group, and leaves
//! a link to it. The keys travel by mail, one batch at a time, and are unavailable meanwhile.

use crc32c::{crc32c, crc32c_append};
use engine::{GroupId, MachineResult, Mailbox};
use redb::{ReadableTable, Table};
use serde::{Deserialize, Serialize};

/// The size of one batch of moving keys, in bytes.
const BATCH_BYTES: usize = 128 << 10;

pub(crate) type Pairs = Vec<(String, String)>;

/// The keys of a range, with a running checksum.
pub(crate) struct Keys<'a> {
    pub(crate) table: Table<'a, &'static str, &'static str>,
    pub(crate) checksum: u64,
}

impl Keys<'_> {
    /// Stores a value, or deletes the key.
    fn set(&mut self, key: &str, value: Option<&str>) -> MachineResult {
        let old = match value {
            Some(value) => self.table.insert(key, value)?,
            None => self.table.remove(key)?,
        };
        let hash = |value: &str| crc32c_append(crc32c(key.as_bytes()), value.as_bytes()).into();
        self.checksum = self.checksum.wrapping_add(value.map_or(0, hash));
        self.checksum = self.checksum.wrapping_sub(old.map_or(0, |old| hash(old.value())));
        Ok(())
    }

    pub(crate) fn insert_batch(&mut self, batch: &Pairs) -> MachineResult {
        batch.iter().try_for_each(|(key, value)| self.set(key, Some(value)))
    }
}

/// A write to a key. The log has `(Command, key)`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Put(String),
    Add(i64),
    /// Gives this key and the later ones of its range to a new group.
    Split(u64),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Value(Option<String>),
    /// The key is in a later range.
    Moved(Link),
    /// A split is in progress. Nothing has changed.
    Retry,
    Invalid(String),
}

/// The first key of a range, and its group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Link(pub(crate) String, pub(crate) u64);

#[derive(Serialize, Deserialize)]
enum Message {
    /// To the new group: the range after its own.
    Begin(Option<Link>),
    /// To the old group.
    SendMore,
    /// Empty at the end of the split.
    Batch(Pairs),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Range {
    is_serving: bool,
    is_splitting: bool,
    next: Option<Link>,
}

impl Range {
    pub(crate) fn new(group: GroupId) -> Self {
        Self { is_serving: group == GroupId(1), is_splitting: false, next: None }
    }

    /// Returns the reply for a key that this group does not serve.
    pub(crate) fn refusal(&self, key: &str) -> Option<Reply> {
        let moved = self.next.as_ref().filter(|Link(first, _)| key >= first.as_str());
        moved.cloned().map(Reply::Moved).or((!self.is_serving).then_some(Reply::Retry))
    }

    pub(crate) fn write(
        &mut self,
        (command, key): (Command, &str),
        keys: &mut Keys<'_>,
        mailbox: &mut Mailbox,
    ) -> MachineResult<Reply> {
        if let Some(refusal) = self.refusal(key) {
            return Ok(refusal);
        }
        match command {
            Command::Put(value) => keys.set(key, Some(&value))?,
            Command::Add(delta) => {
                let old =
                    keys.table.get(key)?.map_or(Some(0), |old| old.value().parse::<i64>().ok());
                let Some(sum) = old.and_then(|old| old.checked_add(delta)) else {
                    return Ok(Reply::Invalid("the result is not a 64-bit integer".to_owned()));
                };
                keys.set(key, Some(&sum.to_string()))?;
                return Ok(Reply::Value(Some(sum.to_string())));
            }
            Command::Split(_) if self.is_splitting => return Ok(Reply::Retry),
            Command::Split(to) => {
                self.is_splitting = true;
                let after = self.next.replace(Link(key.to_owned(), to));
                send(mailbox, GroupId(to), &Message::Begin(after))?;
            }
        }
        Ok(Reply::Done)
    }

    pub(crate) fn receive(
        &mut self,
        (from, message): (GroupId, &[u8]),
        keys: &mut Keys<'_>,
        mailbox: &mut Mailbox,
    ) -> MachineResult {
        match postcard::from_bytes(message)? {
            Message::Begin(next) => self.next = next,
            Message::SendMore => {
                let Link(first, _) = self.next.as_ref().ok_or("no split has begun")?;
                let batch = take_batch(keys.table.range(first.as_str()..)?.map(|row| {
                    row.map(|(key, value)| (key.value().to_owned(), value.value().to_owned()))
                }))?;
                batch.iter().try_for_each(|(key, _)| keys.set(key, None))?;
                self.is_splitting = !batch.is_empty();
                return send(mailbox, from, &Message::Batch(batch));
            }
            Message::Batch(batch) if batch.is_empty() => {
                self.is_serving = true;
                return Ok(());
            }
            Message::Batch(batch) => keys.insert_batch(&batch)?,
        }
        send(mailbox, from, &Message::SendMore)
    }
}

fn send(mailbox: &mut Mailbox, to: GroupId, message: &Message) -> MachineResult {
    Ok(mailbox.send(to, &postcard::to_stdvec(message)?)?)
}

pub(crate) fn take_batch(
    mut rows: impl Iterator<Item = redb::Result<(String, String)>>,
) -> MachineResult<Pairs> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while bytes < BATCH_BYTES {
        let Some((key, value)) = rows.next().transpose()? else { break };
        bytes += key.len() + value.len();
        batch.push((key, value));
    }
    Ok(batch)
}
