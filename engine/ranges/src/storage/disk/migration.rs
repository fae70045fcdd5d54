//! Converts a database of release 0.1.3, which has the files of `lsm-tree` 2 in `tree/`.
//!
//! The old files are only read, and every block is verified. The migration ends with the deletion
//! of `tree/manifest`; before that, the next opening starts it again, and 0.1.3 can still run.
//! `tree/` stays without that file, so that 0.1.3 refuses the directory.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Buf as _;
use lsm_tree::merge::Merger;
use lsm_tree::{InternalValue, SeqNo, Slice, ValueType};

use super::directory::{Directory, table_files};
use super::errors::{corruption, of_read, to_io};
use super::manifest::{self, Manifest};
use super::table::Files;
use super::version::Tables;
use super::writer::TableWriter;

pub(super) const OLD_TREE: &str = "tree";
const OLD_MANIFEST: &str = "tree/manifest";
const NOTICE_FILE: &str = "tree/README";
const NOTICE: &str = "This directory keeps release 0.1.3 from replacing the database.\n";

const MAGIC: &[u8] = b"LSM\x02";
const BLOCK_HEADER_BYTES: usize = 30;
const TRAILER_BYTES: u64 = 256;
/// In a segment's metadata: after the magic number, the ID and the time of creation.
const ENTRY_COUNT_OFFSET: u64 = 28;

const TABLE_BYTES: u64 = 32 << 20;
/// The sequence number of the first batch after a migration.
const FIRST_BATCH: SeqNo = 1;

pub(super) fn is_due(directory: &Directory) -> io::Result<bool> {
    directory.path().join(OLD_MANIFEST).try_exists()
}

/// Copies the live rows into tables, and makes those the database.
pub(super) fn run(files: &Arc<Files>) -> io::Result<()> {
    let directory = files.directory();
    let has_manifest = directory.path().join(manifest::FILE).try_exists()?;
    if has_manifest && Manifest::read(directory)?.durable > FIRST_BATCH {
        let message = "it has both a current database and one of release 0.1.3 in `tree/`; move \
                       `tree/`, or all other files, out of the directory";
        return Err(io::Error::other(message));
    }
    // An interrupted migration has left these.
    table_files(directory.path())?.into_iter().try_for_each(|(_, path)| fs::remove_file(path))?;
    let levels = read_levels(&directory.path().join(OLD_TREE))?;
    let sizes = levels.iter().flatten().map(|path| path.metadata().map_or(0, |it| it.len()));
    let bytes: u64 = sizes.sum();
    tracing::info!(dir = ?directory.path(), bytes, "migrating the database of release 0.1.3");
    copy(files, levels).map_err(|error| match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            let message = format!(
                "its migration from release 0.1.3 needs up to {bytes} bytes of free space \
                 ({error}); add space, or run 0.1.3, whose files are unchanged"
            );
            io::Error::new(error.kind(), message)
        }
        _ => error,
    })?;
    fs::remove_file(directory.path().join(OLD_MANIFEST))?;
    File::open(directory.path().join(OLD_TREE))?.sync_all()
}

/// Deletes what a finished migration has left, and keeps release 0.1.3 out of the directory.
pub(super) fn clean_up(directory: &Directory) -> io::Result<()> {
    let (tree, notice) = (directory.path().join(OLD_TREE), directory.path().join(NOTICE_FILE));
    if notice.try_exists()? {
        return Ok(());
    }
    wal::private::create_dir(&tree)?;
    for deleted in [fs::remove_dir_all(tree.join("segments")), fs::remove_file(tree.join("levels"))]
    {
        deleted.or_else(|it| if it.kind() == ErrorKind::NotFound { Ok(()) } else { Err(it) })?;
    }
    fs::write(notice, NOTICE)
}

fn copy(files: &Arc<Files>, levels: Vec<Vec<PathBuf>>) -> io::Result<()> {
    let mut runs = Vec::new();
    for (level, mut segments) in levels.into_iter().enumerate() {
        // Only the segments of level 0 overlap.
        if level == 0 {
            runs.extend(segments.into_iter().map(|path| vec![path]));
        } else {
            segments.sort_by_cached_key(|path| Some(entries(path.clone()).next()?.ok()?.key));
            runs.push(segments);
        }
    }
    let sources = runs.into_iter().map(|run| run.into_iter().flat_map(entries));
    let mut writer = TableWriter::new(files, FIRST_BATCH, TABLE_BYTES);
    let mut previous = Slice::empty();
    for entry in Merger::new(sources.collect()) {
        let entry = entry.map_err(to_io)?;
        let key = entry.key.user_key.clone();
        if key < previous {
            return Err(corruption("tree/levels: the segments of a level overlap"));
        }
        if key != previous && !entry.is_tombstone() {
            writer.add(InternalValue::from_components(
                key.clone(),
                entry.value,
                0,
                ValueType::Value,
            ))?;
        }
        previous = key;
    }
    let run = writer.finish(|_, _| true)?;
    let runs = Vec::from_iter((!run.is_empty()).then_some(run));
    Tables { durable: FIRST_BATCH, runs, ..Tables::default() }
        .manifest(&[])
        .write(files.directory())
}

