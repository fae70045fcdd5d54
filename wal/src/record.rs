//! The layout and checksums of batches and records (`FORMAT.md`, sections 2-4).

use bytemuck::{Pod, Zeroable};
use flaredb_checksum::{self as checksum, Checksum};
use raft_core::{Entry, EntryKind, GroupId, HardState, Index, LogId, NodeId, Term};

/// The block size in bytes. The offset and length of every write are multiples of it.
pub const BLOCK_BYTES: usize = 4096;

/// The magic number of a batch.
pub(crate) const BATCH_MAGIC: u32 = u32::from_le_bytes(*b"FWB1");

/// Length of a [`BatchHeader`], in bytes.
pub const BATCH_HEADER_BYTES: usize = size_of::<BatchHeader>();

/// Length of a [`RecordHeader`], in bytes.
pub const RECORD_HEADER_BYTES: usize = size_of::<RecordHeader>();

const _: () = assert!(cfg!(target_endian = "little"), "the format is little-endian");
const _: () = assert!(BATCH_HEADER_BYTES == 64);
const _: () = assert!(RECORD_HEADER_BYTES == 40);
const _: () = assert!(size_of::<GroupState>() == 96);
const _: () = assert!(size_of::<LiveSegment>() == 32);
const _: () = assert!(size_of::<CheckpointEnd>() == 16);

/// The kinds of batch: values of [`BatchHeader::flags`].
pub mod flags {
    /// A batch of records.
    pub const NORMAL: u16 = 0;
    /// Reserved.
    pub const RELOC: u16 = 1;
    /// Reserved.
    pub const CKPT: u16 = 2;
    /// No records; its `durable_seq` proves that everything before it was durable.
    pub const BEACON: u16 = 4;
    /// No records; the last batch of a clean shutdown.
    pub const CLOSE: u16 = 8;
}

/// The header of a batch, stored at a multiple of [`BLOCK_BYTES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Pod, Zeroable)]
#[repr(C)]
pub struct BatchHeader {
    /// [`BATCH_MAGIC`].
    pub(crate) magic: u32,
    /// CRC32C of bytes 8..64 of this header.
    pub(crate) header_crc: u32,
    /// The salt of the segment.
    pub salt: u64,
    /// The sequence number: one more than the previous batch.
    pub batch_seq: u64,
    /// The highest batch known to be durable when this one was built.
    pub durable_seq: u64,
    /// Length with padding, a multiple of [`BLOCK_BYTES`].
    pub total_len: u32,
    /// Length of the records, without this header and the padding.
    pub data_len: u32,
    /// Number of records.
    pub n_records: u32,
    /// One of [`flags`].
    pub flags: u16,
    /// Zero: not compressed.
    pub(crate) codec: u8,
    /// Zero.
    pub(crate) zero: u8,
    /// CRC32C over all record headers, which hold the checksums of the data.
    pub(crate) body_crc: u32,
    /// The checksum chain after the previous batch.
    pub(crate) prev_chain: u32,
    /// The epoch of the segment.
    pub epoch: u64,
}

impl BatchHeader {
    /// Fills in the checksum.
    #[must_use]
    pub(crate) fn sealed(mut self) -> Self {
        self.header_crc = self.crc();
        self
    }

    /// Returns whether the magic number and the checksum are valid.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.magic == BATCH_MAGIC && self.header_crc == self.crc()
    }

    /// Returns the checksum chain after this batch.
    #[must_use]
    pub(crate) fn chain(&self) -> u32 {
        checksum::crc32c_append(self.prev_chain, bytemuck::bytes_of(self))
    }

    /// Reads the header at the start of `bytes`. Returns `None` if they are too short.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        bytes.get(..BATCH_HEADER_BYTES).map(bytemuck::pod_read_unaligned)
    }

    fn crc(&self) -> u32 {
        checksum::crc32c(&bytemuck::bytes_of(self)[8..])
    }
}

