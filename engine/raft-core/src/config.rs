//! The settings of one replica.

use crate::error::BootError;
use crate::ids::NodeId;

/// Upper bound on timeouts, so that their sums cannot overflow.
const TICKS_MAX: u64 = 1 << 48;
/// Allowance for per-entry overhead, which the payload limits do not count, in bytes.
const BACKLOG_SLACK: usize = 1 << 20;

/// The settings of one replica, validated by [`crate::RaftCore::new`]. The caller chooses the
/// length of a tick. Defaults are those of [`Config::new`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The ID of the local node. Must not be zero.
    pub id: NodeId,
    /// Ticks without leader contact before an election; the actual timeout is random in `n..2n`
    /// (thesis 3.4). Must be more than twice the heartbeat interval. Default: 100.
    pub election_timeout_ticks: u64,
    /// Ticks between leader heartbeats, at least 1. Default: 10.
    pub heartbeat_interval_ticks: u64,
    /// Runs a Pre-Vote round before each election (thesis 9.6). Default: true.
    pub pre_vote: bool,
    /// Makes a leader step down after an election timeout without quorum contact, and makes
    /// followers with a live leader withhold votes (thesis 4.2.3, 6.2). Default: true.
    pub check_quorum: bool,
    /// Length of the leader's read lease, counted from sending a heartbeat that a quorum
    /// acknowledges (thesis 6.4.1). Must be less than `election_timeout_ticks` and requires
    /// `check_quorum`. Default: 0, which disables leases.
    ///
    /// Leases are safe only if:
    /// - clock drift is bounded, so that `election_timeout_ticks` cannot elapse on any replica
    ///   before `lease_ticks` elapse on the leader;
    /// - hosts update the clock before passing in a read or message, including after a pause;
    /// - all replicas use the same setting.
    pub lease_ticks: u64,
    /// Seed for the randomised election timeouts. Default: 0.
    pub seed: u64,
    /// Maximum size of a command, in bytes. Default: 4 MiB.
    pub entry_bytes_max: usize,
    /// Maximum payload bytes per AppendEntries; a larger entry is sent alone. Default: 256 KiB.
    pub message_bytes_max: usize,
    /// Maximum AppendEntries messages in flight per follower, at least 1. Default: 64.
    pub inflight_messages_max: usize,
    /// Maximum payload bytes in flight per follower; a larger message is sent alone. Default: 4
    /// MiB.
    pub inflight_bytes_max: usize,
    /// Ticks after which a snapshot transfer counts as failed, at least 1. Default: 6000.
    pub snapshot_timeout_ticks: u64,
    /// Maximum uncommitted payload bytes before proposals fail with [`crate::ProposeError::Busy`].
    /// Default: 4 MiB.
    pub uncommitted_bytes_max: usize,
    /// Maximum payload bytes of committed entries delivered per poll. Default: 4 MiB.
    pub committed_bytes_max: usize,
    /// Payload bytes of applied entries cached for lagging followers. Default: 256 KiB.
    pub log_cache_bytes_max: usize,
}

impl Config {
    /// Returns the defaults, which suit a 10 ms tick on a local network.
    #[must_use]
    pub const fn new(id: NodeId) -> Self {
        Self {
            id,
            election_timeout_ticks: 100,
            heartbeat_interval_ticks: 10,
            pre_vote: true,
            check_quorum: true,
            lease_ticks: 0,
            seed: 0,
            entry_bytes_max: 4 << 20,
            message_bytes_max: 256 << 10,
            inflight_messages_max: 64,
            inflight_bytes_max: 4 << 20,
            snapshot_timeout_ticks: 6000,
            uncommitted_bytes_max: 4 << 20,
            committed_bytes_max: 4 << 20,
            log_cache_bytes_max: 256 << 10,
        }
    }

    /// The in-memory log size above which proposals are rejected, in bytes.
    #[inline]
    pub(crate) const fn backlog_bytes_max(&self) -> usize {
        let payload = self.log_cache_bytes_max.saturating_add(self.uncommitted_bytes_max);
        payload.saturating_add(BACKLOG_SLACK)
    }

    pub(crate) fn validate(&self) -> Result<(), BootError> {
        if self.id == NodeId(0) {
            return Err(BootError::Config("the node id must not be zero"));
        }
        if self.heartbeat_interval_ticks == 0 {
            return Err(BootError::Config("heartbeat_interval_ticks must be at least 1"));
        }
        let longest = [self.election_timeout_ticks, self.heartbeat_interval_ticks];
        if longest.into_iter().max() > Some(TICKS_MAX) {
            return Err(BootError::Config(
                "election_timeout_ticks and heartbeat_interval_ticks must be at most 2^48",
            ));
        }
        if self.election_timeout_ticks <= 2 * self.heartbeat_interval_ticks {
            return Err(BootError::Config(
                "election_timeout_ticks must be more than twice heartbeat_interval_ticks",
            ));
        }
        if self.lease_ticks >= self.election_timeout_ticks {
            return Err(BootError::Config("lease_ticks must be less than election_timeout_ticks"));
        }
        if self.lease_ticks > 0 && !self.check_quorum {
            return Err(BootError::Config("lease_ticks needs check_quorum"));
        }
        if self.snapshot_timeout_ticks == 0 {
            return Err(BootError::Config("snapshot_timeout_ticks must be at least 1"));
        }
        if self.inflight_messages_max == 0 {
            return Err(BootError::Config("inflight_messages_max must be at least 1"));
        }
        Ok(())
    }
}
