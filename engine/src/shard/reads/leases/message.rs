//! The messages of read leases. `net/PROTOCOL.md` has their layout.

use raft_core::{Index, Term, Tick};

/// A message about one lease. Its record names the group and the lease's ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum LeaseMessage {
    /// The sender uses leases. Sent once per connection, for no group.
    Enabled,
    /// The holder asks for a promise in `term`, at its own time `asked`.
    Request { term: Term, asked: Tick },
    /// The holder may rely on the promise for `micros` from `asked`. A leader gives the index that
    /// the holder's log must reach first.
    Grant { asked: Tick, micros: u64, floor: Index },
    /// The leader asks the holder to release its lease.
    Refusal,
    /// The holder no longer relies on the promise.
    Release,
    /// The holder has the leader's log up to `index`, although not durably.
    Received { index: Index },
    /// A message of a later version, which is ignored.
    Unknown(u8),
}

impl LeaseMessage {
    pub(in crate::shard) fn encode(self) -> (u8, [u64; 3]) {
        match self {
            Self::Enabled => (1, [0; 3]),
            Self::Request { term, asked } => (2, [term.0, asked.0, 0]),
            Self::Grant { asked, micros, floor } => (3, [asked.0, micros, floor.0]),
            Self::Refusal => (4, [0; 3]),
            Self::Release => (5, [0; 3]),
            Self::Received { index } => (6, [index.0, 0, 0]),
            Self::Unknown(code) => (code, [0; 3]),
        }
    }

    pub(in crate::shard) fn decode(code: u8, [first, second, third]: [u64; 3]) -> Self {
        match code {
            1 => Self::Enabled,
            2 => Self::Request { term: Term(first), asked: Tick(second) },
            3 => Self::Grant { asked: Tick(first), micros: second, floor: Index(third) },
            4 => Self::Refusal,
            5 => Self::Release,
            6 => Self::Received { index: Index(first) },
            _ => Self::Unknown(code),
        }
    }
}
