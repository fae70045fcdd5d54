//! A *table*: one sorted file of the crate `lsm-tree`, with at most one entry for each key.
//!
//! The library verifies each block that it reads. It also parses the index at the end of a file,
//! before it verifies that, so the manifest has a checksum of it.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::ops::Bound;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use lsm_tree::table::block::decoder::ParsedItem as _;
use lsm_tree::table::filter::standard_bloom::Builder as Bloom;
use lsm_tree::table::{Block, BlockHandle, BlockOffset, DataBlock, IndexBlock};
use lsm_tree::{Cache, Checksum, CompressionType, DescriptorTable, InternalValue, SeqNo, Slice};
use serde::{Deserialize, Serialize};

use super::directory::Directory;
use super::errors::{corruption, is_bad_read, of_read, to_io};
use crate::sync::lock;

pub(super) const DATA_COMPRESSION: CompressionType = CompressionType::Lz4;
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
    /// The IDs of the tables that have failed a read, and have yet to be examined.
    suspects: Mutex<BTreeSet<u64>>,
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
    pub(super) id: u64,
    pub(super) file_bytes: u64,
    pub(super) tail_checksum: u32,
    /// It has none of the keys that the clears below this sequence number have deleted.
    pub(super) cleared_below: SeqNo,
    pub(super) samples: Vec<Sample>,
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
            suspects: Mutex::default(),
            is_moved: false.into(),
        })
    }

    pub(super) fn directory(&self) -> &Directory {
        &self.directory
    }

    pub(super) fn new_id(&self) -> u64 {
        self.next_id.fetch_add(1, SeqCst)
    }

    pub(super) fn suspects(&self) -> Vec<u64> {
        lock(&self.suspects).iter().copied().collect()
    }

    pub(super) fn set_suspect(&self, table: u64, is_suspect: bool) {
        match is_suspect {
            true => lock(&self.suspects).insert(table),
            false => lock(&self.suspects).remove(&table),
        };
    }

    pub(super) fn is_moved(&self) -> bool {
        self.is_moved.load(SeqCst)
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
pub(super) fn measure(path: &Path) -> io::Result<(u64, u32)> {
    read_tail(path).map(|(bytes, tail)| (bytes, crc32c::crc32c(&tail)))
}

fn read_tail(path: &Path) -> io::Result<(u64, Vec<u8>)> {
    let file = File::open(path)?;
    let bytes = file.metadata()?.len();
    let mut tail = vec![0; bytes.min(TAIL_BYTES) as usize];
    file.read_exact_at(&mut tail, bytes.saturating_sub(TAIL_BYTES))?;
    Ok((bytes, tail))
}

impl TableRecord {
    /// Fails unless the file is that of this table, with at most one wrong bit in its end. The
    /// blocks of another table would pass for intact, and an incomplete copy can be completed.
    pub(super) fn identify(&self, path: &Path) -> io::Result<()> {
        let (bytes, mut tail) = read_tail(path).map_err(|error| of_read(path, error))?;
        let is_intact = crc32c::crc32c(&tail) == self.tail_checksum;
        let mut has_one_flip = || {
            (0..8 * tail.len()).any(|bit| {
                tail[bit / 8] ^= 1 << (bit % 8);
                let checksum = crc32c::crc32c(&tail);
                tail[bit / 8] ^= 1 << (bit % 8);
                checksum == self.tail_checksum
            })
        };
        match bytes == self.file_bytes && (is_intact || has_one_flip()) {
            true => Ok(()),
            false => Err(self.mismatch()),
        }
    }

    fn mismatch(&self) -> io::Error {
        corruption(format!("{}.table: wrong length or checksum", self.id))
    }

    /// Fails if the file has another length or end.
    pub(super) fn check_file(&self, path: &Path) -> io::Result<()> {
        match measure(path).map_err(|error| of_read(path, error))? {
            found if found == (self.file_bytes, self.tail_checksum) => Ok(()),
            _ => Err(self.mismatch()),
        }
    }
}

impl Table {
    /// Verifies and loads the filter and the top of the index, which stay in memory.
    pub(super) fn open(files: &Arc<Files>, record: TableRecord) -> io::Result<Arc<Self>> {
        let path = files.directory.table_path(record.id);
        record.check_file(&path)?;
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

    pub(super) fn set_samples(&mut self, samples: Vec<Sample>) {
        self.record.samples = samples;
    }

    /// Returns the sequence number of its newest entry.
    pub(super) fn last_seqno(&self) -> SeqNo {
        self.inner.get_highest_seqno()
    }

    /// Returns the blocks that list those of the data. They follow the data.
    pub(super) fn index_blocks(&self) -> Vec<BlockHandle> {
        listed_blocks(&self.top_index).collect()
    }

    /// Returns the blocks that are read when the table is opened.
    pub(super) fn resident_blocks(&self) -> impl Iterator<Item = BlockHandle> {
        let regions = &self.inner.regions;
        [regions.tli, regions.metadata].into_iter().chain(regions.filter)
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
        let read = || self.inner.get(key, SeqNo::MAX, hash).map_err(|it| self.note_failure(it));
        self.get_cached(key, hash).map_or_else(read, Ok)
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
        Box::new(
            self.inner
                .range(keys)
                .map(|entry| entry.map_err(|error| self.note_failure(error).into())),
        )
    }

    /// Reads all entries, without the cache.
    pub(super) fn scan(&self) -> Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>> + '_> {
        match self.inner.scan() {
            Ok(entries) => Box::new(
                entries.map(|entry| entry.map_err(|error| self.note_failure(error).into())),
            ),
            Err(error) => Box::new(std::iter::once(Err(self.note_failure(error).into()))),
        }
    }

    /// Has the file deleted once nothing uses the table. The manifest must not list it.
    pub(super) fn mark_obsolete(&self) {
        self.inner.is_deleted.store(true, SeqCst);
    }

    /// Has the table examined, and returns the error with its name.
    #[cold]
    fn note_failure(&self, error: lsm_tree::Error) -> io::Error {
        let error = of_read(&self.inner.path, to_io(error));
        if is_bad_read(&error) {
            self.files.set_suspect(self.id(), true);
        }
        error
    }
}

/// Returns the blocks that a block of an index points to.
pub(super) fn listed_blocks(index: &IndexBlock) -> impl Iterator<Item = BlockHandle> {
    index.iter().map(|entry| entry.materialize(index.as_slice()).into_inner())
}

/// Returns the only block of an index that can have `key`.
fn block_of(index: &IndexBlock, key: &[u8]) -> Option<BlockOffset> {
    let mut entries = index.iter();
    let entry = entries.seek(key, SeqNo::MAX).then(|| entries.next())??;
    Some(entry.materialize(index.as_slice()).offset())
}

impl Drop for Table {
    fn drop(&mut self) {
        if self.files.is_moved() {
            self.inner.is_deleted.store(false, SeqCst);
        }
    }
}
