//! Serves the reads that a protocol runs during its callback.
//!
//! Such a read succeeds at once or is declined. The protocol then submits a request, so all waiting
//! and all errors stay on that path.

use bytes::Bytes;
use raft_core::{GroupId, Storage};

use crate::api::local_reader::{LocalReader, LocalReply};
use crate::api::read_progress::ReadProgress;
use crate::api::slice::Slice;
use crate::shard::Shard;
use crate::shard::replicas::panics::AfterPanic;

/// A reply buffer that has grown beyond this is not reused.
const BUFFER_BYTES_MAX: usize = 128 << 10;

/// The budget and the buffer of the immediate reads between two turns.
#[derive(Debug, Default)]
pub(in crate::shard) struct ImmediateReads {
    /// Starts with the first read.
    slice: Option<Slice>,
    reply_bytes: usize,
    buffer: Vec<u8>,
}

impl ImmediateReads {
    #[inline]
    pub(in crate::shard) fn renew_budget(&mut self) {
        (self.slice, self.reply_bytes) = (None, 0);
    }
}

impl<S: Storage> LocalReader for Shard<S> {
    fn read_now(&mut self, group: GroupId, query: &[u8]) -> Option<LocalReply<'_>> {
        let group = self.ctx.resolve(group);
        let is_spent = self.immediate_reads.slice.as_ref().is_some_and(Slice::is_spent)
            || self.immediate_reads.reply_bytes > self.ctx.limits.read_reply_bytes_max;
        if is_spent || self.ctx.failed || !self.is_readable_now(group, query) {
            return None;
        }
        let replica = self.ctx.replicas.get_mut(group)?;
        let ImmediateReads { slice, reply_bytes, buffer } = &mut self.immediate_reads;
        let slice = slice.get_or_insert_with(|| self.ctx.limits.slice.start());
        buffer.clear();
        let mut shared = None;
        let is_served = self.ctx.panics.query(group, || {
            let mut progress = ReadProgress::default();
            shared = replica.machine.read_step(query, &mut progress, buffer);
            let reply = shared.as_deref().unwrap_or(buffer.as_slice());
            !progress.is_suspended() && replica.machine.is_final(reply)
        });
        slice.charge();
        *reply_bytes += buffer.len();
        if buffer.capacity() > BUFFER_BYTES_MAX {
            shared.get_or_insert(Bytes::from(std::mem::take(buffer)));
        }
        let Some(is_served) = is_served else {
            self.ctx.check_intact(group, true, AfterPanic::Reload);
            return None;
        };
        if !is_served {
            return None;
        }
        if replica.leading {
            self.leadership.count_request(group);
        }
        self.ctx.metrics.requests.add(1);
        self.ctx.metrics.reads.add(1);
        self.ctx.count_own_reads(1, false);
        Some(match shared {
            Some(reply) => reply.into(),
            None => self.immediate_reads.buffer.as_slice().into(),
        })
    }

    fn may_read(&self, group: GroupId) -> bool {
        self.ctx.uses_leases() || self.ctx.voters(self.ctx.resolve(group)).len() == 1
    }

    fn prefetch_reads(&mut self, group: GroupId, queries: &mut dyn Iterator<Item = &[u8]>) {
        if let Some(replica) =
            self.ctx.replicas.get(self.ctx.resolve(group)).filter(|it| !it.stopped)
        {
            self.ctx.panics.query(replica.id, || replica.machine.prefetch_reads(queries));
        }
    }
}
