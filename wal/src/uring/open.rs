//! Opens a [`Wal`]: locks its directory, recovers it and starts preparing segments.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use raft_core::GroupId;

use super::{Wal, grow, is_full, newest};
use crate::config::{Recovered, RecoveredGroup, WalConfig};
use crate::disk::{self, Access, SegmentDir, Segments};
use crate::error::OpenError;
use crate::fetch::Fetching;
use crate::file_system::{is_copy_on_write, oversized_alignment};
use crate::log::{Durations, Log};
use crate::op::SegmentId;
use crate::reader::{FailedReads, Shared};
use crate::recover::Survey;
use crate::scrub::DurableSegments;
use crate::spare::{Spares, Worker, worker};
use crate::writer::Setup;

/// A file whose ID is at least this far above the last segment is foreign. Continuing from its ID
/// could soon exhaust the ID space.
const STRAY_FROM: u64 = 1 << 32;

impl Wal {
    /// Locks the directory, recovers the WAL and prepares the first new segment. Blocks.
    ///
    /// # Errors
    /// [`OpenError`]; acknowledged data is unchanged. A full disk is not an error: the WAL opens
    /// and appends wait for space.
    pub fn open(config: WalConfig) -> Result<(Self, Recovered), OpenError> {
        let access = Access::direct(config.sync);
        Self::open_for(config, access)
    }

    /// Like [`Wal::open`], for a backend with the given I/O mode.
    pub(crate) fn open_for(
        config: WalConfig,
        access: Access,
    ) -> Result<(Self, Recovered), OpenError> {
        let worker = worker(config.dir.clone(), config.segment_bytes, access);
        Self::open_with(config, access, worker)
    }

    pub(crate) fn open_with(
        config: WalConfig,
        access: Access,
        worker: Worker,
    ) -> Result<(Self, Recovered), OpenError> {
        config.check()?;
        let lock = disk::lock(&config.dir)?;
        if access != Access::Buffered && oversized_alignment(&lock).is_some() {
            return Err(OpenError::NoDirectIo { dir: config.dir });
        }
        let mut segment_dir = SegmentDir::new(&config.dir, access);
        let (survey, lost) =
            segment_dir.recover(config.store, config.core, config.on_corruption)?;
        let recovered = Recovered { lost, ..recovered(&survey) };
        let spares = start_spares(&config, &survey, segment_dir.is_drained(), worker)
            .map_err(|error| disk::io_error("start a thread for", &config.dir, error))?;
        let setup = Setup {
            store: config.store,
            core: config.core,
            epoch: survey.epoch + 1,
            segment_bytes: config.segment_bytes,
            space_bytes_max: config.space_bytes_max,
            batch_bytes_max: config.batch_bytes_max,
            depth: config.depth,
            sync: access.sync(),
            tail_cache_bytes_max: config.tail_cache_bytes_max,
        };
        let segments = Arc::new(DurableSegments::new(&config.dir, survey.ends.clone()));
        let scrubbable = (segments, survey.tail.batch_seq);
        let mut log = Log::new(setup, survey);
        let newest = newest::Newest::open(&config.dir, access, &mut log)?;
        let shared = Shared {
            log: RefCell::new(log),
            segments: RefCell::new(Segments::new(&config.dir)),
            fetched: RefCell::default(),
            failed_reads: FailedReads::default(),
        };
        let mut wal = Self {
            shared: Rc::new(shared),
            tag: config.tag,
            access,
            files: VecDeque::new(),
            spares,
            slab_allocator: grow::SlabAllocator::default(),
            no_spare: None,
            lean_until: 0,
            lends_spare: false,
            retry_at: None,
            full: 0,
            submitted: VecDeque::new(),
            durable: Durations::default(),
            now: None,
            beacon_at: None,
            poisoned: None,
            relocations: Vec::new(),
            fetching: Fetching::new(&config.dir, access),
            fixed: None,
            segment_bytes: config.segment_bytes,
            segment_bytes_wanted: None,
            newest,
            scrubbable,
            lock,
        };
        wal.spares.request(Instant::now());
        match wal.spares.wait() {
            Some(Ok(spare)) => wal.take_spare(spare),
            Some(Err(error)) if is_full(&error) => wal.on_spare_error(&error),
            Some(Err(error)) if error.raw_os_error() == Some(libc::EINVAL) => {
                return Err(OpenError::NoDirectIo { dir: config.dir });
            }
            Some(Err(error)) => {
                return Err(disk::io_error("create a segment in", &config.dir, error));
            }
            None => {
                let error = io::Error::other("the segment preallocation thread has stopped");
                return Err(disk::io_error("create a segment in", &config.dir, error));
            }
        }
        Ok((wal, recovered))
    }
}

fn recovered(survey: &Survey) -> Recovered {
    let group = |(id, log): (GroupId, &crate::index::GroupLog)| {
        let (hard_state, first_index) = (log.hard_state(), log.first());
        (id, RecoveredGroup { hard_state, first_index, last: log.last_id() })
    };
    Recovered {
        groups: survey.index.groups().map(group).collect(),
        bytes: survey.bytes,
        batches: survey.batches,
        segments: survey.segments.len() as u64,
        torn_tail: survey.torn_tail,
        lost: Vec::new(),
    }
}

/// Starts the spare thread. Clean unused files are adopted, and all other leftover files are
/// removed. If an earlier process may still write to them, none is adopted.
fn start_spares(
    config: &WalConfig,
    survey: &Survey,
    drained: bool,
    worker: Worker,
) -> io::Result<Spares> {
    let (mut adopt, mut remove) = (VecDeque::new(), Vec::new());
    let mut last = survey.tail.segment;
    for leftover in &survey.leftovers {
        let beyond = leftover.segment.0.saturating_sub(survey.tail.segment.0);
        let ours = beyond < STRAY_FROM;
        let is_unused = ours && drained && leftover.clean;
        // Writing to a copy-on-write file of an earlier release would fail on a full disk.
        let keeps_space = || {
            let file = File::open(disk::path_of(&config.dir, leftover.segment));
            file.is_ok_and(|file| !is_copy_on_write(&file))
        };
        if is_unused && leftover.bytes == config.segment_bytes && keeps_space() {
            adopt.push_back(leftover.segment);
        } else {
            remove.push(leftover.segment);
        }
        if ours {
            last = last.max(leftover.segment);
        }
    }
    Spares::start(worker, remove, adopt, SegmentId(last.0 + 1))
}
