//! A *table*: one sorted file of the crate `lsm-tree`, with at most one entry for each key.
//!
//! The library verifies each block that it reads. It also parses the index at the end of a file,
//! before it verifies that, so the manifest has a checksum of it.

use std::fs::{self, File};
use std::io;
use std::ops::Bound;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use lsm_tree::config::BloomConstructionPolicy;
use lsm_tree::table::block::decoder::ParsedItem as _;
use lsm_tree::table::filter::standard_bloom::Builder as Bloom;
use lsm_tree::table::{Block, BlockOffset, DataBlock, IndexBlock, Writer};
use lsm_tree::{Cache, Checksum, CompressionType, DescriptorTable, InternalValue, SeqNo, Slice};
use serde::{Deserialize, Serialize};

use super::directory::Directory;
use super::errors::{corruption, of_read, to_io};

/// One absent key in about a thousand passes the filter, which the estimate of garbage needs.
const FILTER_BITS_PER_KEY: f32 = 14.0;
/// A table has at most twice this many samples, and this many unless it is small.
const SAMPLES_MIN: usize = 16;
/// The end of a file that the manifest's checksum covers. Its index of sections is shorter.
const TAIL_BYTES: u64 = 1024;
const USUAL_FILE_LIMIT: usize = 1024;
const OPEN_TABLES_MAX: usize = 4096;

pub(super) type Entries<'a> = lsm_tree::BoxedIterator<'a>;
pub(super) type KeyBounds = (Bound<Slice>, Bound<Slice>);

/// What the tables of one database share.
pub(super) struct Files {
    directory: Directory,
    cache: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
    next_id: AtomicU64,
    /// The directory has been moved, so its paths may name the files of another database.
    is_moved: AtomicBool,
}

/// An entry that stands for an equal share of its table's bytes.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Sample {
    /// The hash of its key, for the filters of other tables.
    #[serde(with = "postcard::fixint::le")]
    pub(super) hash: u64,
    pub(super) is_tombstone: bool,
}

/// What the manifest stores about a table.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct TableRecord {
    id: u64,
    file_bytes: u64,
    tail_checksum: u32,
    /// It has none of the keys that the clears below this sequence number have deleted.
    cleared_below: SeqNo,
    samples: Vec<Sample>,
}

pub(super) struct Table {
    inner: lsm_tree::Table,
    /// Lists the blocks of the index. The library keeps its own copy private.
    top_index: IndexBlock,
    record: TableRecord,
    /// Dropped after `inner`, which deletes an obsolete file.
    files: Arc<Files>,
}

impl Files {
    /// `next_id` must be above the ID of every file. Tables use up to a quarter of the limit on
    /// open files. The rest is for the WAL, snapshots, peers and clients.
    pub(super) fn new(directory: Directory, cache_bytes: u64, next_id: u64) -> Arc<Self> {
        Arc::new(Self {
            directory,
            cache: Arc::new(Cache::with_capacity_bytes(cache_bytes)),
            descriptors: Arc::new(DescriptorTable::new((file_limit() / 4).min(OPEN_TABLES_MAX))),
            next_id: next_id.into(),
            is_moved: false.into(),
        })
    }

    pub(super) fn directory(&self) -> &Directory {
        &self.directory
    }

    pub(super) fn note_moved(&self) {
        self.is_moved.store(true, SeqCst);
    }
}

/// Returns the soft limit on open files.
pub(in crate::storage) fn file_limit() -> usize {
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let values = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    values.and_then(|it| it.split_whitespace().next()?.parse().ok()).unwrap_or(USUAL_FILE_LIMIT)
}

pub(super) fn hash(key: &[u8]) -> u64 {
    Bloom::get_hash(key)
}

/// Returns the length of a file, and the checksum of its end.
fn measure(path: &Path) -> io::Result<(u64, u32)> {
    let file = File::open(path)?;
    let bytes = file.metadata()?.len();
    let mut tail = vec![0; bytes.min(TAIL_BYTES) as usize];
    file.read_exact_at(&mut tail, bytes.saturating_sub(TAIL_BYTES))?;
    Ok((bytes, crc32c::crc32c(&tail)))
}

impl Table {
    /// Verifies and loads the filter and the top of the index, which stay in memory.
    pub(super) fn open(files: &Arc<Files>, record: TableRecord) -> io::Result<Arc<Self>> {
        let path = files.directory.table_path(record.id);
        let found = measure(&path).map_err(|error| of_read(&path, error))?;
        if found != (record.file_bytes, record.tail_checksum) {
            return Err(corruption(format!("table {}: wrong length or checksum", record.id)));
        }
        let (cache, descriptors) = (Arc::clone(&files.cache), Arc::clone(&files.descriptors));
        let unused = Checksum::from_raw(0);
        let inner = lsm_tree::Table::recover(
            path.clone(),
            unused,
            0,
            0,
            cache,
            Some(descriptors),
            true,
            true,
        )
        .map_err(|error| of_read(&path, to_io(error)))?;
        let (handle, compression) = (inner.regions.tli, inner.metadata.index_block_compression);
        let top_index = File::open(&path)
            .and_then(|file| Block::from_file(&file, handle, compression).map_err(to_io))
            .map(IndexBlock::new)
            .map_err(|error| of_read(&path, error))?;
        Ok(Arc::new(Self { inner, top_index, record, files: Arc::clone(files) }))
    }

