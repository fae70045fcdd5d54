//! The invariant checker. It observes all nodes during a run and never affects them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use multi_raft::Tombstone;
use raft_core::{AppendOutcome, ConfState, Entry, GroupId, Index, LogId, Message, NodeId, Term};

use crate::machine::AppliedEntry;
use crate::snapshots::SnapshotStore;

mod members;
mod view;

pub(crate) use self::members::is_quorum;
pub(crate) use self::view::is_listed;

/// The invariants of every run. `final_checks` has those that apply at the end.
pub(crate) const INVARIANTS: &[&str] = &[
    "Election Safety: A group has at most one leader per term.",
    "Leader Append-Only: A leader never overwrites its own entries.",
    "Log Matching: Logs that share an entry's index and term are equal up to that entry.",
    "Leader Completeness: A leader has every entry that was committed in an earlier term.",
    "State Machine Safety: All replicas commit and apply the same entry at each index.",
    "One Vote Per Term: A node votes for at most one candidate per term.",
    "Persist Before Send: A node acknowledges only durable entries.",
    "Elected By Quorum: A leader has a quorum of votes, in both halves of a joint configuration.",
    "Committed Is Durable: A committed entry is durable on a quorum of the configuration that \
     committed it.",
    "Committed Is Final: A node never replaces an entry that it knew to be committed.",
    "Apply Once: No replica applies an entry twice.",
    "Equal States: Replicas have equal states at equal indexes. They are compared every few \
     entries, and must converge at the end.",
    "One Answer: Each request gets exactly one reply.",
    "The Dead Stay Dead: Nothing revives a removed replica, and no replica of a destroyed or \
     retired group remains at the end.",
    "Destroyed Groups Are Forgotten: Soon after the end, nothing on a shard names a destroyed \
     group, apart from its tombstone.",
    "View Lists Replicas: A node's view lists the group of each running replica, with its voters.",
    "Records And Logs Agree: Every group in the WAL is in the replica catalogue.",
    "Recovery Forgets Nothing: A node that starts has all its durable state, even on a corrupt \
     disk.",
    "Sound Nodes Start: Only a node with a corrupt disk refuses to start.",
    "Sound Nodes Serve: Only a node with a corrupt disk stops a replica.",
    "Log Continuity: The WAL accepts every append and purge of its shard.",
    "Whole Frames: Peer frames and control messages decode.",
    "Recovery: After healing, all nodes run, and each group has one leader and serves requests.",
    "Members As Wanted: At the end, each group has the members that were last requested.",
    "Linearizability: The history of each object is linearizable. A write that is retried in a \
     session takes effect once.",
    "Progress: The run ends within its limit of events.",
    "panic: Nothing panics.",
    "Determinism: A rerun with other heap addresses and hash seeds has the same trace hash.",
];

/// An action of a node that is checked against the invariants.
#[derive(Clone, Debug)]
pub(crate) enum Observation {
    /// Entries were appended after one of term `prev`. `replace` is set if they overwrite others
    /// and end in the node's current term.
    Appended { group: GroupId, prev: Term, entries: Vec<(LogId, u64)>, replace: bool },
    /// The node granted a vote, or requested votes for itself.
    Voted { group: GroupId, term: Term, candidate: NodeId },
    /// The node acknowledged entries up to `matched`, while its log was durable up to `durable`.
    Acked { group: GroupId, matched: Index, durable: Index },
    /// A snapshot replaced the log and the state up to `last`.
    Installed { group: GroupId, last: LogId },
    /// The log of a removed replica was deleted.
    Deleted { group: GroupId },
    /// The tombstone of a replica is durable.
    Tombstoned { group: GroupId },
    /// The record of a seeded replica was written.
    Seeded { group: GroupId },
    /// A violation that the host has detected itself.
    Violation(String),
}

/// The result of a check. A violation has the form `Invariant Name: details`.
pub(crate) type CheckResult = Result<(), String>;

