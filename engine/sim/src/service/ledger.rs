//! Compares the states of all replicas, and follows the owners of keys.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Buf;
use engine::{DiskStateMachine, GroupId, Index, LogId, Splits, Term};
use ranges::bare::{Bounds, FIRST_RANGE, Machine, RangeInfo};

use crate::oracle::CheckResult;

/// Something that the first replica of a range has applied.
#[derive(Debug)]
#[expect(dead_code, reason = "some fields are only for the trace")]
pub(super) enum Change {
    Split {
        parent: GroupId,
        child: GroupId,
        entry: LogId,
    },
    Bounds {
        group: GroupId,
        bounds: Option<Bounds>,
        is_merging: bool,
        has_given_locks: bool,
    },
    Retired(GroupId),
    /// The victim has applied a command of this range wrongly.
    Diverged(GroupId),
    /// The victim has deleted a replica that it knew to be damaged.
    Replaced,
    /// A snapshot has taken the victim's divergence to another node. The oracle then has no node
    /// that it can trust, so the run ends.
    DivergenceCopied,
    /// A merge has taken a wrong row of the victim to this range on another node.
    DivergenceMerged(GroupId),
    Violation(String),
}

#[derive(Default)]
pub(super) struct Ledger {
    /// The digest of each state, and the first node that had it.
    digests: BTreeMap<(GroupId, Index), (u64, usize)>,
    /// The latest state that any replica has reached.
    latest: BTreeMap<GroupId, (Index, RangeInfo)>,
    /// The children of the splits that were reported.
    children: BTreeSet<GroupId>,
    /// The last entry of each range that the victim has applied.
    victim_applied: BTreeMap<GroupId, Index>,
    /// The digests of the states that a diverging victim has had.
    victim_digests: BTreeSet<u64>,
    /// The nodes other than the victim that have applied an entry of the first range.
    caught_up: BTreeSet<usize>,
    changes: Vec<Change>,
}

impl Ledger {
    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    pub(super) fn add(&mut self, change: Change) {
        self.changes.push(change);
    }

    pub(super) fn require(&mut self, checked: CheckResult) {
        self.changes.extend(checked.err().map(Change::Violation));
    }

    /// Ignores the splits that a restored range remembers.
    pub(super) fn skip_splits_up_to(&mut self, last_number: u64) {
        self.children.extend((1..=last_number).map(GroupId));
    }

    pub(super) fn compare(&mut self, node: usize, (group, index): (GroupId, Index), digest: u64) {
        let (expected, first) = *self.digests.entry((group, index)).or_insert((digest, node));
        if group == FIRST_RANGE && index > Index(0) {
            self.caught_up.insert(node);
        }
        if digest != expected
            && [digest, expected].iter().any(|it| self.victim_digests.contains(it))
        {
            self.add(Change::DivergenceCopied);
        } else if digest != expected {
            let (node, first) = (node + 1, first + 1);
            self.require(Err(format!(
                "Equal Replicas: after entry {index} of group {group}, node {node} has other \
                 items than node {first} had"
            )));
        }
    }

    pub(super) fn note_victim_digest(&mut self, digest: u64) {
        self.victim_digests.insert(digest);
    }

    /// Until a founder has received an entry, it counts as one that has lost its disk. Damage to
    /// another node would then be a second fault.
    pub(super) fn have_founders_caught_up(&self) -> bool {
        self.caught_up.range(..3).count() >= 2
    }

