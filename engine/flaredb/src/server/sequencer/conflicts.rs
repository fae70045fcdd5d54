//! Divides the members of a batch into sets that share keys, and derives a hint for each set.
//!
//! A set with a hot key gets one of its own slots as its anchor. So unrelated applications get
//! separate queues, and do not wait for each other's scripts or depend on each other's quorums.
//!
//! *Wide* runs, which have many slots, also conflict without any hot key, on a different one each
//! time. Such *diffuse* contention needs hints for all their slots, and one anchor for all cores.

use std::collections::BTreeMap;

use crate::kv::request::Envelope;
use crate::slots::slot_of;
use crate::state::sequencing::{Anchor, Hint, Hints, Run, Subject};

/// A run of commands with this many slots is wide.
const WIDE_SLOTS: usize = 8;
/// A key is hot if this many members share it. Two may do so by chance.
const HOT_USERS: usize = 3;
/// A key that two members share is hot from this score in [`PairScores`].
const HOT_SCORE: u8 = 8;
/// At this many queues all scores are dropped, because those of an ended queue never fall.
const SCORED_QUEUES_MAX: usize = 256;

fn is_wide(run: &Run) -> bool {
    run.slots.len() >= WIDE_SLOTS && !run.shape.has_scripts()
}

/// Returns the lowest anchor among the hints that a run follows.
pub(super) fn anchor_of_run(run: &Run, hints: &Hints, unix_ms: u64) -> Option<Anchor> {
    let lowest = Some(Anchor::LOWEST);
    let has_lowest = |slot: &u16| hints.anchor_of(&[Subject::Slot(*slot)], unix_ms) == lowest;
    // No key can have a lower anchor, so the commands need not be decoded.
    if is_wide(run) && run.slots.iter().any(has_lowest) {
        return lowest;
    }
    hints.anchor_of(&Footprint::of(run).subjects(), unix_ms)
}

/// The declared keys of a run.
pub(super) struct Footprint<'a> {
    keys: Vec<&'a [u8]>,
    slots: &'a [u16],
    is_wide: bool,
}

impl<'a> Footprint<'a> {
    pub(super) fn of(run: &'a Run) -> Self {
        let mut keys = Envelope::of_op(&run.op).keys();
        // A script without declared keys is routed by the empty key.
        keys.extend(keys.is_empty().then_some(&b""[..]));
        Self { keys, slots: &run.slots, is_wide: is_wide(run) }
    }

    /// The subjects whose hints the run follows.
    fn subjects(&self) -> Vec<Subject> {
        self.keys.iter().map(|key| Subject::of_key(key)).chain(self.wide_slots()).collect()
    }

    fn wide_slots(&self) -> impl Iterator<Item = Subject> {
        self.slots.iter().filter(|_| self.is_wide).copied().map(Subject::Slot)
    }
}

/// The members of a batch that are connected by the keys that they share.
#[derive(Default)]
pub(super) struct ConflictSet<'a> {
    members: Vec<&'a Footprint<'a>>,
    keys: Vec<Subject>,
    /// The keys that several members declare, and the slots of these keys.
    shared: Vec<Subject>,
    shared_slots: Vec<u16>,
    /// The highest number of members that share one key.
    users_max: usize,
    has_hot_key: bool,
}

