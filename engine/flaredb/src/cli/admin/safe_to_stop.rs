//! `flaredb admin node safe-to-stop`: whether every group keeps a working quorum without a node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use engine::{GroupId, GroupReport, Index, NodeId};

use super::error::AdminError;
use super::plan::Seen;
use super::remote::{AskError, Cluster};
use super::status::{name, unseen};
use crate::server::health::named;
use crate::slots::SlotTable;

/// How long followers may take to apply what was committed when the command began.
const CATCH_UP_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Fails unless `node` can be stopped. Prints the groups that prevent it.
pub(super) fn run(
    cluster: &mut Cluster,
    table: &SlotTable,
    node: NodeId,
) -> Result<(), AdminError> {
    if cluster.records().get(&node).is_none_or(|record| record.removed) {
        return Err(AdminError::NoNode(node));
    }
    let mut seen = cluster.look();
    let mut commits = BTreeMap::new();
    let (full_disks, started) = (full_disks(cluster), Instant::now());
    let obstacles = loop {
        let is_last = started.elapsed() >= CATCH_UP_TIME;
        for (group, seen) in &seen {
            // Until a leader is established, its commit index may be far behind its log.
            if let Some((_, led)) = seen.leader().filter(|(_, led)| led.established) {
                commits.entry(*group).or_insert(led.commit);
            }
        }
        let judge = |(group, seen): (&GroupId, &Seen)| {
            Some((*group, obstacle(seen, node, commits.get(group).copied(), &full_disks)?))
        };
        let mut obstacles: BTreeMap<_, _> = seen.iter().filter_map(judge).collect();
        if !seen.values().any(|seen| seen.reachable.contains(&node)) {
            let why = || "no replica is reachable".to_owned();
            obstacles.extend(unseen(&seen, table).into_iter().map(|group| (group, why())));
        }
        if obstacles.is_empty() || is_last {
            break obstacles;
        }
        std::thread::sleep(POLL_INTERVAL);
        seen = cluster.look();
    };
    if obstacles.is_empty() {
        println!("node {node} is safe to stop: every group keeps a caught-up quorum without it");
        return Ok(());
    }
    for (group, why) in &obstacles {
        println!("group {}: {why}", name(*group));
    }
    let groups = named("group", obstacles.keys().copied().map(name));
    let text = format!("node {node} is not safe to stop: {groups} would have no working quorum");
    Err(AskError::Refused(text).into())
}

/// Returns the nodes that cannot write their WAL. In an idle group they look up to date.
pub(crate) fn full_disks(cluster: &mut Cluster) -> BTreeSet<NodeId> {
    let nodes = cluster.nodes();
    let is_full = |node: &NodeId| {
        cluster.command(*node, &[b"INFO", b"persistence"]).is_ok_and(|info| {
            String::from_utf8_lossy(info.as_bytes().unwrap_or_default())
                .contains("aof_last_write_status:err")
        })
    };
    nodes.into_iter().filter(is_full).collect()
}

/// Returns why a group needs `node`, if it does. A voter must have applied the index `commit`.
fn obstacle(
    seen: &Seen,
    node: NodeId,
    commit: Option<Index>,
    full_disks: &BTreeSet<NodeId>,
) -> Option<String> {
    let Some((leader, led)) = seen.leader() else {
        let may_vote = seen.reports.contains_key(&node)
            || seen.reports.values().any(|report| report.conf.is_voter(node));
        return may_vote.then(|| "it has no leader".to_owned());
    };
    // The previous configuration applies again if the latest one does not commit.
    let may_vote = led.conf.contains(node) || seen.reports.contains_key(&node);
    if may_vote && (!led.established || led.epoch > led.commit) {
        return Some("an election or a membership change is in progress".to_owned());
    }
    if !led.conf.is_voter(node) {
        return None;
    }
    let fault = |voter: &NodeId| {
        let fault = match seen.reports.get(voter) {
            None if seen.reachable.contains(voter) => "has no replica",
            None => "is unreachable",
            Some(report) if report.stopped => "has a stopped replica",
            Some(_) if full_disks.contains(voter) => "has a full disk",
            Some(report) if *voter != leader && !follows(*voter, report, leader, led) => {
                "is isolated from the leader"
            }
            Some(report) if report.applied < commit.unwrap_or(led.commit) => "is behind",
            Some(_) => return None,
        };
        Some(format!("; node {voter} {fault}"))
    };
    let halves = [(&led.conf.voters, "voters"), (&led.conf.voters_outgoing, "outgoing voters")];
    halves.into_iter().filter(|(voters, _)| !voters.is_empty()).find_map(|(voters, noun)| {
        let others = voters.iter().filter(|voter| **voter != node);
        let faults: Vec<String> = others.clone().filter_map(fault).collect();
        let (working, all) = (others.count() - faults.len(), voters.len());
        (2 * working <= all)
            .then(|| format!("only {working} of {all} {noun} would work{}", faults.concat()))
    })
}

