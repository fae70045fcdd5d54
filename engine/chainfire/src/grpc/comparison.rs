//! Decides which peers a local read asks for their users and roles, and how long it waits for them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_core::NodeId;

/// How long the outcome of a query is valid, from its start. The reply to a revocation waits as
/// long, so every later request needs new queries.
pub(super) const COMPARISON_TTL: Duration = Duration::from_millis(50);
/// No read waits for an older query. It stays in flight, so a silent peer delays reads only once.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// A local read, and the cluster at its arrival.
pub(super) struct Read {
    arrived: Instant,
    /// The other voters.
    peers: Vec<NodeId>,
    voters: usize,
    leader: Option<NodeId>,
}

impl Read {
    pub(super) fn new(
        arrived: Instant,
        own: NodeId,
        voters: &[NodeId],
        leader: Option<NodeId>,
    ) -> Self {
        let peers = voters.iter().copied().filter(|id| *id != own).collect();
        Self { arrived, peers, voters: voters.len(), leader }
    }

    /// Returns whether a query with this start is recent enough.
    fn accepts(&self, asked: Option<Instant>) -> bool {
        asked.is_some_and(|asked| self.arrived < asked + COMPARISON_TTL)
    }
}

#[derive(Clone, Copy, Default)]
struct Peer {
    /// The start of the query in flight.
    asked: Option<Instant>,
    /// The start of the last query that has ended, and of the last one that was answered.
    finished: Option<Instant>,
    answered: Option<Instant>,
}

/// What a member knows about its peers' users and roles.
#[derive(Default)]
pub(super) struct Comparison {
    peers: BTreeMap<NodeId, Peer>,
    required: Option<u64>,
}

impl Comparison {
    fn peer(&self, id: NodeId) -> Peer {
        self.peers.get(&id).copied().unwrap_or_default()
    }

    /// Returns a peer that must be asked for `read`.
    pub(super) fn due(&self, read: &Read) -> Option<NodeId> {
        let is_due = |peer: Peer| peer.asked.is_none() && !read.accepts(peer.finished);
        read.peers.iter().copied().find(|id| is_due(self.peer(*id)))
    }

    pub(super) fn start(&mut self, id: NodeId, now: Instant) {
        self.peers.entry(id).or_default().asked = Some(now);
    }

    /// Ends a query, however late. An answer may have the log index of a change that is missing.
    pub(super) fn finish<E>(&mut self, id: NodeId, answer: &Result<Option<u64>, E>) {
        let peer = self.peers.entry(id).or_default();
        peer.finished = peer.asked.take();
        if let Ok(missing) = *answer {
            (peer.answered, self.required) = (peer.finished, self.required.max(missing));
        }
    }

    fn unanswered(&self, read: &Read) -> impl Iterator<Item = NodeId> {
        read.peers.iter().copied().filter(|id| !read.accepts(self.peer(*id).answered))
    }

    /// Returns whether the leader and a majority have answered for `read`.
    pub(super) fn has_quorum(&self, read: &Read) -> bool {
        2 * self.unanswered(read).count() < read.voters
            && self.unanswered(read).all(|id| Some(id) != read.leader)
    }

    /// Returns when to check `read` again, unless a query ends first. Returns `None` once the
    /// leader and a majority have answered, or all others are unreachable or silent.
    pub(super) fn wait_until(&self, read: &Read, now: Instant) -> Option<Instant> {
        if self.has_quorum(read) {
            return None;
        }
        let unanswered = self.unanswered(read).map(|id| self.peer(id));
        let awaited = unanswered.filter(|peer| !read.accepts(peer.finished));
        let deadlines = awaited.map(|peer| peer.asked.map_or(now, |asked| asked + QUERY_TIMEOUT));
        deadlines.filter(|deadline| now <= *deadline).min()
    }

