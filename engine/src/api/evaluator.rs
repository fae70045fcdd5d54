//! The interface through which the leader of an on-disk state machine computes its log entries.

use bytes::Bytes;
use raft_core::{Entry, Index, LogId};

use super::disk_machine::MachineResult;

/// An evaluation ends once its entries have this many bytes.
const RESULT_BYTES_MAX: usize = 4 << 20;

/// Computes log entries on a pinned state. Returned by
/// [`DiskStateMachine::evaluator`](crate::DiskStateMachine::evaluator).
///
/// It runs on a thread of its own, beside the calls of its state machine, and must not change the
/// state. It must [propose](Evaluation::propose) an entry for the first write, and may leave later
/// writes to the next evaluator. An error or a panic fails only the write that has no entry yet.
pub type Evaluator = Box<dyn FnOnce(&mut Evaluation) -> MachineResult + Send>;

/// The writes for an [`Evaluator`], and the entries that it has computed for them.
///
/// An entry is logged only directly after those that it was computed on, so under the ID that
/// [`Evaluation::next_id`] has returned. Otherwise it is dropped with all later ones, and their
/// writes are evaluated again. A write's reply is that of `apply` to its entry.
#[derive(Debug)]
pub struct Evaluation {
    in_flight: Vec<Entry>,
    writes: Vec<Bytes>,
    /// The end of the leader's log.
    last: LogId,
    entry_bytes_max: usize,
    part_bytes: usize,
    /// The entries of the first writes, and their size.
    entries: Vec<Bytes>,
    entry_bytes: usize,
    /// They precede the last of `entries`.
    parts: Vec<Bytes>,
}

impl Evaluation {
    /// Creates an evaluation of `writes`, for a log that ends at `last`.
    #[must_use]
    pub fn new(
        in_flight: Vec<Entry>,
        last: LogId,
        writes: Vec<Bytes>,
        (entry_bytes_max, part_bytes): (usize, usize),
    ) -> Self {
        let (entries, parts) = Default::default();
        Self {
            in_flight,
            writes,
            last,
            entry_bytes_max,
            part_bytes,
            entries,
            entry_bytes: 0,
            parts,
        }
    }

    /// Returns the entries that follow the pinned state in the log, and precede the first write.
    /// Each has come from an evaluator of this term, and has no parts.
    #[must_use]
    pub fn in_flight(&self) -> &[Entry] {
        &self.in_flight
    }

    /// Returns the first write that has no entry. Evaluate it on the pinned state with the changes
    /// of the entries in flight and of those proposed here. Returns `None` after the last write,
    /// after one with parts, or once the entries exceed 4 MiB.
    #[must_use]
    pub fn next_write(&self) -> Option<Bytes> {
        let has_room = self.parts.is_empty() && self.entry_bytes <= RESULT_BYTES_MAX;
        self.writes.get(self.entries.len()).filter(|_| has_room).cloned()
    }

    /// Returns the ID that the next entry or part gets.
    #[must_use]
    pub fn next_id(&self) -> LogId {
        let proposed = (self.entries.len() + self.parts.len()) as u64;
        LogId::new(self.last.term, Index(self.last.index.0 + proposed + 1))
    }

    /// Returns the size of the largest entry. A larger result needs [parts](Self::propose_parts).
    #[must_use]
    pub fn entry_bytes_max(&self) -> usize {
        self.entry_bytes_max
    }

    /// Returns the size of a part that does not delay other groups.
    #[must_use]
    pub fn part_bytes(&self) -> usize {
        self.part_bytes
    }

    /// Has `entry` logged in place of the [next write](Self::next_write).
    ///
    /// # Panics
    /// If there is no such write.
    pub fn propose(&mut self, entry: Bytes) {
        assert!(self.next_write().is_some(), "there is no write to propose an entry for");
        self.entry_bytes += entry.len();
        self.entries.push(entry);
    }

    /// Like [`Evaluation::propose`], and has `parts` logged directly before the entry.
    ///
    /// `apply` must keep them in its replicated state until that entry. If any other comes, the
    /// parts were abandoned.
    pub fn propose_parts(&mut self, parts: Vec<Bytes>, entry: Bytes) {
        self.propose(entry);
        self.parts = parts;
    }

    /// Returns the entries of the first writes, and the parts that precede the last of those.
    #[must_use]
    pub fn results(&self) -> (&[Bytes], &[Bytes]) {
        (&self.entries, &self.parts)
    }

    pub(crate) fn writes(&self) -> &[Bytes] {
        &self.writes
    }

    pub(crate) fn last(&self) -> LogId {
        self.last
    }
}