fn follows(voter: NodeId, report: &GroupReport, leader: NodeId, led: &GroupReport) -> bool {
    (report.leader, report.term) == (Some(leader), led.term)
        && led.peer(voter).is_some_and(|peer| peer.active)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes 1 to 5 are up to date, and node 1 leads.
    fn seen(voters: &str, outgoing: &str) -> Seen {
        let report = |node: u64| {
            let line = format!(
                "group=1 leads={} leader=1 established=1 stopped=0 term=2 commit=9 applied=9 \
                 last=9 epoch=5 voters={voters} outgoing={outgoing} learners= demoted= leaving=0 \
                 peers=2:9:1:1,3:9:1:1,4:9:1:1,5:9:1:1",
                u8::from(node == 1)
            );
            (NodeId(node), GroupReport::parse(&line).unwrap())
        };
        Seen { reports: (1..=5).map(report).collect(), ..Seen::default() }
    }

    fn without(node: u64, seen: &Seen) -> Option<String> {
        obstacle(seen, NodeId(node), Some(Index(9)), &BTreeSet::new())
    }

    #[test]
    fn a_voter_with_any_fault_does_not_count() {
        type Change = fn(&mut GroupReport);
        let faults: [(Change, &str); 3] = [
            (|report| report.stopped = true, "has a stopped replica"),
            (|report| report.leader = None, "is isolated from the leader"),
            (|report| report.applied = Index(8), "is behind"),
        ];
        for (break_it, fault) in faults {
            let mut seen = seen("1,2,3", "");
            assert_eq!(without(1, &seen), None);
            break_it(seen.reports.get_mut(&NodeId(3)).unwrap());
            let why = format!("only 1 of 3 voters would work; node 3 {fault}");
            assert_eq!([1, 3, 4].map(|node| without(node, &seen)), [Some(why), None, None]);
        }
        let full = obstacle(&seen("1,2,3", ""), NodeId(2), None, &[NodeId(1)].into());
        assert!(full.unwrap().ends_with("node 1 has a full disk"));
    }

    #[test]
    fn a_leader_that_replays_its_log_does_not_count() {
        let mut seen = seen("1,2,3", "");
        seen.reports.get_mut(&NodeId(1)).unwrap().applied = Index(2);
        assert_eq!(without(2, &seen).unwrap(), "only 1 of 3 voters would work; node 1 is behind");
    }

    #[test]
    fn both_halves_of_a_joint_configuration_need_a_quorum() {
        let mut seen = seen("1,2,4", "1,2,3");
        assert_eq!(without(2, &seen), None);
        seen.reports.remove(&NodeId(3));
        let why = "only 1 of 3 outgoing voters would work; node 3 is unreachable";
        assert_eq!([2, 4].map(|node| without(node, &seen)), [Some(why.to_owned()), None]);
    }

    #[test]
    fn small_groups_and_uncommitted_changes_need_every_node() {
        assert_eq!(without(1, &seen("1", "")).unwrap(), "only 0 of 1 voters would work");
        assert_eq!(without(2, &seen("1,2", "")).unwrap(), "only 1 of 2 voters would work");
        let mut seen = seen("1,2,3", "");
        seen.reports.get_mut(&NodeId(1)).unwrap().epoch = Index(10);
        assert!(without(4, &seen).unwrap().ends_with("is in progress"));
    }
}
