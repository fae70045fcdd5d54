//! Verifies the file of a table, and copies the intact entries of a damaged one to a new table.
//!
//! The data blocks come first in a file, and each has its length and its checksum in its header.
//! So they can be read without the index, the filter and the metadata, whose damage loses no key.
//! A bad data block leaves a [`Hole`] between the intact entries around it.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use lsm_tree::CompressionType;
use lsm_tree::coding::Decode as _;
use lsm_tree::table::block::decoder::ParsedItem as _;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Block, BlockHandle, BlockOffset, DataBlock, IndexBlock};

use super::directory::{Directory, numbered_files, open_uncached};
use super::errors::{is_bad_read, is_corruption, of_read, to_io};
use super::table::{DATA_COMPRESSION, Files, Table, TableRecord, listed_blocks};
use super::version::{Hole, Run};
use super::writer::TableWriter;
use crate::bounds::successor;
use crate::storage::KEY_BYTES_MAX;

/// A table that has left holes is kept under this extension until they are gone.
const KEPT_EXTENSION: &str = "damaged";

/// The bad blocks that one pass over a file has found.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) offsets: Vec<u64>,
    /// The error of the first one.
    pub(super) cause: Option<io::Error>,
    /// The device has failed to read one, which may pass.
    pub(super) may_pass: bool,
    pub(super) has_intact_block: bool,
}

/// The replacement of a damaged table.
pub(super) struct Salvaged {
    pub(super) tables: Run,
    pub(super) holes: Vec<Hole>,
    pub(super) findings: Findings,
}

/// One pass over the file of a table. It uses neither the block cache nor cached pages.
struct Pass {
    path: PathBuf,
    file: File,
    /// The offsets of the data blocks, as far as the index is intact, and then that of the index.
    offsets: Vec<u64>,
    findings: Findings,
}

impl Pass {
    /// Reads all except the data, unless the `table` could not be opened.
    fn begin(files: &Files, record: &TableRecord, table: Option<&Table>) -> io::Result<Self> {
        let path = files.directory().table_path(record.id);
        let file = open_uncached(&path).map_err(|error| of_read(&path, error))?;
        record.identify(&path)?;
        let mut pass = Self { path, file, offsets: Vec::new(), findings: Findings::default() };
        let Some(table) = table else { return Ok(pass) };
        let index = table.index_blocks();
        for handle in &index {
            if let Some(block) = pass.read(*handle, CompressionType::None)? {
                pass.offsets.extend(listed_blocks(&IndexBlock::new(block)).map(|it| *it.offset()));
            }
        }
        pass.offsets.extend(index.first().map(|handle| *handle.offset()));
        for handle in table.resident_blocks() {
            pass.read(handle, CompressionType::None)?;
        }
        pass.note(record.file_bytes, record.check_file(&pass.path))?;
        Ok(pass)
    }

