//! Applies log entries to a replica, and batches to its [draft](super::evaluation).

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use engine::{ApplyBatch, GroupId, LogId};

use super::merge::PageEnd;
use super::pauses::PinOrder;
use super::receipts::{Receipt, ReceiptName};
use super::{BATCH_REPLY_BYTES, Descriptor, Machine, Metadata};
use crate::bounds::{Bounds, copy};
use crate::keys::Space;
use crate::limits::{DEPTH_MAX, KEY_BYTES_MAX, OUTPUT_BYTES_MAX};
use crate::plant::Plant;
use crate::registry::RunningGuard;
use crate::storage::Snapshot;
use crate::view::View;
use crate::wire::{
    self, BatchHeader, BatchReply, Class, Entry, Request, Response, SPLIT_PREFIX, ServedWriter,
    Single, TrailingTime, UPKEEP_FORMAT,
};

/// Enough for the usual reply to a batch of writes.
const REPLY_CAPACITY: usize = 256;

/// A state machine during one call of `apply`, or a draft during one entry.
pub(super) struct Applier<'a> {
    pub(super) machine: &'a mut Machine,
    pub(super) snapshot: &'a dyn Snapshot,
    /// The same snapshot, for a pin that outlasts the call. A draft has none.
    pub(super) pinned: Option<&'a Arc<dyn Snapshot>>,
    /// The pin that a draft leaves to the replicas. It ends the batch.
    pub(super) pin_order: Option<PinOrder>,
    pub(super) running: &'a RunningGuard<'a>,
    /// The size of the rows that the current batch has written.
    pub(super) written_bytes: usize,
    /// The limit for the rows and replies of the current entry.
    pub(super) depth_max: usize,
    /// The log's time, if the current batch has come with a time.
    pub(super) time_ms: Option<u64>,
    /// The commands of timers and messages that have failed in the current batch.
    pub(super) failures: u64,
    /// The time of the current batch's router.
    pub(super) unix_ms: u64,
    /// That of the current request's commands, if its caller's ID must match them.
    pub(super) fingerprint: Option<u64>,
}

impl<'a> Applier<'a> {
    pub(super) fn new(
        machine: &'a mut Machine,
        snapshot: &'a dyn Snapshot,
        pinned: Option<&'a Arc<dyn Snapshot>>,
        running: &'a RunningGuard<'a>,
    ) -> Self {
        Self {
            machine,
            snapshot,
            pinned,
            pin_order: None,
            running,
            written_bytes: 0,
            depth_max: DEPTH_MAX,
            time_ms: None,
            failures: 0,
            unix_ms: 0,
            fingerprint: None,
        }
    }

