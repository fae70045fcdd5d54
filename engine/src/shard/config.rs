//! What each part of a node gets of its settings.

use std::time::Duration;

use multi_raft::BeatConfig;
use raft_core::GroupId;

use crate::api::config::EngineConfig;

/// Elections that a shard has under way at once.
const ELECTIONS_MAX: u64 = 256;

/// The limits of a shard, in ticks and numbers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardLimits {
    /// How long a request waits for a leader.
    pub(super) leaderless_wait_ticks: u64,
    /// How long the fate of a proposal is looked for after leadership was lost.
    pub(super) outcome_timeout_ticks: u64,
    /// Requests under way.
    pub(super) requests_max: usize,
    /// Bytes of requests that wait for a leader.
    pub(super) parked_bytes_max: usize,
    /// Bytes that are not durable yet.
    pub(super) log_fill_bytes_max: usize,
    /// Answers to reads in one turn, in bytes; the one that passes it is still given.
    pub(super) answer_bytes_max: usize,
    /// One unit of the log, in bytes.
    pub(super) unit_bytes_max: usize,
    /// A log longer than this since the last snapshot is due for the next, in bytes.
    pub(super) snapshot_log_bytes: u64,
    /// The newest version of commands that is understood here.
    pub(super) command_version: u8,
}

pub(crate) fn limits(config: &EngineConfig) -> ShardLimits {
    let ticks = |d: Duration| (d.as_nanos() / config.tick.as_nanos().max(1)) as u64;
    ShardLimits {
        leaderless_wait_ticks: ticks(config.leaderless_wait).max(1),
        outcome_timeout_ticks: 2 * config.election_timeout_ticks,
        requests_max: config.limits.requests,
        parked_bytes_max: config.limits.parked_bytes,
        log_fill_bytes_max: config.limits.log_fill_bytes,
        answer_bytes_max: config.limits.answer_bytes,
        unit_bytes_max: super::persist::unit_bytes_max(config.segment_bytes),
        snapshot_log_bytes: config.snapshot_log_bytes,
        command_version: config.command_version,
    }
}

pub(crate) fn core_config(config: &EngineConfig, group: GroupId) -> raft_core::Config {
    raft_core::Config {
        election_timeout_ticks: config.election_timeout_ticks,
        heartbeat_interval_ticks: config.heartbeat_interval_ticks,
        lease_ticks: config.lease_ticks(),
        entry_bytes_max: config.entry_bytes_max.min(config.segment_bytes as usize / 4),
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

/// Time that passes for Raft in one turn at most, in ticks: after a stall the frames that wait are
/// read before their senders are found dead.
const TICKS_PER_TURN_MAX: u64 = 20;

/// The same with leases of so many ticks, or without: none may outlast time that is passed over.
///
/// Nor may more pass than that. What a leader said is heard before time moves on, so a follower's
/// promise to keep still is shorter by what passes then: see `EngineConfig::lease_ticks`.
#[must_use]
pub const fn ticks_per_turn(lease_ticks: u64) -> u64 {
    if lease_ticks > 0 { lease_ticks + 1 } else { TICKS_PER_TURN_MAX }
}

/// How long a shard that waits for Raft's time sleeps at most, in ticks: after a longer sleep not
/// all of it would pass, and a dead leader would be missed late.
#[must_use]
pub const fn ticks_asleep(lease_ticks: u64) -> u64 {
    // It may wake a little late.
    ticks_per_turn(lease_ticks).div_ceil(2)
}