/// The history of the whole cluster, as far as the invariants need it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Oracle {
    leaders: BTreeMap<(GroupId, Term), usize>,
    votes: BTreeMap<(usize, GroupId, Term), NodeId>,
    /// The votes that were stored on lost disks.
    lost_votes: BTreeMap<(usize, GroupId, Term), NodeId>,
    entries: BTreeMap<(GroupId, Index, Term), (u64, Term)>,
    chosen: BTreeMap<(GroupId, Index), Term>,
    top: BTreeMap<GroupId, LogId>,
    digests: BTreeMap<(GroupId, Index), u64>,
    applied: BTreeMap<(GroupId, usize), Index>,
    /// The newest entry that each replica has known to be committed.
    known_commits: BTreeMap<(GroupId, usize), LogId>,
    /// For each group, the configurations under which its newest entry may have been committed.
    in_force: BTreeMap<GroupId, Vec<ConfState>>,
    /// The newest configuration of each group.
    newest: BTreeMap<GroupId, ConfState>,
    /// The durable tombstones of each node, by the number of the group.
    tombstones: BTreeMap<(usize, u64), Tombstone>,
    pub(crate) configurations: u64,
    pub(crate) buried: u64,
    pub(crate) elections: u64,
    pub(crate) installs: u64,
    pub(crate) checked: u64,
}

/// Returns the vote or acknowledgement in an outgoing message, if it has one.
pub(crate) fn observation_of(
    own: NodeId,
    to: NodeId,
    group: GroupId,
    message: &Message,
    durable: impl Fn() -> Index,
) -> Option<Observation> {
    match message {
        Message::RequestVote(m) => Some(Observation::Voted { group, term: m.term, candidate: own }),
        Message::RequestVoteReply(m) if m.granted => {
            Some(Observation::Voted { group, term: m.term, candidate: to })
        }
        Message::AppendEntriesReply(m) => match m.outcome {
            AppendOutcome::Accepted { matched } => {
                Some(Observation::Acked { group, matched, durable: durable() })
            }
            _ => None,
        },
        _ => None,
    }
}

/// Returns the ID and the checksum of each entry.
pub(crate) fn digest_of(entries: &[Entry]) -> Vec<(LogId, u64)> {
    entries.iter().map(|e| (e.id, crate::hash(&e.data) << 2 | e.kind as u64)).collect()
}

impl Oracle {
    /// The nodes that have led a group in these terms.
    pub(crate) fn leaders(
        &self,
        group: GroupId,
        terms: RangeInclusive<Term>,
    ) -> impl Iterator<Item = usize> {
        self.leaders.range((group, *terms.start())..=(group, *terms.end())).map(|(_, node)| *node)
    }

    /// The newest entry of a group known to be committed.
    pub(crate) fn top(&self, group: GroupId) -> LogId {
        self.top.get(&group).copied().unwrap_or_default()
    }

    /// Records that the log of a new group begins after `last`.
    pub(crate) fn record_seed(&mut self, group: GroupId, last: LogId) {
        self.chosen.insert((group, last.index), last.term);
        self.top.insert(group, last);
    }

    pub(crate) fn committed(&self) -> usize {
        self.chosen.len()
    }

