//! Serves queries from a pinned state, on any thread.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::execute::{check_reply_size, execute};
use super::items::{Locks, median};
use super::{BATCH_REPLY_BYTES, Descriptor, Machine, Store, decode_stored};
use crate::bounds::{Bounds, KeyRange, successor};
use crate::codec::with_enough_stack;
use crate::keys::{Layout, Space, first_path, parse_path};
use crate::limits::{DEPTH_MAX, ROW_OVERHEAD_BYTES};
use crate::plant::Plant;
use crate::registry::Gauges;
use crate::rows::Rows;
use crate::storage::Snapshot;
use crate::view::View;
use crate::wire::{self, BatchReply, Class, Horizons, Query, Request, Response, Step, StepError};

/// A scan returns at most this many keys per request, so that no read runs for long.
const SCAN_KEYS_MAX: usize = 1024;
/// After this many further rows of one key, a scan seeks to the next key.
const SKIPPED_ROWS_MAX: usize = 8;
const HOLDERS_MAX: usize = 256;
/// The smaller half of a split gets at least one of this many parts.
const SPLIT_PARTS: u64 = 8;

pub(super) struct Reader {
    snapshot: Box<dyn Snapshot>,
    store: Store,
    descriptor: Arc<Descriptor>,
    layout: Arc<Layout>,
    locks: Arc<Locks>,
    horizons: Horizons,
    gauges: Arc<Gauges>,
}

impl Reader {
    pub(super) fn pin(machine: &Machine) -> io::Result<Self> {
        let ignores_locks = Plant::ReadIgnoresLocks.is_enabled();
        Ok(Self {
            snapshot: machine.store.storage().snapshot()?,
            store: machine.store.clone(),
            descriptor: Arc::clone(&machine.descriptor),
            layout: Arc::clone(machine.items.layout()),
            locks: if ignores_locks { Arc::default() } else { Arc::clone(machine.items.locks()) },
            horizons: machine.progress.expiry.horizons(),
            gauges: Arc::clone(&machine.gauges),
        })
    }

