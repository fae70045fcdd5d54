//! Where the two implementations differ on purpose.

use std::collections::BTreeMap;

use raft_core::{AppendEntriesReply, AppendOutcome, Message, NodeId, PeerState, Role};

use super::model::View;
use super::single::{Case, Input};

/// A declared difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Divergence {
    /// A pre-vote that is rejected because the leader is alive gets a reply, so that the candidate
    /// need not wait; raft-rs sends none. Neither changes its state.
    RefusalIsSaid,
    /// A replica with a live leader always rejects pre-votes (thesis 9.6); raft-rs does so only
    /// with `check_quorum`, without which its pre-vote does not prevent disruption.
    PreVoteAgainstLeader,
    /// Every stale-term request gets a reply with the current term (thesis 3.3); raft-rs does not
    /// reply to stale vote requests or snapshots.
    StaleSenderIsTold,
    /// An append that spans the commit index is accepted whole; raft-rs replies with its commit
    /// index, and the rest is resent.
    AppendAcrossCommit,
    /// Evidence of divergent logs or lost entries stops the replica; raft-rs panics in some cases
    /// and replies normally in the others.
    LiarStops,
    /// A snapshot is accepted even if its configuration omits this replica, since the entry that
    /// adds it may follow. raft-rs drops it.
    SnapshotBeforeJoining,
    /// The sender of `TimeoutNow` is accepted as the leader of its term, even by a candidate in
    /// that term; raft-rs does not record the sender, and its candidates ignore the message.
    TimeoutNowIsOfLeader,
    /// A pre-candidate that votes for another node abandons its campaign; raft-rs keeps counting.
    VoterStepsBack,
    /// A vote granted after a rejection counts: the rejection may belong to an older request, and a
    /// grant is binding. In raft-rs the first reply is final.
    GrantOutweighsRefusal,
    /// A leader steps down exactly one election timeout after it last heard from a quorum; raft-rs
    /// checks once per timeout, and so waits for up to two (thesis 6.2).
    QuorumIsWatchedAllTheTime,
    /// A configuration takes effect when it is appended (thesis 4.1); in raft-rs, when it is
    /// applied.
    InForceOnAppend,
    /// Repeating a vote for a losing candidate does not count as contact with the leader; in
    /// raft-rs it resets the election timer.
    RepeatedVoteIsNoLife,
    /// If a rejection shows that the logs diverge before the base, the base is still probed before
    /// a snapshot is sent. That costs a round trip but avoids unnecessary snapshots.
    BaseIsProbed,
    /// Any reply to a probe ends it, even one that does not advance the match index; raft-rs then
    /// waits for the next heartbeat.
    ProbeIsAnswered,
    /// A rejection at or below the match index is stale, so the next index always exceeds the match
    /// index. raft-rs moves it back while probing.
    NextIsBeyondMatch,
    /// A follower that acknowledges a snapshot gets entries immediately; raft-rs probes it once
    /// more. Ours also stops waiting if the log turns out to be sufficient.
    SnapshotAnswerIsEnough,
    /// A transfer to an unknown node, a non-voter or the leader itself is rejected and changes
    /// nothing; in raft-rs, a transfer to the leader itself cancels the one in progress.
    TransferIsRefused,
    /// A sole voter leads once its vote is durable (thesis 3.8). raft-rs leads immediately, so
    /// after a crash it may lead the same term again with other entries. It panics if it has
    /// entries that are not yet durable.
    OwnVoteIsDurable,
    /// A change that affects at most one voter needs no joint configuration (thesis 4.1); raft-rs
    /// uses one for any two steps.
    OneVoterAtATime,
    /// A change with no effect is rejected; raft-rs accepts it.
    UnchangedIsRefused,
    /// Two steps for one node are rejected; raft-rs applies them in order.
    ContradictionIsRefused,
    /// A change that would leave no voter is rejected; raft-rs appends its entry, which then cannot
    /// be applied.
    NoVotersIsRefused,
    /// A change is accepted once the previous one is committed; raft-rs waits until the leader has
    /// applied it.
    ChangeNeedNotBeApplied,
    /// A leader steps down once its removal or demotion is committed (thesis 4.2.2); raft-rs keeps
    /// leading until its host stops it.
    RemovedLeaderMakesRoom,
}

