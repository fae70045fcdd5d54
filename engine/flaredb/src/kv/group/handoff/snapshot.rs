//! The snapshot of a whole group.
//!
//! A group that has applied no handoff command writes only the chunks of its one partition. Any
//! other group first writes its handoff state, then the chunks of each partition in order. Versions
//! without handoffs reject the first chunk.
//!
//! | tag | chunk | contents |
//! |---|---|---|
//! | 8 | handoff state | a part of the state; more follows |
//! | 9 | end of the handoff state | its last part |
//! | 10 | register | the autopilot's record, if it was ever written; precedes all other chunks |
//! | 13 | job bound | the bound of a running bounded job; precedes the handoff state |
//! | 14 | combined handoffs | further hidden partitions and the sweep; precedes the handoff state |
//! | 15 | users | the user table, if it was ever written; follows the register |
//! | 17 | staged | the next bytes of an entry whose last part is not applied; follows the users |
//!
//! The state is `Handoffs` and the list of partition descriptors, in the postcard format, followed
//! by the mailbox, and by the transaction state once the group has had a transaction across slots.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, Bytes};
use engine::RestoreError;
use serde::{Deserialize, Serialize};

use super::Handoffs;
use super::target::Hidden;
use crate::kv::format::codec::{put_value, take_value};
use crate::kv::format::hash;
use crate::kv::group::Kv;
use crate::kv::partition::snapshot::RestoreState;
use crate::kv::partition::{Descriptor, Partition};

const STATE: u8 = 8;
const STATE_END: u8 = 9;
const REGISTER: u8 = 10;
const JOB_BOUND: u8 = 13;
const COMBINED: u8 = 14;
const USERS: u8 = 15;
const STAGED: u8 = 17;

const MALFORMED: RestoreError = RestoreError("malformed handoff state");

/// The state that only combined handoffs have.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Combined {
    /// `Incoming::others` by the ID of the source group.
    hidden: BTreeMap<u64, Vec<Hidden>>,
    has_sweep: bool,
}

/// The progress of writing or restoring a group's snapshot.
#[derive(Debug, Default)]
pub(in crate::kv) struct GroupSnapshot {
    /// The register, until it is written.
    register: Option<crate::register::Register>,
    /// The encoded user table, until it is written.
    users: Option<Vec<u8>>,
    /// The staged bytes that are not written yet.
    staged: Bytes,
    /// The job's bound, until it is written or the restored job has it.
    job_bound: Option<u64>,
    /// The same for the state of combined handoffs.
    combined: Option<Combined>,
    /// The part of the handoff state that is not written yet.
    unwritten: Bytes,
    /// The IDs of the partitions that are not written completely.
    partitions: VecDeque<u64>,
    /// The part of the handoff state that has been read.
    received: Vec<u8>,
    /// The index of the partition that is being restored.
    restoring: usize,
}

impl Kv {
    fn encode_handoff_state(&self) -> Option<Vec<u8>> {
        let handoffs = self.handoffs.as_ref()?;
        let descriptors: Vec<_> = self.partitions.iter().map(|p| &p.descriptor).collect();
        let mut state = Vec::new();
        put_value(&mut state, &(handoffs, descriptors));
        self.mailbox.encode(&mut state);
        self.encode_transactions(&mut state);
        Some(state)
    }

    pub(in crate::kv) fn handoff_digest(&self) -> u64 {
        let state = self.encode_handoff_state().map_or(0, |mut state| {
            self.combined().iter().for_each(|combined| put_value(&mut state, combined));
            hash(3, &state)
        });
        self.job_bound().map_or(state, |bound| hash(state, &bound.to_le_bytes()))
    }

    fn job_bound(&self) -> Option<u64> {
        self.outgoing()?.bound
    }

    /// Returns `None` unless the group has a combined handoff or sweep. A source needs the chunk
    /// too, so that earlier versions reject its snapshot.
    fn combined(&self) -> Option<Combined> {
        let handoffs = self.handoffs.as_ref()?;
        let incoming = handoffs.incoming.iter().filter(|(_, it)| !it.others.is_empty());
        let hidden = BTreeMap::from_iter(incoming.map(|(from, it)| (*from, it.others.clone())));
        let has_sweep = handoffs.has_combined_sweep;
        let descriptors = self.partitions.iter().map(|partition| &partition.descriptor);
        let outgoing = descriptors.filter(|it| it.tracker.is_some() || !it.retained.is_empty());
        (outgoing.count() > 1 || !hidden.is_empty() || has_sweep)
            .then_some(Combined { hidden, has_sweep })
    }

    /// Drops the removed partitions that have no garbage left, and that no snapshot needs.
    pub(in crate::kv) fn drop_removed(&mut self) {
        let is_needed = |id| self.snapshot.partitions.binary_search(&id).is_ok();
        self.removed.retain(|it| !it.garbage.is_empty() || is_needed(it.descriptor.id));
    }

    pub(in crate::kv) fn start_snapshot(&mut self) {
        self.partitions.iter_mut().for_each(Partition::start_snapshot);
        self.snapshot = GroupSnapshot {
            register: self.register.is_set().then(|| self.register.clone()),
            users: self.users.as_ref().map(|table| table.encode()),
            staged: Bytes::copy_from_slice(self.staging.pending()),
            job_bound: self.job_bound(),
            combined: self.combined(),
            unwritten: self.encode_handoff_state().unwrap_or_default().into(),
            partitions: self.partitions.iter().map(|p| p.descriptor.id).collect(),
            ..GroupSnapshot::default()
        };
    }

