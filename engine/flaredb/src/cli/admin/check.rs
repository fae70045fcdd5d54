//! `flaredb admin check`: compares the state of every group's replicas at one log index.
//!
//! Each replica first writes its state to a snapshot. The tool then takes a consistent cut, and
//! replays each replica's own snapshot and log up to the cut. The nodes compute no digest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use engine::{AdminStep, Cut, CutGroup, CutReader, GroupId, Index, NodeId, StateMachine};

use super::error::AdminError;
use super::gateway::Gateway;
use super::plan::Seen;
use super::remote::{AskError, Cluster, Me, decode};
use super::status::{name, unseen};
use crate::kv::Kv;
use crate::server::health::named;
use crate::slots::{SlotMap, SlotTable};
use crate::state::memory::MemoryState;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How many cuts in a row may fail to complete any group.
const ATTEMPTS_MAX: usize = 2;
const NO_REPLICA: &str = "it has no reachable replica; start its nodes, or if it was destroyed, \
    run `flaredb admin slots assign`";

/// The comparison of one group.
#[derive(Debug, Default)]
struct Comparison {
    /// The index at which the digests were computed.
    index: Index,
    /// The nodes that have each digest.
    digests: BTreeMap<u64, Vec<NodeId>>,
    /// The members that were not compared, and why.
    unchecked: BTreeMap<NodeId, String>,
    /// The group was not in the cut, or a running replica could not be read from it.
    may_improve: bool,
}

/// The reason that each of these replicas has no fresh snapshot.
type SnapshotFailures = BTreeMap<(GroupId, NodeId), String>;

/// Prints the differences. Fails if there are any, or if a replica was not compared.
pub(super) fn run(
    cluster: &mut Cluster,
    me: &Me,
    table: &SlotTable,
    timeout: Duration,
) -> Result<(), AdminError> {
    let cluster_id = u128::from_str_radix(&me.cluster, 16)
        .map_err(|error| failed(format!("malformed cluster ID: {error}")))?;
    let machine = |group| Kv::for_group(group, SlotMap::new(me.groups as usize), cluster_id);
    print_memory_warnings(cluster);
    let seen = cluster.look();
    let failures = take_snapshots(cluster, &seen, timeout);
    let mut gateway = Gateway { nodes: cluster.nodes(), cluster };
    let mut results: BTreeMap<GroupId, Comparison> = BTreeMap::new();
    let (mut attempts, mut left_before, mut unreachable) = (0, usize::MAX, Vec::new());
    // A busy group may discard its state at the cut before it is read, so it gets another cut.
    while attempts < ATTEMPTS_MAX && left_before > 0 {
        let cut = Cut::take_available(&mut gateway, timeout);
        let seen = gateway.cluster.look();
        let cut = cut.map_err(|error| match seen.is_empty() {
            true => failed("cannot check: no node answers at its client address".to_owned()),
            false => failed(format!("cannot check: no consistent cut: {error}")),
        })?;
        unreachable = unseen(&seen, table);
        let all = seen.keys().chain(&unreachable).copied();
        let blank = |group| (group, Comparison { may_improve: true, ..Comparison::default() });
        // Groups may have been created or merged away since the last cut.
        results = all.map(|group| results.remove_entry(&group).unwrap_or(blank(group))).collect();
        let mut reader = CutReader::new(&cut, &mut gateway);
        for at in cut.groups() {
            let result = results.get_mut(&at.group).filter(|result| result.may_improve);
            if let Some((result, seen)) = result.zip(seen.get(&at.group)) {
                let digest = |node| match failures.get(&(at.group, node)) {
                    Some(why) => Err(why.clone()),
                    None => reader
                        .read_replica(at, node, machine(at.group))
                        .map(|kv| kv.digest())
                        .map_err(|error| error.to_string()),
                };
                *result = compare(at, seen, digest);
            }
        }
        let left = results.values().filter(|result| result.may_improve).count();
        attempts = if left < left_before { 1 } else { attempts + 1 };
        left_before = left;
    }
    report(&results, &unreachable, |line| println!("{line}"))
}

/// Names the nodes that are close to their memory limit or over it.
fn print_memory_warnings(cluster: &mut Cluster) {
    for node in cluster.nodes() {
        let reply = cluster.command(node, &[b"INFO", b"memory"]).ok();
        let info = reply.as_ref().and_then(|reply| std::str::from_utf8(reply.as_bytes()?).ok());
        if let Some(state) = info.and_then(MemoryState::warning_in) {
            println!("warning: node {node}: {state}");
        }
    }
}

fn failed(why: String) -> AdminError {
    AskError::Refused(why).into()
}

