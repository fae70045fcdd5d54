//! The settings that differ from RocksDB's defaults.

use std::io;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, LogLevel, Options,
    WriteOptions,
};

use super::errors::of_write;
use crate::storage::disk::table::file_limit;

const MEMTABLE_BYTES_MIN: u64 = 256 << 10;

/// A sync waits for up to two flushes, so this bounds its latency.
const MEMTABLE_BYTES_MAX: u64 = 16 << 20;

/// Writes stall while level 0 has this many tables. It is RocksDB's default.
pub(super) const LEVEL_0_TABLES_MAX: i32 = 36;

/// The settings for which the crate has no method:
/// - Closing must not wait for a flush, and the Raft log has the writes.
/// - A read after a range tombstone sorts all those of the memtable, so many cause a flush.
const BY_NAME: &str = "avoid_flush_during_shutdown=true;memtable_max_range_deletions=1000";

pub(super) fn for_database(cache_bytes: u64) -> io::Result<Options> {
    let mut options = Options::default().get_options_from_string(BY_NAME).map_err(of_write)?;
    options.create_if_missing(true);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_max_open_files((file_limit() / 4).try_into().unwrap_or(i32::MAX));

    // Two memtables take up to a quarter of the cache, and the levels grow from their size.
    let memtable_bytes = (cache_bytes / 8).clamp(MEMTABLE_BYTES_MIN, MEMTABLE_BYTES_MAX);
    options.set_write_buffer_size(memtable_bytes as usize);
    options.set_target_file_size_base(2 * memtable_bytes);
    options.set_max_bytes_for_level_base(8 * memtable_bytes);
    options.set_block_based_table_factory(&for_tables(cache_bytes / 4 * 3));

    // RocksDB's gradual slowdown is off, because it would charge each attempt of a stalled write.
    options.set_level_zero_slowdown_writes_trigger(LEVEL_0_TABLES_MAX);
    options.set_level_zero_stop_writes_trigger(LEVEL_0_TABLES_MAX);
    options.set_soft_pending_compaction_bytes_limit(0);

    // By default, the files `LOG*` grow with every flush and have no limit.
    options.set_log_level(LogLevel::Warn);
    options.set_max_log_file_size(1 << 20);
    options.set_keep_log_file_num(4);
    Ok(options)
}

/// Indexes and filters are in the cache, so that memory does not grow with the data. They are
/// partitioned, so that a miss reads only a block of them.
fn for_tables(cache_bytes: u64) -> BlockBasedOptions {
    let mut options = BlockBasedOptions::default();
    options.set_block_cache(&Cache::new_lru_cache(cache_bytes.try_into().unwrap_or(usize::MAX)));
    options.set_bloom_filter(10.0, false);
    options.set_cache_index_and_filter_blocks(true);
    options.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    options.set_partition_filters(true);
    options
}

pub(super) fn for_writes() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    // A stalled write returns `Incomplete`.
    options.set_no_slowdown(true);
    options
}
