//! The first block of a segment file (`FORMAT.md`, section 1).

use bytemuck::{Pod, Zeroable};

use crate::error::OpenError;
use crate::op::{NUMBER_END, SegmentId};
use crate::record::BLOCK_BYTES;

/// The magic number of a segment file.
pub(crate) const SEGMENT_MAGIC: u64 = u64::from_le_bytes(*b"FLAREWAL");

/// The major version that this crate reads and writes. Any other is rejected.
pub(crate) const FORMAT_MAJOR: u16 = 1;

/// The minor version that this crate writes. Any is accepted.
pub(crate) const FORMAT_MINOR: u16 = 2;

/// The maximum segment size in bytes. The index stores offsets in 24 bits, in units of eight bytes.
pub const SEGMENT_BYTES_MAX: u64 = 128 << 20;

/// The minimum segment size, in bytes.
pub(crate) const SEGMENT_BYTES_MIN: u64 = 64 << 10;

/// Blocks at the end of a segment that only a BEACON and a CLOSE batch may use, so that neither
/// ever needs a new segment, not even on a full disk.
pub(crate) const RESERVED_BLOCKS: usize = 2;

/// The bit of [`SegmentHeader::compat`] that marks a recycled file, which may have stale batches
/// instead of zeros past its end.
pub(crate) const RECYCLED: u64 = 1;

const _: () = assert!(size_of::<SegmentHeader>() == 144);

/// Identifies a complete checkpoint, at which recovery starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anchor {
    /// The segment in which the checkpoint starts. All segments from it on are required, and of the
    /// older ones only those that the checkpoint lists.
    pub(crate) from: SegmentId,
    /// The checkpoint ID, higher than all earlier ones: the sequence number of the batch that was
    /// open when the checkpoint started.
    pub(crate) id: u64,
}

/// The fields of the first block; the rest of the block is zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Pod, Zeroable)]
#[repr(C)]
pub struct SegmentHeader {
    /// [`SEGMENT_MAGIC`].
    pub(crate) magic: u64,
    /// [`FORMAT_MAJOR`].
    pub(crate) major: u16,
    /// [`FORMAT_MINOR`].
    pub(crate) minor: u16,
    /// CRC32C of the whole block with this field zero.
    pub(crate) crc: u32,
    /// Features required to read the segment. None are defined yet.
    pub(crate) incompat: u64,
    /// Features a reader may ignore: [`RECYCLED`].
    pub(crate) compat: u64,
    /// The store that owns the WAL.
    pub(crate) store: [u8; 16],
    /// The core that owns the WAL.
    pub(crate) core: u32,
    /// [`BLOCK_BYTES`].
    pub(crate) block_bytes: u32,
    /// Length of the file, in bytes.
    pub(crate) segment_bytes: u64,
    /// The ID of this segment.
    pub(crate) segment_id: u64,
    /// Increases by one with each open that is followed by a write.
    pub(crate) epoch: u64,
    /// Random, repeated in each batch.
    pub salt: u64,
    /// The sequence number of the first batch.
    pub(crate) base_seq: u64,
    /// The previous segment; zero for the first.
    pub(crate) prev_segment_id: u64,
    /// The end offset of the previous segment. Data past it was never acknowledged.
    pub(crate) prev_end: u64,
    /// The checksum chain after the last batch of the previous segment.
    pub(crate) prev_chain: u32,
    /// Zero.
    pub(crate) reserved: u32,
    /// The creation time as Unix time in nanoseconds. Informational.
    pub(crate) created: u64,
    /// [`Anchor::from`] of the newest checkpoint that was durable before this header; zero when
    /// there was none.
    pub(crate) checkpoint_from: u64,
    /// [`Anchor::id`] of that checkpoint.
    pub(crate) checkpoint_id: u64,
}

/// The decoded first block of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Head {
    /// A valid header.
    Valid(SegmentHeader),
    /// No valid header: the block is zero, torn or corrupt.
    Absent,
}

impl SegmentHeader {
    /// Returns the newest checkpoint that was durable before this header.
    #[must_use]
    pub(crate) fn anchor(&self) -> Option<Anchor> {
        let (from, id) = (SegmentId(self.checkpoint_from), self.checkpoint_id);
        (id != 0).then_some(Anchor { from, id })
    }

    /// Encodes the header into `block`, including its checksum.
    pub(crate) fn encode(mut self, block: &mut [u8; BLOCK_BYTES]) {
        self.crc = 0;
        block.fill(0);
        block[..size_of::<Self>()].copy_from_slice(bytemuck::bytes_of(&self));
        let crc = crc32c::crc32c(block);
        block[12..16].copy_from_slice(&crc.to_le_bytes());
    }

    /// Decodes the first block of the file `name`.
    ///
    /// # Errors
    /// [`OpenError::Version`] or [`OpenError::Features`] for an unsupported format, and
    /// [`OpenError::DamagedHeader`] for fields that contradict each other or the file name.
    pub fn decode(name: SegmentId, block: &[u8]) -> Result<Head, OpenError> {
        let Some(head) = block.get(..size_of::<Self>()) else {
            return Ok(Head::Absent);
        };
        let header: Self = bytemuck::pod_read_unaligned(head);
        if header.magic != SEGMENT_MAGIC || block.len() != BLOCK_BYTES {
            return Ok(Head::Absent);
        }
        // Check the version first, because another major version may store the checksum elsewhere.
        if header.major > FORMAT_MAJOR {
            return Err(OpenError::Version { segment: name, major: header.major });
        }
        let zero = [0; 4];
        let crc = crc32c::crc32c_append(crc32c::crc32c(&block[..12]), &zero);
        if header.crc != crc32c::crc32c_append(crc, &block[16..]) {
            return Ok(Head::Absent);
        }
        if header.incompat != 0 {
            return Err(OpenError::Features { segment: name, bits: header.incompat });
        }
        let is_valid = header.segment_id == name.0
            && header.block_bytes as usize == BLOCK_BYTES
            && header.prev_segment_id < header.segment_id
            && (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&header.segment_bytes)
            && header.segment_bytes.is_multiple_of(BLOCK_BYTES as u64)
            && header.major == FORMAT_MAJOR
            && (1..NUMBER_END).contains(&header.base_seq)
            && header.epoch < NUMBER_END
            && header.checkpoint_from < header.segment_id
            && (header.checkpoint_from == 0) == (header.checkpoint_id == 0);
        if is_valid {
            Ok(Head::Valid(header))
        } else {
            Err(OpenError::DamagedHeader { segment: name })
        }
    }
}
