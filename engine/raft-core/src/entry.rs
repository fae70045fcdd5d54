//! Log entries (thesis 3.5).

use bytes::Bytes;

use crate::ids::LogId;

/// The type of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// A command for the state machine.
    Normal = 0,
    /// The empty entry with which a leader opens its term (thesis 6.4). The state machine never
    /// sees it.
    NoOp = 1,
    /// A complete configuration, encoded by [`crate::ConfState::encode`]. It takes effect when
    /// appended (thesis 4.1). The state machine may ignore it.
    ConfChange = 2,
}

impl EntryKind {
    /// The kind a stored or received byte stands for, if any.
    #[must_use]
    pub const fn from_u8(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::Normal),
            1 => Some(Self::NoOp),
            2 => Some(Self::ConfChange),
            _ => None,
        }
    }
}

/// One entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's term and index.
    pub id: LogId,
    /// The type of a log entry.
    pub kind: EntryKind,
    /// The command; empty for a [`EntryKind::NoOp`]. Cloning shares the bytes.
    pub data: Bytes,
}

impl Entry {
    /// Creates an [`EntryKind::Normal`] entry.
    #[must_use]
    pub const fn command(id: LogId, data: Bytes) -> Self {
        Self { id, kind: EntryKind::Normal, data }
    }
}
