//! Notifications from the core. The host decides which to log or count.

use crate::ids::{Index, LogId, NodeId, Term};
use crate::state::Role;
use crate::storage::StorageError;

/// A notification for the host, delivered in [`crate::Ready::events`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The role, the term or the known leader changed.
    Changed {
        /// The role now.
        role: Role,
        /// The term now.
        term: Term,
        /// The leader of that term, if known.
        leader: Option<NodeId>,
    },
    /// This leader has committed an entry of its own term: from here on it serves reads (thesis
    /// 6.4).
    Established {
        /// Its term.
        term: Term,
    },
    /// A local proposal will never be applied, because a different entry was committed at its
    /// index. Local truncation alone does not cause this event: the outcome stays open until that
    /// index is committed.
    Lost {
        /// The entry.
        id: LogId,
    },
    /// The outcome of a local proposal can no longer be determined; it may have been applied. A
    /// snapshot covered its index, or this replica was removed from the group or stopped.
    Uncertain {
        /// The entry.
        id: LogId,
    },
    /// The active configuration ([`crate::RaftCore::conf`]) changed. The index decreases when an
    /// uncommitted configuration is truncated.
    ConfChanged {
        /// The index of the configuration entry; zero for the initial configuration.
        index: Index,
    },
    /// A leadership transfer was abandoned, as after a timeout. This replica remains the leader.
    TransferAborted {
        /// The target of the transfer.
        to: NodeId,
    },
    /// The storage returned [`StorageError::Pending`]. Load these entries, then call
    /// [`crate::RaftCore::handle_fetched`]. Other work continues meanwhile.
    Fetch {
        /// The first index to load.
        from: Index,
        /// The last index to load, inclusive. Loading only a prefix of the range is enough.
        to: Index,
    },
    /// A replica marked with [`crate::RaftCore::mark_log_maybe_lost`] has determined its
    /// predecessor. There are two cases:
    ///
    /// - The first entries it receives predate the leader's term, so a replica that lost its disk
    ///   may have acknowledged them. It now votes only for logs with an entry from a term after
    ///   `predecessor`.
    /// - It helped bootstrap the group, but has no entry yet to show that.
    ///
    /// Persist `predecessor` no later than the next batch. At every startup, pass
    /// [`crate::LogId::end_of`] that term to [`crate::RaftCore::set_predecessor`].
    Succeeds {
        /// The last term in which a predecessor could have acknowledged entries; zero if none
        /// existed.
        predecessor: Term,
    },
    /// The replica stopped permanently because its state can no longer be trusted.
    Fault(Fault),
}

/// Why a replica stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The leader's commit index covers entries this replica no longer has: its disk lost data.
    CommitBeyondLog {
        /// The leader's commit index.
        commit: Index,
        /// The last index here.
        last: Index,
    },
    /// The host reported an applied index beyond the entries delivered to it.
    AppliedUnasked {
        /// The reported index.
        applied: Index,
        /// The last delivered index.
        delivered: Index,
    },
    /// An entry that was committed here differs from the leader's: two histories exist.
    CommittedConflict {
        /// Where they differ.
        index: Index,
    },
    /// The log could not be read.
    Storage {
        /// The index being read.
        index: Index,
        /// The cause.
        error: StorageError,
    },
    /// Two nodes claim leadership of the same term: Election Safety is violated or a peer is
    /// faulty.
    TwoLeaders {
        /// The term.
        term: Term,
    },
}
