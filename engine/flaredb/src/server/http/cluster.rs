//! The `/v1/cluster` document: the states of all nodes, collected over the peer connections, and
//! what follows from them together.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use engine::ClusterHealth;
use serde::{Deserialize, Serialize};

use super::Source;
use super::state::{HOT_KEYS_MAX, HotKey, NodeState};
use crate::server::health::named;
use crate::server::periodic::Thread;
use crate::state::Server;

/// How long a node waits for the states of its peers.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_millis(800);
/// Further requests of peers are dropped while this many wait.
const REQUESTS_MAX: usize = 16;
/// A node without replicas is reported after it has run for this many seconds.
const EMPTY_SECONDS: u64 = 30;

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct ClusterState {
    /// The node that was asked comes first. Those that did not reply are left out.
    pub(crate) nodes: Vec<NodeState>,
    #[serde(flatten)]
    pub(crate) summary: Summary,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct Summary {
    /// What is wrong with running nodes and their links. Any of these makes `status` fail.
    pub(crate) problems: Vec<String>,
    pub(crate) warnings: Vec<String>,
    pub(crate) hot_keys: Vec<HotKey>,
    /// The newest scheduled backup of the nodes that have replied, if they have any.
    pub(crate) last_backup: Option<LastBackup>,
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct LastBackup {
    pub(crate) node: u64,
    pub(crate) age_seconds: u64,
}

impl Summary {
    pub(crate) fn of(states: &[&NodeState]) -> Self {
        let mut summary = Self { hot_keys: hot_keys(states), ..Self::default() };
        summary.add_conditions(states);
        summary.warnings.extend(states.iter().flat_map(|state| security_warnings(state)));
        summary.warnings.extend(states.first().and_then(|state| short_groups(state)));
        summary.warnings.extend(quorums_in_one_zone(states));
        let is_empty = |state: &&&NodeState| {
            state.uptime_seconds >= EMPTY_SECONDS && state.groups.iter().all(|group| !group.here)
        };
        summary.warnings.extend(states.iter().filter(is_empty).map(
            |NodeState { node, .. }| {
                format!(
                    "node {node} has no replicas; run `flaredb admin autopilot on`, or remove it"
                )
            },
        ));
        summary.add_backups(states);
        summary
    }

    fn add_backups(&mut self, states: &[&NodeState]) {
        let scheduled =
            Vec::from_iter(states.iter().filter_map(|it| Some((it.node, it.backup.as_ref()?))));
        let taken = scheduled.iter().filter_map(|(node, backup)| {
            Some(LastBackup { node: *node, age_seconds: backup.age_seconds()? })
        });
        self.last_backup = taken.min_by_key(|last| last.age_seconds);
        let remedy = "set `backup_dir` on every node";
        match scheduled[..] {
            [] if !states.is_empty() => {
                self.warnings.push(format!("no reachable node takes scheduled backups; {remedy}"));
            }
            [(node, _)] if states.len() > 1 => self.warnings.push(format!(
                "only node {node} takes scheduled backups, so they end with that node; {remedy}"
            )),
            _ => {}
        }
        for (node, _) in scheduled.iter().filter(|(_, backup)| backup.is_behind()) {
            let text = format!("the backups of node {node} fail or are late; see its log");
            self.warnings.push(text);
        }
    }

    fn add_conditions(&mut self, states: &[&NodeState]) {
        let mut nodes = BTreeMap::new();
        for (state, peer) in states.iter().flat_map(|it| it.nodes.iter().map(move |n| (it, n))) {
            let (from, to) = (state.node, peer.id);
            if peer.condition.relayed && from < to {
                let text = format!("nodes {from} and {to} reach each other only through a relay");
                self.problems.push(text);
            }
            // A lossy node may not have replied, but its peers know its condition.
            if from == to || peer.connected && !nodes.contains_key(&to) {
                nodes.insert(to, &peer.condition);
            }
        }
        for (node, condition) in nodes {
            let effect = if condition.avoids_leading { ", so leaders avoid it" } else { "" };
            if let Some(cause) = &condition.impairment {
                let (disk_ms, loss) = (condition.disk_micros / 1000, condition.loss_per_mille / 10);
                self.problems.push(format!(
                    "node {node}: {cause}{effect} (WAL writes take {disk_ms} ms, {loss}% loss)"
                ));
            } else if condition.avoids_leading {
                self.warnings.push(format!("node {node} was recently impaired or relayed{effect}"));
            }
        }
    }
}

fn security_warnings(state: &NodeState) -> Vec<String> {
    let line =
        |text: &str| format!("node {}: {}", state.node, server_common::text::printable(text));
    // A node of 0.1.4 reports only the flag.
    if state.peer_port_open && state.security_warnings.is_empty() {
        return vec![line("anyone who reaches its peer port can read and change all data")];
    }
    state.security_warnings.iter().map(|text| line(text)).collect()
}

/// Warns about the groups with too few voters.
fn short_groups(state: &NodeState) -> Option<String> {
    let wanted = state.replicas.min(state.nodes.len());
    // A replica that is joining knows no voters yet.
    let short = state.groups.iter().filter(|group| (1..wanted).contains(&group.voters.len()));
    let short = Vec::from_iter(short.map(|group| group.id));
    (!short.is_empty()).then(|| {
        format!(
            "fewer than {wanted} voters in {}; run `flaredb admin group add-replica`, or turn the \
             autopilot on",
            named("group", short)
        )
    })
}

/// Warns about the groups that the loss of one zone would stop.
fn quorums_in_one_zone(states: &[&NodeState]) -> Vec<String> {
    let zones =
        BTreeMap::from_iter(states.iter().filter_map(|it| Some((it.node, it.zone.as_ref()?))));
    let mut at_risk: BTreeMap<&String, Vec<u64>> = BTreeMap::new();
    for group in states.iter().take(1).flat_map(|state| &state.groups) {
        let of_voters = || group.voters.iter().filter_map(|node| zones.get(node).copied());
        let is_needed = |zone: &&String| {
            let count = of_voters().filter(|other| other == zone).count();
            count > 1 && 2 * count >= group.voters.len()
        };
        of_voters().find(is_needed).inspect(|zone| at_risk.entry(zone).or_default().push(group.id));
    }
    let line = |(zone, groups): (&String, Vec<u64>)| {
        let zone = server_common::text::printable(zone);
        format!("the loss of zone {zone} would leave {} without a quorum", named("group", groups))
    };
    at_risk.into_iter().map(line).collect()
}

fn hot_keys(states: &[&NodeState]) -> Vec<HotKey> {
    let mut all: Vec<HotKey> = Vec::new();
    for hot in states.iter().flat_map(|state| &state.hot_keys) {
        match all.iter_mut().find(|known| (known.slot, &known.key) == (hot.slot, &hot.key)) {
            Some(known) => known.commands_per_second += hot.commands_per_second,
            None => all.push(hot.clone()),
        }
    }
    all.sort_by_key(|hot| Reverse(hot.commands_per_second));
    all.truncate(HOT_KEYS_MAX);
    all
}

/// Stops the responder's thread when it is dropped.
#[derive(Debug)]
pub(crate) struct Stop(Arc<Server>);

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.set_state_responder(None);
    }
}