    fn view(&self) -> View<'_> {
        View::new(&*self.snapshot, &self.layout)
    }

    /// Fails only if the database does. A malformed query gets an empty reply.
    pub(super) fn read(&self, query: &[u8], reply: &mut Vec<u8>) -> io::Result<()> {
        let Some((class, mut body)) = Class::of(query) else { return Ok(()) };
        match wire::take(&mut body) {
            Some(Query::Batch) => {
                let served = self.serve_batch(class, body)?;
                reply.reserve(wire::encoded_size(&served));
                wire::append(reply, &served);
            }
            Some(Query::Describe) => wire::append(reply, &self.gauges.info()),
            Some(Query::SplitKey { by_load }) => wire::append(reply, &self.split_key(by_load)?),
            Some(Query::Home(query)) => {
                self.store.registry().home().read(&self.descriptor.home, &query, reply);
            }
            Some(Query::Holders) => {
                let by_age =
                    BTreeMap::from_iter(self.locks.iter().map(|lock| (lock.1.attempt, lock)));
                wire::append(reply, &Vec::from_iter(by_age.into_values().take(HOLDERS_MAX)));
            }
            Some(Query::Report(report)) => {
                wire::append(reply, &self.store.registry().agreement().receive(report));
            }
            Some(Query::Horizons) => wire::append(reply, &self.horizons),
            None => {}
        }
        Ok(())
    }

    fn serve_batch(&self, class: Class, mut requests: &[u8]) -> io::Result<BatchReply> {
        let Some(own) = &self.descriptor.bounds else { return Ok(BatchReply::Moved(None)) };
        if class.version > self.store.service().version() {
            return Ok(BatchReply::TooNew);
        }
        let (mut responses, mut bounds, mut reply_bytes) = (Vec::new(), None, 0);
        while reply_bytes < BATCH_REPLY_BYTES {
            let Some(request) = wire::take::<Request>(&mut requests) else { break };
            let key = request.key().filter(|key| own.contains(key));
            let response = match (key.inspect(|key| self.gauges.count_operation(key)), &request) {
                (Some(_), Request::Run(run)) => self.run(own, &run.steps)?,
                (Some(_), Request::Scan { range, query, limit }) => {
                    with_enough_stack(|| self.scan(own, range, query, *limit))?
                }
                _ => {
                    bounds = Some(own.clone());
                    Response::Moved
                }
            };
            reply_bytes += wire::encoded_size(&response);
            responses.push(response);
        }
        Ok(BatchReply::Served { responses, bounds })
    }

    /// The holder of a lock may have committed, so its key must be read through the log.
    fn run(&self, own: &Bounds, steps: &[Step]) -> io::Result<Response> {
        let is_locked = |key| self.locks.get::<Bytes>(key).is_some_and(|holder| holder.writes);
        if steps.iter().any(|step| !own.contains(&step.key) || is_locked(&step.key)) {
            return Ok(Response::Locked { replies: Vec::new(), conflict: None });
        }
        let executed = execute(self.store.service(), self.view(), steps, DEPTH_MAX)?;
        Ok(Response::Finished(executed.map(|executed| executed.replies)))
    }

    /// Runs a query on each key, up to the end of this range or its first locked key.
    fn scan(
        &self,
        own: &Bounds,
        range: &KeyRange,
        query: &[u8],
        limit: usize,
    ) -> io::Result<Response> {
        let mut locks = self.locks.range::<Bytes, _>(range.start()..);
        let locked = locks.find(|(_, holder)| holder.writes).map(|(key, _)| key);
        let end = [range.end(), own.end(), locked].into_iter().flatten().min();
        let end_path = end.map(first_path);
        let seek =
            |key: &Bytes| self.view().range(Space::Rows, &first_path(key), end_path.as_deref());
        let mut stored = seek(range.start());
        let (mut items, mut bytes, mut skipped) = (Vec::<(Bytes, Bytes)>::new(), 0, 0);
        while let Some(row) = stored.next().transpose()? {
            let (key, _) = parse_path(&row.0);
            if items.last().is_some_and(|(last, _)| *last == key) {
                skipped += 1;
                if skipped == SKIPPED_ROWS_MAX {
                    stored = seek(&successor(&key));
                }
                continue;
            }
            if items.len() >= limit.min(SCAN_KEYS_MAX) || bytes >= BATCH_REPLY_BYTES {
                // A key that is created below `key` in the meantime must not be skipped.
                let next = items.last().map_or(key, |(last, _)| successor(last));
                return Ok(Response::Scanned { items, next: Some(next), is_locked: false });
            }
            let reply =
                Rows::new(self.view(), &key, 0, DEPTH_MAX).with_prefetched(row).run(|rows| {
                    let reply = self.store.service().run_query(&key, query, rows)?;
                    check_reply_size(reply.len()).map(|()| reply)
                });
            let reply = match reply? {
                Ok(reply) => reply,
                Err(fault) => return Ok(Response::Finished(Err(StepError { position: 0, fault }))),
            };
            bytes += ROW_OVERHEAD_BYTES + key.len() + reply.len();
            items.push((key, reply));
            skipped = 0;
        }
        let is_locked = locked.is_some() && locked == end;
        Ok(Response::Scanned { items, next: end.cloned(), is_locked })
    }

    fn split_key(&self, by_load: bool) -> io::Result<Option<Bytes>> {
        if by_load {
            return Ok(self.gauges.split_key_by_load(|key| self.descriptor.owns(key)));
        }
        let mut weighted = Vec::new();
        for sample in self.view().range(Space::Samples, &[], None) {
            let (path, weight) = sample?;
            weighted.push((parse_path(&path).0, decode_stored(&weight)?));
        }
        Ok(median(&weighted, SPLIT_PARTS))
    }
}
