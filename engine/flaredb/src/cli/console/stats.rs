//! Rates and health computed from two samples of a cluster. Field names are the `--json` keys.

use std::collections::BTreeMap;

use engine::TransferPhase;
use serde::Serialize;

use super::poll::Sample;
use crate::server::http::cluster::Summary;
use crate::server::http::cross_group::CrossGroupWork;
use crate::server::http::ownership::{HandoffStats, Ranges, TransactionState};
use crate::server::http::state::{GroupState, NodeState, StageState};
use crate::server::http::transfers::TransferStats;
use crate::state::local_reads::LocalReads;
use crate::state::memory::MemoryState;

/// Health and per-second activity of a cluster.
#[derive(Debug, Serialize)]
pub(super) struct Overview {
    pub(super) nodes: Vec<NodeStats>,
    pub(super) groups: Vec<GroupStats>,
    pub(super) handoffs: Vec<HandoffStats>,
    pub(super) transfers: Vec<TransferStats>,
    /// Addresses that do not answer, and why.
    pub(super) silent: BTreeMap<String, String>,
    /// Nodes of the cluster that were not asked or do not answer, and where clients reach them.
    pub(super) missing: BTreeMap<u64, Option<String>>,
    #[serde(flatten)]
    pub(super) summary: Summary,
}

#[derive(Debug, Serialize)]
pub(super) struct NodeStats {
    pub(super) node: u64,
    pub(super) version: String,
    pub(super) zone: Option<String>,
    pub(super) client_addr: Option<String>,
    pub(super) uptime_seconds: u64,
    /// It sees a reachable leader for every slot.
    pub(super) ok: bool,
    /// The latency of a durable write, measured when the node started.
    pub(super) fsync_micros: Option<u64>,
    /// The latency of its latest WAL writes. Before the first, it is `fsync_micros`.
    pub(super) disk_micros: u64,
    /// The median round-trip time to its peers, or zero if that is unknown.
    pub(super) peer_micros: u64,
    /// Upper bound on the p99 WAL write latency between the samples.
    pub(super) log_p99_micros: u64,
    /// Upper bound on the p99 latency from proposal to commit between the samples.
    pub(super) commit_p99_micros: u64,
    pub(super) groups_led: u64,
    /// The number of keys in the groups that it leads.
    pub(super) keys: u64,
    /// The size of all of its replicas.
    pub(super) bytes: u64,
    /// Whether other machines can use its peer port without TLS.
    pub(super) peer_port_open: bool,
    pub(super) memory_limit: Option<u64>,
    pub(super) memory_used: Option<u64>,
    /// The memory use of the whole process.
    pub(super) process_bytes: Option<u64>,
    pub(super) cgroup_limit: Option<u64>,
    pub(super) memory_state: MemoryState,
    pub(super) transactions: TransactionState,
    /// Since the node started.
    pub(super) cross_group: CrossGroupWork,
    pub(super) local_reads: LocalReads,
    pub(super) cores: Vec<CoreStats>,
}

#[derive(Debug, Serialize)]
pub(super) struct CoreStats {
    pub(super) core: usize,
    pub(super) groups_led: u64,
    pub(super) clients: u64,
    pub(super) commands_per_second: u64,
    pub(super) writes_per_second: u64,
    pub(super) reads_per_second: u64,
    pub(super) log_writes_per_second: u64,
    pub(super) log_bytes_per_second: u64,
    pub(super) entries_per_log_write: f64,
}

#[derive(Debug, Serialize)]
pub(super) struct GroupStats {
    pub(super) group: u64,
    /// With `last_slot`, the first range of `slots`; 1 and 0 if there is none.
    pub(super) first_slot: u16,
    pub(super) last_slot: u16,
    pub(super) slots: Ranges,
    pub(super) leader: Option<u64>,
    /// Sampled on all nodes. A command counts once for each key.
    pub(super) commands_per_second: u64,
    pub(super) core: usize,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    /// By how many entries the other members are behind, by node; none if its leader is silent.
    pub(super) lag: Option<BTreeMap<u64, u64>>,
    /// The voters that add no redundancy and why, by node.
    pub(super) faults: BTreeMap<u64, String>,
}

