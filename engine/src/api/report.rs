//! Replica and shard status, and their text form: one line of `key=value` pairs per replica.

use std::fmt;

use multi_raft::MultiRaft;
use raft_core::{ConfState, GroupId, Index, NodeId, PeerState, Role, Storage, Term};

use super::admin::DRAINING;

/// Precedes the cause of a fault, which ends the line in the reply to `AdminOp::Status`.
pub(crate) const FAULT_KEY: &str = " fault=";

/// The status of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReport {
    /// The group.
    pub group: GroupId,
    /// Whether this replica is the leader.
    pub leads: bool,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// Whether the leader has committed an entry in its term, which membership changes require.
    pub established: bool,
    /// Whether the replica has stopped.
    pub stopped: bool,
    /// The current term.
    pub term: Term,
    /// The highest index known to be committed.
    pub commit: Index,
    /// The last applied index.
    pub applied: Index,
    /// The last index of the local log.
    pub last: Index,
    /// The index of the latest configuration.
    pub epoch: Index,
    /// The latest configuration.
    pub conf: ConfState,
    /// The replication progress of the other members. Empty unless this replica is the leader.
    pub peers: Vec<PeerReport>,
}

/// The replication progress of a member, as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerReport {
    /// The member.
    pub node: NodeId,
    /// The highest index known to be in its log.
    pub matched: Index,
    /// Whether the member has responded within an election timeout.
    pub active: bool,
    /// Whether entries are streamed to it, as opposed to probing or sending a snapshot.
    pub replicates: bool,
}

/// The status of a shard and its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardReport {
    /// One report per local replica.
    pub groups: Vec<GroupReport>,
    /// Whether the shard gives up leadership, because it is draining or its disk is full.
    pub draining: bool,
}

impl ShardReport {
    /// Parses the reply to `AdminOp::Groups`. Skips the kinds of lines that later versions add.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let reports = text.lines().filter(|line| line.starts_with("group="));
        let groups = reports.map(GroupReport::parse).collect::<Option<_>>()?;
        Some(Self { groups, draining: text.lines().any(|line| line == DRAINING) })
    }
}

impl GroupReport {
    /// Returns the report of the local replica, if there is one.
    pub(crate) fn of<S: Storage>(
        raft: &MultiRaft<S>,
        group: GroupId,
        stopped: bool,
    ) -> Option<Self> {
        let (core, status) = (raft.replica(group)?, raft.status(group)?);
        let peer = |p: raft_core::PeerStatus| PeerReport {
            node: p.id,
            matched: p.matched,
            active: p.active,
            replicates: p.state == PeerState::Replicate,
        };
        // A core keeps the role in which it has stopped.
        let stopped = stopped || core.is_stopped();
        Some(Self {
            group,
            leads: status.soft.role == Role::Leader && !stopped,
            leader: status.soft.leader,
            established: status.established,
            stopped,
            term: status.hard.term,
            commit: status.hard.commit,
            applied: status.applied,
            last: status.last.index,
            epoch: core.conf_index(),
            conf: core.conf().clone(),
            peers: core.peers().map(peer).collect(),
        })
    }

    /// Returns the report of an inactive replica. Only its term and leader are known.
    pub(crate) fn inactive(group: GroupId, term: Term, leader: Option<NodeId>) -> Self {
        Self {
            group,
            leads: false,
            leader,
            established: false,
            stopped: true,
            term,
            commit: Index(0),
            applied: Index(0),
            last: Index(0),
            epoch: Index(0),
            conf: ConfState::default(),
            peers: Vec::new(),
        }
    }

