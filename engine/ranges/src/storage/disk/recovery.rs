//! Opens the files of a database, and deletes those that a crash has left behind.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use super::directory::table_files;
use super::errors::{corruption, is_corruption, is_unreadable};
use super::manifest::{Manifest, Stamp, older_than_tables};
use super::migration;
use super::salvage::{remove_kept, salvage};
use super::table::{Files, Table, TableRecord, measure};
use super::version::{Clear, Tables};

/// A file that the device cannot read for this long counts as corrupt.
const UNREADABLE_FOR: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Recovered {
    pub(super) tables: Tables,
    pub(super) clears: Vec<Clear>,
    pub(super) stamp: Stamp,
    /// A description of each table that was salvaged.
    pub(super) repairs: Vec<String>,
}

/// Changes no file of the database unless the manifest is intact, and all its tables exist.
pub(super) fn run(files: &Arc<Files>) -> io::Result<Recovered> {
    let deadline = Instant::now() + UNREADABLE_FOR;
    let mut recovered = loop {
        match open(files) {
            Err(error) if is_unreadable(&error) && Instant::now() < deadline => {
                thread::sleep(RETRY_INTERVAL);
            }
            Err(error) if is_unreadable(&error) => return Err(corruption(error)),
            recovered => break recovered?,
        }
    };
    let (directory, tables) = (files.directory(), &recovered.tables);
    if !recovered.repairs.is_empty() {
        tables.manifest(&recovered.clears).write(directory)?;
    }
    recovered.stamp.advance(directory, tables.durable);
    // A database must open on a full or read-only disk, so a failure is only logged.
    let removed = unlisted(files, tables.all().map(|table| table.id()))
        .and_then(|files| files.into_iter().try_for_each(|(_, path)| fs::remove_file(path)))
        .and(remove_kept(directory, &tables.holes))
        .and(migration::clean_up(directory));
    if let Err(error) = removed {
        tracing::warn!(dir = ?directory.path(), %error, "failed to delete obsolete files");
    }
    Ok(recovered)
}

fn open(files: &Arc<Files>) -> io::Result<Recovered> {
    let manifest = Manifest::read(files.directory())?;
    let stamp = Stamp::check(files.directory(), &manifest)?;
    if !stamp.exists() && count_newer_tables(files, &manifest)? > 1 {
        return Err(older_than_tables());
    }
    let Manifest { durable, level_0, levels, clears, holes } = manifest;
    let mut tables = Tables { durable, holes, ..Tables::default() };
    let open_run = |run: Vec<TableRecord>| {
        Vec::from_iter(run.into_iter().map(|record| (Table::open(files, record.clone()), record)))
    };
    let flushed = level_0.len();
    let opened = Vec::from_iter(level_0.into_iter().chain(levels).map(open_run));
    let (mut damaged, mut runs) = (Vec::new(), vec![Vec::new(); opened.len()]);
    for (index, run) in opened.into_iter().enumerate() {
        for (table, record) in run {
            let path = files.directory().table_path(record.id);
            match table {
                Err(cause) if is_corruption(&cause) && record.identify(&path).is_ok() => {
                    damaged.push((index, record, cause));
                }
                table => runs[index].push(table?),
            }
        }
    }
    let mut repairs = Vec::new();
    for (index, record, cause) in damaged {
        let salvaged = salvage(files, &record, None)?;
        // Without its index, a second fault can hide all later blocks. The file is worth more.
        if salvaged.findings.may_pass || salvaged.tables.is_empty() {
            salvaged.discard();
            return Err(cause);
        }
        repairs.push(salvaged.accept(files.directory(), record.id, &cause));
        tables.holes.extend(salvaged.holes);
        runs[index].extend(salvaged.tables);
        runs[index].sort_by(|a, b| a.first_key().cmp(b.first_key()));
    }
    (tables.runs, tables.level_0) = (runs, flushed);
    Ok(Recovered { tables, clears, stamp, repairs })
}

/// Counts the complete tables with batches that the manifest lacks. A crash leaves at most one.
fn count_newer_tables(files: &Arc<Files>, manifest: &Manifest) -> io::Result<usize> {
    let listed = manifest.level_0.iter().chain(&manifest.levels).flatten().map(|it| it.id);
    let open = |(id, path): (u64, PathBuf)| {
        let ((file_bytes, tail_checksum), samples) = (measure(&path).ok()?, Vec::new());
        Table::open(files, TableRecord { id, file_bytes, tail_checksum, cleared_below: 0, samples })
            .ok()
    };
    let tables = unlisted(files, listed)?.into_iter().filter_map(open);
    Ok(tables.filter(|table| table.last_seqno() >= manifest.durable).count())
}

fn unlisted(files: &Files, listed: impl Iterator<Item = u64>) -> io::Result<Vec<(u64, PathBuf)>> {
    let listed = BTreeSet::from_iter(listed);
    let mut all = table_files(files.directory().path())?;
    all.retain(|(id, _)| !listed.contains(id));
    Ok(all)
}