/// Makes each running replica take a snapshot of what it has applied, so that the comparison covers
/// the state in its memory. Gives up on the rest after `timeout` without progress.
fn take_snapshots(
    cluster: &mut Cluster,
    seen: &BTreeMap<GroupId, Seen>,
    timeout: Duration,
) -> SnapshotFailures {
    let mut waiting = Vec::new();
    for (group, seen) in seen {
        let running = seen.reports.iter().filter(|(_, report)| !report.stopped);
        waiting.extend(running.map(|(node, report)| (*group, *node, report.applied)));
    }
    let (mut failures, mut progressed) = (SnapshotFailures::new(), Instant::now());
    while !waiting.is_empty() && progressed.elapsed() < timeout {
        waiting.retain(|&(group, node, applied)| {
            let reply =
                cluster.ask(node, &["SNAPSHOT", &group.0.to_string(), &applied.to_string()]);
            match reply.and_then(|text| decode(&AdminStep::snapshot(applied), text)) {
                Ok(latest) if latest < applied => return true,
                Ok(_) => {}
                Err(error) => drop(failures.insert((group, node), error.to_string())),
            }
            progressed = Instant::now();
            false
        });
        std::thread::sleep(POLL_INTERVAL);
    }
    let why = "it took no snapshot in time; its disk may be full";
    failures.extend(waiting.into_iter().map(|(group, node, _)| ((group, node), why.to_owned())));
    failures
}

fn compare(
    at: &CutGroup,
    seen: &Seen,
    mut digest: impl FnMut(NodeId) -> Result<u64, String>,
) -> Comparison {
    let mut result = Comparison { index: at.last.index, ..Comparison::default() };
    let latest = || seen.reports.values().max_by_key(|report| report.epoch);
    let confs = seen.leader().map(|(_, report)| report).or_else(latest).map(|report| &report.conf);
    let members = confs.into_iter().flat_map(|c| [&c.voters, &c.voters_outgoing, &c.learners]);
    for node in members.flatten().copied().collect::<BTreeSet<_>>() {
        let digest = match seen.reports.get(&node) {
            None if seen.reachable.contains(&node) => Err("it has no replica".to_owned()),
            None => Err("it is unreachable".to_owned()),
            Some(report) if report.stopped => Err("its replica has stopped".to_owned()),
            Some(_) => digest(node).inspect_err(|_| result.may_improve = true),
        };
        match digest {
            Ok(digest) => result.digests.entry(digest).or_default().push(node),
            Err(why) => drop(result.unchecked.insert(node, why)),
        }
    }
    // A later cut must not hide a difference that this one has found.
    result.may_improve &= result.digests.len() < 2;
    result
}

/// `unreachable` lists the groups that own slots and have no reachable replica.
fn report(
    results: &BTreeMap<GroupId, Comparison>,
    unreachable: &[GroupId],
    mut print: impl FnMut(String),
) -> Result<(), AdminError> {
    let (mut diverged, mut incomplete, mut replicas) = (Vec::new(), Vec::new(), 0);
    for (group, Comparison { index, digests, unchecked, .. }) in results {
        let (is_unreachable, group) = (unreachable.contains(group), name(*group));
        replicas += digests.values().map(Vec::len).sum::<usize>();
        if digests.len() > 1 {
            let mut digests = Vec::from_iter(digests);
            digests.sort_by_key(|(_, nodes)| (usize::MAX - nodes.len(), nodes[0]));
            let part = |(digest, nodes)| format!("{digest:016x} on {}", named("node", nodes));
            let parts: Vec<_> = digests.into_iter().map(part).collect();
            print(format!("group {group}: replicas differ at index {index}: {}", parts.join("; ")));
            diverged.push(group.clone());
        }
        for (node, why) in unchecked {
            print(format!("group {group}: node {node} was not checked: {why}"));
        }
        if digests.is_empty() && unchecked.is_empty() {
            let why = if is_unreachable { NO_REPLICA } else { "it has no leader with a quorum" };
            print(format!("group {group} was not checked: {why}"));
        }
        if digests.is_empty() || !unchecked.is_empty() {
            incomplete.push(group);
        }
    }
    let problems = [("replicas differ in", diverged), ("replicas were not checked in", incomplete)];
    let problems = problems.iter().filter(|(_, groups)| !groups.is_empty());
    let problems: Vec<_> =
        problems.map(|(problem, groups)| format!("{problem} {}", named("group", groups))).collect();
    if !problems.is_empty() {
        return Err(failed(problems.join("; ")));
    }
    print(format!("{replicas} replicas of {} groups checked: no differences", results.len()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_without_replicas_is_not_reported_as_leaderless() {
        let results = BTreeMap::from([1, 2].map(|id| (GroupId(id), Comparison::default())));
        let mut lines = Vec::new();
        assert!(report(&results, &[GroupId(2)], |line| lines.push(line)).is_err());
        let expected = [
            "group 1 was not checked: it has no leader with a quorum".to_owned(),
            format!("group 2 was not checked: {NO_REPLICA}"),
        ];
        assert_eq!(lines, expected);
    }
}
