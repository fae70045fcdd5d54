//! Simulated snapshot storage and transfer. Durable snapshots survive a crash, and snapshot work
//! takes virtual time. The real shard decides when to take, send, restore and install a snapshot.
//! Only the files that an operator uploads or downloads have the real format.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};
use std::rc::Rc;

use bytes::Bytes;
use engine::internal::bare::{Arrived, SnapshotEvent, SnapshotJob};
use engine::{GroupId, Index, SNAPSHOT_PART_BYTES};
use net::{Bulk, Piece};
use raft_core::{LogId, NodeId, SnapshotMeta, Term};
use wal::snapshot::{FileError, FileReader, FileWriter};

use crate::Nanos;
use crate::on_disk::DurableState;
use crate::plant::Plant;
use crate::rng::Rng;
use crate::splits::Tables;

/// The maximum number of snapshot bytes in one frame.
pub(crate) const PART_BYTES: usize = 50_000;
/// The sender of the file of a restore.
pub(crate) const UPLOADER: NodeId = NodeId(0);

/// A stored snapshot, in the chunks that the state machine produced.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) meta: SnapshotMeta,
    pub(crate) chunks: Vec<Vec<u8>>,
    /// The checksum of the chunks as they were written.
    checksum: u64,
    /// The chunk index, offset and original value of a corrupted byte.
    corruption: Option<(usize, usize, u8)>,
}

impl Snapshot {
    pub(crate) fn new(meta: SnapshotMeta, chunks: Vec<Vec<u8>>) -> Self {
        Self { meta, checksum: crate::hash(&chunks.concat()), chunks, corruption: None }
    }

    /// Reads a file in the real format.
    pub(crate) fn decode(file: impl Read) -> Result<Self, FileError> {
        let (mut reader, mut chunks, mut chunk) = (FileReader::new(file)?, Vec::new(), Vec::new());
        while reader.next(&mut chunk)? {
            chunks.push(std::mem::take(&mut chunk));
        }
        Ok(Self::new(reader.meta().clone(), chunks))
    }

    /// Returns its file in the real format.
    fn encode(&self, group: GroupId) -> io::Result<Vec<u8>> {
        let mut writer = FileWriter::new(Vec::new(), group, &self.meta)?;
        self.chunks.iter().try_for_each(|chunk| writer.piece(chunk))?;
        writer.finish()
    }

    /// Flips one bit, unless the snapshot is already corrupt. Returns whether it did.
    fn flip_bit(&mut self, rng: &mut Rng) -> bool {
        let piece = rng.index(self.chunks.len());
        let (at, bit) = (rng.next() as usize, rng.below(8));
        let bytes = self.chunks.get_mut(piece).filter(|bytes| !bytes.is_empty());
        let Some(bytes) = bytes.filter(|_| self.corruption.is_none()) else { return false };
        let at = at % bytes.len();
        self.corruption = Some((piece, at, bytes[at]));
        bytes[at] ^= 1 << bit;
        true
    }

    /// Whether its checksum matches.
    fn is_valid(&self) -> bool {
        self.corruption.is_none() || crate::hash(&self.chunks.concat()) == self.checksum
    }
}

/// The durable snapshots of a shard, the newest of each group last.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotStore {
    kept: BTreeMap<GroupId, Vec<Snapshot>>,
    /// The directories of on-disk state machines.
    pub(crate) states: BTreeMap<GroupId, DurableState>,
    /// On shard 0, the database that the node's groups share in the split workload.
    pub(crate) database: Tables,
    /// For a planted bug: recovery does not fall back to an older snapshot.
    pub(crate) newest_only: bool,
}

/// The snapshot that the storage of each replica reports to Raft.
pub(crate) type Newest = Rc<RefCell<BTreeMap<GroupId, SnapshotMeta>>>;

impl SnapshotStore {
    /// Returns the newest readable snapshot of a group.
    pub(crate) fn newest(&self, group: GroupId) -> Option<&Snapshot> {
        let tried = if self.newest_only { 1 } else { usize::MAX };
        self.kept.get(&group)?.iter().rev().take(tried).find(|kept| kept.is_valid())
    }

    /// Returns the last entry of the newest readable snapshot.
    pub(crate) fn last(&self, group: GroupId) -> LogId {
        self.newest(group).map(|kept| kept.meta.last).unwrap_or_default()
    }

    /// Returns the last entry of the newest snapshot, even if that is corrupt.
    pub(crate) fn last_of_all(&self, group: GroupId) -> LogId {
        let newest = self.kept.get(&group).and_then(|all| all.last());
        newest.map(|kept| kept.meta.last).unwrap_or_default()
    }

