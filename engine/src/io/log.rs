//! The WAL of a shard, written through io_uring or, as a fallback, with blocking file I/O.

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::path::Path;

use raft_core::GroupId;
use wal::{OpenError, ProbeError, Recovered, SyncMethod, Wal, WalConfig, blocking};

use super::ring::Ring;
use super::runtime::MEMLOCK_KIB;
use crate::api::error::StartError;
use crate::api::log_sync::LogSync;

/// The locked memory that WAL buffers never use, in KiB. All processes of a user share the limit,
/// and a node needs it for its rings, whereas registering buffers is optional.
const MEMLOCK_RESERVE_KIB: u64 = 64 << 10;

/// Resolves [`LogSync::Auto`] for the disk that holds `data`.
pub(crate) fn resolve_sync(sync: LogSync, data: &Path) -> Result<LogSync, StartError> {
    if sync != LogSync::Auto {
        return Ok(sync);
    }
    let failed = |error| StartError::Disk { path: data.to_owned(), error };
    match wal::choose_sync(data) {
        Ok(choice) => {
            let (dsync, flush) = choice.measured.unwrap_or_default();
            tracing::info!(
                method = %choice.method,
                measured = choice.measured.is_some(),
                dsync_micros = dsync.lone.as_micros() as u64,
                dsync_per_second = dsync.per_second,
                flush_micros = flush.lone.as_micros() as u64,
                flush_per_second = flush.per_second,
                "WAL sync method selected"
            );
            Ok(match choice.method {
                SyncMethod::Dsync => LogSync::Dsync,
                SyncMethod::Flush => LogSync::Flush,
            })
        }
        Err(ProbeError::NoDirectIo { .. }) => Ok(LogSync::Blocking),
        Err(error @ ProbeError::Full { .. }) => {
            tracing::warn!(%error, "disk too full to benchmark WAL sync methods; using dsync");
            Ok(LogSync::Dsync)
        }
        Err(error) => Err(failed(error)),
    }
}

/// Warns about kernels and file systems that are known to lose synced writes, or that cannot
/// reserve space.
pub(crate) fn warn_of_known_faults(data: &Path) {
    for hazard in wal::hazards(data) {
        tracing::warn!(dir = %data.display(), "{hazard}");
    }
}

/// Logs each corrupt acknowledged entry, and returns the affected groups, which must not run.
pub(crate) fn lost_groups(recovered: &Recovered) -> BTreeSet<GroupId> {
    for lost in &recovered.lost {
        let (group, index) = (lost.group, lost.index);
        tracing::error!(
            %group, %index, segment = %lost.segment, offset = lost.offset,
            "an acknowledged entry is corrupt; this replica will not vote or serve requests, and \
             the other replicas continue without it; {}",
            wal::REJOIN
        );
    }
    wal::isolate::groups_of(&recovered.lost)
}

/// Returns `RLIMIT_MEMLOCK` in KiB, if it can be read.
pub(crate) fn memlock_kib() -> Option<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is to a live value of the type that the call fills.
    let answered = unsafe { libc::getrlimit(libc::RLIMIT_MEMLOCK, &mut limit) } == 0;
    answered.then_some(limit.rlim_cur / 1024)
}

/// Returns each shard's budget of locked WAL memory. Together they use half of what the rings and
/// [`MEMLOCK_RESERVE_KIB`] leave.
fn lockable_bytes(shards: usize) -> usize {
    let reserved_kib = MEMLOCK_RESERVE_KIB + MEMLOCK_KIB * shards as u64;
    let left_kib = memlock_kib().unwrap_or(0).saturating_sub(reserved_kib);
    let bytes = left_kib.saturating_mul(1024) / 2 / shards.max(1) as u64;
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// The WAL of a shard.
pub(crate) enum ShardLog {
    /// Its writes go to the shard's ring.
    Ring(Wal),
    /// Its writes are done when [`ShardLog::write`] returns.
    Files(blocking::Driver),
}

impl ShardLog {
    /// Opens the WAL with this sync method. Falls back to blocking I/O without direct I/O support.
    pub(crate) fn open(config: WalConfig, sync: LogSync) -> Result<(Self, Recovered), OpenError> {
        // The snapshot directory is created after the WAL, so it proves that the WAL has existed.
        if config.dir.with_file_name("snapshots").exists() {
            wal::require_existing(&config.dir)?;
        }
        let method = match sync {
            LogSync::Auto | LogSync::Dsync => Some(SyncMethod::Dsync),
            LogSync::Flush => Some(SyncMethod::Flush),
            LogSync::Blocking => None,
        };
        if let Some(method) = method {
            match Wal::open(config.clone().synced_by(method)) {
                Ok((wal, recovered)) => return Ok((Self::Ring(wal), recovered)),
                Err(OpenError::NoDirectIo { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        tracing::warn!(
            dir = %config.dir.display(),
            "WAL uses blocking buffered I/O, which is slow; put the data directory on a local \
             ext4 or XFS disk with sectors of at most 4 KiB"
        );
        let (files, recovered) = blocking::Driver::open(config)?;
        Ok((Self::Files(files), recovered))
    }

    /// Registers the WAL's files and buffers with the ring where possible. Returns the bytes
    /// registered.
    pub(crate) fn register(&mut self, ring: &Ring, shards: usize) -> usize {
        let Self::Ring(wal) = self else { return 0 };
        let took = wal.register(&ring.submitter(), lockable_bytes(shards));
        tracing::info!(
            files = took.files,
            bytes = took.buffer_bytes,
            os_error = took.os_error,
            "WAL registration with io_uring finished; unregistered files or buffers cost some \
             CPU time"
        );
        took.buffer_bytes
    }

    /// Returns the value of the `wal_sync` metric.
    pub(crate) fn sync_number(&self) -> u64 {
        match self {
            Self::Files(_) => LogSync::Blocking.number(),
            Self::Ring(wal) if wal.sync() == SyncMethod::Flush => LogSync::Flush.number(),
            Self::Ring(_) => LogSync::Dsync.number(),
        }
    }

    /// With blocking I/O, writes and syncs pending data. Returns true if it wrote or failed; both
    /// need another turn.
    pub(crate) fn write(&mut self) -> bool {
        match self {
            Self::Ring(_) => false,
            Self::Files(files) => files.turn().map_or(true, |written| written > 0),
        }
    }
}

impl Deref for ShardLog {
    type Target = Wal;

    fn deref(&self) -> &Wal {
        match self {
            Self::Ring(wal) => wal,
            Self::Files(files) => files.wal(),
        }
    }
}

impl DerefMut for ShardLog {
    fn deref_mut(&mut self) -> &mut Wal {
        match self {
            Self::Ring(wal) => wal,
            Self::Files(files) => files.wal_mut(),
        }
    }
}
