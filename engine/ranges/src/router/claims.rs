//! The keys and spans of a transaction, in the order in which it may wait for them.
//!
//! Claims are disjoint. A span is cut around each key and at the bounds of other spans, and later
//! at the bounds of ranges and around a locked key.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::bounds::{KeyRange, is_before, successor};
use crate::error::Failure;
use crate::limits::STEPS_MAX;
use crate::range_table::RangeTable;
use crate::wire::{self, Check, Claim, Fault, Mode, Step, StepError};

/// Each piece of a span repeats every scan that covers it. A key cuts off up to two pieces.
const SCAN_CHECKS_MAX: usize = 4 * STEPS_MAX;

/// A page that a closure has scanned.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ScanRead {
    pub(crate) keys: KeyRange,
    pub(crate) query: Bytes,
    /// The key and the digest of each item, in ascending order.
    pub(crate) items: Vec<(Bytes, u128)>,
}

/// Keys that a closure locks, and its scan of them if there is one.
pub(crate) type Span = (KeyRange, Option<Arc<ScanRead>>);

impl ScanRead {
    fn check(&self, keys: &KeyRange) -> Check {
        let first = self.items.partition_point(|(key, _)| key < keys.start());
        let within = self.items[first..].iter().take_while(|(key, _)| is_before(key, keys.end()));
        Check::Scan(self.query.clone(), within.fold(0, |sum, (_, it)| it.wrapping_add(sum)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Free,
    /// The response to its request was lost.
    Unknown,
    Locked,
}

/// A claim, and how far the attempt has got with it.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(super) claim: Claim,
    /// The scans that cover it. They become checks when it is sent.
    scans: Vec<Arc<ScanRead>>,
    /// Its reads ran under the attempt's locks, so they need no check. One would also fail for ever
    /// if a reply depends on the time.
    is_held: bool,
    pub(super) state: State,
    /// The replies of its actions, once it is locked.
    pub(super) replies: Vec<Bytes>,
}

impl Entry {
    fn new(claim: Claim) -> Self {
        Self { claim, scans: Vec::new(), is_held: false, state: State::Free, replies: Vec::new() }
    }

    pub(crate) fn key(&self) -> &Bytes {
        &self.claim.key
    }

    pub(super) fn to_claim(&self) -> Claim {
        let mut claim = self.claim.clone();
        match self.is_held {
            true => claim.checks.clear(),
            false => claim.checks.extend(self.scans.iter().map(|it| it.check(&self.claim.keys()))),
        }
        claim
    }

    fn has_checks(&self) -> bool {
        !self.claim.checks.is_empty() || !self.scans.is_empty()
    }

    /// Returns whether it is a span that has both `key` and a lower one.
    fn can_cut_at(&self, key: &Bytes) -> bool {
        self.key() < key
            && matches!(&self.claim.mode, Mode::Span(end) if is_before(key, end.as_ref()))
    }
}

/// The locks that an attempt may have.
#[derive(Clone, Debug, Default)]
pub(super) struct LockSet {
    pub(super) keys: Vec<Bytes>,
    pub(super) spans: Vec<KeyRange>,
}

impl LockSet {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.spans.is_empty()
    }
}

/// In ascending order.
#[derive(Debug, Default)]
pub(crate) struct Claims(Vec<Entry>);

impl Claims {
    /// All steps must be commands, or all queries.
    pub(super) fn of_steps(mut steps: Vec<Step>) -> Self {
        let mode = if steps.iter().any(Step::is_command) { Mode::Exclusive } else { Mode::Shared };
        steps.sort_by(|a, b| a.key.cmp(&b.key));
        Self(Claim::of_steps(steps, &mode).into_iter().map(Entry::new).collect())
    }

    /// Combines the claims on single keys with spans. A span without a scan is only locked.
    pub(crate) fn new(
        mut keys: BTreeMap<Bytes, Claim>,
        mut spans: Vec<Span>,
    ) -> Result<Self, Failure> {
        if spans.is_empty() {
            return Ok(Self(keys.into_values().map(Entry::new).collect()));
        }
        let mut bounds =
            BTreeSet::from_iter(keys.keys().flat_map(|it| [it.clone(), successor(it)]));
        for (span, _) in &spans {
            bounds.extend([Some(span.start()), span.end()].into_iter().flatten().cloned());
        }
        spans.sort_by(|a, b| b.0.start().cmp(a.0.start()));
        let (mut entries, mut open, mut bounds) =
            (Vec::new(), Vec::new(), bounds.iter().peekable());
        let mut checks = 0;
        while let Some(start) = bounds.next() {
            open.extend(std::iter::from_fn(|| spans.pop_if(|(span, _)| span.start() == start)));
            open.retain(|(span, _)| is_before(start, span.end()));
            let span = || Claim::new(start.clone(), Mode::Span(bounds.peek().copied().cloned()));
            if let Some(claim) = keys.remove(start).or((!open.is_empty()).then(span)) {
                let scans = Vec::from_iter(open.iter().filter_map(|(_, scan)| scan.clone()));
                checks += scans.len();
                if checks > SCAN_CHECKS_MAX {
                    let cause = "the scans of the transaction overlap too much; scan each key once";
                    return Err(Failure::TooLarge(cause.to_owned()));
                }
                entries.push(Entry { scans, ..Entry::new(claim) });
            }
        }
        Ok(Self(entries))
    }

    /// Returns arguments for which [`Claims::new`] gives the same claims.
    pub(crate) fn into_parts(self) -> (Vec<Claim>, Vec<Span>) {
        let (mut keys, mut spans, mut seen) = (Vec::new(), Vec::new(), HashSet::new());
        for Entry { claim, scans, .. } in self.0 {
            match claim.mode {
                Mode::Span(_) if scans.is_empty() => spans.push((claim.keys(), None)),
                Mode::Span(_) => {}
                Mode::Shared | Mode::Exclusive => keys.push(claim),
            }
            let new = scans.into_iter().filter(|scan| seen.insert(Arc::as_ptr(scan)));
            spans.extend(new.map(|scan| (scan.keys.clone(), Some(scan))));
        }
        (keys, spans)
    }

