//! Write sets: the changes that a batch has made on the leader, as the log has them. Applying one
//! runs no service. `docs/internals/FORMATS.md` has the format.
//!
//! A write set that exceeds an entry comes in *parts*. They are items until its last entry, so that
//! they outlast a restart and travel in a snapshot. Any other entry deletes them.

use std::io;

use bytes::Bytes;
use engine::{Evaluation, LogId};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::Progress;
use super::apply::Applier;
use super::pauses::PinOrder;
use super::receipts::Expiry;
use super::reservations::Reservations;
use crate::bounds::successor;
use crate::changes::Changes;
use crate::keys::{Space, first_path, parse_path, parse_path_into, path};
use crate::plant::Plant;
use crate::wire::{self, Class, Entry, WRITE_SET_FORMAT};

/// The most that the class and the [`Entry`] add to a write set or a part.
const FRAME_BYTES_MAX: usize = 40;
/// The most that the encoding adds to the path and the value of a change.
const CHANGE_OVERHEAD_BYTES: usize = 8;

/// The start of a write set. The reply and the changes of items follow it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Header {
    /// These three are set if they have changed.
    expiry: Option<Expiry>,
    reservations: Option<Reservations>,
    pub(super) time_ms: Option<u64>,
    /// The state after the changes is pinned.
    pin: Option<PinOrder>,
    /// The reply is the end of the value in the change with this position, and has this length.
    /// That is the batch's receipt, so the log has the reply once.
    reply_in_item: Option<(usize, usize)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Operation {
    Put,
    Delete,
    /// Deletes the items from the path up to the one in the value. An empty value is no end.
    Clear,
}

/// The change of an item, or of a span of items. Those of spans come first.
#[derive(Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) operation: Operation,
    pub(super) space: Space,
    pub(super) path: &'a [u8],
    value: &'a [u8],
}

impl<'a> Change<'a> {
    fn append(self, out: &mut Vec<u8>) {
        wire::append(out, &self.operation);
        wire::append_item(out, self.space, self.path, self.value);
    }

    pub(super) fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let (operation, (space, path, value)) = (wire::take(bytes)?, wire::take_item(bytes)?);
        Some(Self { operation, space, path, value })
    }

    fn end(self) -> Option<&'a [u8]> {
        Some(self.value).filter(|end| !end.is_empty())
    }

    /// Returns whether it concerns the items of more than one key.
    pub(super) fn has_several_keys(self) -> bool {
        let limit = || first_path(successor(&parse_path(self.path).0));
        self.operation == Operation::Clear && self.end().is_none_or(|end| *end > *limit())
    }
}

/// Returns the header and the inline reply of a write set, and advances to its changes.
pub(super) fn take_start<'a>(bytes: &mut &'a [u8]) -> Option<(Header, &'a [u8])> {
    Some((wire::take(bytes)?, wire::take_bytes(bytes)?))
}

/// The result of a batch on the leader.
pub(super) struct WriteSet<'a> {
    pub(super) class: Class,
    /// The range's progress before the batch, and after it.
    pub(super) progress: [&'a Progress; 2],
    pub(super) pin: Option<PinOrder>,
    /// By database key.
    pub(super) changes: &'a Changes,
    pub(super) reply: &'a [u8],
}