    /// Appends the next chunk. Returns whether more follow.
    pub(in crate::kv) fn write_chunk(&mut self, bytes: usize, chunk: &mut Vec<u8>) -> bool {
        if let Some(register) = self.snapshot.register.take() {
            chunk.push(REGISTER);
            put_value(chunk, &register);
            return true;
        }
        if let Some(table) = self.snapshot.users.take() {
            chunk.push(USERS);
            chunk.extend(table);
            return true;
        }
        if !self.snapshot.staged.is_empty() {
            let length = self.snapshot.staged.len().min(bytes.max(1));
            chunk.push(STAGED);
            chunk.extend_from_slice(&self.snapshot.staged.split_to(length));
            return true;
        }
        if let Some(bound) = self.snapshot.job_bound.take() {
            chunk.push(JOB_BOUND);
            put_value(chunk, &bound);
            return true;
        }
        if let Some(combined) = self.snapshot.combined.take() {
            chunk.push(COMBINED);
            put_value(chunk, &combined);
            return true;
        }
        let GroupSnapshot { unwritten, partitions, .. } = &mut self.snapshot;
        if !unwritten.is_empty() {
            let length = unwritten.len().min(bytes.max(1));
            chunk.push(if length < unwritten.len() { STATE } else { STATE_END });
            chunk.extend_from_slice(&unwritten[..length]);
            unwritten.advance(length);
        } else if let Some(&id) = partitions.front() {
            let mut all = self.partitions.iter_mut().chain(&mut self.removed);
            let partition = all.find(|partition| partition.descriptor.id == id);
            if !partition.is_some_and(|partition| partition.write_chunk(bytes, chunk)) {
                partitions.pop_front();
            }
        }
        let more = !(unwritten.is_empty() && partitions.is_empty());
        if !more {
            self.snapshot = GroupSnapshot::default();
        }
        more
    }

    pub(in crate::kv) fn load_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        let is_fresh =
            self.handoffs.is_none() && self.partitions[0].restoring == RestoreState::Head;
        if let ([REGISTER, register @ ..], true) = (chunk, is_fresh) {
            self.register = take_value(register).ok_or(RestoreError("malformed register"))?.0;
            return Ok(());
        }
        if let ([USERS, table @ ..], true) = (chunk, is_fresh) {
            self.users = Some(take_value(table).ok_or(RestoreError("malformed user table"))?.0);
            return Ok(());
        }
        if let ([STAGED, staged @ ..], true) = (chunk, is_fresh) {
            self.staging.restore(staged);
            return Ok(());
        }
        if let ([JOB_BOUND, bound @ ..], true) = (chunk, is_fresh) {
            let (bound, _) = take_value(bound).ok_or(RestoreError("malformed job bound"))?;
            self.snapshot.job_bound = Some(bound);
            return Ok(());
        }
        if let ([COMBINED, combined @ ..], true) = (chunk, is_fresh) {
            let (combined, _) = take_value(combined).ok_or(MALFORMED)?;
            self.snapshot.combined = Some(combined);
            return Ok(());
        }
        if let ([tag @ (STATE | STATE_END), part @ ..], true) = (chunk, is_fresh) {
            self.snapshot.received.extend_from_slice(part);
            return if *tag == STATE { Ok(()) } else { self.load_handoff_state() };
        }
        let partition = self.partitions.get_mut(self.snapshot.restoring);
        let partition = partition.filter(|_| self.snapshot.received.is_empty());
        let partition = partition.ok_or(RestoreError("unexpected chunk type or length"))?;
        // Restored records are not changes.
        let tracker = partition.descriptor.tracker.take();
        partition.load_chunk(chunk)?;
        partition.descriptor.tracker = tracker;
        if partition.restoring == RestoreState::Over {
            partition.count_unowned();
            self.snapshot.restoring += 1;
        }
        Ok(())
    }

    fn load_handoff_state(&mut self) -> Result<(), RestoreError> {
        let state = std::mem::take(&mut self.snapshot.received);
        let ((mut handoffs, descriptors), rest) =
            take_value::<(Handoffs, Vec<Descriptor>)>(&state).ok_or(MALFORMED)?;
        let combined = self.snapshot.combined.take().unwrap_or_default();
        handoffs.has_combined_sweep = combined.has_sweep;
        for (from, others) in combined.hidden {
            handoffs.incoming.get_mut(&from).ok_or(MALFORMED)?.others = others;
        }
        let exists = |id: u64| descriptors.binary_search_by_key(&id, |it| it.id).is_ok();
        let rest = self.mailbox.restore(rest)?;
        let is_valid = descriptors.iter().all(|descriptor| descriptor.range.is_valid())
            && handoffs.outgoing.iter().all(|outgoing| exists(outgoing.partition))
            && handoffs.incoming.values().all(|incoming| incoming.partitions().all(exists))
            && descriptors.is_sorted_by_key(|descriptor| descriptor.id);
        if !is_valid {
            return Err(MALFORMED);
        }
        let bound = self.snapshot.job_bound.take();
        handoffs.outgoing.iter_mut().for_each(|outgoing| outgoing.bound = bound);
        let create = |descriptor| Partition::new(descriptor, self.gauges.clone());
        self.partitions = descriptors.into_iter().map(create).collect();
        self.handoffs = Some(Box::new(handoffs));
        self.index_partitions();
        self.restore_transactions(rest)
    }
}
