//! The snapshot file format: a metadata header, the state machine's chunks ("pieces") and a trailer
//! that counts them. Checksums cover every byte and include each chunk's number, so missing,
//! duplicate and reordered chunks are detected.
//!
//! ```text
//! header   magic 8, version 4, checksum 4, group 8, term 8, index 8, length of the configuration 8
//!          then the configuration; the checksum is of both, with its own field zero
//! piece    length 4 (below the end mark), checksum 4 (of the number 8 and the data), then the data
//! end      end mark 4, checksum 4 (of the two numbers), pieces 8, bytes of data 8
//! ```
//!
//! Integers are little-endian, and checksums are CRC-32C.

use std::collections::VecDeque;
use std::io::{self, Read, Write};

use raft_core::{ConfState, GroupId, Index, LogId, SnapshotMeta, Term};

const MAGIC: [u8; 8] = *b"FLARSNAP";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 48;
/// Bounds an encoded configuration, whose lists have at most 255 nodes each.
const CONF_BYTES_MAX: u64 = 16 << 10;
const END_MARK: u32 = u32::MAX;
const END_BYTES: usize = 24;
/// The maximum chunk size, in bytes.
pub const PIECE_BYTES_MAX: usize = 64 << 20;

/// A snapshot file is unusable. Discard any data read from it.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// Reading or writing failed.
    #[error("I/O error: {0}")]
    Io(#[from] io::Error),
    /// The file is corrupt or is not a snapshot.
    #[error("corrupt snapshot file: {0}")]
    Damaged(&'static str),
    /// A peer's file exceeds the size limit or the free disk space.
    #[error(
        "snapshot file of {0} bytes exceeds snapshot_file_bytes_max or the free disk space; raise \
         the limit or free disk space"
    )]
    TooLarge(u64),
    /// The format version is unsupported.
    #[error("snapshot file has format version {0}, but this release reads version {VERSION}")]
    Version(u32),
}

/// Writes a snapshot file chunk by chunk.
#[derive(Debug)]
pub struct FileWriter<W> {
    out: W,
    pieces: u64,
    bytes: u64,
}

impl<W: Write> FileWriter<W> {
    /// Writes the header for `group` and `meta`.
    ///
    /// # Errors
    /// Any error from `out`.
    pub fn new(mut out: W, group: GroupId, meta: &SnapshotMeta) -> io::Result<Self> {
        let conf = meta.conf.encode();
        let mut head = Vec::with_capacity(HEADER_BYTES + conf.len());
        head.extend_from_slice(&MAGIC);
        head.extend_from_slice(&VERSION.to_le_bytes());
        head.extend_from_slice(&[0; 4]);
        for word in [group.0, meta.last.term.0, meta.last.index.0, conf.len() as u64] {
            head.extend_from_slice(&word.to_le_bytes());
        }
        head.extend_from_slice(&conf);
        let crc = crc32c::crc32c(&head);
        head[12..16].copy_from_slice(&crc.to_le_bytes());
        out.write_all(&head)?;
        Ok(Self { out, pieces: 0, bytes: 0 })
    }

    /// Writes one chunk.
    ///
    /// # Errors
    /// Any write error, or `InvalidInput` if `data` exceeds [`PIECE_BYTES_MAX`].
    pub fn piece(&mut self, data: &[u8]) -> io::Result<()> {
        if data.len() > PIECE_BYTES_MAX {
            let what = "the state machine produced a snapshot chunk larger than 64 MiB";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        }
        let crc = piece_crc(self.pieces, data);
        self.out.write_all(&(data.len() as u32).to_le_bytes())?;
        self.out.write_all(&crc.to_le_bytes())?;
        self.out.write_all(data)?;
        self.pieces += 1;
        self.bytes += data.len() as u64;
        Ok(())
    }

    /// Writes the trailer and returns the underlying writer, without flushing it.
    ///
    /// # Errors
    /// Any write error.
    pub fn finish(mut self) -> io::Result<W> {
        let numbers = end_numbers(self.pieces, self.bytes);
        self.out.write_all(&END_MARK.to_le_bytes())?;
        self.out.write_all(&crc32c::crc32c(&numbers).to_le_bytes())?;
        self.out.write_all(&numbers)?;
        Ok(self.out)
    }
}

/// Reads and verifies a snapshot file chunk by chunk.
#[derive(Debug)]
pub struct FileReader<R> {
    input: R,
    group: GroupId,
    meta: SnapshotMeta,
    pieces: u64,
    bytes: u64,
    over: bool,
}