/// Starts the thread that sends this node's state to the peers that ask. It needs no HTTP port.
pub(crate) fn start_responder(source: Source) -> std::io::Result<Thread<Stop>> {
    let (responder, requests) = mpsc::sync_channel(REQUESTS_MAX);
    source.server.set_state_responder(Some(responder));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    Thread::spawn("state", Stop(Arc::clone(&source.server)), move || {
        // The asking node adds the faults.
        let (_context, health) = (runtime.enter(), ClusterHealth::default());
        for request in requests {
            let state = tokio::time::timeout(REPLY_TIMEOUT, NodeState::of(&source, &health));
            if let Ok(Ok(json)) = runtime.block_on(state).map(|state| serde_json::to_vec(&state)) {
                source.server.send_state(request, &json);
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_quorum_in_one_zone_and_a_node_that_stays_empty_are_warned_about() {
        let state = |(node, zone, uptime): (u64, &str, u64)| -> NodeState {
            let group = |(id, voters): (u64, [u64; 3])| {
                json!({
                    "id": id, "first_slot": 0, "last_slot": 0, "core": 0, "keys": 0, "bytes": 0,
                    "here": voters.contains(&node), "voters": voters
                })
            };
            let groups = [(1, [1, 2, 3]), (2, [2, 3, 4])].map(group);
            let document = json!({
                "version": "", "node": node, "zone": zone, "uptime_seconds": uptime, "ok": true,
                "nodes": [], "cores": [], "stages": {}, "groups": groups
            });
            NodeState::with_defaults(document)
        };
        let nodes =
            [(1, "a", 99), (2, "a", 9), (3, "b", 9), (4, "c", 9), (5, "c", 99), (6, "c", 9)];
        let Summary { warnings, .. } = Summary::of(&nodes.map(state).each_ref());
        assert_eq!(warnings[0], "the loss of zone a would leave group 1 without a quorum");
        assert!(warnings.len() == 3 && warnings[1].starts_with("node 5 has no replicas"));
        assert!(warnings[2].starts_with("no reachable node takes scheduled backups"));
    }
}
