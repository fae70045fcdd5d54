//! Finds damaged files, and replaces them.
//!
//! A table becomes *suspect* when a read of it fails, or the scrub finds a bad block. The thread of
//! compaction then reads it again. It [salvages](super::salvage) the table if the damage stays.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::database::Database;
use super::directory::open_uncached;
use super::errors::{copy, corruption, is_bad_read, is_corruption};
use super::manifest::{self, Manifest};
use super::merge::{Step, StepKind};
use super::salvage::{Findings, salvage, verify};
use super::table::Table;
use super::version::Version;
use crate::request_id::random;

/// A block that the device cannot read is given up after this time, if others are readable.
const UNREADABLE_FOR: Duration = Duration::from_secs(10);
/// The pause between two examinations of a table that stays suspect.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Verifies all files once per `interval`, until the database stops.
pub(super) fn scrub(database: &Database, interval: Duration) {
    while database.is_writable() {
        // Tables that are written meanwhile wait for the next pass.
        let mut tables = Vec::from_iter(database.current().0.tables.all().map(Arc::downgrade));
        let total: u64 = tables.iter().filter_map(Weak::upgrade).map(|table| table.bytes()).sum();
        // Frequent restarts must not leave the same tables out.
        let first = random() as usize % tables.len().max(1);
        tables.rotate_left(first);
        scrub_manifest(database);
        let mut left = interval;
        for table in tables.iter().filter_map(Weak::upgrade).take_while(|_| database.is_writable())
        {
            if !verify(database.files(), &table).is_ok_and(|it| it.offsets.is_empty()) {
                database.files().set_suspect(table.id(), true);
            }
            let pause = interval.mul_f64(table.bytes() as f64 / total as f64);
            drop(table);
            database.pause(pause);
            left = left.saturating_sub(pause);
        }
        database.pause(left);
    }
}

fn read_manifest(database: &Database) -> io::Result<Manifest> {
    let directory = database.files().directory();
    // The read reports a failure too.
    drop(open_uncached(&directory.path().join(manifest::FILE)));
    Manifest::read(directory)
}

fn scrub_manifest(database: &Database) {
    let Some(cause) = read_manifest(database).err().filter(is_corruption) else { return };
    match database.change_tables(|_| {}) {
        Ok(()) => {
            tracing::error!(%cause, "the manifest was damaged, and was rewritten. Check the disk");
            database.note_repair(format!("{cause}; it was rewritten, and no key was lost"));
        }
        // The old and the new file list the same tables.
        Err(error) => tracing::error!(%cause, %error, "failed to rewrite a damaged manifest"),
    }
}

/// Has the few tables examined whose keys differ in their first byte. A hole there can span the
/// keys of future replicas, so finding it only after a rebuild would cost another.
fn suspect_wide_tables(database: &Database, version: &Version) {
    let wide = version.tables.all().filter(|it| it.first_key().first() != it.last_key().first());
    wide.for_each(|table| database.files().set_suspect(table.id(), true));
}

/// The result of a table's earlier examinations.
struct Suspect {
    /// The bad blocks, and the time since which each pass has found exactly those.
    offsets: Vec<u64>,
    since: Instant,
    retry_at: Instant,
    /// The reason that its file as a whole is unusable.
    loss: Option<io::Error>,
}

#[derive(Default)]
pub(super) struct Examiner {
    suspects: BTreeMap<u64, Suspect>,
}

impl Examiner {
    /// Examines the suspect tables. Fails only if the manifest cannot be written.
    pub(super) fn run(&mut self, database: &Database) -> io::Result<()> {
        for id in database.files().suspects() {
            if self.suspects.get(&id).is_some_and(|it| Instant::now() < it.retry_at) {
                continue;
            }
            if self.examine(database, &database.current().0, id)? {
                self.suspects.remove(&id);
                database.files().set_suspect(id, false);
            }
            database
                .set_lost_file(self.suspects.values().find_map(|it| it.loss.as_ref()).map(copy));
        }
        Ok(())
    }

    /// Returns whether the table is intact, or is no longer in use.
    fn examine(&mut self, database: &Database, version: &Version, id: u64) -> io::Result<bool> {
        let mut runs = version.tables.runs.iter().enumerate();
        let found =
            runs.find_map(|(index, run)| Some((index, run.iter().find(|it| it.id() == id)?)));
        let Some((run, table)) = found else { return Ok(true) };
        let Some(findings) = self.confirm(database, table) else { return Ok(false) };
        let Some(cause) = &findings.cause else { return Ok(true) };
        let salvaged = match salvage(database.files(), table.record(), Some(table)) {
            Ok(salvaged) if salvaged.findings.offsets == findings.offsets => salvaged,
            Ok(salvaged) => {
                salvaged.discard();
                return Ok(false);
            }
            Err(error) => {
                tracing::warn!(table = id, %error, "failed to rewrite a damaged table; retrying");
                return Ok(false);
            }
        };
        let report = salvaged.accept(database.files().directory(), id, cause);
        if !salvaged.holes.is_empty() {
            suspect_wide_tables(database, version);
        }
        let inputs = vec![vec![Arc::clone(table)]];
        let step = Step { inputs, target: run, kind: StepKind::Rewrite, table_bytes: u64::MAX };
        database.change_tables(|tables| {
            step.install(salvaged.tables, &version.tables, tables);
            tables.holes.extend(salvaged.holes);
        })?;
        table.mark_obsolete();
        database.note_repair(report);
        Ok(true)
    }

    /// Reads a table again. Returns `None` unless its state is certain, and it can be salvaged.
    fn confirm(&mut self, database: &Database, table: &Table) -> Option<Findings> {
        let findings = match verify(database.files(), table) {
            Ok(findings) => findings,
            Err(error) if is_bad_read(&error) => Findings {
                may_pass: !is_corruption(&error),
                cause: Some(error),
                ..Findings::default()
            },
            Err(_) => return None,
        };
        let now = Instant::now();
        let earlier = self.suspects.remove(&table.id()).filter(|it| it.offsets == findings.offsets);
        let since = earlier.map_or(now, |earlier| earlier.since);
        let is_certain = !findings.may_pass || now >= since + UNREADABLE_FOR;
        // If the manifest is unreadable too, the fault is that of the device.
        let is_lost = is_certain && !findings.has_intact_block && read_manifest(database).is_ok();
        let loss = findings.cause.as_ref().filter(|_| is_lost);
        let loss = loss.map(|it| if is_corruption(it) { copy(it) } else { corruption(it) });
        let (offsets, retry_at) = (findings.offsets.clone(), now + RETRY_INTERVAL);
        self.suspects.insert(table.id(), Suspect { offsets, since, retry_at, loss });
        (is_certain && findings.has_intact_block).then_some(findings)
    }
}