/// Returns the segment files of each level.
fn read_levels(tree: &Path) -> io::Result<Vec<Vec<PathBuf>>> {
    let path = tree.join("levels");
    let bytes = fs::read(&path).map_err(|error| of_read(&path, error))?;
    let parse = || {
        let (mut rest, mut levels, mut seen) =
            (bytes.strip_prefix(MAGIC)?, Vec::new(), BTreeSet::new());
        for _ in 0..rest.try_get_u8().ok()? {
            let mut level = Vec::new();
            for _ in 0..rest.try_get_u32().ok()? {
                let id = rest.try_get_u64().ok().filter(|id| seen.insert(*id))?;
                level.push(tree.join("segments").join(id.to_string()));
            }
            levels.push(level);
        }
        rest.is_empty().then_some(levels)
    };
    parse().ok_or_else(|| corruption("tree/levels is malformed"))
}

/// Returns the entries of a segment, ordered by key and then from the newest to the oldest.
fn entries(path: PathBuf) -> impl Iterator<Item = lsm_tree::Result<InternalValue>> {
    let mut segment = Some(Segment::open(&path));
    let blocks = std::iter::from_fn(move || {
        let block = segment.take()?.and_then(|mut open| {
            let block = open.next_block()?;
            segment = Some(Ok(open));
            Ok(block)
        });
        block.map_err(|error| of_read(&path, error)).transpose()
    });
    blocks.flat_map(|block| match block {
        Ok(entries) => Vec::from_iter(entries.into_iter().map(Ok)),
        Err(error) => vec![Err(error.into())],
    })
}

struct Segment {
    /// The data blocks that have not been read.
    blocks: io::Take<BufReader<File>>,
    entries_left: u64,
}

impl Segment {
    fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let word_at = |offset: u64| {
            let mut word = [0; 8];
            file.read_exact_at(&mut word, offset).map(|()| u64::from_be_bytes(word))
        };
        let trailer = file.metadata()?.len().saturating_sub(TRAILER_BYTES);
        let (metadata, data_bytes) = (word_at(trailer)?, word_at(trailer + 8)?);
        let entries_left = word_at(metadata.saturating_add(ENTRY_COUNT_OFFSET))?;
        Ok(Self { blocks: BufReader::new(file).take(data_bytes), entries_left })
    }

    fn next_block(&mut self) -> io::Result<Option<Vec<InternalValue>>> {
        if self.entries_left == 0 && self.blocks.limit() == 0 {
            return Ok(None);
        }
        let mut header = [0; BLOCK_HEADER_BYTES];
        self.blocks.read_exact(&mut header)?;
        let (checksum, length) = ((&header[6..]).get_u64(), (&header[22..]).get_u32());
        let mut data = Vec::new();
        self.blocks.by_ref().take(length.into()).read_to_end(&mut data)?;
        let is_intact = xxhash_rust::xxh3::xxh3_64(&data) == checksum;
        let entries = is_intact.then(|| parse_block(&data)).flatten();
        let entries = entries.filter(|entries| entries.len() as u64 <= self.entries_left);
        let invalid = || io::Error::new(ErrorKind::InvalidData, "a block has a wrong checksum");
        let entries = entries.ok_or_else(invalid)?;
        self.entries_left -= entries.len() as u64;
        Ok(Some(entries))
    }
}

/// Lengths and sequence numbers are varints, as in postcard. A value ends with a CRC-32C of its key
/// and itself.
fn parse_block(mut rest: &[u8]) -> Option<Vec<InternalValue>> {
    let mut entries = Vec::new();
    for _ in 0..rest.try_get_u32().ok()? {
        let (seqno, kind) = take::<(SeqNo, u8)>(&mut rest)?;
        let key = take_slice(&mut rest).filter(|key| !key.is_empty())?;
        entries.push(if kind == 0 {
            let (value, checksum) = take_slice(&mut rest)?.split_last_chunk()?;
            let expected = crc32c::crc32c_append(crc32c::crc32c(key), value);
            (expected.to_le_bytes() == *checksum).then_some(())?;
            InternalValue::from_components(key, value, seqno, ValueType::Value)
        } else {
            InternalValue::new_tombstone(key, seqno)
        });
    }
    Some(entries)
}

fn take_slice<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take::<usize>(rest)?;
    rest.split_off(..length)
}

/// Decodes the value at the start of `bytes`, and advances past it. The integers of `lsm-tree` 2
/// have the encoding of postcard.
fn take<T: serde::de::DeserializeOwned>(bytes: &mut &[u8]) -> Option<T> {
    let (value, rest) = postcard::take_from_bytes(bytes).ok()?;
    *bytes = rest;
    Some(value)
}