    pub(super) fn view(&self) -> View<'_> {
        self.machine.items.view(self.snapshot)
    }

    /// Stages the new value of an item, or its deletion.
    pub(super) fn set(
        &mut self,
        space: Space,
        path: Vec<u8>,
        value: Option<Vec<u8>>,
    ) -> io::Result<()> {
        self.machine.items.set(self.snapshot, space, path, value)
    }

    /// Fails only if the database does, or returns wrong items.
    pub(super) fn apply_all(mut self, batch: &mut ApplyBatch<'_>) -> io::Result<()> {
        while let Some((id, entry, reply)) = batch.next_entry() {
            if !self.apply(id, entry, reply)? {
                batch.defer(id);
                batch.complete(id, None);
            }
        }
        self.machine.items.balance_buckets(self.snapshot)
    }

    /// Returns false if the entry's request must be sent again. A malformed entry gets an empty
    /// reply.
    pub(super) fn apply(
        &mut self,
        id: LogId,
        entry: &[u8],
        reply: &mut Vec<u8>,
    ) -> io::Result<bool> {
        self.machine.progress.applied = id.index.0;
        if entry.starts_with(SPLIT_PREFIX) {
            self.machine.changes += 1;
            self.take_parts()?;
            return self.apply_split(id, entry, reply).map(|()| true);
        }
        let Some((class, mut body)) = Class::of(entry) else { return Ok(true) };
        if class.version > self.machine.descriptor.version {
            self.machine.descriptor_mut().version = class.version;
        }
        self.depth_max = class.depth_max();
        let entry = wire::take(&mut body);
        self.machine.changes += u64::from(!matches!(entry, Some(Entry::Compare)));
        let parts = match entry {
            Some(Entry::Part(_)) => Vec::new(),
            _ => self.take_parts()?,
        };
        match entry {
            Some(Entry::WriteSet { id: expected, hash }) => {
                return self.apply_write_set((id, expected), hash, (parts, body), reply);
            }
            Some(Entry::Part(number)) => self.store_part(number, body)?,
            Some(Entry::Batch(header)) => {
                reply.extend_from_slice(&self.apply_once(class, &header, None, body)?)
            }
            Some(Entry::TimedBatch(header, time_ms)) => {
                reply.extend_from_slice(&self.apply_once(class, &header, Some(time_ms), body)?)
            }
            Some(Entry::Release(release)) => {
                self.continue_merge(release, PageEnd::Local)?;
                self.append_page(reply);
            }
            Some(Entry::ReleaseBefore(release, end)) => {
                self.continue_merge(release, PageEnd::Logged(end))?;
                self.append_page(reply);
            }
            Some(Entry::Absorb(page)) => {
                let is_absorbed = self.absorb(page, TrailingTime::decode(body))?;
                wire::append(reply, &(is_absorbed, &self.machine.descriptor.bounds));
            }
            Some(Entry::Home(command)) => {
                let store = self.machine.store.clone();
                let state = &mut self.machine.descriptor_mut().home;
                store.registry().home().apply(state, &command, reply);
            }
            Some(Entry::RetireIfEmpty) => wire::append(reply, &self.retire_if_empty()),
            Some(Entry::ResetHorizons(reset)) => self.machine.progress.expiry.reset(&reset),
            Some(Entry::ResetTime { seen_ms, time_ms }) => {
                let progress = &mut self.machine.progress;
                if progress.time_ms == seen_ms {
                    progress.time_ms = seen_ms.min(time_ms);
                }
            }
            Some(Entry::Compare) => {
                self.machine.gauges.history().shrink(&mut self.machine.recent);
                self.machine.gauges.add_digest(id.index.0, self.machine.state_digest());
                wire::append(reply, &id.index.0);
            }
            Some(Entry::Sweep { unix_ms }) => {
                wire::append(reply, &self.sweep_many_receipts(unix_ms)?)
            }
            None => {}
        }
        Ok(true)
    }

    fn append_page(&self, reply: &mut Vec<u8>) {
        let time = TrailingTime(self.machine.progress.time_ms);
        wire::append(reply, &(&self.machine.descriptor.in_transit, time));
    }

    /// Applies a batch unless it has a receipt, and returns its encoded reply.
    fn apply_once(
        &mut self,
        class: Class,
        header: &BatchHeader,
        time_ms: Option<u64>,
        requests: &[u8],
    ) -> io::Result<Bytes> {
        let encode = |reply: &BatchReply| Bytes::from(wire::encode(reply));
        if !self.machine.descriptor.owns(&header.anchor) {
            return Ok(encode(&BatchReply::Moved(self.machine.descriptor.bounds.clone())));
        }
        let name = ReceiptName::Batch { router: header.router, slot: header.slot };
        let receipt = self.receipt(&header.anchor, name)?;
        let is_stale = match receipt.filter(|_| !Plant::BatchReceiptIgnored.is_enabled()) {
            Some(Receipt::Batch { sequence, reply }) if sequence == header.sequence => {
                return Ok(reply);
            }
            Some(Receipt::Batch { sequence, .. }) => sequence > header.sequence,
            _ => false,
        };
        let expiry = &self.machine.progress.expiry;
        if is_stale || expiry.may_have_expired(name, header.issued_ms) {
            return Ok(encode(&BatchReply::Expired(expiry.horizons().batches_ms)));
        }
        self.machine.progress.reservations.expire(header.unix_ms);
        // A router without an agreed time expires nothing. Before format 3, that also stopped the
        // sweeps of an idle range.
        let sweeps = header.retention_ms < u64::MAX || class.format < UPKEEP_FORMAT;
        if sweeps {
            self.machine.progress.expiry.set_retention(header.retention_ms);
        }
        let progress = &mut self.machine.progress;
        progress.time_ms = progress.time_ms.max(time_ms.unwrap_or(0));
        (self.time_ms, self.failures) = (time_ms.and(Some(progress.time_ms)), 0);
        self.unix_ms = header.unix_ms;
        let (stored, error_texts) = self.serve_batch(requests)?;
        let receipt = Receipt::Batch { sequence: header.sequence, reply: stored.clone() };
        self.store_receipt(&header.anchor, name, Some(header.issued_ms), &receipt)?;
        if sweeps {
            self.sweep_receipts(header.unix_ms)?;
        }
        if error_texts.is_empty() {
            return Ok(stored);
        }
        let Some(mut reply) = wire::decode::<BatchReply>(&stored) else {
            unreachable!("it has just been encoded");
        };
        if let BatchReply::Served { responses, .. } = &mut reply {
            let emptied = responses.iter_mut().filter_map(Response::error_text);
            emptied.zip(error_texts).for_each(|(empty, text)| *empty = text);
        }
        Ok(encode(&reply))
    }

    /// Returns the texts of errors apart from the reply. They differ between builds of a program,
    /// and each replica stores the reply of a batch in an old log.
    fn serve_batch(&mut self, mut requests: &[u8]) -> io::Result<(Bytes, Vec<String>)> {
        let (mut error_texts, mut bounds) = (Vec::new(), None);
        let (gauges, mut reply) =
            (Arc::clone(&self.machine.gauges), Vec::with_capacity(REPLY_CAPACITY));
        let (mut responses, mut tally) = (ServedWriter::new(&mut reply), gauges.tally());
        self.written_bytes = 0;
        while responses.bytes() < BATCH_REPLY_BYTES && (responses.count() == 0 || self.has_room()) {
            self.running.set_request(responses.count());
            let single = Single::split(requests).filter(|(it, _)| self.is_uncontended(it.key));
            let mut response = if let Some((single, rest)) = single {
                requests = rest;
                tally.count(single.key);
                let Some(error) = self.commit_single(single, &mut responses)? else { continue };
                Response::Finished(Err(error))
            } else {
                let Some(request) = wire::take::<Request>(&mut requests) else { break };
                match request.key().filter(|key| self.machine.descriptor.owns(key)) {
                    Some(key) => {
                        tally.count(key);
                        self.serve(request)?
                    }
                    None => {
                        bounds.clone_from(&self.machine.descriptor.bounds);
                        Response::Moved
                    }
                }
            };
            if matches!(response, Response::Straddles | Response::EndsAt(_)) {
                bounds.clone_from(&self.machine.descriptor.bounds);
            }
            error_texts.extend(response.error_text().map(std::mem::take));
            responses.push(&response);
        }
        responses.finish(bounds.as_ref());
        tally.finish();
        Ok((reply.into(), error_texts))
    }

    /// Returns whether the current batch can take a further request or message.
    #[inline]
    pub(super) fn has_room(&self) -> bool {
        self.written_bytes < OUTPUT_BYTES_MAX
            && self.pin_order.is_none()
            && !self.running.must_end_batch()
    }

    fn apply_split(&mut self, id: LogId, entry: &[u8], reply: &mut Vec<u8>) -> io::Result<()> {
        let (mut splits, mut result) = (self.machine.splits.clone(), Ok(()));
        splits.apply(id, entry, reply, |child, key| {
            self.detach(child, key).unwrap_or_else(|error| {
                result = Err(error);
                false
            })
        });
        let mut encoded = Vec::new();
        splits.encode(&mut encoded);
        self.machine.descriptor_mut().splits = Some(encoded.into());
        self.machine.splits = splits;
        result
    }

    /// Sets the keys from `key` on aside for `child`. Returns `false` to refuse the split.
    fn detach(&mut self, child: GroupId, key: &[u8]) -> io::Result<bool> {
        let Descriptor { bounds: Some(bounds), in_transit: None, .. } = &*self.machine.descriptor
        else {
            return Ok(false);
        };
        if key.len() > KEY_BYTES_MAX || !bounds.can_split_at(key) || self.is_paused() {
            return Ok(false);
        }
        self.cut_spans(&copy(key))?;
        let machine = &mut *self.machine;
        machine.recent.add_all_keys(machine.progress.applied);
        let own = machine.descriptor_mut().bounds.as_mut();
        let bounds = own.map(|own| own.split_off(copy(key), child));
        let part = Metadata {
            layout: machine.items.split_off(self.snapshot, key)?,
            descriptor: Descriptor {
                bounds,
                version: machine.descriptor.version,
                ..Descriptor::default()
            },
            progress: machine.progress.clone(),
        };
        machine.detached.push((child, part));
        Ok(true)
    }

    fn retire_if_empty(&mut self) -> bool {
        let total = self.machine.items.total();
        let is_empty = self.machine.descriptor.bounds == Some(Bounds::default())
            && total.items() == total.items_in(Space::Receipts);
        if is_empty {
            self.machine.recent.add_all_keys(self.machine.progress.applied);
            let descriptor = self.machine.descriptor_mut();
            descriptor.bounds = None;
            descriptor.is_retired = true;
        }
        self.machine.descriptor.is_retired
    }
}
