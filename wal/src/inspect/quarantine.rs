//! Moves corrupt data out of a WAL so that the rest opens. Nothing is deleted or overwritten.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::ops::ControlFlow;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use raft_core::GroupId;

use super::plan::{Cut, Plan};
use super::walk::{Item, walk};
use super::{Files, InspectError};
use crate::disk::{Access, path_of, sync_dir};
use crate::error::OpenError;
use crate::newest::NewestFile;
use crate::op::SegmentId;
use crate::record::{BLOCK_BYTES, RecordKind};
use crate::spare::SEGMENT_MODE;
use crate::writer::Tail;

/// The subdirectory that receives the moved segments.
const FOLDER: &str = "quarantine";

/// The readable part of the data that a quarantine removes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lost {
    /// Intact batches.
    pub batches: u64,
    /// Entries in them.
    pub entries: u64,
    /// Groups of their records.
    pub groups: BTreeSet<GroupId>,
}

/// A plan to truncate a corrupt WAL before its first corruption.
///
/// The corrupt segment and all later ones move unchanged to the directory `quarantine`. The valid
/// prefix of the corrupt segment stays in the WAL as a copy. A node that starts on the result has
/// lost entries, terms and votes that it acknowledged.
pub struct Quarantine<'a> {
    plan: Plan<'a>,
    reason: OpenError,
    /// Where the WAL will end.
    tail: Tail,
    lost: Lost,
}

impl<'a> Quarantine<'a> {
    /// Determines what must be removed. Returns `None` if the WAL opens as it is, which includes a
    /// WAL with a torn tail.
    ///
    /// # Errors
    /// [`InspectError::Open`] if the files are unreadable or in use, or if truncation cannot repair
    /// the WAL; [`InspectError::Mixed`].
    pub fn plan(files: &'a mut Files) -> Result<Option<Self>, InspectError> {
        if files.is_live() {
            return Err(OpenError::Locked { dir: files.dir().to_owned() }.into());
        }
        let mut plan = Plan::new(files)?;
        let (left, Some(reason)) = plan.resolve()? else {
            return Ok(None);
        };
        let lost = lost(&mut plan)?;
        Ok(Some(Self { plan, reason, tail: left.tail, lost }))
    }

    /// Returns the first corruption found.
    #[must_use]
    pub const fn reason(&self) -> &OpenError {
        &self.reason
    }

    /// Iterates over the segments that are moved whole, oldest first.
    pub fn moved(&self) -> impl Iterator<Item = SegmentId> + '_ {
        self.plan.moved.iter().copied()
    }

    /// Returns the segment whose prefix is kept, and the offset of the cut in bytes.
    #[must_use]
    pub fn cut(&self) -> Option<(SegmentId, u64)> {
        self.plan.cut.map(|cut| (cut.segment, cut.offset))
    }

    /// Returns the sequence number of the last batch kept, or zero if none is.
    #[must_use]
    pub const fn last_batch(&self) -> u64 {
        self.tail.batch_seq
    }

    /// Returns the readable part of the data to be removed.
    #[must_use]
    pub const fn lost(&self) -> &Lost {
        &self.lost
    }

    /// Returns the directory that receives the moved segments.
    #[must_use]
    pub fn folder(&self) -> PathBuf {
        self.plan.files.dir().join(FOLDER)
    }

    /// Executes the plan. At any moment, even after a crash, the WAL either fails to open or holds
    /// exactly the data to be kept.
    ///
    /// # Errors
    /// [`InspectError::Move`], or [`InspectError::Open`] if the WAL has been opened since.
    pub fn carry_out(self) -> Result<(), InspectError> {
        let folder = self.folder();
        let Plan { files, moved, cut, .. } = self.plan;
        files.lock_for_changes()?;
        let dir = files.dir().to_owned();
        crate::private::create_dir(&folder).map_err(failed("create", &folder))?;
        sync_dir(&dir).map_err(failed("flush", &dir))?;
        // Newest first, so that no remaining segment refers to a moved one.
        for &segment in moved.iter().rev() {
            let path = path_of(&dir, segment);
            fs::rename(&path, unused_path(&folder, segment)).map_err(failed("move", &path))?;
        }
        for folder in [&folder, &dir] {
            sync_dir(folder).map_err(failed("flush", folder))?;
        }
        cut.map_or(Ok(()), |cut| shorten(&dir, &folder, cut))?;
        // Last, so that the WAL does not open while only some of its segments have been moved.
        let recorded = NewestFile::create(&dir, self.tail.segment, Access::Buffered);
        recorded.map(drop).map_err(failed("write the file NEWEST in", &dir))
    }
}

fn failed<'a>(
    action: &'static str,
    path: &'a Path,
) -> impl FnOnce(std::io::Error) -> InspectError + 'a {
    move |source| InspectError::Move { action, path: path.to_owned(), source }
}

/// Returns an unused path for `segment` in the quarantine directory.
fn unused_path(folder: &Path, segment: SegmentId) -> PathBuf {
    let mut path = path_of(folder, segment);
    let mut number = 0_u64;
    while path.symlink_metadata().is_ok() {
        number += 1;
        path = folder.join(format!("{segment}.{number}"));
    }
    path
}

/// Replaces a segment with a copy of its prefix, and moves the original to the quarantine.
fn shorten(dir: &Path, folder: &Path, cut: Cut) -> Result<(), InspectError> {
    let path = path_of(dir, cut.segment);
    let copy = dir.join(format!("{}.tmp", cut.segment));
    let kept = fs::read(&path).map_err(failed("read", &path))?;
    let write = || {
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(SEGMENT_MODE)
            .open(&copy)?;
        file.write_all(&kept[..kept.len().min(cut.offset as usize)])?;
        let zeros = vec![0; 64 * BLOCK_BYTES];
        let mut at = cut.offset;
        while at < cut.bytes {
            let len = zeros.len().min((cut.bytes - at) as usize);
            file.write_all(&zeros[..len])?;
            at += len as u64;
        }
        file.sync_all()
    };
    write().map_err(failed("write", &copy))?;
    // Hard-link the original, then rename the copy over it, so that the segment always has a file.
    fs::hard_link(&path, unused_path(folder, cut.segment)).map_err(failed("move", &path))?;
    sync_dir(folder).map_err(failed("flush", folder))?;
    fs::rename(&copy, &path).map_err(failed("replace", &path))?;
    sync_dir(dir).map_err(failed("flush", dir))
}

fn lost(plan: &mut Plan<'_>) -> Result<Lost, InspectError> {
    let mut lost = Lost::default();
    let Plan { files, moved, cut, .. } = plan;
    walk(files, &mut |item| {
        if let Item::Batch(batch) = item {
            let taken = moved.contains(&batch.segment)
                || cut
                    .is_some_and(|cut| batch.segment == cut.segment && batch.offset >= cut.offset);
            let records = batch.records().filter(|_| taken);
            lost.batches += u64::from(taken);
            for record in records {
                lost.entries += u64::from(record.header.kind == RecordKind::Entry as u8);
                lost.groups.extend(record.header.group_id());
            }
        }
        ControlFlow::Continue(())
    })?;
    Ok(lost)
}