    pub(crate) fn has_commands(&self) -> bool {
        self.iter().any(|entry| entry.claim.has_commands())
    }

    pub(super) fn has_checks(&self) -> bool {
        self.iter().any(Entry::has_checks)
    }

    pub(super) fn has_locks(&self) -> bool {
        self.iter().any(|entry| entry.state != State::Free)
    }

    /// Returns the keys of all claims, as few spans.
    pub(super) fn keys(&self) -> Vec<KeyRange> {
        let mut spans = Vec::<KeyRange>::new();
        for keys in self.iter().map(|entry| entry.claim.keys()) {
            let adjacent = spans.pop_if(|last| last.end() == Some(keys.start()));
            let start = adjacent.as_ref().unwrap_or(&keys).start().clone();
            spans.push(KeyRange::new(start, keys.end().cloned()));
        }
        spans
    }

    /// Notes which claims lie within these [spans](Claims::keys).
    pub(super) fn mark_held(&mut self, held: &[KeyRange]) {
        for entry in &mut self.0 {
            let (keys, below) =
                (entry.claim.keys(), held.partition_point(|it| it.start() <= entry.key()));
            let reaches =
                |it: &KeyRange| it.end().is_none_or(|end| keys.end().is_some_and(|own| own <= end));
            entry.is_held = held[..below].last().is_some_and(reaches);
        }
    }

    /// Cuts the spans that are not locked, so that each lies in one range.
    pub(super) fn cut_at_ranges(&mut self, table: &RangeTable) {
        let mut index = 0;
        while let Some(entry) = self.get(index) {
            if matches!(entry.claim.mode, Mode::Span(_))
                && entry.state == State::Free
                && let Some(end) = table.end_after(entry.key())
            {
                self.cut(index, end);
            }
            index += 1;
        }
    }

    /// Gives `key` a claim of its own, and returns the index of that. A claim must cover it.
    pub(super) fn isolate(&mut self, key: &Bytes) -> usize {
        let index = self.partition_point(|entry| entry.key() <= key) - 1;
        let index = index + usize::from(self.cut(index, key));
        if matches!(self[index].claim.mode, Mode::Span(_)) {
            self.cut(index, &successor(key));
            self[index].claim.mode = Mode::Shared;
        }
        index
    }

    /// Returns whether the entry was a span that could be cut at `key`.
    fn cut(&mut self, index: usize, key: &Bytes) -> bool {
        if !self[index].can_cut_at(key) {
            return false;
        }
        let mut upper = self[index].clone();
        upper.claim.key = key.clone();
        self[index].claim.mode = Mode::Span(Some(key.clone()));
        self.0.insert(index + 1, upper);
        true
    }

    /// Divides the indexes of entries, which ascend, by the ranges of their keys.
    pub(super) fn by_range(&self, indexes: &[usize], table: &RangeTable) -> Vec<Vec<usize>> {
        let (mut groups, mut rest) = (Vec::new(), indexes);
        while let Some(first) = rest.first() {
            let (group, end);
            end = table.end_after(self[*first].key());
            (group, rest) =
                rest.split_at(rest.partition_point(|it| is_before(self[*it].key(), end)));
            groups.push(group.to_vec());
        }
        groups
    }

    /// Adds the locks that the entries from `first` on may have.
    pub(super) fn add_locks(&self, first: usize, locks: &mut LockSet) {
        for Entry { claim, .. } in self[first..].iter().filter(|entry| entry.state != State::Free) {
            match claim.mode {
                Mode::Span(_) => locks.spans.push(claim.keys()),
                Mode::Shared | Mode::Exclusive => locks.keys.push(claim.key.clone()),
            }
        }
    }

    /// Returns the replies so far in the order of the keys, with gaps for the others.
    pub(super) fn replies(&self) -> Vec<Option<Bytes>> {
        let of_entry = |entry: &Entry| {
            let reply = |index| entry.replies.get(index).cloned();
            Vec::from_iter((0..entry.claim.actions.len()).map(reply))
        };
        self.iter().flat_map(of_entry).collect()
    }

    /// Drops all commands, and keeps what must be checked. That includes the `error` of a command.
    pub(super) fn keep_only_checks(&mut self, error: &StepError) {
        for Entry { claim, replies, state, .. } in &mut self.0 {
            let (actions, _) = (std::mem::take(&mut claim.actions), std::mem::take(replies));
            // A limit for the whole request cannot be checked on one key.
            if actions.iter().any(|action| action.position == error.position)
                && !matches!(error.fault, Fault::TooLarge(_))
            {
                claim.checks.push(Check::Key(actions, wire::verdict_digest(Err(&error.fault))));
            }
            if claim.mode == Mode::Exclusive && *state == State::Free {
                claim.mode = Mode::Shared;
            }
        }
        self.0.retain(|entry| entry.has_checks() || entry.state != State::Free);
    }

    /// Frees the memory that the client no longer counts once it has the reply.
    pub(super) fn drop_payloads(&mut self) {
        for entry in &mut self.0 {
            (entry.claim.actions, entry.claim.checks, entry.scans, entry.replies) =
                Default::default();
        }
    }
}

impl Deref for Claims {
    type Target = [Entry];

    fn deref(&self) -> &[Entry] {
        &self.0
    }
}

impl DerefMut for Claims {
    fn deref_mut(&mut self) -> &mut [Entry] {
        &mut self.0
    }
}
