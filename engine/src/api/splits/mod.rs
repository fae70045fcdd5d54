//! The replicated record of a group's splits. `docs/internals/FORMATS.md` has the formats.
//!
//! A split *detaches* a *part* of the parent's state. The child's replica on the same node then
//! *adopts* that part as its first state.

pub(crate) mod parts;
pub(crate) mod request;

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use raft_core::{GroupId, Index, LogId, Term};

use super::cut::{put_words, take_words};
use super::error::RestoreError;

/// The first byte of an entry after the prefix, and of an encoded table.
const FORMAT: u8 = 1;
const MALFORMED: RestoreError = RestoreError("malformed table of splits");

/// The kinds of entry.
const SPLIT: u8 = 1;
const REFUSE: u8 = 2;
const QUERY: u8 = 3;

/// The final outcome of the attempts to split off one child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) child: GroupId,
    /// The fingerprint of the child's seed.
    pub(crate) fingerprint: u64,
    /// The entry that has decided. The child's log begins after it.
    pub(crate) entry: LogId,
    pub(crate) is_accepted: bool,
}

impl Verdict {
    fn put(&self, out: &mut Vec<u8>) {
        let Self { child, fingerprint, entry, is_accepted } = *self;
        put_words(out, [child.0, fingerprint, entry.term.0, entry.index.0, is_accepted.into()]);
    }

    pub(crate) fn take(rest: &mut &[u8]) -> Option<Self> {
        let [child, fingerprint, term, index, accepted @ 0..=1] = take_words(rest)? else {
            return None;
        };
        let entry = LogId::new(Term(term), Index(index));
        Some(Self { child: GroupId(child), fingerprint, entry, is_accepted: accepted == 1 })
    }
}

/// The splits of a group, as a part of its replicated state. Embed it to support
/// [`ClusterAdmin::split_group`](crate::ClusterAdmin::split_group); see `docs/engine/SPLITTING.md`.
///
/// Offer every command to [`Splits::apply`], and include [`Splits::encode`] in snapshots. On disk,
/// also store it with the applied index after each entry that it has taken.
#[derive(Clone, Debug)]
pub struct Splits {
    prefix: &'static [u8],
    /// In log order. The shard of an on-disk state machine shares them.
    verdicts: Arc<Vec<Verdict>>,
}

impl Splits {
    /// Creates an empty table. Every entry of a split starts with `prefix`, which must never
    /// change. No other command may start with it.
    ///
    /// # Panics
    /// If `prefix` is empty.
    #[must_use]
    pub fn new(prefix: &'static [u8]) -> Self {
        assert!(!prefix.is_empty(), "splits need a prefix to recognize their entries");
        Self { prefix, verdicts: Arc::default() }
    }

    /// Applies an entry of a split. Returns `false`, and does nothing, for any other command.
    ///
    /// Calls `detach` at most once per child, with its ID and the argument of `split_group`. It
    /// must either set the child's part aside and return `true`, or change nothing and return
    /// `false`. Like all of `apply`, it must be deterministic.
    pub fn apply(
        &mut self,
        id: LogId,
        entry: &[u8],
        reply: &mut Vec<u8>,
        detach: impl FnOnce(GroupId, &[u8]) -> bool,
    ) -> bool {
        let Some(entry) = entry.strip_prefix(self.prefix) else { return false };
        let Some((&[FORMAT, kind @ SPLIT..=QUERY], mut argument)) = entry.split_first_chunk()
        else {
            return true;
        };
        let Some([child, fingerprint]) = take_words(&mut argument) else { return true };
        let child = GroupId(child);
        if let Some(verdict) = self.verdicts.iter().find(|verdict| verdict.child == child) {
            verdict.put(reply);
        } else if kind != QUERY {
            // A refusal is final too, because the caller then destroys the child.
            let is_accepted = kind == SPLIT && detach(child, argument);
            let verdict = Verdict { child, fingerprint, entry: id, is_accepted };
            verdict.put(reply);
            Arc::make_mut(&mut self.verdicts).push(verdict);
        }
        true
    }

