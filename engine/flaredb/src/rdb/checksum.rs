//! The CRC-64 at the end of an RDB file. Uses slice-by-16 tables, since backups can be gigabytes.

use crc::{CRC_64_REDIS, Crc, Digest, Table};

static TABLES: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// A running checksum.
pub(super) type Checksum = Digest<'static, u64, Table<16>>;

/// The checksum of empty input.
pub(super) fn start() -> Checksum {
    TABLES.digest()
}
