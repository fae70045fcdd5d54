//! Planted bugs in forwarding, pipelines and mail.

/// A deliberate bug in the simulated host or state machine of the messaging workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "scenarios", derive(clap::ValueEnum))]
#[non_exhaustive]
pub enum MessagingPlant {
    /// A leader transmits a message when it proposes the sending entry, before that commits.
    SendBeforeCommit,
    /// A mailbox accepts a packet that starts after the next expected offset.
    AcceptGap,
    /// A mailbox accepts bytes that it has already received.
    AcceptDuplicate,
    /// The outbox is trimmed when a packet is sent, without waiting for its acknowledgement.
    TrimOnSend,
    /// Snapshots omit the mailbox.
    MailboxNotInSnapshot,
    /// A new leader does not transmit the messages of earlier terms.
    NewLeaderNoResend,
    /// A mailbox accepts packets for another generation of its group.
    WrongGeneration,
    /// A forwarded write is resent after its outcome was lost.
    ResendLostWrite,
    /// A refusal does not fence the rest of its pipeline.
    PipelineNotFenced,
    /// A restarted origin gets a forwarding reply that was meant for its earlier connection.
    ReplyAcrossReconnect,
    /// A follower serves a read before it has applied the read index.
    FollowerReadSkipsWait,
    /// A follower read uses a read index that was requested before it arrived.
    FollowerReadJoinsRound,
    /// A read is confirmed by a term that a follower sent before the read arrived.
    TermReadTooEarly,
    /// The reply to an earlier coalesced heartbeat counts for the one that a read has just caused.
    EarlierBeatReplyConfirms,
}

impl MessagingPlant {
    /// Returns the seed budget: a seed in `0..seeds()` must detect this bug.
    #[must_use]
    pub fn seeds(self) -> u64 {
        if self == Self::EarlierBeatReplyConfirms || self.in_follower_reads().is_some() {
            200
        } else {
            20
        }
    }

    /// Returns the engine's bug, if this one is planted in the scenario with follower reads.
    #[must_use]
    pub fn in_follower_reads(self) -> Option<engine::plant::Plant> {
        match self {
            Self::FollowerReadSkipsWait => Some(engine::plant::Plant::FollowerReadSkipsWait),
            Self::FollowerReadJoinsRound => Some(engine::plant::Plant::FollowerReadJoinsRound),
            Self::TermReadTooEarly => Some(engine::plant::Plant::TermReadTooEarly),
            _ => None,
        }
    }
}
