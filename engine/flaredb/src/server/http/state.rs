//! The `/v1/state` document.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use engine::{AdminStep, ClusterHealth, Durations, GroupId, GroupReport, NodeCondition};
use serde::{Deserialize, Serialize};

use super::Source;
use super::cross_group::CrossGroupWork;
use super::operations::{AutopilotState, BackupState, DiskState};
use super::ownership::{self, HandoffStats, Ranges, TransactionState};
use super::transfers::{self, TransferStats};
use crate::state::hot_keys::{COMMANDS, SampledKey};
use crate::state::local_reads::LocalReads;
use crate::state::memory::MemoryState;
use crate::state::process;
use crate::state::topology::Health;

/// Durations are counted below 2^n microseconds, for n from 0 to this.
const POWERS: u32 = 24;
/// `first_slot` and `last_slot` of a group without slots. Release 0.1.4 requires numbers there.
const EMPTY_RANGE: (u16, u16) = (1, 0);
pub(super) const HOT_KEYS_MAX: usize = 10;

/// A node and what it sees.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct NodeState {
    pub(crate) version: String,
    pub(crate) node: u64,
    /// The setting `cluster`.
    cluster_name: String,
    /// In hexadecimal; `None` until a new or upgraded cluster has one.
    pub(crate) cluster_uuid: Option<String>,
    pub(crate) zone: Option<String>,
    /// The voters that a group should have, as far as there are nodes.
    pub(crate) replicas: usize,
    pub(crate) uptime_seconds: u64,
    /// The latency of one durable write to the data directory, measured at startup.
    pub(crate) fsync_micros: Option<u64>,
    /// Every slot has a leader that can be reached.
    pub(crate) ok: bool,
    pub(crate) nodes: Vec<PeerState>,
    pub(crate) groups: Vec<GroupState>,
    /// The handoffs whose source has a replica here.
    pub(crate) handoffs: Vec<HandoffStats>,
    /// The snapshot transfers of this node.
    pub(crate) transfers: Vec<TransferStats>,
    pub(crate) slots_in_transit: Ranges,
    pub(crate) transactions: TransactionState,
    pub(crate) cross_group: CrossGroupWork,
    pub(crate) local_reads: LocalReads,
    /// Whether anyone on another machine can use the peer port.
    pub(crate) peer_port_open: bool,
    /// Peers that are admitted in plaintext, and expiring certificates. Release 0.1.4 omits this.
    #[serde(default)]
    pub(crate) security_warnings: Vec<String>,
    /// `memory_bytes_max`, or else the limit of the cgroup.
    pub(crate) memory_limit: Option<u64>,
    /// The memory that counts toward that limit.
    pub(crate) memory_used: Option<u64>,
    /// The memory of the whole process, without the pages of files.
    pub(crate) process_bytes: Option<u64>,
    /// The limit of the cgroup, which applies to `process_bytes`.
    pub(crate) cgroup_limit: Option<u64>,
    pub(crate) memory_state: MemoryState,
    /// The nodes that are known to be over their memory limit.
    pub(crate) full_nodes: Vec<u64>,
    disk: Option<DiskState>,
    autopilot: Option<AutopilotState>,
    pub(super) backup: Option<BackupState>,
    /// The busiest keys of this node's clients. Sampling starts with the first request for them.
    pub(crate) hot_keys: Vec<HotKey>,
    /// Counters and gauges by name, for each core.
    pub(crate) cores: Vec<BTreeMap<String, u64>>,
    /// How long requests stay in each stage, all cores together.
    pub(crate) stages: BTreeMap<String, StageState>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct PeerState {
    pub(crate) id: u64,
    pub(crate) peer_addr: String,
    pub(crate) client_addr: Option<String>,
    /// The host name of its cluster port, if it has one.
    pub(crate) hostname: Option<String>,
    pub(crate) connected: bool,
    #[serde(flatten)]
    pub(crate) condition: ConditionState,
}

/// A [`NodeCondition`]. It has the defaults for a node that is down.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct ConditionState {
    pub(crate) impairment: Option<String>,
    pub(crate) avoids_leading: bool,
    pub(crate) disk_micros: u64,
    pub(crate) round_trip_micros: u64,
    pub(crate) loss_per_mille: u64,
    pub(crate) relayed: bool,
}

