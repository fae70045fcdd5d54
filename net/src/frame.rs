//! Frames: the checksummed unit of data on a peer connection.
//!
//! A frame is a fixed header and a body of records. The header's own checksum makes its length
//! trustworthy before the body has arrived; it also covers the checksum of the body.

use bytemuck::{Pod, Zeroable};
use bytes::{Buf, Bytes, BytesMut};

use crate::error::FrameError;

/// The first four bytes of every frame, `FLRD`.
pub(crate) const FRAME_MAGIC: [u8; 4] = *b"FLRD";
/// The version of the frame format.
pub(crate) const FRAME_VERSION: u16 = 1;
/// The size of a frame header, in bytes.
pub(crate) const FRAME_HEADER_BYTES: usize = 24;
/// The largest frame, header and body together, in bytes.
pub(crate) const FRAME_BYTES_MAX: usize = 8 << 20;

const _: () = assert!(size_of::<RawHeader>() == FRAME_HEADER_BYTES);
const _: () = assert!(FRAME_HEADER_BYTES.is_multiple_of(8));
const _: () = assert!(FRAME_BYTES_MAX <= u32::MAX as usize);

/// The type of a frame's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub(crate) enum FrameKind {
    /// Records of [`crate::codec`], one per message.
    Messages = 1,
    /// A snapshot chunk, its reply or a control message; see [`crate::Bulk`].
    Bulk = 2,
    /// A coalesced heartbeat or its reply; see [`crate::seal_node_message`].
    Node = 3,
}

impl FrameKind {
    const fn from_u8(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Messages),
            2 => Some(Self::Bulk),
            3 => Some(Self::Node),
            _ => None,
        }
    }
}

/// The wire layout of the header. Every field is little-endian and naturally aligned.
#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct RawHeader {
    magic: [u8; 4],
    version: u16,
    kind: u8,
    flags: u8,
    body_bytes: u32,
    records: u32,
    header_crc: u32,
    body_crc: u32,
}

impl RawHeader {
    /// The checksum of the header with its own field zero.
    fn checksum(mut self) -> u32 {
        self.header_crc = 0;
        flaredb_checksum::with_fastest(
            FRAME_HEADER_BYTES,
            #[inline(always)]
            |checksum| checksum.extend(0, bytemuck::bytes_of(&self)),
        )
    }
}

/// A validated frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    /// The type of the body.
    pub(crate) kind: FrameKind,
    /// The size of the body, in bytes; with the header at most [`FRAME_BYTES_MAX`].
    pub(crate) body_bytes: u32,
    /// How many records the body holds.
    pub(crate) records: u32,
    /// The CRC-32C of the body.
    pub(crate) body_crc: u32,
}

impl FrameHeader {
    /// The size of the whole frame, in bytes.
    #[must_use]
    pub(crate) const fn frame_bytes(&self) -> usize {
        FRAME_HEADER_BYTES + self.body_bytes as usize
    }

    /// Reads the header at the front of `bytes`; `None` if more bytes are needed.
    ///
    /// # Errors
    /// Any [`FrameError`] except those about the body and its records. A bad magic number is
    /// reported as soon as one byte differs.
    #[inline(always)]
    pub(crate) fn read(bytes: &[u8]) -> Result<Option<Self>, FrameError> {
        if bytes.first_chunk() != Some(&FRAME_MAGIC) && !FRAME_MAGIC.starts_with(bytes) {
            return Err(FrameError::BadMagic);
        }
        let Some(front) = bytes.get(..FRAME_HEADER_BYTES) else {
            return Ok(None);
        };
        let raw: RawHeader = bytemuck::pod_read_unaligned(front);
        let version = u16::from_le(raw.version);
        if version != FRAME_VERSION {
            return Err(FrameError::BadVersion { theirs: version, ours: FRAME_VERSION });
        }
        if u32::from_le(raw.header_crc) != raw.checksum() {
            return Err(FrameError::HeaderChecksum);
        }
        let (kind, flags) = (raw.kind, raw.flags);
        let Some(kind) = FrameKind::from_u8(kind).filter(|_| flags == 0) else {
            return Err(FrameError::UnknownKind { kind, flags });
        };
        let header = Self {
            kind,
            body_bytes: u32::from_le(raw.body_bytes),
            records: u32::from_le(raw.records),
            body_crc: u32::from_le(raw.body_crc),
        };
        if u64::from(header.body_bytes) > (FRAME_BYTES_MAX - FRAME_HEADER_BYTES) as u64 {
            let bytes = u64::from(header.body_bytes) + FRAME_HEADER_BYTES as u64;
            return Err(FrameError::TooLarge { bytes });
        }
        Ok(Some(header))
    }
}

/// Writes the header of a frame in place. `frame` is space for the header, followed by the body.
///
/// # Panics
/// If `frame` is shorter than a header or longer than [`FRAME_BYTES_MAX`].
pub(crate) fn seal(frame: &mut [u8], kind: FrameKind, records: u32) {
    assert!(frame.len() <= FRAME_BYTES_MAX, "frame exceeds the size limit");
    let (front, body) = frame.split_at_mut(FRAME_HEADER_BYTES);
    let mut raw = RawHeader {
        magic: FRAME_MAGIC,
        version: FRAME_VERSION.to_le(),
        kind: kind as u8,
        flags: 0,
        body_bytes: (body.len() as u32).to_le(),
        records: records.to_le(),
        header_crc: 0,
        body_crc: flaredb_checksum::crc32c(body).to_le(),
    };
    raw.header_crc = raw.checksum().to_le();
    front.copy_from_slice(bytemuck::bytes_of(&raw));
}

/// Returns the size of the first of some frames that this process has sealed.
pub(crate) fn sealed_bytes(frames: &[u8]) -> usize {
    let raw: RawHeader = bytemuck::pod_read_unaligned(&frames[..FRAME_HEADER_BYTES]);
    FRAME_HEADER_BYTES + u32::from_le(raw.body_bytes) as usize
}

/// Removes the first frame from `input`, if it is complete. Returns its header and its verified
/// body, which shares the memory of `input`.
///
/// # Errors
/// Any [`FrameError`] except those about records. Discard the rest of `input`.
pub(crate) fn take(input: &mut BytesMut) -> Result<Option<(FrameHeader, Bytes)>, FrameError> {
    let Some((header, _)) = peek(input)? else {
        return Ok(None);
    };
    Ok(Some((header, into_body(input.split_to(header.frame_bytes())))))
}

/// Like [`take`], but leaves the frame in `input`.
#[inline(always)]
pub(crate) fn peek(input: &[u8]) -> Result<Option<(FrameHeader, &[u8])>, FrameError> {
    let Some(header) = FrameHeader::read(input)? else {
        return Ok(None);
    };
    let Some(body) = input.get(FRAME_HEADER_BYTES..header.frame_bytes()) else {
        return Ok(None);
    };
    if flaredb_checksum::crc32c(body) != header.body_crc {
        return Err(FrameError::BodyChecksum);
    }
    Ok(Some((header, body)))
}

/// Removes the header of one complete frame.
#[inline]
pub(crate) fn into_body(frame: BytesMut) -> Bytes {
    let mut body = frame.freeze();
    body.advance(FRAME_HEADER_BYTES);
    body
}

#[cfg(test)]
mod tests;