impl GroupStats {
    /// Formats the faults as `node 1 unreachable, node 3 missing`.
    pub(super) fn fault_list(&self) -> String {
        let faults = self.faults.iter().map(|(node, fault)| format!("node {node} {fault}"));
        faults.collect::<Vec<_>>().join(", ")
    }
}

impl Overview {
    pub(super) fn between(before: &Sample, now: &Sample) -> Self {
        let seconds = now.at.saturating_duration_since(before.at).as_secs_f64();
        let (mut nodes, mut silent) = (Vec::new(), BTreeMap::new());
        for (addr, state) in &now.nodes {
            match state {
                Ok(state) => {
                    let earlier = before.nodes.iter().filter_map(|(_, state)| state.as_ref().ok());
                    // A node that started meanwhile counts from zero.
                    let same = |earlier: &&NodeState| {
                        earlier.node == state.node && earlier.uptime_seconds <= state.uptime_seconds
                    };
                    nodes.push(node(earlier.clone().find(same).unwrap_or(state), state, seconds));
                }
                Err(why) => drop(silent.insert(addr.to_string(), why.clone())),
            }
        }
        nodes.sort_by_key(|node| node.node);
        let missing = missing(now);
        let summary = Summary::of(&Vec::from_iter(now.nodes.iter().flat_map(|(_, state)| state)));
        let (handoffs, transfers) = (handoffs(now), transfers(now));
        Self { nodes, groups: groups(now), handoffs, transfers, silent, missing, summary }
    }

    /// How many nodes there should be: as many as the nodes know of, or were asked.
    pub(super) fn nodes_expected(&self) -> usize {
        self.nodes.len() + self.missing.len().max(self.silent.len())
    }

    pub(super) fn under_replicated(&self) -> impl Iterator<Item = &GroupStats> {
        self.groups.iter().filter(|group| !group.faults.is_empty())
    }

    /// Returns the nodes that are close to their memory limit or over it.
    pub(super) fn short_of_memory(&self) -> impl Iterator<Item = &NodeStats> {
        self.nodes.iter().filter(|node| node.memory_state != MemoryState::Ok)
    }

    /// Formats the numbers of groups with a leader, of those that are under-replicated, and of the
    /// nodes that are short of memory.
    pub(super) fn group_summary(&self) -> String {
        let led = self.groups.iter().filter(|group| group.leader.is_some()).count();
        let text = format!("{led} of {} groups have a leader", self.groups.len());
        let text = match self.under_replicated().count() {
            0 => text,
            count => format!("{text}, {count} under-replicated"),
        };
        match self.short_of_memory().count() {
            0 => text,
            count => format!("{text}, {count} of the nodes short of memory"),
        }
    }

    /// Whether every node answers, is unimpaired and has memory to spare, every slot has a leader
    /// and no group is under-replicated.
    pub(super) fn is_healthy(&self) -> bool {
        self.nodes_expected() == self.nodes.len()
            && self.under_replicated().next().is_none()
            && self.short_of_memory().next().is_none()
            && self.nodes.iter().all(|node| node.ok)
            && self.summary.problems.is_empty()
            && !self.nodes.is_empty()
    }

    pub(super) fn cores(&self) -> impl Iterator<Item = (&NodeStats, &CoreStats)> {
        self.nodes.iter().flat_map(|node| node.cores.iter().map(move |core| (node, core)))
    }

    /// Commands per second of all clients.
    pub(super) fn commands(&self) -> u64 {
        self.cores().map(|(_, core)| core.commands_per_second).sum()
    }
}

