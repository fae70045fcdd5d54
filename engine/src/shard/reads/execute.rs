//! Runs one read on the state machine, and replies to it or refuses it.

use bytes::Bytes;
use raft_core::{GroupId, Storage};

use crate::api::busy::BusyCause;
use crate::api::read_progress::ReadProgress;
use crate::api::reply::{ReplyTo, copy_reply};
use crate::api::request::RequestError;
use crate::shard::apply::backlog::SuspendedRead;
use crate::shard::replicas::replica::WaitingRead;
use crate::shard::requests::OVER_LIMIT;
use crate::shard::{Effects, Shard};

/// Capacity retained in the reply buffer, in bytes.
const SCRATCH_MAX: usize = 1 << 20;

/// The buffer into which a state machine writes its reply. It is reused.
#[derive(Debug, Default)]
pub(in crate::shard) struct ReplyBuffer(Vec<u8>);

impl ReplyBuffer {
    #[inline]
    fn clear(&mut self) {
        self.0.clear();
        if self.0.capacity() > SCRATCH_MAX {
            self.0.shrink_to(SCRATCH_MAX);
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Serves a read from the current state. `early` means that entries proposed before it are
    /// still unapplied; the read is then returned unserved if its reply is not final.
    #[inline(always)]
    pub(in crate::shard) fn serve_read(
        &mut self,
        group: GroupId,
        read: WaitingRead,
        early: bool,
        io: &mut impl Effects,
    ) -> Option<WaitingRead> {
        self.serve_counted_read(group, read, early, |_| (), io)
    }

    /// Like [`Shard::serve_read`]. Calls `count` before the reply, unless the read is returned,
    /// is refused or panics here.
    #[inline(always)]
    pub(super) fn serve_counted_read(
        &mut self,
        group: GroupId,
        read: WaitingRead,
        early: bool,
        count: impl FnOnce(&Self),
        io: &mut impl Effects,
    ) -> Option<WaitingRead> {
        if self.ctx.is_on_disk {
            count(self);
            self.start_disk_read(group, read.query, read.reply_to, io);
            return None;
        }
        // All replies stay in memory until the turn ends.
        if self.budget.read_reply_bytes > self.ctx.limits.read_reply_bytes_max {
            self.refuse_read(group, read, io);
            return None;
        }
        let answer = &mut self.reply_buffer.0;
        let machine = &mut self.ctx.replicas.get_mut(group)?.machine;
        let mut progress = ReadProgress::default();
        let served = self.ctx.panics.query(group, || {
            let shared = machine.read_step(&read.query, &mut progress, answer);
            let is_checked = early && !progress.is_suspended();
            let waits = is_checked && !machine.is_final(shared.as_deref().unwrap_or(&answer[..]));
            (shared, waits)
        });
        let Some((shared, waits)) = served else {
            self.reply_buffer.clear();
            let later = self.ctx.write_after(group, &read);
            let error = later.map_or(RequestError::Stopped, |id| RequestError::Uncertain { id });
            let error = self.error_after_panic(group).unwrap_or(error);
            self.reject(group, read.reply_to, error, io);
            return None;
        };
        if progress.is_suspended() {
            count(self);
            let answer = std::mem::take(&mut self.reply_buffer.0);
            self.continue_read(group, SuspendedRead::new(read, progress, answer), io);
            return None;
        }
        let read = if waits {
            self.reply_buffer.clear();
            self.await_floor(group, read, io)
        } else {
            count(self);
            self.budget.read_reply_bytes += self.reply_buffer.0.len();
            self.ctx.metrics.reads.add(1);
            let answer = shared.unwrap_or_else(|| copy_reply(&self.reply_buffer.0));
            self.reply_buffer.clear();
            self.reply(read.reply_to, Ok(answer), io);
            None
        };
        self.budget.slice.charge();
        read
    }

    /// Returns a read whose reply is not final, to be served after its floor.
    #[cold]
    fn await_floor(
        &mut self,
        group: GroupId,
        read: WaitingRead,
        io: &mut impl Effects,
    ) -> Option<WaitingRead> {
        if self.persistence.is_stuck() {
            // With a full disk, the wait could last for hours.
            self.refuse_read(group, read, io);
            return None;
        }
        Some(WaitingRead { awaits_floor: true, ..read })
    }

    /// Serves a read from the local replica, whatever its role and lag.
    pub(in crate::shard) fn serve_stale_read(
        &mut self,
        group: GroupId,
        query: Bytes,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        let is_busy = match self.ctx.is_on_disk {
            true => self.disk.is_busy(&self.ctx, group),
            false => self.budget.read_reply_bytes > self.ctx.limits.read_reply_bytes_max,
        };
        if is_busy {
            return self.refuse(group, to, BusyCause::Requests, io);
        }
        if self.ctx.is_on_disk {
            return self.start_disk_read(group, query, to, io);
        }
        let mut answer = Vec::new();
        let served = self.ctx.replicas.get_mut(group).and_then(|replica| {
            self.ctx.panics.query(group, || replica.machine.read_shared(&query, &mut answer))
        });
        let Some(shared) = served else { return self.reject_after_panic(group, to, io) };
        self.budget.read_reply_bytes += answer.len();
        self.ctx.metrics.reads.add(1);
        self.reply(to, Ok(shared.unwrap_or_else(|| answer.into())), io);
    }

    /// Refuses a read as busy, unless a retry could see a later write of its pipeline.
    #[cold]
    fn refuse_read(&mut self, group: GroupId, read: WaitingRead, io: &mut impl Effects) {
        match self.ctx.write_after(group, &read) {
            Some(id) => self.reject(group, read.reply_to, RequestError::Uncertain { id }, io),
            None => self.refuse_with(group, read.reply_to, OVER_LIMIT, io),
        }
    }
}
