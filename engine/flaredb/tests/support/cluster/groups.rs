//! Queries about the groups of a running cluster: their slots, leaders and replicas.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use engine::{GroupReport, shard_of};
use test_support::resp::{Reply, ask, connect, slot};
use test_support::wait::wait_for;

use super::{Cluster, FOUNDERS};
use crate::support::node::{attribute, info};

/// A group's line in INFO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupInfo {
    /// The first range that the group owns.
    pub(crate) slots: RangeInclusive<u16>,
    /// Zero if the node knows no leader.
    pub(crate) leader: u64,
    pub(crate) keys: u64,
}

impl GroupInfo {
    /// Parses a value such as `slots=0-99,leader=2,core=0,keys=7`.
    fn parse(line: &str) -> Option<Self> {
        let (first, last) = attribute(line, ',', "slots")?.split_once('-')?;
        let number = |name| attribute(line, ',', name)?.parse().ok();
        let slots = first.parse().ok()?..=last.parse().ok()?;
        Some(Self { slots, leader: number("leader")?, keys: number("keys")? })
    }
}

/// Returns the first key in these slots that consists of `prefix` and a number.
pub(crate) fn key_in(prefix: &str, slots: RangeInclusive<u16>) -> String {
    (0..).map(|n| format!("{prefix}{n}")).find(|key| slots.contains(&slot(key))).unwrap()
}

impl Cluster {
    /// Returns a node's view of every group, or `None` if it does not reply.
    pub(crate) fn groups(&self, node: usize) -> Option<BTreeMap<u64, GroupInfo>> {
        let parse = |(name, line): &(String, String)| {
            Some((name.strip_prefix("group")?.parse().ok()?, GroupInfo::parse(line)?))
        };
        Some(info(self.client(node)).ok()?.iter().filter_map(parse).collect())
    }

    /// Returns the status of every replica on a node.
    pub(crate) fn replicas(&self, node: usize) -> Result<Vec<GroupReport>, String> {
        let groups = ask(self.client(node), &["FLARE.ADMIN", "GROUPS"]);
        let groups = groups.map_err(|error| format!("node {node}: {error}"))?;
        Ok(groups.text().lines().filter_map(GroupReport::parse).collect())
    }

    /// Returns the status of one replica, if the node replies and has it.
    pub(crate) fn replica(&self, node: usize, group: u64) -> Option<GroupReport> {
        let reply = ask(self.client(node), &["FLARE.ADMIN", "STATUS", &group.to_string()]);
        let Ok(Reply::Text(report)) = reply else { return None };
        Some(GroupReport::parse(report.trim()).unwrap())
    }

    /// Makes a replica take a snapshot of all entries that it has applied.
    pub(crate) fn take_snapshot(&self, node: usize, group: u64) {
        let applied = self.replica(node, group).unwrap().applied.0;
        let line = format!("FLARE.ADMIN SNAPSHOT {group} {applied}");
        let newest = || connect(self.client(node)).run(&line).text().parse::<u64>().unwrap();
        wait_for("a snapshot is taken", || newest() >= applied);
    }

    /// Returns the number of keys in all replicas of a node.
    pub(crate) fn key_count(&self, node: usize) -> Option<u64> {
        Some(self.groups(node)?.values().map(|group| group.keys).sum())
    }

    /// Returns a group's leader according to node 1, or node 1 during an election.
    pub(crate) fn leader(&self, group: u64) -> usize {
        self.groups(1).unwrap()[&group].leader.max(1) as usize
    }

    /// Returns the group of a key and its leader, once node 1 knows them.
    pub(crate) fn owner(&self, key: &str) -> (u64, usize) {
        wait_for("the key has a leader", || {
            let (id, group) =
                self.groups(1)?.into_iter().find(|it| it.1.slots.contains(&slot(key)))?;
            (group.leader > 0).then_some((id, group.leader as usize))
        })
    }

    /// Returns the number of groups that each of `nodes` leads, according to the first.
    pub(crate) fn leader_counts(&self, nodes: &[usize]) -> Vec<usize> {
        let groups = self.groups(nodes[0]).unwrap_or_default();
        let count = |node: &usize| groups.values().filter(|g| g.leader == *node as u64).count();
        nodes.iter().map(count).collect()
    }

    /// Returns a key of the form `key:N` in this group.
    pub(crate) fn key_of(&self, group: u64) -> String {
        key_in("key:", self.groups(1).unwrap()[&group].slots.clone())
    }

    pub(crate) fn key_of_each_group(&self) -> Vec<String> {
        self.groups(1).unwrap().into_values().map(|group| key_in("key:", group.slots)).collect()
    }

    /// Waits until each of the three nodes leads a group, so that the balancer of a cluster with
    /// three groups has no more work.
    pub(crate) fn wait_until_each_node_leads(&self) {
        wait_for("each node leads a group", || !self.leader_counts(&[1, 2, 3]).contains(&0));
    }

    /// Waits until a node leads a group, and returns the keys with this prefix that it leads.
    pub(crate) fn keys_led_by(
        &self,
        node: usize,
        prefix: &str,
    ) -> impl Iterator<Item = String> + use<> {
        let mut led = Vec::new();
        wait_for(&format!("node {node} leads a group"), || {
            let groups = self.groups(node).unwrap().into_values();
            let own = groups.filter(|group| group.leader == node as u64);
            led.extend(own.map(|group| group.slots));
            !led.is_empty()
        });
        let prefix = prefix.to_owned();
        let keys = (0..).map(move |number| format!("{prefix}-{number}"));
        keys.filter(move |key| led.iter().any(|slots| slots.contains(&slot(key))))
    }

    /// Returns a key that a node leads, which is different for every `number`.
    pub(crate) fn key_led_by(&self, node: usize, number: usize) -> String {
        self.keys_led_by(node, &format!("key-{number}")).next().unwrap()
    }

    /// The node that leads most groups, and those groups.
    pub(crate) fn busiest_leader(&self) -> (usize, BTreeMap<u64, GroupInfo>) {
        let groups = self.groups(1).unwrap();
        let led = |node: usize| groups.values().filter(|g| g.leader == node as u64).count();
        let busiest = (1..=3).max_by_key(|&node| led(node)).unwrap();
        let groups = groups.into_iter();
        (busiest, groups.filter(|(_, g)| g.leader == busiest as u64).collect())
    }
}

/// Checks that the replicas follow established leaders, which the balancer will not move. It
/// compares the same core of each node, and acts on a difference of two groups.
pub(super) fn check_leaders(replicas: &[GroupReport], cores: usize) -> Result<(), String> {
    let leaders = || replicas.iter().filter(|it| it.leads && it.established);
    for replica in replicas {
        let is_led = leaders().any(|it| (it.group, it.leader) == (replica.group, replica.leader));
        if !is_led {
            return Err(format!("no leader: {replica:?}"));
        }
    }
    // A group with fewer voters may be unable to move to the least loaded node.
    for leader in leaders().filter(|it| it.conf.voters.len() == FOUNDERS) {
        let core = shard_of(leader.group, cores);
        let on_core = || leaders().filter(move |it| shard_of(it.group, cores) == core);
        let led = |node| on_core().filter(|it| it.leader == node).count();
        if leader.conf.voters.iter().any(|voter| led(leader.leader) >= led(Some(*voter)) + 2) {
            return Err(format!("the leader has too many groups: {leader:?}"));
        }
    }
    Ok(())
}