    /// Parses the `Display` form. Returns `None` if the line is malformed.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ').map(|word| word.split_once('='));
        let mut value = |name: &str| words.next()?.filter(|(n, _)| *n == name).map(|(_, v)| v);
        let number = |text: &str| text.parse::<u64>().ok();
        let flag = |text: &str| number(text).map(|n| n != 0);
        Some(Self {
            group: GroupId(number(value("group")?)?),
            leads: flag(value("leads")?)?,
            leader: Some(number(value("leader")?)?).filter(|n| *n != 0).map(NodeId),
            established: flag(value("established")?)?,
            stopped: flag(value("stopped")?)?,
            term: Term(number(value("term")?)?),
            commit: Index(number(value("commit")?)?),
            applied: Index(number(value("applied")?)?),
            last: Index(number(value("last")?)?),
            epoch: Index(number(value("epoch")?)?),
            conf: ConfState {
                voters: nodes(value("voters")?)?,
                voters_outgoing: nodes(value("outgoing")?)?,
                learners: nodes(value("learners")?)?,
                learners_next: nodes(value("demoted")?)?,
                auto_leave: flag(value("leaving")?)?,
            },
            peers: list(value("peers")?, |text| {
                let mut parts = text.split(':').map(number);
                let mut part = || parts.next().flatten();
                Some(PeerReport {
                    node: NodeId(part()?),
                    matched: Index(part()?),
                    active: part()? != 0,
                    replicates: part()? != 0,
                })
            })?,
        })
    }

    /// Returns the replication progress of `node`.
    #[must_use]
    pub fn peer(&self, node: NodeId) -> Option<&PeerReport> {
        self.peers.iter().find(|peer| peer.node == node)
    }
}

fn list<T>(text: &str, one: impl Fn(&str) -> Option<T>) -> Option<Vec<T>> {
    text.split(',').filter(|item| !item.is_empty()).map(one).collect()
}

fn nodes(text: &str) -> Option<Vec<NodeId>> {
    list(text, |item| item.parse().ok().map(NodeId))
}

/// Displays a comma-separated list.
struct List<'a, T>(&'a [T]);

impl<T: fmt::Display> fmt::Display for List<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, item) in self.0.iter().enumerate() {
            write!(f, "{}{item}", if place == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

impl fmt::Display for PeerReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, matched, active, replicates } = self;
        write!(f, "{node}:{matched}:{}:{}", u8::from(*active), u8::from(*replicates))
    }
}

impl fmt::Display for GroupReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, term, commit, applied, last, epoch, conf, .. } = self;
        let [leads, established, stopped, leaving] =
            [self.leads, self.established, self.stopped, conf.auto_leave].map(u8::from);
        let leader = self.leader.map_or(0, |node| node.0);
        write!(f, "group={group} leads={leads} leader={leader} established={established} ")?;
        write!(f, "stopped={stopped} term={term} commit={commit} applied={applied} last={last} ")?;
        write!(f, "epoch={epoch} voters={} ", List(&conf.voters))?;
        write!(f, "outgoing={} learners={} ", List(&conf.voters_outgoing), List(&conf.learners))?;
        write!(f, "demoted={} leaving={leaving} ", List(&conf.learners_next))?;
        write!(f, "peers={}", List(&self.peers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_survives_its_line() {
        let nodes = |list: &[u64]| list.iter().copied().map(NodeId).collect();
        let peer = |node| PeerReport {
            node: NodeId(node),
            matched: Index(41),
            active: true,
            replicates: node == 2,
        };
        let report = GroupReport {
            group: GroupId(5).next_generation().unwrap(),
            leads: true,
            leader: Some(NodeId(1)),
            established: true,
            stopped: false,
            term: Term(7),
            commit: Index(42),
            applied: Index(40),
            last: Index(43),
            epoch: Index(12),
            conf: ConfState {
                voters: nodes(&[1, 2]),
                voters_outgoing: nodes(&[1, 2, 3]),
                learners: nodes(&[4]),
                learners_next: nodes(&[3]),
                auto_leave: true,
            },
            peers: vec![peer(2), peer(3)],
        };
        assert_eq!(GroupReport::parse(&report.to_string()), Some(report.clone()));
        let empty = GroupReport {
            leader: None,
            conf: ConfState::default(),
            peers: Vec::new(),
            ..report.clone()
        };
        assert_eq!(GroupReport::parse(&empty.to_string()), Some(empty));
        let line = report.to_string();
        for end in [0, 5, line.find("term").unwrap(), line.len() - 3] {
            assert_eq!(GroupReport::parse(&line[..end]), None, "{end}");
        }
    }
}