impl Divergence {
    /// The differences between single replicas.
    pub(crate) const SINGLE: &[Self] = &[
        Self::RefusalIsSaid,
        Self::PreVoteAgainstLeader,
        Self::StaleSenderIsTold,
        Self::AppendAcrossCommit,
        Self::LiarStops,
        Self::SnapshotBeforeJoining,
        Self::TimeoutNowIsOfLeader,
        Self::VoterStepsBack,
        Self::GrantOutweighsRefusal,
        Self::QuorumIsWatchedAllTheTime,
        Self::InForceOnAppend,
        Self::RepeatedVoteIsNoLife,
        Self::BaseIsProbed,
        Self::ProbeIsAnswered,
        Self::NextIsBeyondMatch,
        Self::SnapshotAnswerIsEnough,
        Self::TransferIsRefused,
    ];

    /// The differences between changes to equal configurations.
    pub(crate) const CHANGES: &[Self] =
        &[Self::OneVoterAtATime, Self::UnchangedIsRefused, Self::ContradictionIsRefused];

    /// The differences between clusters.
    pub(crate) const CLUSTER: &[Self] = &[
        Self::UnchangedIsRefused,
        Self::ContradictionIsRefused,
        Self::NoVotersIsRefused,
        Self::ChangeNeedNotBeApplied,
        Self::RemovedLeaderMakesRoom,
        Self::OwnVoteIsDurable,
    ];

    /// The declared difference that a case shows.
    pub(crate) fn of(case: &Case) -> Option<Self> {
        let mut all = Self::SINGLE.iter().chain(Self::CLUSTER).copied();
        all.find(|d| d.explains(case))
    }

    fn explains(self, case: &Case) -> bool {
        match case.input.message() {
            Some(Message::AppendEntriesReply(reply)) => {
                self.explains_reply(case, reply) || self.explains_any(case)
            }
            Some(message) => self.explains_message(case, message) || self.explains_any(case),
            None => self.explains_any(case),
        }
    }

    /// Checks the differences in handling messages to followers and candidates.
    fn explains_message(self, case: &Case, message: &Message) -> bool {
        let Case { setup, before, granted_after_rejecting, revoted, ours, theirs, .. } = case;
        let same_state = ours.view == theirs.view;
        match (self, message) {
            (Self::RefusalIsSaid, Message::PreVote(m)) => {
                let hears = setup.check_quorum && before.leader.is_some();
                same_state
                    && hears
                    && m.term.0 > before.term
                    && pre_vote(&ours.sent) == Some(false)
                    && theirs.sent.is_empty()
            }
            (Self::PreVoteAgainstLeader, Message::PreVote(_)) => {
                same_state
                    && before.leader.is_some()
                    && pre_vote(&ours.sent) == Some(false)
                    && pre_vote(&theirs.sent) == Some(true)
            }
            (Self::AppendAcrossCommit, Message::AppendEntries(m)) => {
                let end = m.prev.index.0 + m.entries.len() as u64;
                m.prev.index.0 < before.commit
                    && end > before.commit
                    && accepted(&ours.sent) == Some(end)
                    && accepted(&theirs.sent) == Some(before.commit)
            }
            (Self::SnapshotBeforeJoining, Message::InstallSnapshot(m)) => {
                !m.snapshot.conf.contains(NodeId(setup.id))
                    && accepted(&ours.sent) == Some(m.snapshot.last.index.0)
                    && accepted(&theirs.sent) == Some(before.commit)
            }
            (Self::TimeoutNowIsOfLeader, Message::TimeoutNow(m)) => {
                m.term.0 == before.term && before.role != Role::Follower
                    || ours.view.role == Role::Follower
                        && View { leader: None, ..ours.view.clone() } == theirs.view
            }
            (Self::VoterStepsBack, Message::RequestVote(_)) => {
                theirs.view.role == Role::PreCandidate
                    && View { role: Role::Follower, ..theirs.view.clone() } == ours.view
                    && ours.sent == theirs.sent
            }
            (
                Self::GrantOutweighsRefusal,
                Message::PreVoteReply(_) | Message::RequestVoteReply(_),
            ) => *granted_after_rejecting && rank(ours.view.role) > rank(theirs.view.role),
            (Self::RepeatedVoteIsNoLife, Message::RequestVote(_) | Message::PreVote(_)) => {
                setup.check_quorum && *revoted && before.leader.is_some() && theirs.view == *before
            }
            (Self::OwnVoteIsDurable, Message::TimeoutNow(_)) => {
                theirs.view.stopped && before.leads() && before.conf.voters.len() == 1
            }
            _ => false,
        }
    }

