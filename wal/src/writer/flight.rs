//! Tracks writes from submission until they are durable.

use super::{Closing, Durable, Writer};
use crate::error::WalError;
use crate::op::{Completion, OpId, SegmentId, SyncMethod, SyncOp, WriteOp};
use crate::record::flags;

/// The contents of a write in flight.
pub(super) enum Contents {
    Header,
    Batch { seq: u64, flags: u16, durable: Durable },
}

/// A submitted write that is not yet part of the acknowledged prefix.
pub(super) struct InFlightWrite {
    pub(super) op: WriteOp,
    pub(super) contents: Contents,
    pub(super) state: State,
}

impl InFlightWrite {
    const fn is_batch(&self) -> bool {
        matches!(self.contents, Contents::Batch { .. })
    }

    fn is_submitted(&self) -> bool {
        self.state == State::Submitted
    }

    fn has_succeeded(&self) -> bool {
        !matches!(self.state, State::Submitted | State::Deferred)
    }
}

/// The progress of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Submitted and not completed.
    Submitted,
    /// Refused for lack of space, and waiting to be submitted again.
    Deferred,
    /// Completed but not flushed, so a power failure can still lose it.
    Written,
    /// Covered by the flush in flight.
    Syncing,
    Durable,
}

impl Writer {
    /// Returns the number of batches that are submitted but not acknowledged.
    pub(super) fn batches(&self) -> usize {
        self.unacked.iter().filter(|flight| flight.is_batch()).count()
    }

    /// Returns whether the next batch should wait and grow, because another is in flight. Writes
    /// continue during a flush, so that the next flush has something to cover.
    pub(super) fn is_busy(&self) -> bool {
        match self.setup.sync {
            SyncMethod::Dsync => self.batches() > 0,
            SyncMethod::Flush => self.unacked.iter().any(|f| f.is_batch() && f.is_submitted()),
        }
    }

    /// Returns the number of submitted writes that have not completed.
    pub(super) fn writing(&self) -> usize {
        self.unacked.iter().filter(|flight| flight.is_submitted()).count()
    }

    /// Returns the next flush, if it would extend the durable prefix and none is in flight. Call it
    /// once per turn, after submitting writes. It covers only writes that have completed.
    pub(crate) fn next_sync(&mut self) -> Option<SyncOp> {
        let oldest = self.unacked.front().filter(|flight| flight.state == State::Written)?;
        if self.syncing.is_some() || self.poisoned.is_some() {
            return None;
        }
        // A segment starts only when all earlier writes are durable, so one file is enough.
        let sync = SyncOp { id: OpId(self.next_op), segment: oldest.op.segment };
        self.next_op += 1;
        for flight in self.unacked.iter_mut().filter(|flight| flight.state == State::Written) {
            flight.state = State::Syncing;
        }
        self.syncing = Some(sync);
        Some(sync)
    }

    /// Processes a completion. A failure stops the writer permanently, because the state of the
    /// device is unknown and a retry would be unsafe.
    pub(crate) fn complete(&mut self, completion: Completion) {
        if let Some(sync) = self.syncing.take_if(|sync| sync.id == completion.id) {
            return self.synced(sync, completion.result);
        }
        let Some(at) = self.unacked.iter().position(|flight| flight.op.id == completion.id) else {
            return;
        };
        if !self.unacked[at].is_submitted() {
            return;
        }
        let op = self.unacked[at].op;
        let (segment, offset) = (op.segment, op.offset);
        let error = match u32::try_from(completion.result) {
            Ok(written) if written == op.len => None,
            Ok(written) => Some(WalError::Short { segment, offset, written, expected: op.len }),
            Err(_) => Some(WalError::Write { segment, offset, os_error: -completion.result }),
        };
        if error.is_some() || self.poisoned.is_some() {
            self.unacked.remove(at);
        }
        if let Some(error) = error {
            self.poison(error);
        } else if self.poisoned.is_none() {
            self.unacked[at].state = match self.setup.sync {
                SyncMethod::Dsync => State::Durable,
                SyncMethod::Flush => State::Written,
            };
            self.stall.take_if(|_| self.unacked.iter().all(InFlightWrite::has_succeeded));
        }
    }

    /// Stalls the writer, because the file system has refused the write `id` for lack of space.
    /// Returns false if that is no submitted write, or the writer has stopped.
    pub(crate) fn defer(&mut self, id: OpId, os_error: i32) -> bool {
        let flight = self.unacked.iter_mut().find(|it| it.op.id == id && it.is_submitted());
        let Some(flight) = flight.filter(|_| self.poisoned.is_none()) else { return false };
        flight.state = State::Deferred;
        self.stall = Some(os_error);
        true
    }

    /// Returns the oldest deferred write, which the caller must submit again.
    pub(crate) fn next_retry(&mut self) -> Option<WriteOp> {
        let flight = self.unacked.iter_mut().find(|it| it.state == State::Deferred)?;
        flight.state = State::Submitted;
        Some(flight.op)
    }

    /// Returns the errno of the last deferred write, until all writes have succeeded.
    pub(crate) const fn stall(&self) -> Option<i32> {
        self.stall
    }

    fn synced(&mut self, sync: SyncOp, result: i32) {
        if result != 0 {
            return self.poison(WalError::Flush { segment: sync.segment, os_error: -result });
        }
        for flight in self.unacked.iter_mut().filter(|flight| flight.state == State::Syncing) {
            flight.state = State::Durable;
        }
    }

    /// Returns the segment whose header is durable and whose batches wait for
    /// [`crate::log::Log::newest_recorded`].
    #[must_use]
    pub fn unrecorded_segment(&self) -> Option<SegmentId> {
        let oldest = self.unacked.front().filter(|flight| flight.state == State::Durable)?;
        Some(oldest.op.segment).filter(|segment| self.recorded.is_some_and(|id| id < *segment))
    }

    pub(crate) const fn set_recorded(&mut self, segment: SegmentId) {
        self.recorded = Some(segment);
    }

    /// Returns the next batch of the contiguous durable prefix. Its memory stays in use until it is
    /// released.
    pub(crate) fn pop_durable(&mut self) -> Option<Durable> {
        let durable = |flight: &InFlightWrite| flight.state == State::Durable;
        while self.poisoned.is_none() && self.unacked.front().is_some_and(durable) {
            if self.unrecorded_segment().is_some() {
                break;
            }
            let Contents::Batch { seq, flags, durable } = self.unacked.pop_front()?.contents else {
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

    /// Stops the writer permanently. The first error is kept.
    pub(crate) fn poison(&mut self, error: WalError) {
        self.poisoned.get_or_insert(error);
        // Completed writes that are not acknowledged yet never will be.
        self.unacked.retain(InFlightWrite::is_submitted);
    }
}
