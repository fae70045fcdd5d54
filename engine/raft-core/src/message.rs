//! The messages between the replicas of one group, named as in the Raft thesis.
//!
//! Messages contain no sender or recipient. The transport knows both, and the host passes the
//! sender to [`crate::RaftCore::handle_message`].

use alloc::boxed::Box;

use crate::ids::{Index, LogId, Term};
use crate::log::Entries;
use crate::storage::SnapshotMeta;

/// A Raft message between two replicas of one group. The transport supplies the sender and
/// recipient.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Asks whether the recipient would grant a vote (thesis 9.6).
    PreVote(PreVote),
    /// The reply to a [`PreVote`].
    PreVoteReply(PreVoteReply),
    /// Requests a vote (thesis 3.4).
    RequestVote(RequestVote),
    /// The reply to a [`RequestVote`].
    RequestVoteReply(RequestVoteReply),
    /// Replicates entries (thesis 3.5).
    AppendEntries(AppendEntries),
    /// The reply to an [`AppendEntries`].
    AppendEntriesReply(AppendEntriesReply),
    /// Maintains leadership and confirms it for pending reads (thesis 3.4, 6.4).
    Heartbeat(Heartbeat),
    /// The reply to a [`Heartbeat`].
    HeartbeatReply(HeartbeatReply),
    /// Tells an up-to-date follower to start an election immediately (thesis 3.10).
    TimeoutNow(TimeoutNow),
    /// Replaces the follower's log with a snapshot (thesis 5.1).
    InstallSnapshot(InstallSnapshot),
}

/// Checks whether the sender could win an election, without changing any term (thesis 9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreVote {
    /// The term the sender would campaign in: its own plus one.
    pub term: Term,
    /// The last entry of the sender's log.
    pub last: LogId,
}

/// The reply to a [`PreVote`], or the [refusal](crate::RaftCore::decline_transfer) of a
/// [`TimeoutNow`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreVoteReply {
    /// The voter's current term, which a rejected pre-candidate adopts if it is behind.
    pub term: Term,
    /// The term in the request, used to discard replies to earlier rounds.
    pub asked: Term,
    /// Whether the voter would grant its vote.
    pub granted: bool,
}

/// Asks for a vote (thesis 3.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestVote {
    /// The candidate's term.
    pub term: Term,
    /// The last entry of the candidate's log.
    pub last: LogId,
    /// The election is a leadership transfer, so voters may grant it even though they have a live
    /// leader (thesis 3.10).
    pub transfer: bool,
}

/// The reply to a [`RequestVote`]. Sent only after the voter's term and vote are durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestVoteReply {
    /// The voter's current term.
    pub term: Term,
    /// Whether the vote was granted in that term.
    pub granted: bool,
}

/// Replicates entries (thesis 3.5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendEntries {
    /// The leader's term.
    pub term: Term,
    /// The entry just before the first of `entries`.
    pub prev: LogId,
    /// The leader's commit index.
    pub commit: Index,
    /// Consecutive entries from `prev.index + 1`; empty for a probe.
    pub entries: Entries,
}

/// The reply to an [`AppendEntries`]. An acceptance is sent only after the entries are durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendEntriesReply {
    /// The follower's current term.
    pub term: Term,
    /// Whether the entries were accepted.
    pub outcome: AppendOutcome,
}

/// The result of an [`AppendEntries`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOutcome {
    /// The follower's log equals the leader's up to `matched`, durably.
    Accepted {
        /// The highest index known to match.
        matched: Index,
    },
    /// The follower has no entry `prev`.
    Rejected {
        /// `prev.index` of the rejected message, used to detect stale rejections.
        prev: Index,
        /// The follower's last entry at or before `prev` whose term is at most `prev.term`. The
        /// leader resumes from there (thesis 3.5).
        hint: LogId,
        /// The follower's last index.
        last: Index,
    },
    /// The request had an outdated term. The reply carries the current one.
    Stale,
}

/// Maintains leadership and confirms it for pending reads (thesis 3.4, 6.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The leader's term.
    pub term: Term,
    /// The smaller of the leader's commit index and the follower's match index.
    pub commit: Index,
    /// The latest read round that a reply confirms. An internal counter, not a [`crate::ReadId`].
    pub round: u64,
}

/// The reply to a [`Heartbeat`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// The follower's current term.
    pub term: Term,
    /// The round of the heartbeat, or zero (confirming nothing) if its term was outdated.
    pub round: u64,
}

/// Tells an up-to-date follower to start an election immediately (thesis 3.10).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeoutNow {
    /// The leader's term.
    pub term: Term,
}

/// Sent to a follower that needs entries the leader has already compacted (thesis 5.1).
///
/// The message holds only metadata; the hosts transfer the data. The receiving host passes it to
/// its core once the data is complete and durable. The reply is an [`AppendEntriesReply`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstallSnapshot {
    /// The leader's term.
    pub term: Term,
    /// The snapshot's metadata.
    pub snapshot: Box<SnapshotMeta>,
}

impl Message {
    /// Returns whether this is a reply to another message.
    #[must_use]
    pub const fn is_reply(&self) -> bool {
        matches!(
            self,
            Self::PreVoteReply(_)
                | Self::RequestVoteReply(_)
                | Self::AppendEntriesReply(_)
                | Self::HeartbeatReply(_)
        )
    }

    /// The sender's term; for a [`PreVote`] the term it would campaign in.
    #[must_use]
    pub const fn term(&self) -> Term {
        match self {
            Self::PreVote(m) => m.term,
            Self::PreVoteReply(m) => m.term,
            Self::RequestVote(m) => m.term,
            Self::RequestVoteReply(m) => m.term,
            Self::AppendEntries(m) => m.term,
            Self::AppendEntriesReply(m) => m.term,
            Self::Heartbeat(m) => m.term,
            Self::HeartbeatReply(m) => m.term,
            Self::TimeoutNow(m) => m.term,
            Self::InstallSnapshot(m) => m.term,
        }
    }
}
