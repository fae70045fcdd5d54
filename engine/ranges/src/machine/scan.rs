//! Runs a query on the keys of a span, as far as this range owns them and they are not locked.

use bytes::Bytes;

use super::BATCH_REPLY_BYTES;
use super::execute::Executor;
use super::locks::Locks;
use crate::bounds::{Bounds, KeyRange, copy, successor};
use crate::codec::has_lacked_stack;
use crate::keys::{Space, first_path, parse_path_into};
use crate::limits::{DEPTH_MAX, ROW_OVERHEAD_BYTES};
use crate::rows::{Interruption, Rows};
use crate::spans::Order;
use crate::wire::request::Stream;
use crate::wire::{Fault, ItemWriter, Request, StepKind};

/// A request examines at most this many keys, so that no read runs for long.
const KEYS_MAX: usize = 1024;
/// After this many further rows of one key, a scan seeks to the next key.
const SKIPPED_ROWS_MAX: usize = 8;

/// One request of a scan. The range must own the keys at which it begins.
#[derive(Clone, Copy)]
pub(super) struct Scan<'a> {
    range: &'a KeyRange,
    query: &'a [u8],
    limit: usize,
    order: Order,
    /// The service may skip keys, and the keys before one that fails are still returned.
    is_streamed: bool,
}

/// The key whose query has failed, and why.
pub(super) type FailedKey = (Bytes, Interruption);

/// The bound between the keys that a request has covered and the others, or else a locked key that
/// is the first of the others. The flag tells which.
type Stop = (Option<Bytes>, bool);

impl<'a> Scan<'a> {
    pub(super) fn of(request: &'a Request) -> Option<Self> {
        let (range, query, limit, order) = match request {
            Request::Scan(scan) => (&scan.range, &scan.query, scan.limit, Order::Ascending),
            Request::Stream(Stream { range, query, limit, last_range }) => {
                let order = if last_range.is_some() { Order::Descending } else { Order::Ascending };
                (range, query, *limit, order)
            }
            _ => return None,
        };
        let is_streamed = matches!(request, Request::Stream(_));
        Some(Self { range, query, limit, order, is_streamed })
    }

    pub(super) fn run(
        self,
        executor: Executor<'_>,
        (own, locks): (&Bounds, &Locks),
        items: &mut ItemWriter<'_>,
    ) -> Result<Stop, FailedKey> {
        let (keys, stop) = self.readable(own, locks);
        let seek = |keys: &KeyRange| {
            let (start, end) = (first_path(keys.start()), keys.end().map(first_path));
            executor.view.range_in(self.order, Space::Rows, &start, end.as_deref())
        };
        let mut stored = seek(&keys);
        let (mut key, mut last, mut examined, mut skipped) = (Vec::new(), Vec::new(), 0, 0);
        let failed_read = |error| (Bytes::new(), Interruption::Storage(error));
        while let Some(row) = stored.next().transpose().map_err(failed_read)? {
            let name_bytes = parse_path_into(&row.0, &mut key).len();
            if examined > 0 && key == last {
                skipped += 1;
                if skipped == SKIPPED_ROWS_MAX {
                    let Some(rest) = keys.beyond(self.bound_after(&key), self.order) else { break };
                    stored = seek(&rest);
                }
                continue;
            }
            let is_full = items.count() >= self.limit
                || examined >= KEYS_MAX
                || items.bytes() + items.count() * ROW_OVERHEAD_BYTES >= BATCH_REPLY_BYTES;
            if is_full || examined > 0 && executor.running.is_spent() {
                // A key that is created between `last` and `key` meanwhile must not be skipped.
                let bound = if examined > 0 { self.bound_after(&last) } else { key.into() };
                return Ok((Some(bound), false));
            }
            let mut rows = Rows::new((executor.view, executor.facts), &key, 0, DEPTH_MAX);
            rows.set_prefetched(row, name_bytes);
            let step = (0, StepKind::Query, self.query);
            match items.push(&key, |reply| executor.run_step(&mut rows, step, 0, reply).map(drop)) {
                Ok(()) => {}
                // The caller repeats the whole request with a larger stack.
                Err(interruption) if has_lacked_stack() => return Err((copy(&key), interruption)),
                Err(Interruption::Fault(Fault::Rejected(error)))
                    if self.is_streamed && executor.service.skips_key(&error) => {}
                Err(Interruption::Fault(_)) if self.is_streamed && items.count() > 0 => {
                    return Ok((Some(self.bound_after(&last)), false));
                }
                Err(interruption) => return Err((copy(&key), interruption)),
            }
            drop(rows);
            std::mem::swap(&mut key, &mut last);
            (examined, skipped) = (examined + 1, 0);
        }
        Ok(stop)
    }

    /// Returns the keys up to the bound of the range or its nearest write lock, and that stop.
    fn readable(self, own: &Bounds, locks: &Locks) -> (KeyRange, Stop) {
        let (start, end, locks) = (self.range.start(), self.range.end(), locks.exclusive());
        match self.order {
            Order::Ascending => {
                let mut locks = locks.range::<Bytes, _>(start..);
                let locked = locks.find(|(_, holder)| holder.writes).map(|(key, _)| key);
                let end = [end, own.end(), locked].into_iter().flatten().min();
                let stop = (end.cloned(), locked.is_some() && locked == end);
                (KeyRange::new(start.clone(), end.cloned()), stop)
            }
            Order::Descending => {
                let start = start.max(own.start());
                let below = match end {
                    Some(end) => locks.range::<Bytes, _>(..end),
                    None => locks.range::<Bytes, _>(..),
                };
                let mut within = below.rev().take_while(|(key, _)| *key >= start);
                let (start, stop) = match within.find(|(_, holder)| holder.writes) {
                    Some((locked, _)) => (successor(locked), (Some(locked.clone()), true)),
                    None => (start.clone(), (Some(start.clone()), false)),
                };
                (KeyRange::new(start, end.cloned()), stop)
            }
        }
    }

    fn bound_after(self, key: &[u8]) -> Bytes {
        KeyRange::bound_after(key, self.order)
    }
}