    /// Returns the snapshot that ends at `index`, if it is readable.
    pub(crate) fn find(&self, group: GroupId, index: Index) -> Option<&Snapshot> {
        let wanted = |kept: &&Snapshot| kept.meta.last.index == index && kept.is_valid();
        self.kept.get(&group)?.iter().find(wanted)
    }

    /// Corrupts the newest snapshot of every group. Returns whether any changed, and whether a
    /// group now cannot start because no readable snapshot reaches the start of its log.
    pub(crate) fn corrupt(
        &mut self,
        rng: &mut Rng,
        log_begins: impl Fn(GroupId) -> Index,
    ) -> (bool, bool) {
        let newest = self.kept.values_mut().filter_map(|all| all.last_mut());
        let corrupted = newest.fold(false, |any, kept| kept.flip_bit(rng) | any);
        let starts = |(group, all): (&GroupId, &Vec<Snapshot>)| {
            let valid = all.iter().filter(|kept| kept.is_valid());
            let reaches = valid.map(|kept| kept.meta.last.index).max().unwrap_or_default();
            reaches.next() >= log_begins(*group)
        };
        (corrupted, corrupted && !self.kept.iter().all(starts))
    }

    /// Undoes all corruption.
    pub(crate) fn restore(&mut self) {
        for kept in self.kept.values_mut().flatten() {
            if let Some((piece, at, good)) = kept.corruption.take() {
                kept.chunks[piece][at] = good;
            }
        }
    }

    /// Keeps the snapshots of these groups only.
    pub(crate) fn retain(&mut self, keeps: impl Fn(&GroupId) -> bool) {
        self.kept.retain(|group, _| keeps(group));
        self.states.retain(|group, _| keeps(group));
    }

    /// Returns the readable snapshots of a group, newest last.
    pub(crate) fn readable(&self, group: GroupId) -> Vec<SnapshotMeta> {
        let all = self.kept.get(&group).into_iter().flatten();
        all.filter(|kept| kept.is_valid()).map(|kept| kept.meta.clone()).collect()
    }

    /// Lists the group and last entry of every snapshot.
    pub(crate) fn list(&self) -> impl Iterator<Item = (GroupId, LogId)> {
        self.kept.iter().flat_map(|(group, all)| all.iter().map(|kept| (*group, kept.meta.last)))
    }

    /// Adds the snapshots that `other` has of these groups.
    pub(crate) fn link(&mut self, other: &Self, is_wanted: impl Fn(GroupId) -> bool) {
        let wanted = other.kept.iter().filter(|(group, _)| is_wanted(**group));
        self.kept.extend(wanted.map(|(group, all)| (*group, all.clone())));
        self.states.extend(other.states.clone().into_iter().filter(|(group, _)| is_wanted(*group)));
    }

    fn reject(&mut self, group: GroupId, index: Index) {
        if let Some(all) = self.kept.get_mut(&group) {
            all.retain(|kept| kept.meta.last.index != index);
        }
    }

    fn forget(&mut self, group: GroupId) {
        self.kept.remove(&group);
    }

    fn keep(&mut self, group: GroupId, kept: Snapshot) {
        let all = self.kept.entry(group).or_default();
        all.retain(|old| old.meta.last.index != kept.meta.last.index);
        all.push(kept);
        all.sort_by_key(|kept| kept.meta.last.index);
        // Two are kept, as on a real disk. The shard deletes those of on-disk state machines.
        if !self.states.contains_key(&group) {
            all.drain(..all.len().saturating_sub(2));
        }
    }
}

/// The state of a shard's snapshot thread, which is lost in a crash.
#[derive(Debug, Default)]
pub(crate) struct SnapshotWorker {
    pub(crate) queued: VecDeque<SnapshotJob>,
    /// When the last queued job completes.
    pub(crate) free_at: Nanos,
    taking: Option<(GroupId, SnapshotMeta, Vec<Vec<u8>>)>,
    receiving: BTreeMap<(GroupId, NodeId, LogId), Vec<u8>>,
    loading: usize,
    /// Whether it replies to the chunks that it receives, as a sender with a window needs.
    acknowledges: bool,
}

impl SnapshotWorker {
    pub(crate) fn acknowledge_chunks(&mut self) {
        self.acknowledges = true;
    }

