//! Membership invariants: quorums belong to a valid configuration, and removed replicas never
//! reappear.

use std::collections::BTreeSet;

use multi_raft::Tombstone;
use raft_core::{ConfState, GroupId, NodeId, Term};

use super::{CheckResult, Oracle};

/// Whether these nodes are a quorum. A joint configuration needs a majority of both halves.
pub(crate) fn is_quorum(conf: &ConfState, nodes: &BTreeSet<NodeId>) -> bool {
    let most = |voters: &Vec<NodeId>| {
        let inside = voters.iter().filter(|id| nodes.contains(id)).count();
        voters.is_empty() || 2 * inside > voters.len()
    };
    most(&conf.voters) && most(&conf.voters_outgoing)
}

impl Oracle {
    /// Records a newly committed entry, and checks that `holders`, on which it is durable, are a
    /// quorum of one of `confs`. The newest configuration is first.
    pub(crate) fn record_commit(
        &mut self,
        group: GroupId,
        mut confs: Vec<ConfState>,
        holders: &BTreeSet<NodeId>,
    ) -> CheckResult {
        if let Some(conf) = confs.first() {
            let before = self.newest.insert(group, conf.clone());
            self.configurations += u64::from(before.is_some_and(|before| before != *conf));
        }
        confs.retain(|conf| is_quorum(conf, holders));
        self.in_force.insert(group, confs);
        self.check_durable(group, holders)
    }

    /// Checks that the nodes on which the newest committed entry is durable are a quorum.
    pub(crate) fn check_durable(&self, group: GroupId, holders: &BTreeSet<NodeId>) -> CheckResult {
        let Some(confs) = self.in_force.get(&group) else { return Ok(()) };
        if confs.iter().any(|conf| is_quorum(conf, holders)) {
            return Ok(());
        }
        Err(format!(
            "Committed Is Durable: committed entry {} of group {group} is durable only on \
             {holders:?}, which is not a quorum (configurations: {confs:?})",
            self.top(group)
        ))
    }

    /// Checks that a new leader has the votes of a quorum of its configuration.
    pub(super) fn check_elected(
        &self,
        node: usize,
        group: GroupId,
        term: Term,
        conf: &ConfState,
    ) -> CheckResult {
        let own = NodeId(node as u64 + 1);
        let voted = |id: &NodeId| {
            let vote = (id.0 as usize - 1, group, term);
            [&self.votes, &self.lost_votes].iter().any(|votes| votes.get(&vote) == Some(&own))
                || *id == own
        };
        let members = conf.voters.iter().chain(&conf.voters_outgoing);
        let grants = members.copied().filter(voted).collect();
        if is_quorum(conf, &grants) {
            return Ok(());
        }
        Err(format!(
            "Elected By Quorum: node {own} leads group {group} in term {term} with votes from \
             {grants:?}, which is not a quorum of {conf:?}"
        ))
    }

    /// Records a durable tombstone.
    pub(crate) fn record_tombstone(&mut self, node: usize, tombstone: Tombstone) {
        self.buried += 1;
        self.tombstones.insert((node, tombstone.group.number()), tombstone);
    }

    /// Checks that no tombstone of the node covers its replica in this term.
    pub(crate) fn check_not_removed(&self, node: usize, group: GroupId, term: Term) -> CheckResult {
        let Some(tombstone) = self.tombstones.get(&(node, group.number())) else { return Ok(()) };
        let again = tombstone.group == group && (tombstone.gone || term <= tombstone.term);
        if tombstone.group < group || tombstone.group == group && !again {
            return Ok(());
        }
        Err(format!(
            "The Dead Stay Dead: node {} has a replica of group {group} in term {term} despite \
             {tombstone:?}",
            node + 1
        ))
    }
}
