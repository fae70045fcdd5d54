//! The checksum at the end of a dump. A backup has gigabytes, hence the large tables, which take
//! sixteen bytes at a time.

use crc::{CRC_64_REDIS, Crc, Digest, Table};

static TABLES: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The checksum of what it was given so far.
pub(super) type Checksum = Digest<'static, u64, Table<16>>;

/// The checksum of nothing.
pub(super) fn start() -> Checksum {
    TABLES.digest()
}