    pub(crate) fn observe(&mut self, node: usize, observation: Observation) -> CheckResult {
        self.checked += 1;
        match observation {
            Observation::Appended { group, mut prev, entries, replace } => {
                let term = entries.last().map(|(id, _)| id.term).unwrap_or_default();
                if replace && self.leaders.get(&(group, term)) == Some(&node) {
                    return Err(format!(
                        "Leader Append-Only: node {} overwrote its own entries as leader of group \
                         {group} in term {term}",
                        node + 1
                    ));
                }
                for (id, data) in entries {
                    let known = self.entries.entry((group, id.index, id.term));
                    let known = *known.or_insert((data, prev));
                    if known != (data, prev) {
                        return Err(format!(
                            "Log Matching: node {} has a conflicting entry {id} in group {group}",
                            node + 1
                        ));
                    }
                    prev = id.term;
                }
                Ok(())
            }
            Observation::Voted { group, term, candidate } => {
                let vote = *self.votes.entry((node, group, term)).or_insert(candidate);
                if vote == candidate {
                    return Ok(());
                }
                Err(format!(
                    "One Vote Per Term: node {} voted for {vote} and {candidate} in term {term} \
                     of group {group}",
                    node + 1
                ))
            }
            Observation::Acked { group, matched, durable } if matched > durable => Err(format!(
                "Persist Before Send: node {} acknowledged index {matched} of group {group}, but \
                 its durable index is {durable}",
                node + 1
            )),
            Observation::Acked { .. } => Ok(()),
            Observation::Installed { group, last } => {
                self.installs += 1;
                let applied = self.applied.entry((group, node)).or_default();
                *applied = (*applied).max(last.index);
                match self.chosen.get(&(group, last.index)) {
                    Some(term) if *term == last.term => Ok(()),
                    chosen => Err(format!(
                        "State Machine Safety: node {} installed a snapshot up to {last} of group \
                         {group}, but the committed term at that index is {chosen:?}",
                        node + 1
                    )),
                }
            }
            Observation::Deleted { group } => {
                // A later replica on this node starts with an empty state.
                self.forget_applied(node, group);
                Ok(())
            }
            // The caller passes the tombstone to `record_tombstone`.
            Observation::Tombstoned { .. } => Ok(()),
            Observation::Seeded { .. } => Ok(()),
            Observation::Violation(what) => Err(what),
        }
    }

    /// Checks that a leader is the only one of its term, was elected by a quorum, and has the
    /// committed entries.
    pub(crate) fn check_leader(
        &mut self,
        node: usize,
        group: GroupId,
        term: Term,
        conf: &ConfState,
        term_at: impl Fn(Index) -> Option<Term>,
    ) -> CheckResult {
        if let Some(leader) = self.leaders.get(&(group, term)) {
            if *leader == node {
                return Ok(());
            }
            let (one, two) = (leader + 1, node + 1);
            return Err(format!(
                "Election Safety: nodes {one} and {two} lead group {group} in term {term}"
            ));
        }
        self.leaders.insert((group, term), node);
        self.elections += 1;
        self.check_elected(node, group, term, conf)?;
        let top = self.top(group);
        if top.term < term && top.index > Index(0) && term_at(top.index) != Some(top.term) {
            return Err(format!(
                "Leader Completeness: node {} leads group {group} in term {term} without \
                 committed entry {top}",
                node + 1
            ));
        }
        Ok(())
    }

    /// Checks a replica's commit index against those of the others. Returns whether it is the first
    /// to commit that far.
    pub(crate) fn check_commit(
        &mut self,
        node: usize,
        group: GroupId,
        commit: Index,
        term_at: impl Fn(Index) -> Option<Term>,
    ) -> Result<bool, String> {
        let top = self.top(group);
        let wrong = |index: Index, found: Option<Term>, term: Term| {
            Err(format!(
                "State Machine Safety: node {} committed term {found:?} at index {index} of group \
                 {group}, where term {term} was already committed",
                node + 1
            ))
        };
        if let Some(term) = self.chosen.get(&(group, commit)) {
            let found = term_at(commit);
            return if found == Some(*term) { Ok(false) } else { wrong(commit, found, *term) };
        }
        for index in top.index.0 + 1..=commit.0 {
            let index = Index(index);
            let Some(term) = term_at(index) else {
                return Err(format!(
                    "State Machine Safety: node {} committed index {index} of group {group}, which \
                     is not in its log",
                    node + 1
                ));
            };
            self.chosen.insert((group, index), term);
            self.top.insert(group, LogId::new(term, index));
        }
        Ok(commit > top.index)
    }