    pub(super) fn record(&self) -> &TableRecord {
        &self.record
    }

    pub(super) fn id(&self) -> u64 {
        self.record.id
    }

    pub(super) fn bytes(&self) -> u64 {
        self.record.file_bytes
    }

    pub(super) fn entries(&self) -> u64 {
        self.inner.metadata.item_count
    }

    pub(super) fn cleared_below(&self) -> SeqNo {
        self.record.cleared_below
    }

    pub(super) fn samples(&self) -> &[Sample] {
        &self.record.samples
    }

    pub(super) fn first_key(&self) -> &Slice {
        self.inner.metadata.key_range.min()
    }

    pub(super) fn last_key(&self) -> &Slice {
        self.inner.metadata.key_range.max()
    }

    /// Returns false if no key with this hash is in the table. Reads nothing.
    pub(super) fn may_contain(&self, hash: u64) -> bool {
        let filter = self.inner.pinned_filter_block.as_ref();
        filter.is_none_or(|filter| filter.maybe_contains_hash(hash).unwrap_or(true))
    }

    pub(super) fn get(&self, key: &[u8], hash: u64) -> io::Result<Option<InternalValue>> {
        let read = || self.inner.get(key, SeqNo::MAX, hash).map_err(to_io);
        self.get_cached(key, hash).map_or_else(read, Ok).map_err(|it| of_read(&self.inner.path, it))
    }

    /// Like [`Table::get`], but returns `None` if a block is not in the cache.
    pub(super) fn get_cached(&self, key: &[u8], hash: u64) -> Option<Option<InternalValue>> {
        let filter = self.inner.pinned_filter_block.as_ref()?;
        if !filter.maybe_contains_hash(hash).ok()? {
            return Some(None);
        }
        let cached = |offset| self.files.cache.get_block((0, self.id()).into(), offset);
        let mut offset = block_of(&self.top_index, key);
        if let Some(partition) = offset.filter(|_| self.inner.regions.index.is_some()) {
            offset = block_of(&IndexBlock::new(cached(partition)?), key);
        }
        let Some(offset) = offset else { return Some(None) };
        Some(DataBlock::new(cached(offset)?).point_read(key, SeqNo::MAX))
    }

    /// Reads entries through the cache.
    pub(super) fn range(&self, keys: KeyBounds) -> Entries<'_> {
        Box::new(self.inner.range(keys).map(|entry| entry.map_err(|error| self.name(error))))
    }

    /// Reads all entries, without the cache.
    pub(super) fn scan(&self) -> Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>> + '_> {
        match self.inner.scan() {
            Ok(entries) => Box::new(entries.map(|entry| entry.map_err(|error| self.name(error)))),
            Err(error) => Box::new(std::iter::once(Err(self.name(error)))),
        }
    }

    /// Has the file deleted once nothing uses the table. The manifest must not list it.
    pub(super) fn mark_obsolete(&self) {
        self.inner.is_deleted.store(true, SeqCst);
    }

    #[cold]
    fn name(&self, error: lsm_tree::Error) -> lsm_tree::Error {
        of_read(&self.inner.path, to_io(error)).into()
    }
}

/// Returns the only block of an index that can have `key`.
fn block_of(index: &IndexBlock, key: &[u8]) -> Option<BlockOffset> {
    let mut entries = index.iter();
    let entry = entries.seek(key, SeqNo::MAX).then(|| entries.next())??;
    Some(entry.materialize(index.as_slice()).offset())
}

impl Drop for Table {
    fn drop(&mut self) {
        if self.files.is_moved.load(SeqCst) {
            self.inner.is_deleted.store(false, SeqCst);
        }
    }
}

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
        let table = match &mut self.current {
            Some(table) => table,
            None => {
                let table = self.create()?;
                self.current.insert(table)
            }
        };
        table.sample(&entry);
        table.writer.write(entry).map_err(to_io)?;
        if table.bytes >= self.table_bytes { self.end_table() } else { Ok(()) }
    }

    fn create(&mut self) -> io::Result<Unfinished> {
        let id = self.files.next_id.fetch_add(1, SeqCst);
        self.ids.push(id);
        let writer = Writer::new(self.files.directory.table_path(id), id, 0)
            .map_err(to_io)?
            .use_data_block_compression(CompressionType::Lz4)
            .use_partitioned_index()
            .use_bloom_policy(BloomConstructionPolicy::BitsPerKey(FILTER_BITS_PER_KEY));
        Ok(Unfinished { id, writer, bytes: 0, sample_bytes: 1, samples: Vec::new() })
    }

    /// Makes the next entry begin a new table.
    pub(super) fn end_table(&mut self) -> io::Result<()> {
        let Some(Unfinished { id, writer, samples, .. }) = self.current.take() else {
            return Ok(());
        };
        writer.finish().map_err(to_io)?;
        let (file_bytes, tail_checksum) = measure(&self.files.directory.table_path(id))?;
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
                table.record.samples = samples;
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
            let _ = fs::remove_file(self.files.directory.table_path(*id));
        }
    }
}

impl Unfinished {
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