    /// Checks the differences in handling a follower's reply to an append.
    fn explains_reply(self, case: &Case, reply: &AppendEntriesReply) -> bool {
        let Case { before, input: Input::Message(from, _), ours, theirs, .. } = case else {
            return false;
        };
        let Some(peer) = before.peers.iter().find(|peer| peer.0 == *from) else {
            return false;
        };
        let (_, matched, next, state) = *peer;
        let probed = state == PeerState::Probe;
        let explained = match (self, reply.outcome) {
            (Self::BaseIsProbed, AppendOutcome::Rejected { .. }) => {
                let snapshot = |(_, m): &_| matches!(m, Message::InstallSnapshot(_));
                ours.sent.is_empty() && theirs.sent.iter().any(snapshot)
            }
            (Self::SnapshotAnswerIsEnough, AppendOutcome::Accepted { .. }) => {
                state == PeerState::Snapshot
            }
            (Self::ProbeIsAnswered, AppendOutcome::Accepted { matched: again }) => {
                probed && again.0 == matched && matched + 1 == next
            }
            (Self::NextIsBeyondMatch, AppendOutcome::Rejected { prev, .. }) => {
                probed && prev.0 <= matched
            }
            _ => false,
        };
        let rest = |view: &View| View { peers: Vec::new(), ..view.clone() };
        explained && rest(&ours.view) == rest(&theirs.view)
    }

    /// Checks the remaining differences.
    fn explains_any(self, case: &Case) -> bool {
        let Case { setup, before, input, honest, ours, theirs, .. } = case;
        match self {
            Self::StaleSenderIsTold => {
                input.message().is_some_and(|m| m.term().0 < before.term)
                    && ours.view == theirs.view
                    && ours.sent.len() == 1
                    && theirs.sent.is_empty()
            }
            Self::LiarStops => !honest && ours.view.stopped,
            Self::QuorumIsWatchedAllTheTime => {
                matches!(input, Input::Tick(_)) && before.leads() && !ours.view.leads()
            }
            Self::InForceOnAppend => {
                ours.view.leads()
                    && before.conf.auto_leave
                    && ours.view.log == theirs.view.log
                    && theirs.view.conf == before.conf
            }
            Self::TransferIsRefused => {
                matches!(input, Input::Transfer(to) if *to == setup.id)
                    && ours.view == *before
                    && theirs.view.transfer.is_none()
            }
            _ => false,
        }
    }
}

/// Orders roles from follower to leader.
fn rank(role: Role) -> u32 {
    match role {
        Role::Follower => 0,
        Role::PreCandidate => 1,
        Role::Candidate => 2,
        Role::Leader => 3,
    }
}

/// Whether a pre-vote was granted, if that reply is the only message sent.
fn pre_vote(sent: &[(u64, Message)]) -> Option<bool> {
    if let [(_, Message::PreVoteReply(m))] = sent { Some(m.granted) } else { None }
}

/// The index up to which entries or a snapshot were accepted, if nothing else was sent.
fn accepted(sent: &[(u64, Message)]) -> Option<u64> {
    let [(_, Message::AppendEntriesReply(m))] = sent else {
        return None;
    };
    if let AppendOutcome::Accepted { matched } = m.outcome { Some(matched.0) } else { None }
}

/// The counters of a run.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    divergences: BTreeMap<Divergence, u64>,
    compared: BTreeMap<String, u64>,
}

impl Tally {
    pub(crate) fn note(&mut self, divergence: Divergence) {
        *self.divergences.entry(divergence).or_default() += 1;
    }

    /// Counts one comparison.
    pub(crate) fn compared(&mut self, what: impl Into<String>) {
        *self.compared.entry(what.into()).or_default() += 1;
    }

    /// How often something was compared.
    pub(crate) fn count(&self, what: &str) -> u64 {
        self.compared.get(what).copied().unwrap_or_default()
    }

    /// Prints the counts, and asserts that every declared difference occurred.
    pub(crate) fn report(&self, declared: &[Divergence]) {
        for (what, count) in &self.compared {
            println!("compared {count:>8} x {what}");
        }
        for divergence in declared {
            let count = self.divergences.get(divergence).copied().unwrap_or_default();
            println!("declared {count:>8} x {divergence:?}");
            assert!(count > 0, "{divergence:?} is declared and does not occur any more");
        }
    }
}