fn node(before: &NodeState, now: &NodeState, seconds: f64) -> NodeStats {
    let led = |group: &&GroupState| group.leader == Some(now.node);
    let own = now.nodes.iter().find(|node| node.id == now.node);
    let recent = |stage: &str| recent_p99(before.stages.get(stage), now.stages.get(stage));
    let idle = BTreeMap::new();
    let core = |(core, counters): (usize, &BTreeMap<String, u64>)| {
        self::core(core, before.cores.get(core).unwrap_or(&idle), counters, seconds)
    };
    let round_trips = now.nodes.iter().map(|peer| peer.condition.round_trip_micros);
    let mut round_trips = Vec::from_iter(round_trips.filter(|micros| *micros > 0));
    round_trips.sort_unstable();
    let disk_micros = own.map(|own| own.condition.disk_micros).filter(|micros| *micros > 0);
    NodeStats {
        node: now.node,
        zone: now.zone.as_deref().map(server_common::text::printable),
        disk_micros: disk_micros.or(now.fsync_micros).unwrap_or(0),
        peer_micros: round_trips.get(round_trips.len().saturating_sub(1) / 2).map_or(0, |it| *it),
        version: now.version.clone(),
        client_addr: own.and_then(|node| node.client_addr.clone()),
        uptime_seconds: now.uptime_seconds,
        transactions: now.transactions.clone(),
        cross_group: now.cross_group,
        local_reads: now.local_reads.clone(),
        peer_port_open: now.peer_port_open,
        memory_limit: now.memory_limit,
        memory_used: now.memory_used,
        process_bytes: now.process_bytes,
        cgroup_limit: now.cgroup_limit,
        memory_state: now.memory_state,
        ok: now.ok,
        fsync_micros: now.fsync_micros,
        log_p99_micros: recent("wal"),
        commit_p99_micros: recent("commit"),
        groups_led: now.groups.iter().filter(led).count() as u64,
        keys: now.groups.iter().filter(led).map(|group| group.keys).sum(),
        bytes: now.groups.iter().filter(|group| group.here).map(|group| group.bytes).sum(),
        cores: now.cores.iter().enumerate().map(core).collect(),
    }
}

fn core(
    core: usize,
    before: &BTreeMap<String, u64>,
    now: &BTreeMap<String, u64>,
    seconds: f64,
) -> CoreStats {
    let value = |name: &str| now.get(name).copied().unwrap_or(0);
    let grown = |name| value(name).saturating_sub(before.get(name).copied().unwrap_or(0));
    let rate = |name| if seconds > 0.0 { (grown(name) as f64 / seconds) as u64 } else { 0 };
    CoreStats {
        core,
        groups_led: value("groups_led"),
        clients: value("connections"),
        commands_per_second: rate("commands"),
        writes_per_second: rate("proposals"),
        reads_per_second: rate("reads"),
        log_writes_per_second: rate("wal_writes"),
        log_bytes_per_second: rate("wal_bytes"),
        entries_per_log_write: grown("wal_entries") as f64 / grown("wal_writes").max(1) as f64,
    }
}

/// Returns the p99 between two samples in microseconds, rounded up to a power of two; 0 if there
/// were no observations.
fn recent_p99(before: Option<&StageState>, now: Option<&StageState>) -> u64 {
    let Some(now) = now else { return 0 };
    let earlier = |power: usize| before.and_then(|stage| stage.below.get(power)).copied();
    let count = now.count.saturating_sub(before.map_or(0, |stage| stage.count));
    let enough = |(power, below): &(usize, &u64)| {
        below.saturating_sub(earlier(*power).unwrap_or(0)) * 100 >= count * 99
    };
    if count == 0 {
        return 0;
    }
    let found = now.below.iter().enumerate().find(enough);
    1 << found.map_or(now.below.len(), |(power, _)| power)
}

/// The nodes that other nodes know of, but that did not reply themselves.
fn missing(now: &Sample) -> BTreeMap<u64, Option<String>> {
    let states = || now.nodes.iter().filter_map(|(_, state)| state.as_ref().ok());
    let known = states().flat_map(|state| &state.nodes);
    let is_silent = |id| states().all(|state| state.node != id);
    let missing = known.filter(|node| is_silent(node.id));
    missing.map(|node| (node.id, node.client_addr.clone())).collect()
}

