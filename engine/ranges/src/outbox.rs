//! The stored form of a key's *outbox*: its timers, its messages, and the commands that have failed
//! under it. `docs/internals/FORMATS.md` has the format.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::bounds::copy;
use crate::keys::{Space, parse_path, path};
use crate::view::View;
use crate::wire::{Attempt, decode_stored};

/// A timer has two items, whose names start with these. One is found by its time, and has the
/// command. The other is found by its name, and has the time.
const BY_TIME: u8 = 0;
const BY_NAME: u8 = 1;
pub(crate) const ITEMS_PER_TIMER: u64 = 2;

/// What a command has done to the outbox of its key.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Effects {
    /// It precedes the other changes of timers.
    pub(crate) cancels_all: bool,
    /// By name: the time and the command, or `None` to cancel.
    pub(crate) timers: BTreeMap<Bytes, Option<(u64, Bytes)>>,
    /// Targets and commands, in the order of sending.
    pub(crate) messages: Vec<(Bytes, Bytes)>,
}

/// Identifies a timer. A lower one is due earlier.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Timer {
    pub(crate) due_ms: u64,
    pub(crate) key: Bytes,
    pub(crate) name: Bytes,
}

impl Timer {
    /// Returns the timer whose command has this path.
    pub(crate) fn parse(path: &[u8]) -> Option<Self> {
        let (key, name) = parse_path(path);
        let (due, name) = name.strip_prefix(&[BY_TIME])?.split_first_chunk()?;
        Some(Self { due_ms: u64::from_be_bytes(*due), key, name: copy(name) })
    }

    pub(crate) fn find(view: View<'_>, key: &[u8], name: &[u8]) -> io::Result<Option<Self>> {
        let Some(stored) = view.get(Space::Timers, name_path(key, name))? else { return Ok(None) };
        Ok(Some(Self { due_ms: decode_stored(&stored)?, key: copy(key), name: copy(name) }))
    }

    /// Returns the timers of a key with their commands, the earliest first.
    pub(crate) fn of_key<'a>(
        view: View<'a>,
        key: &[u8],
    ) -> impl Iterator<Item = io::Result<(Self, Vec<u8>)>> + use<'a> {
        let stored = view.range(Space::Timers, &path(key, &[BY_TIME]), Some(&name_path(key, &[])));
        let parse = |(path, command): (Vec<u8>, _)| Some((Self::parse(&path)?, command));
        stored.filter_map(move |item| item.map(parse).transpose())
    }

    pub(crate) fn command_path(&self) -> Vec<u8> {
        path(&self.key, &[&[BY_TIME][..], &self.due_ms.to_be_bytes(), &self.name].concat())
    }

    pub(crate) fn time_path(&self) -> Vec<u8> {
        name_path(&self.key, &self.name)
    }
}

fn name_path(key: &[u8], name: &[u8]) -> Vec<u8> {
    path(key, &[&[BY_NAME], name].concat())
}

/// The queue of one key's messages to one target. It is stored under the sender, with the target as
/// its name, while it has a message.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Channel {
    /// The number of the first message, and that of the next new one.
    pub(crate) first: u64,
    pub(crate) next: u64,
    /// The sum of [`message_bytes`].
    pub(crate) bytes: u64,
    /// When the first message was sent.
    pub(crate) since_ms: u64,
    pub(crate) mark: Option<Mark>,
}

/// Says that the first messages of a channel are in a shipment, and so may have been delivered.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) attempt: Attempt,
    /// Their place in the shipment.
    pub(crate) position: u64,
    pub(crate) count: u64,
}

impl Channel {
    pub(crate) fn find(view: View<'_>, sender: &[u8], target: &[u8]) -> io::Result<Option<Self>> {
        view.get(Space::Channels, path(sender, target))?.map(|it| decode_stored(&it)).transpose()
    }
}

/// The value of a message is the time of its sending and its command.
pub(crate) fn message_path(sender: &[u8], target: &[u8], number: u64) -> Vec<u8> {
    path(sender, &path(target, &number.to_be_bytes()))
}

/// Returns the size that a message counts in a backlog and in a shipment.
pub(crate) fn message_bytes(sender: &[u8], target: &[u8], command: &[u8]) -> u64 {
    const OVERHEAD_BYTES: usize = 32;
    (OVERHEAD_BYTES + sender.len() + target.len() + command.len()) as u64
}