/// The kind of a record. Other values are reserved, and a reader rejects them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum RecordKind {
    /// One entry of a group's log.
    Entry = 1,
    /// A group's hard state and index range: a [`GroupState`].
    GroupState = 2,
    /// Removes a group's entries up to and including this index; see [`PURGE_RESTART`].
    Purge = 3,
    /// Deletes a group's log and state.
    Delete = 5,
    /// A copy of a live entry, written by compaction.
    RelocEntry = 6,
    /// Part of a checkpoint's list of live segments: an array of [`LiveSegment`].
    CheckpointSegments = 7,
    /// A group in a checkpoint: its [`GroupState`].
    CheckpointGroup = 8,
    /// The end of a checkpoint: a [`CheckpointEnd`].
    CheckpointEnd = 9,
}

/// The flag of a [`RecordKind::Purge`] that removes the whole log instead of a prefix, because the
/// log does not match the snapshot at this index and term.
pub(crate) const PURGE_RESTART: u8 = 1;

impl RecordKind {
    /// Decodes a stored kind. Returns `None` if this version does not know it.
    #[must_use]
    pub(crate) const fn from_u8(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Entry),
            2 => Some(Self::GroupState),
            3 => Some(Self::Purge),
            5 => Some(Self::Delete),
            6 => Some(Self::RelocEntry),
            7 => Some(Self::CheckpointSegments),
            8 => Some(Self::CheckpointGroup),
            9 => Some(Self::CheckpointEnd),
            _ => None,
        }
    }
}

/// The header of a record. The data follows, zero-padded to a multiple of eight bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Pod, Zeroable)]
#[repr(C)]
pub struct RecordHeader {
    /// The group ID; in CKPT_SEGMENTS and CKPT_END, the checkpoint ID.
    pub group: u64,
    /// The index of the entry, or the last purged index. In CKPT_SEGMENTS and CKPT_END, the segment
    /// in which the checkpoint starts. In CKPT_GROUP, the last batch that its state reflects.
    /// Otherwise zero.
    pub index: u64,
    /// The term of the entry, or of the snapshot in a restart. In CKPT_SEGMENTS and CKPT_END, the
    /// last batch that the record reflects. In CKPT_GROUP, the checkpoint ID. Otherwise zero.
    pub term: u64,
    /// Length of the data, without padding.
    pub data_len: u32,
    /// The kind of record; see `FORMAT.md` and [`kind_name`](crate::inspect::kind_name).
    pub kind: u8,
    /// The [`EntryKind`] of an entry or its copy; zero or [`PURGE_RESTART`] for a purge; otherwise
    /// zero.
    pub(crate) flags: u8,
    /// Zero.
    pub(crate) zero: u16,
    /// CRC32C of bytes 0..32 of this header.
    pub(crate) hdr_crc: u32,
    /// CRC32C of the data, continued from `hdr_crc`, which binds the data to this header.
    pub(crate) data_crc: u32,
}

impl RecordHeader {
    /// Creates a header whose checksums are still zero.
    #[inline]
    pub(crate) const fn unsealed(
        group: GroupId,
        id: LogId,
        kind: RecordKind,
        flags: u8,
        data_len: usize,
    ) -> Self {
        Self {
            group: group.0,
            index: id.index.0,
            term: id.term.0,
            // Callers limit an append to one segment, which is far below 4 GiB.
            data_len: data_len as u32,
            kind: kind as u8,
            flags,
            zero: 0,
            hdr_crc: 0,
            data_crc: 0,
        }
    }

    /// Fills in the checksums.
    #[inline(always)]
    pub(crate) fn sealed(mut self, data: &[u8], checksum: Checksum) -> Self {
        self.hdr_crc = checksum.extend(0, &bytemuck::bytes_of(&self)[..32]);
        self.data_crc = checksum.extend(self.hdr_crc, data);
        self
    }

