//! Verifies a WAL with the same rules as recovery.

use std::ops::ControlFlow;

use super::{Files, Gap, InspectError, Item, walk};
use crate::error::OpenError;
use crate::recover::TornTail;

/// The condition of a WAL.
#[derive(Debug)]
pub enum Verdict {
    /// All data is intact.
    Sound,
    /// Intact up to a write torn by a crash. That write was never acknowledged, and the next open
    /// discards it.
    Torn(TornTail),
    /// Acknowledged data is corrupt or missing, and the WAL fails to open.
    Damaged(OpenError),
}

/// The result of verifying a WAL.
#[derive(Debug)]
pub struct Report {
    /// The condition of the WAL.
    pub verdict: Verdict,
    /// The store that owns the WAL.
    pub store: u128,
    /// The core that owns the WAL.
    pub core: u32,
    /// Number of segments. For a corrupt WAL, the number of files with a valid header.
    pub segments: u64,
    /// Number of valid batches.
    pub batches: u64,
    /// Total length of the valid batches, in bytes.
    pub bytes: u64,
    /// Number of groups; zero if the WAL is corrupt.
    pub groups: u64,
    /// Number of files that are not part of the WAL; zero if it is corrupt.
    pub unused: u64,
    /// For a corrupt WAL, all regions without a valid batch, including a torn tail.
    pub gaps: Vec<Gap>,
}

/// Verifies every byte of a stopped WAL. Nothing is written.
///
/// # Errors
/// [`InspectError::Open`] if the files cannot be read or have a newer format; the condition of the
/// WAL is then unknown. Corruption is reported as a [`Verdict`], not as an error.
pub fn verify(files: &mut Files) -> Result<Report, InspectError> {
    let (store, core) = files.identity()?;
    match files.recover(store, core) {
        Ok(survey) => Ok(Report {
            verdict: survey.torn_tail.map_or(Verdict::Sound, Verdict::Torn),
            store,
            core,
            segments: survey.segments.len() as u64,
            batches: survey.batches,
            bytes: survey.bytes,
            groups: survey.index.groups().count() as u64,
            unused: survey.leftovers.len() as u64,
            gaps: Vec::new(),
        }),
        Err(error) if error.is_damage() => damaged(files, error, store, core),
        Err(error) => Err(error.into()),
    }
}

fn damaged(
    files: &mut Files,
    error: OpenError,
    store: u128,
    core: u32,
) -> Result<Report, InspectError> {
    let verdict = Verdict::Damaged(error);
    let (segments, batches, bytes, gaps) = (0, 0, 0, Vec::new());
    let mut report =
        Report { verdict, store, core, segments, batches, bytes, groups: 0, unused: 0, gaps };
    walk(files, &mut |item| {
        match item {
            Item::Segment(_) => report.segments += 1,
            Item::Batch(batch) => {
                report.batches += 1;
                report.bytes += u64::from(batch.header.total_len);
            }
            Item::Gap(gap) => report.gaps.push(gap),
            Item::Headless { .. } => {}
        }
        ControlFlow::Continue(())
    })?;
    Ok(report)
}
