//! Runs reads on pinned views, on a thread pool of their own.
//!
//! Each replica has a queue of reads. An item of the pool is a *turn* of such a queue: it runs one
//! read, and then goes to the end of the pool's queue, so that groups share the threads evenly.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use bytes::Bytes;
use raft_core::GroupId;

use super::pool::{Pool, Spawner};
use super::{Reports, lock};
use crate::api::disk_machine::ReadView;
use crate::shard::disk::{THREADS_MAX, catch_failure};

/// The threads that one group may use, and block.
const TURNS_MAX: usize = THREADS_MAX / 4;
/// The largest buffer with which a read starts.
const RESERVED_BYTES_MAX: usize = 64 << 10;
/// A buffer is shrunk if it is over this many times as large as its reply. Callers may keep a
/// reply for long, and limits count only its length.
const OVERSIZE_MAX: usize = 4;

pub(super) type ReaderPool = Pool<Arc<ReadQueue>>;
/// The group and the serial number of a read, and its reply or the cause of its failure.
pub(crate) type FinishedRead = (GroupId, u64, Result<Bytes, String>);
/// The view, the serial number and the query.
type Read = (Arc<ReadView>, u64, Bytes);

pub(super) fn start_pool(
    spawner: Spawner,
    finished: Arc<Reports<FinishedRead>>,
) -> io::Result<ReaderPool> {
    Pool::new(spawner, move |queue: Arc<ReadQueue>| queue.run_next(&finished).then_some(queue))
}

/// The reads of one replica.
pub(super) struct ReadQueue {
    group: GroupId,
    state: Mutex<State>,
    has_progress: Condvar,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Read>,
    /// The serial number and the query of each.
    running: Vec<(u64, Bytes)>,
    turns: usize,
    is_awaited: bool,
    /// The length of the latest reply. The next buffer starts that large, because growing it step
    /// by step would copy the reply.
    reply_bytes: usize,
}

impl ReadQueue {
    pub(super) fn new(group: GroupId) -> Arc<Self> {
        Arc::new(Self { group, state: Mutex::default(), has_progress: Condvar::new() })
    }

    pub(super) fn push(self: &Arc<Self>, read: Read, pool: &ReaderPool) {
        let mut state = lock(&self.state);
        state.waiting.push_back(read);
        if state.turns < TURNS_MAX {
            state.turns += 1;
            drop(state);
            pool.push(Arc::clone(self));
        }
    }

    /// Drops the reads that have not begun.
    pub(super) fn cancel(&self) {
        let waiting = std::mem::take(&mut lock(&self.state).waiting);
        waiting.into_iter().for_each(|(view, ..)| release(view));
    }

    pub(super) fn running(&self) -> Vec<(u64, Bytes)> {
        lock(&self.state).running.clone()
    }

    /// Blocks until no read waits or runs.
    pub(super) fn wait(&self) {
        let mut state = lock(&self.state);
        while !state.running.is_empty() || !state.waiting.is_empty() {
            state.is_awaited = true;
            state = self.has_progress.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Runs one read. Returns false if there is none, which ends the turn.
    fn run_next(&self, finished: &Reports<FinishedRead>) -> bool {
        let mut state = lock(&self.state);
        let Some((view, serial, query)) = state.waiting.pop_front() else {
            state.turns -= 1;
            return false;
        };
        state.running.push((serial, query.clone()));
        let expected_bytes = state.reply_bytes;
        drop(state);

        let result = read(&view, &query, expected_bytes).map(Bytes::from);
        let reply_bytes = result.as_ref().map_or(0, Bytes::len);
        finished.add(|all| all.push((self.group, serial, result)));
        release(view);

        let mut state = lock(&self.state);
        state.reply_bytes = reply_bytes;
        state.running.retain(|(running, _)| *running != serial);
        if std::mem::take(&mut state.is_awaited) {
            self.has_progress.notify_one();
        }
        true
    }
}

/// Returns the reply of `view`, or the cause of its failure.
fn read(view: &ReadView, query: &[u8], expected_bytes: usize) -> Result<Vec<u8>, String> {
    let mut reply = Vec::with_capacity(expected_bytes.min(RESERVED_BYTES_MAX).next_power_of_two());
    catch_failure(|| view(query, &mut reply))?;
    if reply.capacity() / OVERSIZE_MAX > reply.len() {
        reply.shrink_to_fit();
    }
    Ok(reply)
}

/// Drops a view, and ignores a panic in its destructor.
fn release(view: Arc<ReadView>) {
    let _ = catch_failure(|| {
        drop(view);
        Ok(())
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_reply_does_not_keep_the_buffer_for_a_long_one() {
        let view: ReadView = Box::new(|query, reply| {
            assert_eq!((reply.len(), reply.capacity()), (0, RESERVED_BYTES_MAX));
            reply.extend_from_slice(query);
            Ok(())
        });
        let reply = read(&view, b"short", usize::MAX).unwrap();
        assert_eq!((&reply[..], reply.capacity()), (&b"short"[..], 5));
    }
}