    /// The log index that this member must have applied before it checks permissions by itself.
    pub(super) fn required(&self) -> u64 {
        self.required.unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::Rng;
    use proptest::test_runner::{RngAlgorithm, TestRng};

    use super::*;

    #[derive(Clone, Copy, PartialEq)]
    enum Plant {
        EmptyAnswerNotCounted,
        LateAnswerDropped,
        SilentPeerAwaitedAgain,
        ValidFromAnswer,
        LeaderNotAwaited,
    }

    /// Member 0 applies nothing, and member 2 reports no change. The leader, member 1, applies a
    /// revocation in every step, whose number is the log index. The others are 100 steps behind.
    fn run(seed: u8, plant: Option<Plant>) -> Result<(), &'static str> {
        let mut rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]);
        let mut below = |limit: u64| rng.next_u64() % limit;
        let (epoch, has) = (Instant::now(), |it| plant == Some(it));
        let time = |step: u64| epoch + Duration::from_millis(10 * step);
        let (voters, leader) = (Vec::from_iter((0..3 + below(3)).map(NodeId)), NodeId(1));
        let (mut comparison, mut reads, mut reported) = (Comparison::default(), Vec::new(), 0);
        // The first and last step of the queries in flight, and the first step of the latest
        // finished and answered ones.
        let mut queries = BTreeMap::<NodeId, (u64, u64)>::new();
        let (mut finished, mut answered) = (BTreeMap::new(), BTreeMap::new());
        for step in 100..1500 {
            let now = time(step);
            for (id, (asked, end)) in queries.clone() {
                let is_late = time(asked) + QUERY_TIMEOUT < now;
                if is_late && has(Plant::SilentPeerAwaitedAgain)
                    || end == step && has(Plant::ValidFromAnswer)
                {
                    comparison.start(id, now);
                }
                if end != step {
                    continue;
                }
                queries.remove(&id);
                finished.insert(id, asked);
                let index = (id.0 != 2).then_some(if id == leader { asked } else { asked - 100 });
                let is_answered = below(8) > 0;
                if is_answered {
                    answered.insert(id, asked);
                    reported = reported.max(index.unwrap_or(0));
                }
                let is_dropped = is_late && has(Plant::LateAnswerDropped)
                    || index.is_none() && has(Plant::EmptyAnswerNotCounted);
                comparison.finish(id, &(is_answered && !is_dropped).then_some(index).ok_or(()));
            }
            if comparison.required() != reported {
                return Err("an answer is ignored");
            }
            if below(10) == 0 {
                let leader = (!has(Plant::LeaderNotAwaited)).then_some(leader);
                reads.push(Read::new(now, NodeId(0), &voters, leader));
            }
            for read in std::mem::take(&mut reads) {
                while let Some(id) = comparison.due(&read) {
                    comparison.start(id, now);
                    let delay = if below(10) == 0 { below(400) } else { below(8) };
                    assert!(queries.insert(id, (step, step + 1 + delay)).is_none());
                }
                let is_fresh = |asked: &u64| time(*asked) + COMPARISON_TTL > read.arrived;
                let has_quorum = answered.get(&leader).is_some_and(is_fresh)
                    && 1 + answered.values().filter(|it| is_fresh(it)).count() > voters.len() / 2;
                let has_tried_all = read.peers.iter().all(|id| {
                    finished.get(id).is_some_and(is_fresh)
                        || queries.get(id).is_some_and(|it| time(it.0) + QUERY_TIMEOUT < now)
                });
                match (comparison.wait_until(&read, now), has_quorum || has_tried_all) {
                    (None, true) => {}
                    (None, false) => return Err("a read may miss a revocation"),
                    (Some(_), true) => return Err("a read waits needlessly"),
                    (Some(_), false) => reads.push(read),
                }
            }
        }
        Ok(())
    }

    #[test]
    fn reads_wait_for_the_leader_and_a_majority_but_not_for_silent_peers() {
        (0..50).for_each(|seed| assert_eq!(run(seed, None), Ok(()), "seed {seed}"));
    }

    #[test]
    fn planted_bugs_are_found() {
        for (plant, error) in [
            (Plant::EmptyAnswerNotCounted, "a read waits needlessly"),
            (Plant::LateAnswerDropped, "an answer is ignored"),
            (Plant::SilentPeerAwaitedAgain, "a read waits needlessly"),
            (Plant::ValidFromAnswer, "a read may miss a revocation"),
            (Plant::LeaderNotAwaited, "a read may miss a revocation"),
        ] {
            assert!((0..50).any(|seed| run(seed, Some(plant)) == Err(error)), "{}", plant as u8);
        }
    }
}