    /// Appends the whole table.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(FORMAT);
        out.put_u64_le(self.verdicts.len() as u64);
        self.verdicts.iter().for_each(|verdict| verdict.put(out));
    }

    /// Replaces the table with the output of [`Splits::encode`] at the start of `bytes`. Returns
    /// the bytes after it.
    ///
    /// # Errors
    /// If the encoding is malformed or truncated. The state is unchanged.
    pub fn restore<'a>(&mut self, bytes: &'a [u8]) -> Result<&'a [u8], RestoreError> {
        let mut rest = bytes.strip_prefix(&[FORMAT]).ok_or(MALFORMED)?;
        let [count] = take_words(&mut rest).ok_or(MALFORMED)?;
        let verdicts: Option<Vec<_>> = (0..count).map(|_| Verdict::take(&mut rest)).collect();
        self.verdicts = Arc::new(verdicts.ok_or(MALFORMED)?);
        Ok(rest)
    }

    /// Returns the groups that were split off, including those that no longer exist.
    #[doc(hidden)]
    pub fn children(&self) -> impl Iterator<Item = GroupId> {
        self.verdicts.iter().filter(|verdict| verdict.is_accepted).map(|verdict| verdict.child)
    }

    pub(crate) fn is_entry(&self, command: &[u8]) -> bool {
        command.starts_with(self.prefix)
    }

    pub(crate) fn verdicts(&self) -> &[Verdict] {
        &self.verdicts
    }

    pub(crate) fn split_entry(&self, child: GroupId, fingerprint: u64, argument: &[u8]) -> Bytes {
        self.entry(SPLIT, [child.0, fingerprint], argument)
    }

    pub(crate) fn refusal_entry(&self, child: GroupId, fingerprint: u64) -> Bytes {
        self.entry(REFUSE, [child.0, fingerprint], &[])
    }

    pub(crate) fn query_entry(&self, child: GroupId) -> Bytes {
        self.entry(QUERY, [child.0, 0], &[])
    }

    fn entry(&self, kind: u8, words: [u64; 2], argument: &[u8]) -> Bytes {
        let mut out = self.prefix.to_vec();
        out.put_slice(&[FORMAT, kind]);
        put_words(&mut out, words);
        out.put_slice(argument);
        out.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::cut::encode;

    const CHILD: GroupId = GroupId(7);
    const ID: LogId = LogId::new(Term(4), Index(9));

    fn bytes(head: &[u8], words: &[u64]) -> Vec<u8> {
        [head, &encode(words.iter().copied())[..]].concat()
    }

    #[test]
    fn the_formats_are_stable() {
        let mut splits = Splits::new(b"S");
        let entry = splits.split_entry(CHILD, 77, &encode([5]));
        assert_eq!(entry, bytes(b"S\x01\x01", &[7, 77, 5]));
        assert_eq!(splits.refusal_entry(CHILD, 77), bytes(b"S\x01\x02", &[7, 77]));
        assert_eq!(splits.query_entry(CHILD), bytes(b"S\x01\x03", &[7, 0]));
        let (mut reply, mut table) = (Vec::new(), Vec::new());
        assert!(splits.apply(ID, &entry, &mut reply, |_, argument| argument.len() == 8));
        assert_eq!(reply, bytes(b"", &[7, 77, 4, 9, 1]));
        splits.encode(&mut table);
        assert_eq!(table, bytes(b"\x01", &[1, 7, 77, 4, 9, 1]));
        let mut restored = Splits::new(b"S");
        assert!((0..table.len()).all(|end| restored.restore(&table[..end]).is_err()));
        assert!(restored.restore(&table).unwrap().is_empty());
        assert_eq!(restored.verdicts(), splits.verdicts());
    }

    #[test]
    fn only_the_first_attempt_for_a_child_decides() {
        for accepts in [false, true] {
            let mut splits = Splits::new(b"S");
            let (entry, query) = (splits.split_entry(CHILD, 77, b""), splits.query_entry(CHILD));
            let (mut first, mut second) = (Vec::new(), Vec::new());
            assert!(!splits.apply(ID, b"other", &mut first, |_, _| unreachable!()));
            for undecided in [&query[..], &entry[..5], &entry[..1]] {
                assert!(splits.apply(ID, undecided, &mut first, |_, _| unreachable!()));
            }
            assert!(first.is_empty());
            splits.apply(ID, &entry, &mut first, |_, _| accepts);
            splits.apply(LogId::default(), &entry, &mut second, |_, _| unreachable!());
            assert_eq!(first, second);
            assert_eq!(Verdict::take(&mut &first[..]).unwrap().is_accepted, accepts);
        }
    }
}
