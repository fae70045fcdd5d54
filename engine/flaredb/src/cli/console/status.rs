//! Text output of `flaredb status`.

use std::fmt::Write as _;

use super::format::{age, bytes, count, handoff, hot_key, micros, transfer_lines};
use super::stats::{GroupStats, NodeStats, Overview};
use crate::state::memory::{MemoryBudget, MemoryState};

/// Groups with trouble that are named.
const GROUPS_NAMED: usize = 10;
/// The busiest groups and keys that are named.
const BUSIEST_NAMED: usize = 3;
/// The snapshot transfers that are listed.
const TRANSFERS_SHOWN: usize = 10;

/// The whole text.
pub(super) fn text(overview: &Overview) -> String {
    let Overview { nodes, groups, handoffs, transfers, silent, missing, summary } = overview;
    let (up, all) = (nodes.len(), overview.nodes_expected());
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = writeln!(text, "{up} of {all} nodes reachable, {}", overview.group_summary());
    if !nodes.is_empty() {
        let _ = writeln!(
            text,
            "\n{:<5} {:<21} {:>8} {:>6} {:>8} {:>10} {:>10} {:>8} {:>9} {:>9}  zone",
            "node",
            "client address",
            "uptime",
            "leads",
            "keys",
            "memory",
            "resident",
            "clients",
            "fsync",
            "peer RTT"
        );
    }
    for node in nodes {
        let NodeStats { client_addr, zone, .. } = node;
        let clients: u64 = node.cores.iter().map(|core| core.clients).sum();
        let _ = writeln!(
            text,
            "{:<5} {:<21} {:>8} {:>6} {:>8} {:>10} {:>10} {:>8} {:>9} {:>9}  {}",
            node.node,
            client_addr.as_deref().unwrap_or("-"),
            age(node.uptime_seconds),
            node.groups_led,
            count(node.keys),
            bytes(node.bytes),
            node.process_bytes.map_or_else(|| "-".to_owned(), bytes),
            clients,
            micros(node.disk_micros),
            micros(node.peer_micros),
            zone.as_deref().unwrap_or("-"),
        );
    }
    let last_backup = summary.last_backup.as_ref().map_or_else(
        || "none".to_owned(),
        |last| format!("{} ago, on node {}", age(last.age_seconds), last.node),
    );
    let _ = writeln!(text, "\nlast scheduled backup: {last_backup}");
    text += &section("problems", summary.problems.iter().cloned());
    text += &section("warnings", summary.warnings.iter().cloned());
    text += &section("busiest groups", busiest_groups(groups));
    text += &section("busiest keys", summary.hot_keys.iter().take(BUSIEST_NAMED).map(hot_key));
    let shortages = overview.short_of_memory().flat_map(memory_shortages);
    text += &section("short of memory (delete keys, raise the limit or add nodes)", shortages);
    if !handoffs.is_empty() {
        text += "\nslot handoffs:\n";
    }
    for running in handoffs {
        let _ = writeln!(text, "  {}", handoff(running));
    }
    text += &section("snapshot transfers", transfer_lines(transfers, TRANSFERS_SHOWN));
    let transacting: Vec<_> =
        nodes.iter().filter(|n| n.transactions != Default::default()).collect();
    if !transacting.is_empty() {
        text += "\ncross-slot transactions:\n";
    }
    for node in transacting {
        let _ = writeln!(text, "  node {}: {}", node.node, node.transactions);
    }
    let crossing = Vec::from_iter(nodes.iter().filter(|node| !node.cross_group.is_empty()));
    if !crossing.is_empty() {
        text += "\nwork across groups, since each node started:\n";
    }
    for node in crossing {
        let _ = writeln!(text, "  node {}: {}", node.node, node.cross_group);
    }
    let reading = nodes.iter().filter(|node| !node.local_reads.is_empty());
    let shares = reading.map(|node| format!("node {}: {}", node.node, node.local_reads));
    text += &section("local reads, since each node started", shares);
    for (addr, why) in silent {
        let _ = writeln!(text, "\nno reply from {addr}: {why}");
    }
    if !missing.is_empty() {
        let names: Vec<String> = missing.keys().map(u64::to_string).collect();
        let _ = writeln!(text, "\nmissing nodes: {}", names.join(", "));
    }
    if missing.len() > silent.len() {
        text += "some nodes were not queried; pass every node's HTTP address with --at\n";
    }
    let trouble: Vec<&GroupStats> = groups.iter().filter(|group| group.leader.is_none()).collect();
    for group in trouble.iter().take(GROUPS_NAMED) {
        let GroupStats { group, slots, .. } = group;
        let _ = writeln!(text, "\ngroup {group} (slots {slots}) has no leader");
    }
    if trouble.len() > GROUPS_NAMED {
        let _ = writeln!(text, "and {} more groups", trouble.len() - GROUPS_NAMED);
    }
    let degraded: Vec<&GroupStats> = overview.under_replicated().collect();
    if !degraded.is_empty() {
        text += "\nunder-replicated groups:\n";
    }
    for group in degraded.iter().take(GROUPS_NAMED) {
        let _ = writeln!(text, "  group {}: {}", group.group, group.fault_list());
    }
    if degraded.len() > GROUPS_NAMED {
        let _ = writeln!(text, "  and {} more groups", degraded.len() - GROUPS_NAMED);
    }
    text
}

/// Names each limit that a node is close to or over.
fn memory_shortages(node: &NodeStats) -> Vec<String> {
    let used = node.memory_used.unwrap_or(node.bytes);
    let own = MemoryBudget { used, limit: node.memory_limit.unwrap_or(0) };
    let cgroup = node.process_bytes.zip(node.cgroup_limit);
    let cgroup = cgroup.map(|(used, limit)| MemoryBudget { used, limit });
    let cgroup = cgroup.filter(|budget| budget.is_nearly_spent());
    let line = |state: MemoryState, MemoryBudget { used, limit }| {
        format!("node {}: {state}, {} of {}", node.node, bytes(used), bytes(limit))
    };
    // Without a limit on its keys, a node reports the cgroup's limit as its own.
    let is_distinct = node.memory_limit != node.cgroup_limit;
    let shows_own = cgroup.is_none()
        || node.memory_state == MemoryState::Full
        || is_distinct && own.is_nearly_spent();
    let cgroup = cgroup.map(|it| line(MemoryState::NearlyFull, it) + " (the cgroup's limit)");
    shows_own.then(|| line(node.memory_state, own)).into_iter().chain(cgroup).collect()
}

/// Returns nothing if there are no lines.
fn section(title: &str, lines: impl Iterator<Item = String>) -> String {
    let lines = Vec::from_iter(lines).join("\n  ");
    if lines.is_empty() { lines } else { format!("\n{title}:\n  {lines}\n") }
}

fn busiest_groups(groups: &[GroupStats]) -> impl Iterator<Item = String> {
    let mut busy = Vec::from_iter(groups.iter().filter(|group| group.commands_per_second > 0));
    busy.sort_by_key(|group| std::cmp::Reverse(group.commands_per_second));
    let line = |it: &GroupStats| {
        format!("group {}: {} commands/s", it.group, count(it.commands_per_second))
    };
    busy.into_iter().take(BUSIEST_NAMED).map(line)
}