impl<R: Read> FileReader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn new(mut input: R) -> Result<Self, FileError> {
        let mut head = [0; HEADER_BYTES];
        read_exact(&mut input, &mut head)?;
        if head[..8] != MAGIC {
            return Err(FileError::Damaged("bad magic number"));
        }
        let version = word32(&head, 8);
        if version != VERSION {
            return Err(FileError::Version(version));
        }
        let crc = word32(&head, 12);
        head[12..16].fill(0);
        let [group, term, index, conf_bytes] = [16, 24, 32, 40].map(|at| word64(&head, at));
        if conf_bytes > CONF_BYTES_MAX {
            return Err(FileError::Damaged("membership configuration is too long"));
        }
        let mut conf = vec![0; conf_bytes as usize];
        read_exact(&mut input, &mut conf)?;
        if crc32c::crc32c_append(crc32c::crc32c(&head), &conf) != crc {
            return Err(FileError::Damaged("header checksum mismatch"));
        }
        let conf = ConfState::decode(&conf)
            .ok_or(FileError::Damaged("invalid membership configuration"))?;
        let meta = SnapshotMeta { last: LogId::new(Term(term), Index(index)), conf };
        Ok(Self { input, group: GroupId(group), meta, pieces: 0, bytes: 0, over: false })
    }

    /// Returns the snapshot's group.
    #[must_use]
    pub const fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the snapshot's metadata.
    #[must_use]
    pub const fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Replaces `data` with the next chunk. Returns false once the trailer is verified.
    ///
    /// # Errors
    /// [`FileError`] on a read error or corruption.
    pub fn next(&mut self, data: &mut Vec<u8>) -> Result<bool, FileError> {
        data.clear();
        if self.over {
            return Ok(false);
        }
        let mut head = [0; 8];
        read_exact(&mut self.input, &mut head)?;
        let (length, crc) = (word32(&head, 0), word32(&head, 4));
        if length == END_MARK {
            return self.end(crc);
        }
        if length as usize > PIECE_BYTES_MAX {
            return Err(FileError::Damaged("chunk length exceeds the limit"));
        }
        // Grow the buffer with the data actually read, because the length may be corrupt.
        let got = (&mut self.input).take(u64::from(length)).read_to_end(data)?;
        if got != length as usize {
            return Err(FileError::Damaged("unexpected end of file"));
        }
        if piece_crc(self.pieces, data) != crc {
            return Err(FileError::Damaged("chunk checksum mismatch"));
        }
        self.pieces += 1;
        self.bytes += u64::from(length);
        Ok(true)
    }

    fn end(&mut self, crc: u32) -> Result<bool, FileError> {
        let mut numbers = [0; 16];
        read_exact(&mut self.input, &mut numbers)?;
        let whole = numbers == end_numbers(self.pieces, self.bytes);
        if !whole || crc32c::crc32c(&numbers) != crc {
            return Err(FileError::Damaged("trailer does not match the chunks"));
        }
        if self.input.read(&mut [0])? != 0 {
            return Err(FileError::Damaged("unexpected data after the trailer"));
        }
        self.over = true;
        Ok(false)
    }
}

/// Incremental verification of a file that is still being received, after its header.
impl FileReader<VecDeque<u8>> {
    /// Adds the next bytes of the file and verifies the chunks they complete.
    ///
    /// # Errors
    /// [`FileError`] on corruption.
    pub fn feed(&mut self, part: &[u8]) -> Result<(), FileError> {
        if self.over && !part.is_empty() {
            return Err(FileError::Damaged("unexpected data after the trailer"));
        }
        self.input.extend(part);
        let mut piece = Vec::new();
        while self.holds_next() && self.next(&mut piece)? {}
        Ok(())
    }

    /// Returns whether the whole file, including the trailer, has been verified.
    #[must_use]
    pub const fn is_over(&self) -> bool {
        self.over
    }

    /// Adds the next bytes of the file, for [`FileReader::next`]. Not part of the API.
    #[doc(hidden)]
    pub fn append(&mut self, part: &[u8]) {
        self.input.extend(part);
    }

    /// Returns whether the next chunk or the trailer is fully buffered, or has an invalid length.
    /// Not part of the API.
    #[doc(hidden)]
    #[must_use]
    pub fn holds_next(&self) -> bool {
        let mut length = [0; 4];
        length.iter_mut().zip(&self.input).for_each(|(to, from)| *to = *from);
        let bytes = match u32::from_le_bytes(length) {
            END_MARK => END_BYTES,
            length if length as usize > PIECE_BYTES_MAX => 8,
            length => 8 + length as usize,
        };
        self.input.len() >= bytes
    }
}

