//! Derives the shard and Raft settings from the node configuration.

use std::time::Duration;

use multi_raft::BeatConfig;
use raft_core::GroupId;

use super::apply::replay::REPLAY_ENTRIES;
use super::mail::outbox::packet_bytes_max;
use super::replication::persist::unit_bytes_max;
use crate::api::config::EngineConfig;
use crate::api::slice::SliceLength;
use crate::api::staging::LARGE_BYTES;

/// Maximum concurrent elections per shard.
const ELECTIONS_MAX: u64 = 256;

/// The limits of a shard, with times in ticks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardLimits {
    /// The length of a tick, in microseconds. Not zero.
    pub(super) tick_micros: u64,
    /// How long a request waits for a leader.
    pub(super) leaderless_wait_ticks: u64,
    /// How long a proposal waits for its outcome after leadership is lost.
    pub(super) outcome_timeout_ticks: u64,
    /// The length of a read lease; 0 without leases.
    pub(super) lease_ticks: u64,
    /// Requests in flight.
    pub(super) requests_max: usize,
    /// Bytes of requests that wait for a leader.
    pub(super) parked_bytes_max: usize,
    /// Bytes that are not durable yet.
    pub(super) wal_pending_bytes_max: usize,
    /// Bytes of read replies per turn. The reply that crosses the limit is still sent.
    pub(super) read_reply_bytes_max: usize,
    /// Bytes of unsent replies above which a large reply to a forwarded write is dropped. That to
    /// a read is dropped above the soft limit, which follows from this one.
    pub(super) output_bytes_max: usize,
    /// The size of one atomic WAL unit, in bytes.
    pub(super) unit_bytes_max: usize,
    /// The largest entry, in bytes.
    pub(super) entry_bytes_max: usize,
    /// A larger command is staged, if its group supports that.
    pub(super) whole_bytes_max: usize,
    /// The size of a full mailbox packet, and of a part of a staged command, in bytes.
    pub(super) packet_bytes_max: usize,
    /// Bytes of applied log that trigger a snapshot.
    pub(super) snapshot_log_bytes: u64,
    /// The operator has limited the size of the WAL.
    pub(super) has_log_budget: bool,
    /// The highest supported command version.
    pub(super) command_version: u8,
    /// How long the shard applies entries and serves reads before it takes input again.
    pub(super) slice: SliceLength,
    /// A replica with more committed entries left to apply may count as lagging.
    pub(super) lag_entries_max: u64,
}

impl ShardLimits {
    pub(crate) fn with_slice(self, slice: SliceLength) -> Self {
        Self { slice, ..self }
    }
}

pub(crate) fn limits(config: &EngineConfig) -> ShardLimits {
    let ticks = |d: Duration| (d.as_nanos() / config.tick.as_nanos().max(1)) as u64;
    ShardLimits {
        tick_micros: (config.tick.as_micros() as u64).max(1),
        leaderless_wait_ticks: ticks(config.leaderless_wait).max(1),
        outcome_timeout_ticks: 2 * config.election_timeout_ticks,
        lease_ticks: config.lease_ticks(),
        requests_max: config.limits.requests,
        parked_bytes_max: config.limits.parked_bytes,
        wal_pending_bytes_max: config.limits.wal_pending_bytes,
        read_reply_bytes_max: config.limits.read_reply_bytes,
        output_bytes_max: config.limits.client_output_bytes,
        unit_bytes_max: unit_bytes_max(config.segment_bytes),
        snapshot_log_bytes: config.snapshot_log_bytes,
        has_log_budget: config.log_space_bytes_max != u64::MAX,
        command_version: config.command_version,
        slice: SliceLength::Unlimited,
        lag_entries_max: REPLAY_ENTRIES,
        entry_bytes_max: config.effective_entry_bytes_max(),
        whole_bytes_max: config.effective_entry_bytes_max().min(LARGE_BYTES),
        packet_bytes_max: packet_bytes_max(config.effective_entry_bytes_max()),
    }
}

pub(crate) fn core_config(config: &EngineConfig, group: GroupId) -> raft_core::Config {
    raft_core::Config {
        election_timeout_ticks: config.election_timeout_ticks,
        heartbeat_interval_ticks: config.heartbeat_interval_ticks,
        entry_bytes_max: config.effective_entry_bytes_max(),
        uncommitted_bytes_max: config.limits.group_uncommitted_bytes,
        committed_bytes_max: config.limits.group_apply_bytes,
        seed: group.0,
        ..raft_core::Config::new(config.node)
    }
}

pub(crate) fn beat_config(config: &EngineConfig, incarnation: u64) -> BeatConfig {
    BeatConfig {
        incarnation,
        interval_ticks: config.heartbeat_interval_ticks,
        patience_ticks: config.election_timeout_ticks,
        elections_max: ELECTIONS_MAX,
    }
}

/// Maximum ticks per turn, so that after a stall queued frames are read before their senders time
/// out.
const TICKS_PER_TURN_MAX: u64 = 20;

/// Returns the maximum ticks by which Raft time advances in one turn. `lease_ticks` is 0 without
/// leases.
///
/// The step must exceed a lease, so that no lease survives a stall. It is no larger than that,
/// because messages may be processed before time advances, which shortens an election timeout.
#[must_use]
pub const fn ticks_per_turn(lease_ticks: u64) -> u64 {
    if lease_ticks > 0 { lease_ticks + 1 } else { TICKS_PER_TURN_MAX }
}

/// Returns the maximum ticks that a shard sleeps while a Raft timer is set. A longer sleep would be
/// cut to [`ticks_per_turn`], which would delay the detection of a failed leader.
#[must_use]
pub const fn ticks_asleep(lease_ticks: u64) -> u64 {
    // Leave a margin for a late wakeup.
    ticks_per_turn(lease_ticks).div_ceil(2)
}
