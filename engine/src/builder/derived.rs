//! What each part of a node gets of its settings.

use std::time::Duration;

use multi_raft::BeatConfig;
use net::Hello;
use raft_core::GroupId;
use wal::WalConfig;

use crate::config::EngineConfig;
use crate::identity::Identity;
use crate::ring::TAG_WAL;
use crate::shard::ShardLimits;

/// Elections that a shard has under way at once.
const ELECTIONS_MAX: u64 = 256;

pub(crate) fn wal_config(index: usize, config: &EngineConfig, identity: Identity) -> WalConfig {
    WalConfig {
        core: u32::try_from(index).unwrap_or(u32::MAX),
        store: identity.store,
        segment_bytes: config.segment_bytes,
        space_bytes_max: config.log_space_bytes_max,
        on_damage: config.on_log_damage,
        tag: TAG_WAL,
        ..WalConfig::new(config.data.join(format!("core-{index:03}")).join("wal"))
    }
}

pub(crate) fn limits(config: &EngineConfig) -> ShardLimits {
    let ticks = |d: Duration| (d.as_nanos() / config.tick.as_nanos().max(1)) as u64;
    ShardLimits {
        leaderless_wait_ticks: ticks(config.leaderless_wait).max(1),
        fate_wait_ticks: 2 * config.election_timeout_ticks,
        requests_max: config.limits.requests,
        parked_bytes_max: config.limits.parked_bytes,
        log_fill_bytes_max: config.limits.log_fill_bytes,
        answer_bytes_max: config.limits.answer_bytes,
        unit_bytes_max: crate::persist::unit_bytes_max(config.segment_bytes),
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

pub(crate) fn own_hello(index: usize, config: &EngineConfig, identity: Identity) -> Hello {
    Hello {
        protocol_version: net::PROTOCOL_VERSION,
        cluster_id: config.cluster_id,
        node: config.node,
        incarnation: identity.incarnation,
        shard: u32::try_from(index).unwrap_or(u32::MAX),
        shards: u32::try_from(config.shards).unwrap_or(u32::MAX),
        features: net::FEATURE_SNAPSHOTS | net::FEATURE_BEATS | net::FEATURE_NOTES,
        command_version: config.command_version,
        key_groups: config.key_groups,
    }
}