/// Every group, as its leader sees it if that answers.
fn groups(now: &Sample) -> Vec<GroupStats> {
    let mut all: BTreeMap<u64, GroupStats> = BTreeMap::new();
    let states = now.nodes.iter().filter_map(|(_, state)| state.as_ref().ok());
    for (state, group) in states.flat_map(|state| state.groups.iter().map(move |g| (state, g))) {
        let leads = group.leader == Some(state.node);
        let earlier = all.get(&group.id).map_or(0, |known| known.commands_per_second);
        let commands_per_second = earlier + group.commands_per_second;
        if let Some(known) = all.get_mut(&group.id).filter(|_| !leads) {
            known.commands_per_second = commands_per_second;
        } else {
            let stats = GroupStats {
                group: group.id,
                first_slot: group.first_slot,
                last_slot: group.last_slot,
                slots: group.slots.clone(),
                leader: group.leader,
                commands_per_second,
                core: group.core,
                keys: group.keys,
                bytes: group.bytes,
                lag: group.lag.clone().filter(|_| leads),
                faults: group.faults.clone(),
            };
            all.insert(group.id, stats);
        }
    }
    all.into_values().collect()
}

/// Returns the running handoffs. The source's leader decides, if it replied: a follower may still
/// show a handoff that has ended.
fn handoffs(now: &Sample) -> Vec<HandoffStats> {
    let states = || now.nodes.iter().filter_map(|(_, state)| state.as_ref().ok());
    let leads = |state: &NodeState, id| {
        state.groups.iter().any(|group| group.id == id && group.leader == Some(state.node))
    };
    let mut all = BTreeMap::new();
    for state in states() {
        for handoff in &state.handoffs {
            if leads(state, handoff.from) || !states().any(|other| leads(other, handoff.from)) {
                all.insert(handoff.from, handoff.clone());
            }
        }
    }
    all.into_values().collect()
}

