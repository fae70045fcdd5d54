//! Serves reads without blocking, so that they can stay on the shard's thread.
//!
//! That takes a batch of [quick](crate::Service::is_quick) queries on single keys, whose rows are
//! in memory. Any other batch gets a view of the same snapshot, and runs on a reader thread.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::{io, iter};

use engine::ImmediateRead;

use super::execute::check_reply_size;
use super::read::Reader;
use super::{BATCH_REPLY_BYTES, Machine};
use crate::codec::on_this_stack;
use crate::limits::DEPTH_MAX;
use crate::rows::Rows;
use crate::storage::{Pairs, Snapshot};
use crate::view::View;
use crate::wire::{self, Class, Query, ServedWriter, Single};

/// A larger batch could take too long to decode.
const BATCH_BYTES_MAX: usize = 32 << 10;
/// A batch that has copied this many bytes of rows leaves the shard's thread.
const READ_BYTES_MAX: usize = 1 << 20;

pub(super) fn read(machine: &Machine, query: &[u8], reply: &mut Vec<u8>) -> ImmediateRead {
    if machine.store.registry().incidents().has_damage() {
        return ImmediateRead::Declined;
    }
    let read =
        machine.store.try_with_snapshot(machine.generation, |snapshot| {
            match on_this_stack(|| serve(machine, &InMemory::new(&*snapshot), query, reply)) {
                Some(Some(())) => ImmediateRead::Served,
                _ => ImmediateRead::Pinned(Reader::new(machine, snapshot).into_view()),
            }
        });
    read.unwrap_or(ImmediateRead::Declined)
}

/// Returns `None` at the first request that is not quick, or does not succeed.
fn serve(
    machine: &Machine,
    snapshot: &dyn Snapshot,
    query: &[u8],
    reply: &mut Vec<u8>,
) -> Option<()> {
    let (service, own) = (machine.store.service(), machine.descriptor.bounds.as_ref()?);
    let (class, mut requests) = Class::of(query).filter(|_| query.len() <= BATCH_BYTES_MAX)?;
    if class.version > service.version() {
        return None;
    }
    let facts = match wire::take(&mut requests)? {
        Query::Batch => machine.facts(None),
        Query::TimedBatch(oldest_ms) => machine.facts(machine.time_since(oldest_ms)),
        _ => return None,
    };
    let view = View::new(snapshot, machine.items.layout());
    let (mut responses, mut tally) = (ServedWriter::new(reply), machine.gauges.tally());
    while !requests.is_empty() && responses.bytes() < BATCH_REPLY_BYTES {
        let (Single { key, is_command: false, input }, rest) = Single::split(requests)? else {
            return None;
        };
        if !own.contains(key) || machine.items.locks().is_write_locked(key) {
            return None;
        }
        let mut rows = Rows::new((view, facts), key, 0, DEPTH_MAX);
        let run = |reply: &mut Vec<u8>| {
            let start = reply.len();
            let is_served = rows.run(|rows| {
                let is_quick = service.run_query(key, input, true, rows, reply)?;
                check_reply_size(reply.len() - start).map(|()| is_quick)
            });
            if matches!(is_served, Ok(true)) { Ok(()) } else { Err(()) }
        };
        responses.push_reply(run).ok()?;
        tally.count(key);
        requests = rest;
    }
    responses.finish(None);
    tally.finish();
    Some(())
}

/// A snapshot that fails where it would have to wait for the disk, or has returned too much.
struct InMemory<'a> {
    snapshot: &'a dyn Snapshot,
    /// Only one thread uses it.
    read_bytes: AtomicUsize,
}

impl<'a> InMemory<'a> {
    fn new(snapshot: &'a dyn Snapshot) -> Self {
        Self { snapshot, read_bytes: AtomicUsize::new(0) }
    }
}

impl Snapshot for InMemory<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let bytes = self.read_bytes.load(Relaxed);
        let found = (bytes <= READ_BYTES_MAX).then(|| self.snapshot.try_get(key));
        let value = found.flatten().ok_or(io::ErrorKind::WouldBlock)?;
        self.read_bytes.store(bytes + value.as_ref().map_or(0, Vec::len), Relaxed);
        Ok(value)
    }

    fn range(&self, _: &[u8], _: &[u8]) -> Pairs<'_> {
        Box::new(iter::once(Err(io::ErrorKind::WouldBlock.into())))
    }
}
