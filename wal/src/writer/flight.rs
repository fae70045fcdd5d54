//! What is given to the device and not durable yet, and how it becomes so.

use super::{Closing, Durable, Writer};
use crate::error::WalError;
use crate::op::{Completion, OpId, SegmentId, SyncMethod, SyncOp, WriteOp};
use crate::record::flags;

/// What an operation in flight carries.
pub(super) enum Load {
    Header,
    Batch { seq: u64, flags: u16, durable: Durable },
}

/// A write that is not durable, or not known to be the end of a durable prefix.
pub(super) struct Flight {
    pub(super) op: WriteOp,
    pub(super) load: Load,
    pub(super) state: State,
}

impl Flight {
    const fn is_batch(&self) -> bool {
        matches!(self.load, Load::Batch { .. })
    }

    fn is_begun(&self) -> bool {
        self.state == State::Begun
    }
}

/// How far a write has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The device works on it.
    Begun,
    /// The device has it; a power failure may still take it.
    Written,
    /// The flush that is under way was issued behind it.
    Syncing,
    Durable,
}

impl Writer {
    /// Batches that were given to the device and are not acknowledged.
    pub(super) fn batches(&self) -> usize {
        self.flying.iter().filter(|flight| flight.is_batch()).count()
    }

    /// Whether the next batch should wait to grow: one is on its way. Beside a flush the next
    /// writes go on, so that there is something to flush when that is done.
    pub(super) fn is_busy(&self) -> bool {
        match self.setup.sync {
            SyncMethod::Dsync => self.batches() > 0,
            SyncMethod::Flush => self.flying.iter().any(|f| f.is_batch() && f.is_begun()),
        }
    }

    /// Writes that the device works on.
    pub(super) fn writing(&self) -> usize {
        self.flying.iter().filter(|flight| flight.is_begun()).count()
    }

    /// The next flush, if one would make something durable. One at a time; to be asked for once
    /// per turn, behind the writes: it covers only what was done before.
    pub fn next_sync(&mut self) -> Option<SyncOp> {
        let oldest = self.flying.front().filter(|flight| flight.state == State::Written)?;
        if self.syncing.is_some() || self.poisoned.is_some() {
            return None;
        }
        // A segment begins only when all before it is durable: one file is enough.
        let sync = SyncOp { id: OpId(self.next_op), segment: oldest.op.segment };
        self.next_op += 1;
        for flight in self.flying.iter_mut().filter(|flight| flight.state == State::Written) {
            flight.state = State::Syncing;
        }
        self.syncing = Some(sync);
        Some(sync)
    }

    /// Takes the end of an operation. A failed one stops the writer for good: what the device did
    /// is unknown, and trying again would pretend to know.
    pub fn complete(&mut self, completion: Completion) {
        if let Some(sync) = self.syncing.take_if(|sync| sync.id == completion.id) {
            return self.synced(sync, completion.result);
        }
        let Some(at) = self.flying.iter().position(|flight| flight.op.id == completion.id) else {
            return;
        };
        if !self.flying[at].is_begun() {
            return;
        }
        let op = self.flying[at].op;
        let (segment, offset) = (op.segment, op.offset);
        let error = match u32::try_from(completion.result) {
            Ok(written) if written == op.len => None,
            Ok(written) => Some(WalError::Short { segment, offset, written, expected: op.len }),
            Err(_) => Some(WalError::Write { segment, offset, os_error: -completion.result }),
        };
        if error.is_some() || self.poisoned.is_some() {
            self.flying.remove(at);
        }
        if let Some(error) = error {
            self.poison(error);
        } else if self.poisoned.is_none() {
            self.flying[at].state = match self.setup.sync {
                SyncMethod::Dsync => State::Durable,
                SyncMethod::Flush => State::Written,
            };
        }
    }

    fn synced(&mut self, sync: SyncOp, result: i32) {
        if result != 0 {
            return self.poison(WalError::Flush { segment: sync.segment, os_error: -result });
        }
        for flight in self.flying.iter_mut().filter(|flight| flight.state == State::Syncing) {
            flight.state = State::Durable;
        }
    }

    /// Returns the segment whose header is durable and whose batches wait for
    /// [`crate::log::Log::newest_recorded`].
    #[must_use]
    pub fn unrecorded_segment(&self) -> Option<SegmentId> {
        let oldest = self.flying.front().filter(|flight| flight.state == State::Durable)?;
        Some(oldest.op.segment).filter(|segment| self.recorded.is_some_and(|id| id < *segment))
    }

    pub(crate) const fn set_recorded(&mut self, segment: SegmentId) {
        self.recorded = Some(segment);
    }

    /// The next batch of the contiguous durable prefix. Until it is released its memory is in
    /// use.
    pub fn pop_durable(&mut self) -> Option<Durable> {
        let durable = |flight: &Flight| flight.state == State::Durable;
        while self.poisoned.is_none() && self.flying.front().is_some_and(durable) {
            if self.unrecorded_segment().is_some() {
                break;
            }
            let Load::Batch { seq, flags, durable } = self.flying.pop_front()?.load else {
                continue;
            };
            self.durable_seq = seq;
            self.unproven = flags == flags::NORMAL;
            if flags == flags::CLOSE {
                self.closing = Closing::Closed;
            }
            return Some(durable);
        }
        None
    }

    /// Stops the writer for good; the first reason stays.
    pub fn poison(&mut self, error: WalError) {
        self.poisoned.get_or_insert(error);
        // What had completed behind the failure is never acknowledged.
        self.flying.retain(Flight::is_begun);
    }
}