impl<'a> ConflictSet<'a> {
    pub(super) fn partition(members: &'a [Footprint<'a>]) -> Vec<Self> {
        let mut uses = Vec::new();
        for (index, member) in members.iter().enumerate() {
            uses.extend(member.keys.iter().map(|key| (Subject::of_key(key), index, *key)));
        }
        uses.sort_unstable_by_key(|(subject, index, _)| (*subject, *index));
        uses.dedup_by_key(|(subject, index, _)| (*subject, *index));
        let mut forest = Forest::new(members.len());
        uses.windows(2)
            .filter(|it| it[0].0 == it[1].0)
            .for_each(|it| forest.join(it[0].1, it[1].1));
        let mut sets = BTreeMap::<usize, Self>::new();
        for (index, member) in members.iter().enumerate() {
            sets.entry(forest.root(index)).or_default().members.push(member);
        }
        for users in uses.chunk_by(|a, b| a.0 == b.0) {
            let (subject, index, key) = users[0];
            let set = sets.entry(forest.root(index)).or_default();
            set.keys.push(subject);
            if users.len() > 1 {
                set.shared.push(subject);
                set.shared_slots.push(slot_of(key));
            }
            set.users_max = set.users_max.max(users.len());
            set.has_hot_key |= users.len() >= HOT_USERS;
        }
        sets.into_values().collect()
    }

    /// Whether it has wide members, and no hot key that most members share.
    fn is_diffuse(&self) -> bool {
        (!self.has_hot_key || 2 * self.users_max <= self.members.len())
            && self.members.iter().any(|it| it.is_wide)
    }

    /// The lowest slot of a shared key, or else of any.
    fn own_anchor(&self) -> Anchor {
        let shared = self.shared_slots.iter().copied().map(Anchor::from).min();
        let any = || self.members.iter().flat_map(|it| it.slots).copied().map(Anchor::from).min();
        // Only a script without keys has no slot.
        shared.or_else(any).unwrap_or(slot_of(b"").into())
    }

    /// The subjects of diffuse contention: the slots of the wide members, and the shared keys.
    fn diffuse_subjects(self) -> Vec<Subject> {
        self.members.iter().flat_map(|it| it.wide_slots()).chain(self.shared).collect()
    }

    /// Returns the hint after the conflict of a local batch, whose scripts have also used the
    /// `undeclared` keys. Any key may have caused it.
    pub(super) fn first_hint(self, undeclared: &[Subject], hints: &Hints, unix_ms: u64) -> Hint {
        if self.is_diffuse() {
            return Hint {
                anchor: Anchor::LOWEST,
                replaces: None,
                subjects: self.diffuse_subjects(),
            };
        }
        let subjects = [&self.keys, undeclared].concat();
        let anchor = hints.anchor_of(&subjects, unix_ms).unwrap_or_else(|| self.own_anchor());
        Hint { anchor, replaces: None, subjects }
    }

    /// Returns the hint after a batch in the queue of the anchor `own`. If the batch has had a
    /// `conflict`, that holds its undeclared keys, and the queues of all its keys merge.
    pub(super) fn next_hint(
        self,
        own: Anchor,
        conflict: Option<&[Subject]>,
        hints: &Hints,
        unix_ms: u64,
    ) -> Hint {
        let anchor_of = |subject: &Subject| hints.anchor_of(&[*subject], unix_ms);
        let hinted = || self.keys.iter().copied().filter(|key| anchor_of(key).is_some());
        let mut subjects =
            conflict.map_or(Vec::new(), |it| hinted().chain(it.iter().copied()).collect());
        let lowest = self.keys.iter().chain(&subjects).filter_map(anchor_of).min();
        let is_diffuse = own == Anchor::LOWEST && self.is_diffuse();
        let anchor = lowest.filter(|_| !is_diffuse).unwrap_or(own);
        subjects.retain(|subject| anchor_of(subject) != Some(anchor));
        if is_diffuse && (conflict.is_some() || self.members.len() > 1) {
            subjects.extend(self.diffuse_subjects());
        } else if !self.has_hot_key || self.shared_slots.contains(&anchor.slot()) {
            subjects.extend(self.shared);
        } else if self.shared.iter().any(|key| hints.is_overdue(*key, unix_ms)) {
            // No batch has connected these hot keys with its anchor for a while.
            return Hint {
                anchor: self.own_anchor(),
                replaces: Some(anchor),
                subjects: hinted().collect(),
            };
        } else {
            subjects.extend(self.shared.iter().filter(|key| anchor_of(key) != Some(anchor)));
        }
        Hint { anchor, replaces: None, subjects }
    }
}

/// Finds the hot keys of applications with two clients. A key's score rises with each batch of its
/// queue in which two members share it, and falls with each other one of the same kind.
#[derive(Debug, Default)]
pub(super) struct PairScores(BTreeMap<(Anchor, bool), BTreeMap<Subject, u8>>);