    /// Checks that a replica whose commit index advances still has its last committed entry.
    pub(crate) fn check_commit_kept(
        &mut self,
        node: usize,
        group: GroupId,
        commit: Index,
        term_at: impl Fn(Index) -> Option<Term>,
    ) -> CheckResult {
        let known = self.known_commits.entry((group, node)).or_default();
        if commit > known.index {
            let before = term_at(known.index).filter(|_| known.index > Index(0));
            if let Some(before) = before.filter(|term| *term != known.term) {
                return Err(format!(
                    "Committed Is Final: node {} replaced committed entry {known} of group {group} \
                     with an entry of term {before}",
                    node + 1
                ));
            }
            *known = LogId::new(term_at(commit).unwrap_or_default(), commit);
        }
        Ok(())
    }

    /// After a crash, lowers the known commit index of each replica to the durable one.
    pub(crate) fn record_crash(
        &mut self,
        node: usize,
        ours: impl Fn(GroupId) -> bool,
        known: impl Fn(GroupId, Index) -> Option<LogId>,
    ) {
        let ours = |((group, n), _): &(&(GroupId, usize), &mut LogId)| *n == node && ours(*group);
        let known_commits = self.known_commits.iter_mut().filter(ours);
        for ((group, _), id) in known_commits {
            *id = known(*group, id.index).unwrap_or_default();
        }
    }

    /// Like [`Self::record_data_loss`], and also forgets the tombstones of these groups.
    pub(crate) fn record_lost_shard(&mut self, node: usize, is_here: impl Fn(GroupId) -> bool) {
        self.tombstones.retain(|(other, _), tombstone| *other != node || !is_here(tombstone.group));
        self.record_data_loss(node, is_here);
    }

    /// Records that a node has lost the votes and commit indexes of these groups. Its earlier votes
    /// still count in elections, but it may vote again in those terms.
    pub(crate) fn record_data_loss(&mut self, node: usize, is_lost: impl Fn(GroupId) -> bool) {
        let is_kept = |other: usize, group| other != node || !is_lost(group);
        self.known_commits.retain(|(group, other), _| is_kept(*other, *group));
        let votes = std::mem::take(&mut self.votes).into_iter();
        let (kept, gone): (Vec<_>, Vec<_>) = votes.partition(|((n, g, _), _)| is_kept(*n, *g));
        self.votes = kept.into_iter().collect();
        self.lost_votes.extend(gone);
    }

    pub(crate) fn forget_applied(&mut self, node: usize, group: GroupId) {
        self.applied.remove(&(group, node));
    }

    /// Checks an applied entry: its order, its data, and the digest of the resulting state.
    pub(crate) fn check_applied(&mut self, node: usize, entry: AppliedEntry) -> CheckResult {
        self.checked += 1;
        let AppliedEntry { group, id, data, digest, .. } = entry;
        let last = self.applied.entry((group, node)).or_default();
        if id.index <= *last {
            return Err(format!(
                "Apply Once: node {} applied {id} of group {group} again",
                node + 1
            ));
        }
        *last = id.index;
        let written = self.entries.get(&(group, id.index, id.term)).map(|(hash, _)| *hash);
        if written != Some(data << 2) {
            return Err(format!(
                "State Machine Safety: node {} applied entry {id} of group {group} with data that \
                 differs from the log",
                node + 1
            ));
        }
        if let Some(digest) = digest {
            let known = *self.digests.entry((group, id.index)).or_insert(digest);
            if known != digest {
                return Err(format!(
                    "Equal States: state digest of node {} diverged at entry {id} of group {group}",
                    node + 1
                ));
            }
        }
        Ok(())
    }

    /// Resets the applied index of each restarting replica to that of its snapshot.
    pub(crate) fn record_restart(
        &mut self,
        node: usize,
        ours: impl Fn(GroupId) -> bool,
        store: &SnapshotStore,
    ) {
        let ours = |((group, n), _): &(&(GroupId, usize), &mut Index)| *n == node && ours(*group);
        for ((group, _), applied) in self.applied.iter_mut().filter(ours) {
            *applied = store.last(*group).index;
        }
    }
}

#[cfg(test)]
mod tests;