/// Returns the snapshot transfers of all nodes. Snapshots that are being created come last, so that
/// routine log compaction does not push a repair out of a shortened list.
fn transfers(now: &Sample) -> Vec<TransferStats> {
    let states = now.nodes.iter().filter_map(|(_, state)| state.as_ref().ok());
    let mut all = Vec::from_iter(states.flat_map(|state| &state.transfers).cloned());
    all.sort_by_key(|it| (it.phase == TransferPhase::Creating.name(), it.group, it.node));
    all
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::cli::console::{COLUMNS, status, top};

    /// The state of a node without handoffs and transfers. Node 1 leads the only group.
    fn idle_state(node: u64) -> Value {
        json!({
            "version": "", "node": node, "uptime_seconds": 0, "fsync_micros": null, "ok": true,
            "nodes": [], "cores": [], "stages": {},
            "groups": [{
                "id": 1, "first_slot": 0, "last_slot": 16_383, "slots": [[0, 16_383]],
                "leader": 1, "here": true, "applied": 1
            }]
        })
    }

    fn overview(states: &[&Value]) -> Overview {
        let node = |state: &&Value| {
            (([127, 0, 0, 1], 1).into(), Ok(NodeState::with_defaults((*state).clone())))
        };
        let nodes = states.iter().map(node).collect();
        let sample = Sample { at: std::time::Instant::now(), nodes };
        Overview::between(&sample, &sample)
    }

    #[test]
    fn a_follower_reports_a_handoff_only_in_place_of_its_leader() {
        let mut follower = idle_state(2);
        follower["handoffs"] = json!([{
            "from": 1, "to": 2, "slots": [[5, 9]], "percent": 50, "copied_bytes": 7,
            "bytes_per_second": 0, "throttled": false, "released": false
        }]);
        assert_eq!(overview(&[&follower]).handoffs[0].slots.to_string(), "5-9");
        assert!(overview(&[&follower, &idle_state(1)]).handoffs.is_empty());
    }

    #[test]
    fn a_handoff_shows_its_rate_and_remaining_time() {
        let mut state = idle_state(1);
        state["handoffs"] = json!([{
            "from": 1, "to": 2, "slots": [[5, 9]], "percent": 50, "copied_bytes": 8,
            "bytes_per_second": 2, "remaining_seconds": 4, "throttled": false, "released": false
        }]);
        let text = status::text(&overview(&[&state]));
        assert!(text.contains("copying, 50%, 8 B at 2 B/s, 4s left, slots 5-9"), "{text}");
    }

    fn sending(group: u64) -> Value {
        json!({
            "node": 1, "group": group, "phase": "sending", "peer": 2, "bytes": 3072,
            "total_bytes": 9216, "bytes_per_second": 2048, "remaining_seconds": 3,
            "description": "sending to node 2"
        })
    }

    #[test]
    fn a_node_without_transfers_shows_none() {
        let overview = overview(&[&idle_state(1)]);
        assert_eq!(serde_json::to_value(&overview).unwrap()["transfers"], json!([]));
        assert!(!status::text(&overview).contains("snapshot"));
    }

    #[test]
    fn the_transfers_of_all_nodes_are_shown_and_do_not_affect_health() {
        let (mut sender, mut receiver) = (idle_state(1), idle_state(2));
        sender["transfers"] = json!([sending(7)]);
        receiver["transfers"] = json!([
            {
                "node": 2, "group": 1, "phase": "creating", "bytes": 5, "bytes_per_second": 4,
                "description": "creating"
            },
            {
                "node": 2, "group": 7, "phase": "receiving", "peer": 1, "bytes": 5,
                "total_bytes": 9216, "bytes_per_second": 0, "remaining_seconds": null,
                "description": "receiving from node 1"
            },
            {
                "node": 2, "group": 8, "phase": "new", "bytes": 5, "bytes_per_second": 4, "new": 1,
                "description": "new"
            }
        ]);
        let overview = overview(&[&receiver, &sender, &idle_state(3)]);
        let lines = [
            "group 7 on node 1: sending to node 2\n",
            "group 7 on node 2: receiving from node 1\n",
            "group 8 on node 2: new\n",
            "group 1 on node 2: creating\n",
        ];
        let (status, top) = (status::text(&overview), top::text(&overview, COLUMNS));
        assert!(status.contains(&lines.join("  ")), "{status}");
        assert!(top.contains(&lines.join("snapshot ")), "{top}");
        assert!(overview.is_healthy());
    }

    #[test]
    fn a_long_list_of_transfers_is_complete_only_in_json() {
        let mut state = idle_state(1);
        state["transfers"] = Value::Array((1..=12).map(sending).collect());
        let overview = overview(&[&state]);
        let (status, top) = (status::text(&overview), top::text(&overview, COLUMNS));
        for (text, shown) in [(status, 10), (top, 6)] {
            assert_eq!(text.matches("sending").count(), shown, "{text}");
            assert!(text.contains(&format!("transfers not shown: {}\n", 12 - shown)), "{text}");
        }
        assert_eq!(serde_json::to_value(&overview).unwrap()["transfers"], state["transfers"]);
    }

    fn stage(below: &[u64], count: u64) -> StageState {
        StageState { count, p50_micros: 0, p99_micros: 0, below: below.to_vec() }
    }

    #[test]
    fn quantiles_are_of_the_time_between() {
        let before = stage(&[0, 100, 100, 100], 100);
        let now = stage(&[0, 100, 150, 300], 300);
        assert_eq!(recent_p99(Some(&before), Some(&now)), 8);
        assert_eq!(recent_p99(None, Some(&before)), 2);
        assert_eq!(recent_p99(Some(&now), Some(&now)), 0);
        assert_eq!(recent_p99(None, Some(&stage(&[0, 1], 100))), 4);
    }

    #[test]
    fn rates_are_growth_and_a_quiet_core_divides_by_nothing() {
        let of = |commands, wal_entries, wal_writes| {
            let named = [("commands", commands), ("wal_entries", wal_entries)];
            let named = named.into_iter().chain([("wal_writes", wal_writes)]);
            named.map(|(name, value)| (name.to_owned(), value)).collect::<BTreeMap<_, _>>()
        };
        let busy = core(0, &of(100, 0, 0), &of(1100, 50, 10), 2.0);
        assert_eq!((busy.commands_per_second, busy.log_writes_per_second), (500, 5));
        assert!((busy.entries_per_log_write - 5.0).abs() < 1e-9);
        let quiet = core(0, &of(100, 9, 9), &of(100, 9, 9), 0.0);
        assert_eq!((quiet.commands_per_second, quiet.entries_per_log_write), (0, 0.0));
    }
}
