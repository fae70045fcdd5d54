//! Detection of corruption. The library stores a checksum with each block, but never checks it.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};

use lsm_tree::coding::Decode;
use lsm_tree::segment::block::header::Header;
use lsm_tree::{Checksum, Segment};

use super::to_io;

const BUFFER_BYTES: usize = 256 << 10;

pub(super) fn corruption(cause: impl Display) -> io::Error {
    let remedy = "keep the files, and start this node on an empty data directory while others run";
    let message = format!("a file is corrupt or missing ({cause}); {remedy}");
    io::Error::new(ErrorKind::InvalidData, message)
}

pub(super) fn is_corruption(error: &io::Error) -> bool {
    error.kind() == ErrorKind::InvalidData
}

/// Runs a read of the library, which panics at some malformed blocks.
pub(super) fn catch_malformed<T>(read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|_| Err(corruption("a read panicked")))
}

fn checksum(key: &[u8], value: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(key), value).to_le_bytes()
}

pub(super) fn append(key: &[u8], value: &mut Vec<u8>) {
    let checksum = checksum(key, value);
    value.reserve_exact(checksum.len());
    value.extend(checksum);
}

/// Returns a stored value without its checksum.
pub(super) fn verify_value(key: &[u8], stored: &[u8]) -> io::Result<Vec<u8>> {
    match stored.split_last_chunk() {
        Some((value, expected)) if checksum(key, value) == *expected => Ok(value.to_vec()),
        _ => Err(corruption("a value has a wrong checksum")),
    }
}

/// Checks the data blocks, which also hold the tombstones and the sequence numbers.
pub(super) fn verify_segment(segment: &Segment) -> io::Result<()> {
    let mut file = BufReader::with_capacity(BUFFER_BYTES, File::open(&segment.path)?);
    let (id, mut data, mut entries) = (segment.id(), Vec::new(), 0);
    for block in 0..segment.metadata.data_block_count {
        let header =
            catch_malformed(|| Header::decode_from(&mut file).map_err(|it| to_io(it.into())))?;
        data.clear();
        file.by_ref().take(header.data_length.into()).read_to_end(&mut data)?;
        if Checksum::from_bytes(&data) != header.checksum {
            return Err(corruption(format!("block {block} of segment {id} has a wrong checksum")));
        }
        entries += data.first_chunk().map_or(0, |count| u64::from(u32::from_be_bytes(*count)));
    }
    // The number of blocks has no checksum, and compaction would drop the blocks beyond it.
    if entries != segment.metadata.item_count {
        return Err(corruption(format!("segment {id} has a wrong number of entries")));
    }
    Ok(())
}