impl WriteSet<'_> {
    /// Proposes it for the next write of `evaluation`. Returns its entry, unless it needs parts.
    pub(super) fn propose(self, evaluation: &mut Evaluation) -> Option<Bytes> {
        let (class, id) = (Class { format: WRITE_SET_FORMAT, ..self.class }, evaluation.next_id());
        let mut entry = class.frame(&Entry::WriteSet { id: (id.term.0, id.index.0), hash: None });
        let frame_bytes = entry.len();
        self.append(&mut entry);
        if entry.len() <= evaluation.entry_bytes_max() {
            let entry = Bytes::from(entry);
            evaluation.propose(entry.clone());
            return Some(entry);
        }

        let whole = &entry[frame_bytes..];
        let mut pieces = whole.chunks(evaluation.part_bytes() - FRAME_BYTES_MAX);
        let end = pieces.next_back().unwrap_or_default();
        let with_piece = |start: Entry, piece| [&class.frame(&start)[..], piece].concat().into();
        let parts = Vec::from_iter((0..).zip(pieces).map(|(n, it)| with_piece(Entry::Part(n), it)));
        let (id, hash) = ((id.term.0, id.index.0 + parts.len() as u64), Some(xxh3_64(whole)));
        evaluation.propose_parts(parts, with_piece(Entry::WriteSet { id, hash }, end));
        None
    }

    fn changes(&self) -> impl Iterator<Item = Change<'_>> {
        let cleared = self.changes.cleared().map(|(start, end)| {
            let ((space, path), (_, value)) =
                (Space::of_database_key(start), Space::of_database_key(end));
            Change { operation: Operation::Clear, space, path, value }
        });
        cleared.chain(self.changes.values().map(|(key, value)| {
            let (space, path) = Space::of_database_key(key);
            let operation = if value.is_some() { Operation::Put } else { Operation::Delete };
            Change { operation, space, path, value: value.as_deref().unwrap_or_default() }
        }))
    }

    fn append(&self, out: &mut Vec<u8>) {
        let has_reply =
            |it: Change<'_>| it.space == Space::Receipts && it.value.ends_with(self.reply);
        let position = self.changes().position(has_reply);
        let [old, new] = self.progress;
        let header = Header {
            expiry: (old.expiry != new.expiry).then(|| new.expiry.clone()),
            reservations: (old.reservations != new.reservations).then(|| new.reservations.clone()),
            time_ms: (old.time_ms != new.time_ms).then_some(new.time_ms),
            pin: self.pin.clone(),
            reply_in_item: position.map(|position| (position, self.reply.len())),
        };
        wire::append(out, &header);
        wire::append_bytes(out, if position.is_some() { &[] } else { self.reply });
        let bytes = |it: Change<'_>| CHANGE_OVERHEAD_BYTES + it.path.len() + it.value.len();
        out.reserve_exact(self.changes().map(bytes).sum());
        self.changes().for_each(|change| change.append(out));
    }
}