fn piece_crc(number: u64, data: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), data)
}

fn end_numbers(pieces: u64, bytes: u64) -> [u8; 16] {
    let mut numbers = [0; 16];
    numbers[..8].copy_from_slice(&pieces.to_le_bytes());
    numbers[8..].copy_from_slice(&bytes.to_le_bytes());
    numbers
}

fn read_exact(input: &mut impl Read, bytes: &mut [u8]) -> Result<(), FileError> {
    input.read_exact(bytes).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => FileError::Damaged("unexpected end of file"),
        _ => FileError::Io(error),
    })
}

fn word32(bytes: &[u8], at: usize) -> u32 {
    bytes[at..at + 4].iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte))
}

fn word64(bytes: &[u8], at: usize) -> u64 {
    bytes[at..at + 8].iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_core::NodeId;

    fn meta() -> SnapshotMeta {
        let conf = ConfState::of_voters([1, 2, 3].map(NodeId));
        SnapshotMeta { last: LogId::new(Term(3), Index(77)), conf }
    }

    fn written(pieces: &[&[u8]]) -> Vec<u8> {
        let mut writer = FileWriter::new(Vec::new(), GroupId(5), &meta()).unwrap();
        pieces.iter().for_each(|piece| writer.piece(piece).unwrap());
        writer.finish().unwrap()
    }

    fn read(bytes: &[u8]) -> Result<(GroupId, SnapshotMeta, Vec<Vec<u8>>), FileError> {
        let mut reader = FileReader::new(bytes)?;
        let (mut pieces, mut piece) = (Vec::new(), Vec::new());
        while reader.next(&mut piece)? {
            pieces.push(piece.clone());
        }
        Ok((reader.group(), reader.meta().clone(), pieces))
    }

    #[test]
    fn a_snapshot_file_round_trips() {
        let bytes = written(&[b"one", b"", b"three"]);
        let pieces = [&b"one"[..], b"", b"three"].map(<[u8]>::to_vec).to_vec();
        assert_eq!(read(&bytes).unwrap(), (GroupId(5), meta(), pieces));
        assert_eq!(read(&written(&[])).unwrap().2, Vec::<Vec<u8>>::new());
    }

    /// Feeds the file in parts of `part` bytes, and returns whether it was verified completely.
    fn arrives(bytes: &[u8], part: usize) -> Result<bool, FileError> {
        let (head, rest) = bytes.split_at(HEADER_BYTES + meta().conf.encode().len());
        let mut reader = FileReader::new(VecDeque::from(head.to_vec()))?;
        rest.chunks(part).try_for_each(|part| reader.feed(part))?;
        Ok(reader.is_over())
    }

    #[test]
    fn an_incremental_read_completes_only_at_the_trailer() {
        let bytes = written(&[b"one", b"", b"three"]);
        for part in 1..=bytes.len() {
            assert!(arrives(&bytes, part).unwrap(), "parts of {part} bytes");
            assert!(!arrives(&bytes[..bytes.len() - 1], part).unwrap(), "parts of {part} bytes");
            assert!(arrives(&[&bytes[..], b"x"].concat(), part).is_err(), "parts of {part} bytes");
        }
    }

    #[test]
    fn no_changed_bit_goes_unnoticed() {
        let bytes = written(&[b"one", b"two"]);
        for bit in 0..bytes.len() * 8 {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(read(&changed).is_err(), "bit {bit}");
            // A corrupt length may leave the reader waiting for more data, which is not success.
            assert!(!matches!(arrives(&changed, 7), Ok(true)), "bit {bit}");
        }
    }

    #[test]
    fn no_missing_or_added_byte_goes_unnoticed() {
        let bytes = written(&[b"one", b"two"]);
        for length in 0..bytes.len() {
            assert!(read(&bytes[..length]).is_err(), "{length} bytes");
        }
        let longer = [&bytes[..], b"x"].concat();
        assert!(matches!(
            read(&longer),
            Err(FileError::Damaged("unexpected data after the trailer"))
        ));
    }

    #[test]
    fn reordered_chunks_are_detected() {
        let bytes = written(&[b"one", b"two"]);
        let head = bytes.len() - 24 - 2 * 11;
        let mut swapped = bytes.clone();
        swapped[head..head + 11].copy_from_slice(&bytes[head + 11..head + 22]);
        swapped[head + 11..head + 22].copy_from_slice(&bytes[head..head + 11]);
        assert!(matches!(read(&swapped), Err(FileError::Damaged(_))));
    }
}