impl PairScores {
    /// Counts the sets of a batch, and marks those that have a hot key.
    pub(super) fn update(
        &mut self,
        queue: Anchor,
        has_scripts: bool,
        sets: &mut [ConflictSet<'_>],
    ) {
        let mut scores = self.0.remove(&(queue, has_scripts)).unwrap_or_default();
        for set in sets.iter_mut().filter(|set| !set.has_hot_key) {
            for key in &set.shared {
                let score = scores.entry(*key).or_default();
                set.has_hot_key |= *score >= HOT_SCORE;
                *score = (*score + 2).min(2 * HOT_SCORE);
            }
        }
        scores.values_mut().for_each(|score| *score -= 1);
        scores.retain(|_, score| *score > 0);
        if self.0.len() >= SCORED_QUEUES_MAX {
            self.0.clear();
        } else if !scores.is_empty() {
            self.0.insert((queue, has_scripts), scores);
        }
    }
}

/// A union-find structure. It holds the parent of each index.
struct Forest(Vec<usize>);

impl Forest {
    fn new(size: usize) -> Self {
        Self((0..size).collect())
    }

    fn root(&mut self, mut index: usize) -> usize {
        while self.0[index] != index {
            self.0[index] = self.0[self.0[index]];
            index = self.0[index];
        }
        index
    }

    fn join(&mut self, a: usize, b: usize) {
        let (a, b) = (self.root(a), self.root(b));
        self.0[b] = a;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a key.
    fn footprint(keys: &str) -> Footprint<'_> {
        let keys = Vec::from_iter(keys.as_bytes().chunks(1));
        let slots = Vec::from_iter(keys.iter().map(|key| slot_of(key))).leak();
        Footprint { is_wide: keys.len() >= WIDE_SLOTS, keys, slots }
    }

    /// Ends a local batch with a conflict, or a contended one without.
    fn finish(hints: &Hints, members: &str, queue: Option<Anchor>, now: u64) {
        let members = Vec::from_iter(members.split(' ').map(footprint));
        for set in ConflictSet::partition(&members) {
            let hint = match queue {
                None => set.first_hint(&[], hints, now),
                Some(own) => set.next_hint(own, None, hints, now),
            };
            hints.apply(&hint, now);
        }
    }

    fn route(hints: &Hints, keys: &str, now: u64) -> Option<Anchor> {
        hints.anchor_of(&footprint(keys).subjects(), now)
    }

    fn anchor(key: &str) -> Option<Anchor> {
        Some(slot_of(key.as_bytes()).into())
    }

    #[test]
    fn applications_in_one_local_batch_get_anchors_of_their_own() {
        let hints = Hints::default();
        finish(&hints, "a1 x2 a3 x4", None, 1);
        assert_eq!(
            ["a5", "x5", "56"].map(|keys| route(&hints, keys, 1)),
            [anchor("a"), anchor("x"), None]
        );
    }

    #[test]
    fn applications_share_a_queue_only_while_a_client_connects_them() {
        let (hints, lower) = (Hints::default(), anchor("a").min(anchor("x")));
        finish(&hints, "a1 ax x2", None, 1);
        finish(&hints, "a1 ax x2", lower, 4000);
        assert_eq!(["a", "x"].map(|keys| route(&hints, keys, 6000)), [lower; 2]);
        (5..=8).for_each(|second| finish(&hints, "a3 a4 a5 x6 x7 x8", lower, 1000 * second));
        assert_eq!(["a", "x"].map(|keys| route(&hints, keys, 10_000)), ["a", "x"].map(anchor));
    }

    #[test]
    fn a_pool_of_keys_without_a_hot_one_stays_in_its_queue() {
        let (hints, queue) = (Hints::default(), anchor("z"));
        (1..=9).for_each(|second| finish(&hints, "ab bc de ef", queue, 1000 * second));
        assert_eq!(["b", "e"].map(|keys| route(&hints, keys, 10_000)), [queue; 2]);
    }

    #[test]
    fn diffuse_contention_attracts_a_narrow_run_only_by_a_shared_key() {
        let (hints, lowest) = (Hints::default(), Some(Anchor::LOWEST));
        finish(&hints, "abcdefgh aijklmno", None, 1);
        assert_eq!(
            ["b1234567", "b1", "a1"].map(|keys| route(&hints, keys, 1)),
            [lowest, None, lowest]
        );
    }
}