    pub(super) fn observe(&mut self, group: GroupId, machine: &Machine) {
        let (index, info) = (machine.applied_index(), machine.info());
        if machine.misplaced_entries() > 0 {
            let what =
                format!("Results In Place: group {group} has skipped a write set up to {index}");
            self.add(Change::Violation(what));
        }
        if self.latest.get(&group).is_some_and(|(latest, _)| *latest >= index) {
            return;
        }
        let (_, old) = self.latest.insert(group, (index, info.clone())).unwrap_or_default();
        let RangeInfo { bounds, is_merging, .. } = info;
        if bounds != old.bounds {
            self.observe_splits(group, machine);
            let has_given_locks = info.locks < old.locks;
            self.changes.push(Change::Bounds { group, bounds, is_merging, has_given_locks });
            // The victim may have passed keys on before any other node has given them up.
            let is_observed = |(group, index): (&GroupId, &Index)| {
                self.latest.get(group).is_some_and(|(latest, _)| latest >= index)
            };
            if self.victim_applied.iter().all(is_observed) {
                self.require(self.check_disjoint());
            }
        }
        if info.is_retired && !old.is_retired {
            self.changes.push(Change::Retired(group));
        }
    }

    /// Records only the splits, because the victim's state may be wrong.
    pub(super) fn observe_victim(&mut self, group: GroupId, machine: &Machine) {
        self.victim_applied.insert(group, machine.applied_index());
        self.observe_splits(group, machine);
    }

    fn observe_splits(&mut self, group: GroupId, machine: &Machine) {
        for (child, entry) in machine.splits().into_iter().flat_map(accepted_splits) {
            if self.children.insert(child) {
                self.changes.push(Change::Split { parent: group, child, entry });
            }
        }
    }

    /// Returns the ranges that have keys, in the order of those.
    pub(super) fn owners(&self) -> Vec<(GroupId, Bounds)> {
        let owned = self.latest.iter().filter_map(|(id, it)| Some((*id, it.1.bounds.clone()?)));
        let mut owners = Vec::from_iter(owned);
        owners.sort_by(|a, b| a.1.start().cmp(b.1.start()));
        owners
    }

    /// A range gives keys up before another gets them, so the latest states never overlap.
    fn check_disjoint(&self) -> CheckResult {
        let owners = self.owners();
        let overlaps =
            |left: &Bounds, right: &Bounds| left.end().is_none_or(|it| it > right.start());
        match owners.windows(2).find(|pair| overlaps(&pair[0].1, &pair[1].1)) {
            Some(pair) => Err(format!("One Owner: two ranges overlap: {pair:?}")),
            None => Ok(()),
        }
    }

    /// Checks that no merge is running, and that each key has an owner.
    pub(super) fn check_complete(&self) -> CheckResult {
        if let Some((group, _)) = self.latest.iter().find(|(_, (_, info))| info.is_merging) {
            return Err(format!("Recovery: the merge of group {group} has not ended"));
        }
        let owners = self.owners();
        // No state has been seen before the first write.
        if owners.is_empty() && !self.latest.contains_key(&FIRST_RANGE) || is_chain(&owners) {
            return Ok(());
        }
        Err(format!("One Owner: some keys have no range, or a link is wrong: {owners:?}"))
    }
}

/// Whether these sorted ranges have all keys, and each names the next.
fn is_chain(ranges: &[(GroupId, Bounds)]) -> bool {
    let mut next = Some((FIRST_RANGE, bytes::Bytes::new()));
    for (group, bounds) in ranges {
        if next != Some((GroupId(group.number()), bounds.start().clone())) {
            return false;
        }
        next = bounds.next().zip(bounds.end().cloned());
    }
    next.is_none()
}

/// Returns the child and the entry of each accepted split. `FORMATS.md` has the table's format.
fn accepted_splits(splits: &Splits) -> Vec<(GroupId, LogId)> {
    const HEADER_BYTES: usize = 9;
    const VERDICT_BYTES: usize = 40;
    let mut table = Vec::new();
    splits.encode(&mut table);
    let parse = |mut verdict: &[u8]| {
        let [child, _, term, index, accepted] = [(); 5].map(|()| verdict.get_u64_le());
        (accepted == 1).then(|| (GroupId(child), LogId::new(Term(term), Index(index))))
    };
    table[HEADER_BYTES..].chunks(VERDICT_BYTES).filter_map(parse).collect()
}