    /// Calls `visit` with each data block in order, or with `None` for bad ones.
    fn read_data(
        &mut self,
        mut visit: impl FnMut(Option<DataBlock>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut offset = 0;
        while self.offsets.last().is_none_or(|index| offset < *index) {
            let Some(header) = self.read_header(offset)? else {
                visit(None)?;
                // A search for the next header could find one in a user's value.
                let next = self.offsets.iter().find(|next| **next > offset);
                let Some(next) = next else { break };
                offset = *next;
                continue;
            };
            if header.block_type != BlockType::Data {
                break;
            }
            let bytes = Header::serialized_len() as u32 + header.data_length;
            let block =
                self.read(BlockHandle::new(BlockOffset(offset), bytes), DATA_COMPRESSION)?;
            visit(block.map(DataBlock::new))?;
            offset += u64::from(bytes);
        }
        Ok(())
    }

    fn read_header(&mut self, offset: u64) -> io::Result<Option<Header>> {
        let mut bytes = [0; Header::serialized_len()];
        let read = self.file.read_exact_at(&mut bytes, offset);
        let header = read.and_then(|()| Header::decode_from(&mut &bytes[..]).map_err(to_io));
        self.note(offset, header.map_err(|error| of_read(&self.path, error)))
    }

    fn read(&mut self, at: BlockHandle, compression: CompressionType) -> io::Result<Option<Block>> {
        let block = Block::from_file(&self.file, at, compression);
        self.note(*at.offset(), block.map_err(|error| of_read(&self.path, to_io(error))))
    }

    /// Fails only if the error is not the fault of the file or of its device.
    fn note<T>(&mut self, offset: u64, read: io::Result<T>) -> io::Result<Option<T>> {
        let findings = &mut self.findings;
        match read {
            Err(error) if is_bad_read(&error) => {
                findings.offsets.push(offset);
                findings.may_pass |= !is_corruption(&error);
                findings.cause.get_or_insert(error);
                Ok(None)
            }
            read => read.inspect(|_| findings.has_intact_block = true).map(Some),
        }
    }
}

/// Reads the whole file of a table. Fails if that cannot be opened, or is another file.
pub(super) fn verify(files: &Files, table: &Table) -> io::Result<Findings> {
    let mut pass = Pass::begin(files, table.record(), Some(table))?;
    pass.read_data(|_| Ok(()))?;
    Ok(pass.findings)
}

/// Writes the intact entries of a table to a new one. `table` is `None` if it does not open.
pub(super) fn salvage(
    files: &Arc<Files>,
    record: &TableRecord,
    table: Option<&Table>,
) -> io::Result<Salvaged> {
    let mut pass = Pass::begin(files, record, table)?;
    let mut writer = TableWriter::new(files, record.cleared_below, u64::MAX);
    let (mut holes, mut is_in_hole) = (Vec::new(), false);
    // The lowest key that the next block can have.
    let mut start = table.map(|table| table.first_key().to_vec()).unwrap_or_default();
    pass.read_data(|block| {
        let Some(block) = block else {
            is_in_hole = true;
            return Ok(());
        };
        let entries = Vec::from_iter(block.iter().map(|it| it.materialize(block.as_slice())));
        let Some((first, last)) = entries.first().zip(entries.last()) else { return Ok(()) };
        let start = std::mem::replace(&mut start, successor(&last.key.user_key).to_vec());
        if std::mem::take(&mut is_in_hole) {
            holes.push(Hole { start, end: first.key.user_key.to_vec(), table: record.id });
        }
        entries.into_iter().try_for_each(|entry| writer.add(entry))
    })?;
    if is_in_hole {
        let above_all = || vec![u8::MAX; KEY_BYTES_MAX + 1];
        let end = table.map_or_else(above_all, |table| successor(table.last_key()).to_vec());
        holes.push(Hole { start, end, table: record.id });
    }
    Ok(Salvaged { tables: writer.finish(|_, _| true)?, holes, findings: pass.findings })
}

impl Salvaged {
    /// Prepares the replacement of the table, and returns a description for the operator.
    pub(super) fn accept(&self, directory: &Directory, table: u64, cause: &io::Error) -> String {
        let path = directory.table_path(table);
        let result = if self.holes.is_empty() {
            "it was rewritten, and no key was lost"
        } else {
            let kept = path.with_extension(KEPT_EXTENSION);
            if let Err(error) = fs::hard_link(&path, &kept) {
                tracing::warn!(?kept, %error, "failed to keep a damaged table");
            }
            "its intact blocks were rewritten"
        };
        tracing::error!(?path, %cause, "a table was damaged; {result}. Check the disk");
        format!("{cause}; {result}")
    }

    /// Deletes the new tables.
    pub(super) fn discard(self) {
        self.tables.iter().for_each(|table| table.mark_obsolete());
    }
}

/// Deletes the damaged tables whose holes are gone.
pub(super) fn remove_kept(directory: &Directory, holes: &[Hole]) -> io::Result<()> {
    let kept = numbered_files(directory.path(), KEPT_EXTENSION)?.into_iter();
    let mut unused = kept.filter(|(id, _)| holes.iter().all(|hole| hole.table != *id));
    unused.try_for_each(|(_, path)| fs::remove_file(path))
}