    /// Runs a job, and returns the events for the shard. Jobs must run in submission order.
    pub(crate) fn work(
        &mut self,
        job: SnapshotJob,
        store: &mut SnapshotStore,
        plant: Option<Plant>,
    ) -> Vec<SnapshotEvent> {
        match job {
            SnapshotJob::Begin { group, meta } => {
                self.taking = Some((group, meta, Vec::new()));
                Vec::new()
            }
            SnapshotJob::Piece(piece) => {
                if let Some((_, _, chunks)) = &mut self.taking {
                    chunks.push(piece);
                }
                vec![SnapshotEvent::Wrote]
            }
            SnapshotJob::End => match self.taking.take() {
                Some((group, meta, chunks)) => {
                    if plant != Some(Plant::SnapshotNotKept) {
                        store.keep(group, Snapshot::new(meta.clone(), chunks));
                    }
                    vec![SnapshotEvent::Taken { group, meta }]
                }
                None => Vec::new(),
            },
            SnapshotJob::Abort => {
                self.taking = None;
                Vec::new()
            }
            SnapshotJob::Load { group, index, first, .. } => {
                self.loading = if first { 0 } else { self.loading + 1 };
                let kept = store.find(group, index);
                let piece = kept.map(|kept| kept.chunks.get(self.loading).cloned());
                vec![match piece {
                    Some(piece) => SnapshotEvent::Loaded { group, index, piece },
                    None => SnapshotEvent::NotLoaded { group, index },
                }]
            }
            SnapshotJob::Keep { from, piece } => self.keep(from, piece, store),
            SnapshotJob::Reject { group, index } => {
                store.reject(group, index);
                Vec::new()
            }
            // The store has already deleted older snapshots.
            SnapshotJob::Installed { .. } => Vec::new(),
            // Only operators read. For a peer, `frames_of` encodes a whole snapshot at once.
            SnapshotJob::Read { to, group, index, offset } => {
                let file = store.find(group, index).and_then(|kept| kept.encode(group).ok());
                let file_bytes = file.as_ref().map_or(0, |file| file.len() as u64);
                let part = |file: Vec<u8>| {
                    file.into_iter().skip(offset as usize).take(SNAPSHOT_PART_BYTES).collect()
                };
                let data = file.map(part);
                vec![SnapshotEvent::ToSend { to, group, index, file_bytes, offset, data }]
            }
            SnapshotJob::Forget { group } => {
                store.forget(group);
                Vec::new()
            }
        }
    }

    fn keep(
        &mut self,
        from: NodeId,
        piece: Piece,
        store: &mut SnapshotStore,
    ) -> Vec<SnapshotEvent> {
        let Piece { group, term, snapshot: meta, file_bytes, offset, data } = piece;
        let key = (group, from, meta.last);
        // An upload gets a reply also if a restart has lost its first part.
        if offset == 0 || from == UPLOADER && !self.receiving.contains_key(&key) {
            self.receiving.insert(key, Vec::new());
        }
        let Some(file) = self.receiving.get_mut(&key) else { return Vec::new() };
        // Ignore the rest of a file after a lost chunk.
        let is_next = file.len() as u64 == offset;
        if is_next {
            file.extend_from_slice(&data);
        }
        let mut events = Vec::new();
        if self.acknowledges || from == UPLOADER {
            let next = Some(file.len() as u64);
            events.push(SnapshotEvent::Kept { from, group, last: meta.last, next });
        }
        if !is_next || (file.len() as u64) < file_bytes {
            return events;
        }
        let file = self.receiving.remove(&key).unwrap_or_default();
        let chunks = if from == UPLOADER {
            let Ok(uploaded) = Snapshot::decode(&file[..]) else {
                return vec![SnapshotEvent::Kept { from, group, last: meta.last, next: None }];
            };
            uploaded.chunks
        } else {
            unpack(&file)
        };
        store.keep(group, Snapshot::new(meta.clone(), chunks));
        events.push(SnapshotEvent::Arrived(Arrived { from, term, group, meta, file_bytes }));
        events
    }
}

/// Encodes a snapshot as a file of length-prefixed chunks, and splits that into frames.
pub(crate) fn frames_of(
    group: GroupId,
    term: Term,
    kept: &Snapshot,
    part_bytes: usize,
) -> Vec<Bulk> {
    let mut file = Vec::new();
    for piece in &kept.chunks {
        file.extend_from_slice(&(piece.len() as u32).to_le_bytes());
        file.extend_from_slice(piece);
    }
    let file_bytes = file.len() as u64;
    let parts = file.chunks(part_bytes).zip((0..).step_by(part_bytes));
    let piece = |(data, offset): (&[u8], u64)| {
        let (snapshot, data) = (kept.meta.clone(), Bytes::copy_from_slice(data));
        Bulk::Piece(Piece { group, term, snapshot, file_bytes, offset, data })
    };
    parts.map(piece).collect()
}

/// Splits a received file into the state machine's chunks.
fn unpack(mut file: &[u8]) -> Vec<Vec<u8>> {
    let mut chunks = Vec::new();
    while let Some((length, rest)) = file.split_first_chunk::<4>() {
        let length = u32::from_le_bytes(*length) as usize;
        let Some((piece, rest)) = rest.split_at_checked(length) else { break };
        chunks.push(piece.to_vec());
        file = rest;
    }
    chunks
}
