//! Writes new tables.

use std::sync::Arc;
use std::{fs, io};

use lsm_tree::config::BloomConstructionPolicy;
use lsm_tree::table::Writer;
use lsm_tree::{InternalValue, SeqNo};

use super::errors::{of_read, to_io};
use super::table::{DATA_COMPRESSION, Files, Sample, Table, TableRecord, hash, measure};

/// One absent key in about a thousand passes the filter, which the estimate of garbage needs.
const FILTER_BITS_PER_KEY: f32 = 14.0;
/// A table has at most twice this many samples, and this many unless it is small.
const SAMPLES_MIN: usize = 16;

/// The top of the index stays in memory, and has one key for each block of the index. So blocks
/// grow with their keys: one of data has room for this many, and one of the index for twice that.
const KEYS_PER_BLOCK: usize = 16;
const BLOCK_BYTES_MIN: usize = 4096;
/// Keys up to this length get blocks of the smallest size.
const SHORT_KEY_BYTES: usize = BLOCK_BYTES_MIN / (2 * KEYS_PER_BLOCK);

/// Writes entries in ascending order to new tables. Dropping it deletes them.
pub(super) struct TableWriter<'a> {
    files: &'a Arc<Files>,
    cleared_below: SeqNo,
    /// The size after which a table ends, before compression.
    table_bytes: u64,
    current: Option<Unfinished>,
    /// The files to delete after a failure.
    ids: Vec<u64>,
    finished: Vec<TableRecord>,
}

struct Unfinished {
    id: u64,
    writer: Writer,
    /// The length of the keys for which the writer's blocks are sized.
    key_bytes: usize,
    bytes: u64,
    /// One sample is taken for each multiple of this many bytes.
    sample_bytes: u64,
    samples: Vec<Sample>,
}

impl<'a> TableWriter<'a> {
    pub(super) fn new(files: &'a Arc<Files>, cleared_below: SeqNo, table_bytes: u64) -> Self {
        let (current, ids, finished) = Default::default();
        Self { files, cleared_below, table_bytes, current, ids, finished }
    }

    pub(super) fn add(&mut self, entry: InternalValue) -> io::Result<()> {
        let key_bytes = entry.key.user_key.len().next_power_of_two().max(SHORT_KEY_BYTES);
        let table = match &mut self.current {
            Some(table) if table.key_bytes == key_bytes => table,
            _ => {
                let table = self.current.take().map_or_else(|| self.create(), Ok)?;
                self.current.insert(table.with_blocks_for(key_bytes))
            }
        };
        table.sample(&entry);
        table.writer.write(entry).map_err(to_io)?;
        if table.bytes >= self.table_bytes { self.end_table() } else { Ok(()) }
    }

    fn create(&mut self) -> io::Result<Unfinished> {
        let id = self.files.new_id();
        self.ids.push(id);
        let writer = Writer::new(self.files.directory().table_path(id), id, 0)
            .map_err(to_io)?
            .use_data_block_compression(DATA_COMPRESSION)
            .use_partitioned_index()
            .use_bloom_policy(BloomConstructionPolicy::BitsPerKey(FILTER_BITS_PER_KEY));
        Ok(Unfinished { id, writer, key_bytes: 0, bytes: 0, sample_bytes: 1, samples: Vec::new() })
    }

    /// Makes the next entry begin a new table.
    pub(super) fn end_table(&mut self) -> io::Result<()> {
        let Some(Unfinished { id, writer, samples, .. }) = self.current.take() else {
            return Ok(());
        };
        writer.finish().map_err(to_io)?;
        let path = self.files.directory().table_path(id);
        let (file_bytes, tail_checksum) = measure(&path).map_err(|it| of_read(&path, it))?;
        let cleared_below = self.cleared_below;
        self.finished.push(TableRecord { id, file_bytes, tail_checksum, cleared_below, samples });
        Ok(())
    }

    /// Returns the durable tables, each with the samples that `keeps` accepts.
    pub(super) fn finish(
        mut self,
        keeps: impl Fn(&Table, Sample) -> bool,
    ) -> io::Result<Vec<Arc<Table>>> {
        self.end_table()?;
        let mut tables = Vec::new();
        for record in self.finished.drain(..) {
            let mut table = Table::open(self.files, record)?;
            let samples = table.samples().iter().copied().filter(|it| keeps(&table, *it)).collect();
            if let Some(table) = Arc::get_mut(&mut table) {
                table.set_samples(samples);
            }
            tables.push(table);
        }
        self.ids.clear();
        Ok(tables)
    }
}

impl Drop for TableWriter<'_> {
    fn drop(&mut self) {
        for id in &self.ids {
            // The next opening deletes a file that stays.
            let _ = fs::remove_file(self.files.directory().table_path(*id));
        }
    }
}

impl Unfinished {
    fn with_blocks_for(self, key_bytes: usize) -> Self {
        let bytes = |keys: usize| (keys * key_bytes).max(BLOCK_BYTES_MIN) as u32;
        let writer = self.writer.use_data_block_size(bytes(KEYS_PER_BLOCK));
        Self {
            writer: writer.use_meta_partition_size(bytes(2 * KEYS_PER_BLOCK)),
            key_bytes,
            ..self
        }
    }

    fn sample(&mut self, entry: &InternalValue) {
        self.bytes += (entry.key.user_key.len() + entry.value.len()) as u64;
        while (self.samples.len() as u64 + 1) * self.sample_bytes <= self.bytes {
            let hash = hash(&entry.key.user_key);
            self.samples.push(Sample { hash, is_tombstone: entry.is_tombstone() });
            if self.samples.len() == 2 * SAMPLES_MIN {
                self.samples = self.samples.iter().copied().skip(1).step_by(2).collect();
                self.sample_bytes *= 2;
            }
        }
    }
}