    /// Returns whether the header checksum is valid.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.hdr_crc == self.crc()
    }

    /// Returns whether `data` matches this header's length and data checksum.
    #[must_use]
    pub fn holds(&self, data: &[u8]) -> bool {
        data.len() == self.data_len as usize
            && self.data_crc == checksum::crc32c_append(self.hdr_crc, data)
    }

    /// Returns the term and index.
    #[must_use]
    pub const fn id(&self) -> LogId {
        LogId::new(Term(self.term), Index(self.index))
    }

    /// Returns whether this is an entry or a compaction copy of one.
    #[must_use]
    pub const fn is_entry(&self) -> bool {
        self.kind == RecordKind::Entry as u8 || self.kind == RecordKind::RelocEntry as u8
    }

    /// Returns the group, unless this kind of record has a checkpoint ID in its place.
    pub(crate) fn group_id(&self) -> Option<GroupId> {
        match RecordKind::from_u8(self.kind) {
            Some(RecordKind::CheckpointSegments | RecordKind::CheckpointEnd) => None,
            _ => Some(GroupId(self.group)),
        }
    }

    /// Returns the entry kind, or `None` if this version does not know it.
    #[must_use]
    pub const fn entry_kind(&self) -> Option<EntryKind> {
        EntryKind::from_u8(self.flags)
    }

    /// Reads the header at the start of `bytes`. Returns `None` if they are too short.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        bytes.get(..RECORD_HEADER_BYTES).map(bytemuck::pod_read_unaligned)
    }

    fn crc(&self) -> u32 {
        checksum::crc32c(&bytemuck::bytes_of(self)[..32])
    }
}

/// The data of a [`RecordKind::GroupState`] record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Pod, Zeroable)]
#[repr(C)]
pub(crate) struct GroupState {
    /// The latest term seen.
    pub(crate) term: u64,
    /// The node voted for in that term; zero for none.
    pub(crate) vote: u64,
    /// The highest index known to be committed.
    pub(crate) commit: u64,
    /// The first index of the log after the append that this record ends.
    pub(crate) first_index: u64,
    /// The last index of the log after the append that this record ends.
    pub(crate) last_index: u64,
    /// In a checkpoint, the term of the entry before `first_index` if known. Otherwise zero.
    pub(crate) purged_term: u64,
    /// Reserved: the index of the newest snapshot.
    pub(crate) snapshot_index: u64,
    /// Reserved: the term of the newest snapshot.
    pub(crate) snapshot_term: u64,
    /// Zero.
    pub(crate) reserved: [u64; 4],
}

impl GroupState {
    /// Creates the state of a replica whose log is `first..=last`.
    #[must_use]
    pub(crate) fn new(hard: HardState, first: Index, last: Index) -> Self {
        Self {
            term: hard.term.0,
            vote: hard.vote.map_or(0, |node| node.0),
            commit: hard.commit.0,
            first_index: first.0,
            last_index: last.0,
            ..Self::default()
        }
    }

    /// Returns the term, vote and commit index.
    #[must_use]
    pub(crate) fn hard_state(&self) -> HardState {
        HardState {
            term: Term(self.term),
            vote: (self.vote != 0).then_some(NodeId(self.vote)),
            commit: Index(self.commit),
        }
    }

    /// Decodes the data of a record. Returns `None` if its length is wrong.
    #[must_use]
    pub(crate) fn read(data: &[u8]) -> Option<Self> {
        (data.len() == size_of::<Self>()).then(|| bytemuck::pod_read_unaligned(data))
    }
}

/// A segment that a checkpoint needs, and where it ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Pod, Zeroable)]
#[repr(C)]
pub(crate) struct LiveSegment {
    /// The segment ID.
    pub(crate) segment_id: u64,
    /// Its end offset, in bytes.
    pub(crate) end: u64,
    /// The sequence number of its last batch.
    pub(crate) last_seq: u64,
    /// The checksum chain after its last batch.
    pub(crate) chain: u32,
    /// Zero.
    pub(crate) zero: u32,
}

/// The counts with which a reader checks that a checkpoint is complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Pod, Zeroable)]
#[repr(C)]
pub(crate) struct CheckpointEnd {
    /// The number of listed segments.
    pub(crate) segments: u64,
    /// The number of group records.
    pub(crate) groups: u64,
}

/// Returns the size in bytes of a record with `data_len` bytes of data.
#[must_use]
pub const fn record_bytes(data_len: usize) -> usize {
    RECORD_HEADER_BYTES + ((data_len + 7) & !7)
}

/// Returns the size in bytes of an append: its entries and optional group state.
#[must_use]
pub(crate) fn unit_bytes(has_state: bool, entries: &[Entry]) -> usize {
    let state = if has_state { record_bytes(size_of::<GroupState>()) } else { 0 };
    entries.iter().map(|entry| record_bytes(entry.data.len())).sum::<usize>() + state
}

/// Rounds `bytes` up to whole blocks.
#[must_use]
pub const fn whole_blocks(bytes: usize) -> usize {
    bytes.next_multiple_of(BLOCK_BYTES)
}
