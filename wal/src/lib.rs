//! A per-core write-ahead log (WAL). It stores the entries and hard states of all the core's Raft
//! groups in one sequence of segment files, written through io_uring or blocking I/O.
//!
//! # Example
//!
//! This uses the blocking backend; [`uring::Driver`] is used in the same way.
//!
//! ```
//! use raft_core::{Entry, GroupId, Index, LogId, Term};
//! use wal::{WalConfig, blocking::Driver};
//!
//! let dir = tempfile::tempdir()?;
//! let config = WalConfig { segment_bytes: 1 << 20, ..WalConfig::new(dir.path()) };
//! let (mut log, _) = Driver::open(config.clone())?;
//!
//! let id = LogId::new(Term(1), Index(1));
//! let mark = log.wal_mut().append(GroupId(7), None, &[Entry::command(id, "set x 1".into())])?;
//! log.run_until(mark)?; // The entry is now durable.
//! log.close()?;
//!
//! let (_log, recovered) = Driver::open(config)?;
//! assert_eq!(recovered.groups[&GroupId(7)].last, id);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`WalStorage`] presents one group of the WAL to `raft-core` as its [`raft_core::Storage`].
//!
//! # Structure
//!
//! `FORMAT.md` specifies the files. The I/O-free modules batch appends into writes ([`writer`],
//! [`log`]), verify data on disk ([`recover`]) and locate entries ([`index`]). Two backends write
//! the same format:
//!
//! - [`uring`]: a [`Wal`] submits to a ring that the caller owns. [`uring::Driver`] has its own
//!   ring, for tests and tools.
//! - [`blocking`] writes and flushes on the calling thread, for systems without io_uring or direct
//!   I/O.
//!
//! [`inspect`] examines the files of a stopped WAL, and [`scrub`] verifies those of a running one.
//!
//! The only Raft rule the WAL knows is that an entry replaces the log suffix from its index on. It
//! treats payloads as opaque, has no clock or logger, and keeps entries until the caller purges or
//! deletes them.
//!
//! # Reclaiming space
//!
//! Segments without live entries are freed, in any order, once a checkpoint that omits them is
//! durable. Their files are recycled. A checkpoint starts after a segment switch or when no spare
//! segment is ready, only if it would free a segment, and is written in chunks within normal
//! batches. Compaction empties a mostly dead segment by copying its live entries to the end of the
//! WAL.
//!
//! # Reading
//!
//! The latest batches are cached in memory. Blocking reads of older entries map the segment, with
//! huge pages if it is read often. Non-blocking reads report a miss; the caller then calls
//! [`Wal::fetch`] and retries.
//!
//! # Invariants
//!
//! - **Acknowledged means durable.** [`Wal::durable`] covers a batch only when it, all earlier
//!   batches and its segment's header are on stable storage.
//! - **An append is atomic.** It is stored in one batch, which is recovered whole or not at all.
//! - **Durable data is never overwritten.** Reopening starts a new segment, which records where the
//!   previous one ends. A file is recycled only after nothing durable refers to it and its header
//!   is erased.
//! - **A failed write is fatal.** The device's state is unknown, so nothing more is acknowledged.
//!   Only a write that the file system refuses for lack of space is repeated.
//! - **Corruption is never mistaken for a torn tail** once a later write shows that the data was
//!   durable.
//! - **A missing segment is detected.** No batch is acknowledged before its segment is recorded in
//!   the file `NEWEST`, unless the disk has no space for that.

mod arena;
mod batch;
pub mod blocking;
mod checkpoint;
mod config;
mod disk;
mod error;
mod fetch;
mod file_system;
#[cfg(test)]
mod golden;
mod hazards;
pub mod index;
pub mod inspect;
pub mod isolate;
pub mod log;
mod newest;
pub mod op;
#[doc(hidden)]
pub mod private;
mod probe;
mod reader;
pub mod record;
pub mod recover;
mod relocate;
mod salvage;
pub mod scrub;
pub mod segment;
#[doc(hidden)]
pub mod small_file;
pub mod snapshot;
mod spare;
mod storage;
pub mod table;
pub mod uring;
pub mod writer;

pub use arena::{Blocks, HUGE_BYTES};
pub use config::{Recovered, RecoveredGroup, WalConfig};
pub use disk::free_bytes;
pub use error::{AppendError, Damage, OpenError, ProbeError, REJOIN, WalError};
pub use hazards::{Hazard, hazards};
pub use isolate::{LostEntry, OnCorruption};
pub use log::{Durations, NOTES, WalSpace, WalStats};
pub use newest::require_existing;
pub use op::{Mark, SegmentId, SyncMethod};
pub use probe::{SyncChoice, SyncSpeed, choose_sync, probe_fsync};
pub use reader::LogReader;
pub use recover::TornTail;
pub use storage::{SnapshotTable, WalStorage};
pub use uring::Wal;
