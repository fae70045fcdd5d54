//! Changes the shard count of a stopped node.
//!
//! 1. Copy every log and catalogue record into *staged* shard directories, and link the snapshots.
//! 2. Sync them.
//! 3. Commit: record the new count, with the `staged` flag.
//! 4. Replace the former directories with the staged ones, and clear the flag.
//!
//! Before step 3 the former directories are complete, and the next start discards the staged ones.
//! After it, the next start repeats step 4 before anything else. The host supplies the files, so
//! the simulator runs this code with a crash at each step.

use raft_core::{Entry, GroupId, HardState, Index, LogId, Term};

use super::catalogue::{CATALOGUE, Catalogue};
use super::redistribute::Catalogues;
use crate::api::view::shard_of;

/// The durable record of which shard directories are valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Layout {
    /// The shard count.
    pub shards: usize,
    /// A change has committed, and staged directories supersede those in place.
    pub staged: bool,
}

impl Layout {
    /// Returns the layout of a node with no change in progress.
    #[must_use]
    pub const fn new(shards: usize) -> Self {
        Self { shards, staged: false }
    }
}

/// The extent and hard state of one group's log in a WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredLog {
    group: GroupId,
    hard: HardState,
    base: LogId,
    last: Index,
}

impl StoredLog {
    /// Describes the entries `first..=last`. `base_term` is the term of the entry before them, if
    /// it is known.
    #[must_use]
    pub fn new(
        group: GroupId,
        hard: HardState,
        base_term: Option<Term>,
        first: Index,
        last: Index,
    ) -> Self {
        Self { group, hard, base: LogId::new(base_term.unwrap_or_default(), first.prev()), last }
    }
}

/// The reason the shard count was not changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LayoutError<E> {
    /// A file operation failed.
    #[error(transparent)]
    Files(#[from] E),
    /// The catalogue of this shard is invalid.
    #[error("the replica catalogue of core {0} is corrupt or was written by a newer version")]
    Catalogue(usize),
    /// This shard has lost its WAL, or has never started. Its groups are unknown.
    #[error("core {0} has no data")]
    Empty(usize),
}

/// The files of a stopped node. Every method may fail, and a crash may follow any of them.
#[expect(clippy::missing_errors_doc)]
pub trait ShardFiles {
    /// The error of a file operation.
    type Error;

    /// Opens and verifies the WAL of a current shard, and lists its logs.
    fn open(&mut self, shard: usize) -> Result<Vec<StoredLog>, Self::Error>;

    /// Reads at least one entry of an opened shard, starting at `from`.
    fn read(
        &mut self,
        shard: usize,
        group: GroupId,
        from: Index,
    ) -> Result<Vec<Entry>, Self::Error>;

    /// Creates the empty staged directories.
    fn create_staged(&mut self, shards: usize) -> Result<(), Self::Error>;

    /// Appends to the WAL of a staged shard, like `ShardIo::persist`.
    fn append(
        &mut self,
        shard: usize,
        group: GroupId,
        restart: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Result<(), Self::Error>;

    /// Adds each snapshot of a current shard to the staged shard that `target` names for its group.
    fn link_snapshots(
        &mut self,
        shard: usize,
        target: impl Fn(GroupId) -> usize,
    ) -> Result<(), Self::Error>;

    /// Makes the staged directories durable.
    fn sync_staged(&mut self) -> Result<(), Self::Error>;

    /// Replaces the layout record, atomically and durably.
    fn write_layout(&mut self, layout: Layout) -> Result<(), Self::Error>;

    /// Durably replaces a shard's directory with the staged one. Does nothing if there is none.
    fn install(&mut self, shard: usize) -> Result<(), Self::Error>;

    /// Durably deletes the directories of the shards from `first` on.
    fn remove_from(&mut self, first: usize) -> Result<(), Self::Error>;

    /// Deletes the staged directories, if there are any.
    fn discard_staged(&mut self) -> Result<(), Self::Error>;
}

/// Completes or discards an interrupted change, then changes the count to `shards` if it differs.
/// `found` is the stored layout. Call it on every start, before any shard opens.
///
/// # Errors
/// [`LayoutError`]. No data is lost, and a later call may ask for any count.
pub fn change_shards<F: ShardFiles>(
    files: &mut F,
    found: Layout,
    shards: usize,
) -> Result<(), LayoutError<F::Error>> {
    if found.staged {
        install(files, found.shards)?;
    }
    files.discard_staged()?;
    if found.shards == shards {
        return Ok(());
    }
    if let Err(error) = stage(files, found.shards, shards) {
        // Free the space. If that fails too, the next start repeats it.
        let _ = files.discard_staged();
        return Err(error);
    }
    files.write_layout(Layout { shards, staged: true })?;
    install(files, shards)?;
    Ok(files.discard_staged()?)
}

fn install<F: ShardFiles>(files: &mut F, shards: usize) -> Result<(), F::Error> {
    (0..shards).try_for_each(|shard| files.install(shard))?;
    files.remove_from(shards)?;
    files.write_layout(Layout::new(shards))
}

fn stage<F: ShardFiles>(
    files: &mut F,
    former: usize,
    shards: usize,
) -> Result<(), LayoutError<F::Error>> {
    let (mut catalogues, mut logs) = (Catalogues::new(shards), Vec::new());
    for shard in 0..former {
        let mut records = Vec::new();
        for log in files.open(shard)? {
            if log.group != CATALOGUE {
                logs.push((shard, log));
                continue;
            }
            each_entry(files, shard, log, |_, entry| {
                records.push(entry);
                Ok(())
            })?;
        }
        if !Catalogue::read(&records).ok_or(LayoutError::Catalogue(shard))?.begun {
            return Err(LayoutError::Empty(shard));
        }
        let added = records.iter().try_for_each(|entry| catalogues.add(entry));
        added.ok_or(LayoutError::Catalogue(shard))?;
    }
    files.create_staged(shards)?;
    for (shard, hard, entry) in catalogues.appends() {
        files.append(shard, CATALOGUE, None, Some(hard), std::slice::from_ref(entry))?;
    }
    for (shard, log @ StoredLog { group, hard, base, .. }) in logs {
        let target = shard_of(group, shards);
        if base.index > Index(0) {
            files.append(target, group, Some(base), None, &[])?;
        }
        // One entry per append, so that each fits a segment if it did before.
        each_entry(files, shard, log, |files, entry| {
            files.append(target, group, None, None, &[entry])
        })?;
        files.append(target, group, None, Some(hard), &[])?;
    }
    for shard in 0..former {
        files.link_snapshots(shard, |group| shard_of(group, shards))?;
    }
    Ok(files.sync_staged()?)
}

fn each_entry<F: ShardFiles>(
    files: &mut F,
    shard: usize,
    log: StoredLog,
    mut visit: impl FnMut(&mut F, Entry) -> Result<(), F::Error>,
) -> Result<(), F::Error> {
    let mut next = log.base.index.next();
    while next <= log.last {
        let entries = files.read(shard, log.group, next)?;
        assert_eq!(entries.first().map(|e| e.id.index), Some(next), "a read returns its entry");
        next = Index(next.0 + entries.len() as u64);
        entries.into_iter().try_for_each(|entry| visit(files, entry))?;
    }
    Ok(())
}