impl Applier<'_> {
    /// Keeps a part. The first replaces those of an abandoned write set.
    pub(super) fn store_part(&mut self, number: u32, part: &[u8]) -> io::Result<()> {
        if number == 0 {
            self.take_parts()?;
        }
        let Some(bounds) = &self.machine.descriptor.bounds else { return Ok(()) };
        self.set(Space::Parts, path(bounds.start(), &number.to_be_bytes()), Some(part.to_vec()))
    }

    /// Deletes the parts, and returns their contents.
    pub(super) fn take_parts(&mut self) -> io::Result<Vec<u8>> {
        let mut whole = Vec::new();
        if self.machine.items.total().items_in(Space::Parts) > 0 {
            let parts = self.view().range(Space::Parts, &[], None);
            for (path, part) in parts.collect::<io::Result<Vec<_>>>()? {
                if !Plant::PartsKept.is_enabled() {
                    self.machine.items.replace(Space::Parts, &path, Some(&part), None)?;
                }
                whole.extend(part);
            }
        }
        Ok(whole)
    }

    /// Applies an [`Entry::WriteSet`] that ends with `body`. Returns false if it is at another
    /// place in the log than it was computed for.
    pub(super) fn apply_write_set(
        &mut self,
        (actual, expected): (LogId, (u64, u64)),
        hash: Option<u64>,
        (mut parts, body): (Vec<u8>, &[u8]),
        reply: &mut Vec<u8>,
    ) -> io::Result<bool> {
        if (actual.term.0, actual.index.0) != expected {
            let range = self.machine.group.number();
            tracing::error!(range, entry = %actual, "skipped a write set that is out of place");
            self.machine.misplaced_entries += 1;
            return Ok(false);
        }
        if hash.is_some() {
            parts.extend_from_slice(body);
        }
        let whole = if hash.is_some() { &parts[..] } else { body };
        if hash.is_some_and(|hash| hash != xxh3_64(whole)) {
            let message = format!("the parts of entry {actual} do not match their checksum");
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        self.machine.store.note_write_set();
        self.apply_changes(whole, reply).map(|()| true)
    }

    fn apply_changes(&mut self, mut rest: &[u8], reply: &mut Vec<u8>) -> io::Result<()> {
        let malformed = || io::Error::new(io::ErrorKind::InvalidData, "a write set is malformed");
        let (header, inline_reply) = take_start(&mut rest).ok_or_else(malformed)?;
        reply.extend_from_slice(inline_reply);
        let (mut position, mut written) = (0, WrittenKeys::default());
        while !rest.is_empty() {
            let change = Change::take(&mut rest).ok_or_else(malformed)?;
            if let Some((_, bytes)) = header.reply_in_item.filter(|(at, _)| *at == position) {
                let start = change.value.len().checked_sub(bytes).ok_or_else(malformed)?;
                reply.extend_from_slice(&change.value[start..]);
            }
            if !self.machine.items.is_draft() {
                self.announce(change, &mut written)?;
            }
            let Change { operation, space, path, value } = change;
            match operation {
                Operation::Put => {
                    self.machine.items.put(self.snapshot, space, path, Some(value))?
                }
                Operation::Delete => self.machine.items.put(self.snapshot, space, path, None)?,
                Operation::Clear => {
                    self.machine.items.clear(self.snapshot, space, path, change.end())?;
                }
            }
            position += 1;
        }

        let progress = &mut self.machine.progress;
        header.expiry.into_iter().for_each(|expiry| progress.expiry = expiry);
        header.reservations.into_iter().for_each(|it| progress.reservations = it);
        progress.time_ms = header.time_ms.unwrap_or(progress.time_ms);
        header.pin.iter().for_each(|order| self.keep_pin(order));
        Ok(())
    }

    /// Has the node's readers, watchers and courier learn of a change that is about to be made.
    fn announce(&mut self, change: Change<'_>, written: &mut WrittenKeys) -> io::Result<()> {
        let (index, Change { operation, space, path, value }) =
            (self.machine.progress.applied, change);
        match space {
            Space::Rows if change.has_several_keys() => self.machine.recent.add_all_keys(index),
            Space::Rows if !Plant::WriteSetNotAnnounced.is_enabled() => {
                written.add(path).into_iter().for_each(|key| self.machine.recent.add(index, key));
            }
            Space::Timers | Space::Channels if operation != Operation::Clear => {
                self.update_agenda(space, path, (operation == Operation::Put).then_some(value))?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// Finds the keys of the rows in a write set, most of which follow another row of their key.
#[derive(Default)]
pub(super) struct WrittenKeys {
    /// The last path without its name.
    prefix: Vec<u8>,
    key: Vec<u8>,
}

impl WrittenKeys {
    /// Returns the key of a path, unless it is that of the last one.
    pub(super) fn add(&mut self, path: &[u8]) -> Option<&[u8]> {
        if !self.prefix.is_empty() && path.starts_with(&self.prefix) {
            return None;
        }
        let name = parse_path_into(path, &mut self.key);
        path[..path.len() - name.len()].clone_into(&mut self.prefix);
        Some(&self.key)
    }
}

/// Returns the reply in an entry with a whole write set, for a planted bug that sends it early.
#[cfg(feature = "planted-bugs")]
#[must_use]
pub fn reply_of_write_set(entry: &[u8]) -> Option<&[u8]> {
    let (_, mut rest) = Class::of(entry).filter(|(class, _)| class.format == WRITE_SET_FORMAT)?;
    let Entry::WriteSet { hash: None, .. } = wire::take(&mut rest)? else { return None };
    let (header, inline_reply) = take_start(&mut rest)?;
    let Some((position, bytes)) = header.reply_in_item else { return Some(inline_reply) };
    let value = std::iter::from_fn(|| Change::take(&mut rest)).nth(position)?.value;
    value.get(value.len().checked_sub(bytes)?..)
}