impl From<&NodeCondition> for ConditionState {
    fn from(condition: &NodeCondition) -> Self {
        Self {
            impairment: condition.impairment.map(|cause| cause.to_string()),
            avoids_leading: condition.avoids_leading,
            disk_micros: condition.disk_latency.as_micros() as u64,
            round_trip_micros: condition.round_trip.as_micros() as u64,
            loss_per_mille: condition.loss_per_mille,
            relayed: condition.is_relayed,
        }
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct HotKey {
    /// With unprintable bytes escaped. `None` if the HTTP port must not name keys.
    pub(crate) key: Option<String>,
    pub(crate) slot: u16,
    pub(crate) group: u64,
    pub(crate) commands_per_second: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct GroupState {
    pub(crate) id: u64,
    /// With `last_slot`, the group's first range, or [`EMPTY_RANGE`].
    pub(crate) first_slot: u16,
    pub(crate) last_slot: u16,
    /// All its ranges.
    pub(crate) slots: Ranges,
    pub(crate) leader: Option<u64>,
    pub(crate) voters: Vec<u64>,
    /// The keys per second that this node's clients use in it, sampled like the hot keys.
    pub(crate) commands_per_second: u64,
    /// The core that has it, the same on every node.
    pub(crate) core: usize,
    /// Whether a replica is here; only then the rest is known.
    pub(crate) here: bool,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) applied: Option<u64>,
    /// If it is led here: by how many entries the other members are behind, by node.
    pub(crate) lag: Option<BTreeMap<u64, u64>>,
    /// The voters that add no redundancy and why, by node. If there are any, the group is
    /// under-replicated.
    pub(crate) faults: BTreeMap<u64, String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct StageState {
    pub(crate) count: u64,
    pub(crate) p50_micros: u64,
    pub(crate) p99_micros: u64,
    /// How many took less than 1, 2, 4, ... microseconds.
    pub(crate) below: Vec<u64>,
}

impl NodeState {
    pub(super) async fn of(source: &Source, health: &ClusterHealth) -> Self {
        let (view, server) = (&source.view, &source.server);
        let disk = source.disk.read().await;
        let reports = reports(source).await;
        let owned = ownership::slots_by_group(server);
        let unix_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let ((sample, sample_ms), conditions) = (server.status_sample(unix_ms), view.conditions());
        let rate = |commands: &u64| commands * 1000 / sample_ms;
        let hot_key = |((key, slot), commands): (&SampledKey, u64)| HotKey {
            key: Some(key.escape_ascii().to_string()),
            slot: *slot,
            group: server.slot_table().group_of(*slot).number(),
            commands_per_second: rate(&commands),
        };
        let group = |spec: &engine::GroupSpec| {
            let slots = owned.get(&spec.id.number()).cloned().unwrap_or_default();
            let (first_slot, last_slot) = slots.first().unwrap_or(EMPTY_RANGE);
            let gauges = server.gauges(spec.id);
            let report = reports.get(&spec.id.number());
            let lag = |report: &GroupReport| {
                let behind = |peer: &engine::PeerReport| {
                    (peer.node.0, report.last.0.saturating_sub(peer.matched.0))
                };
                report.peers.iter().map(behind).collect()
            };
            GroupState {
                id: spec.id.number(),
                first_slot,
                last_slot,
                slots,
                leader: view.leader(spec.id).map(|node| node.0),
                voters: spec.replicas.iter().map(|node| node.0).collect(),
                commands_per_second: sample.groups.get(&spec.id.number()).map_or(0, rate),
                core: view.shard_of(spec.id),
                here: report.is_some(),
                keys: gauges.map_or(0, |gauges| gauges.keys.read()),
                bytes: gauges.map_or(0, |gauges| gauges.bytes.read()),
                applied: report.map(|report| report.applied.0),
                lag: report.filter(|report| report.leads).map(lag),
                faults: faults(health, spec.id),
            }
        };
        let node = |spec: &engine::NodeSpec| PeerState {
            id: spec.id.0,
            peer_addr: spec.peer_addr.to_string(),
            client_addr: spec.client_addr.map(|addr| addr.to_string()),
            hostname: server.names().hostname(spec.id),
            connected: view.is_connected(spec.id),
            condition: conditions
                .iter()
                .find(|it| it.node == spec.id)
                .map(Into::into)
                .unwrap_or_default(),
        };
        let core = |(number, shard): (usize, &std::sync::Arc<engine::ShardMetrics>)| {
            let commands = ("commands", server.client_counters(number).commands.read());
            let all = std::iter::once(commands).chain(shard.each());
            all.map(|(name, value)| (name.to_owned(), value)).collect()
        };
        let memory = server.memory_budget();
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            node: view.node().0,
            cluster_name: source.cluster.to_string(),
            cluster_uuid: view.cluster_uuid().map(|uuid| format!("{uuid:032x}")),
            zone: server.exchange().zone.get().cloned(),
            replicas: server.wanted_voters(),
            hot_keys: sample.top(COMMANDS, HOT_KEYS_MAX).into_iter().map(hot_key).collect(),
            uptime_seconds: view.uptime().as_secs(),
            fsync_micros: view.fsync().map(|time| time.as_micros() as u64),
            ok: Health::of(view, server.slot_table()).is_ok(),
            nodes: view.nodes().iter().map(node).collect(),
            groups: view.groups().iter().map(group).collect(),
            handoffs: ownership::handoffs(server),
            transfers: transfers::list(view),
            slots_in_transit: ownership::slots_in_transit(server),
            transactions: TransactionState::of(server),
            cross_group: CrossGroupWork::of(server),
            local_reads: LocalReads::of(view),
            peer_port_open: source.is_peer_port_open,
            security_warnings: view.security_warnings(),
            memory_limit: memory.map(|memory| memory.limit),
            memory_used: memory.map(|memory| memory.used),
            process_bytes: Some(process::used_bytes()),
            cgroup_limit: process::cgroup_bytes(),
            memory_state: server.memory_state(),
            full_nodes: server.full_nodes(view).iter().map(|node| node.0).collect(),
            cores: view.shards().iter().enumerate().map(core).collect(),
            stages: stages(source),
            disk,
            autopilot: AutopilotState::of(source, health),
            backup: BackupState::of(server),
        }
    }
}

pub(super) fn faults(health: &ClusterHealth, group: GroupId) -> BTreeMap<u64, String> {
    let found = health.groups.binary_search_by_key(&group.number(), |group| group.group.number());
    let faults = found.into_iter().flat_map(|place| &health.groups[place].voter_faults);
    faults.map(|(node, fault)| (node.0, fault.to_string())).collect()
}

/// How the replicas here are, by the number of their group.
async fn reports(source: &Source) -> BTreeMap<u64, GroupReport> {
    let mut reports = BTreeMap::new();
    // Group `n` is on core `n` modulo the number of cores: these ask each core once.
    for core in 1..=source.view.shards().len() as u64 {
        if let Ok(shard) = source.client.admin_step(GroupId(core), AdminStep::groups()).await {
            reports.extend(shard.groups.into_iter().map(|report| (report.group.number(), report)));
        }
    }
    reports
}

fn stages(source: &Source) -> BTreeMap<String, StageState> {
    let shards = source.view.shards();
    let names = shards.iter().take(1).flat_map(|shard| shard.stages.each()).map(|(name, _)| name);
    let stage = |name| {
        let sum = source.metrics.stage(name).unwrap_or_default();
        let at = |part| Durations::quantile(&sum, part).as_micros() as u64;
        let below = (0..=POWERS).map(|n| sum.below(Duration::from_micros(1 << n))).collect();
        let state =
            StageState { count: sum.count(), p50_micros: at(0.5), p99_micros: at(0.99), below };
        (name.to_owned(), state)
    };
    names.map(stage).collect()
}

#[cfg(test)]
impl NodeState {
    /// Parses a state in which the node, its peers and its groups may omit fields.
    pub(crate) fn with_defaults(mut state: serde_json::Value) -> Self {
        fn complete(given: &mut serde_json::Value, defaults: impl Serialize) {
            for (name, default) in serde_json::json!(defaults).as_object().unwrap() {
                given.as_object_mut().unwrap().entry(name).or_insert_with(|| default.clone());
            }
        }
        complete(&mut state, Self::default());
        for peer in state["nodes"].as_array_mut().unwrap() {
            complete(peer, PeerState::default());
        }
        for group in state["groups"].as_array_mut().unwrap() {
            complete(group, GroupState::default());
        }
        serde_json::from_value(state).unwrap()
    }
}
