//! Error types, one per operation. Each message gives the cause, its effect and the remedy.

use core::fmt;
use std::io;
use std::path::{Path, PathBuf};

use raft_core::{GroupId, Index};

use crate::op::SegmentId;

/// The remedy included in every message about lost WAL data. Only emptying the directory is unsafe:
/// a voter would forget its vote and the entries it acknowledged.
pub const REJOIN: &str = "remove this node from the cluster (`flaredb admin node replace`, or \
                          `node drain` and `node remove`) and only then move its data directory \
                          aside and restart it with --join";

/// A WAL could not be opened. Acknowledged data is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// A setting is out of range; the text names it. State unchanged.
    #[error("cannot open the WAL: {0}; correct the configuration")]
    Config(&'static str),
    /// A call to the operating system failed. State unchanged.
    #[error(
        "cannot {action} {}: {source}; check that the directory exists and is writable, and that \
         its disk is healthy",
        path.display()
    )]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// Another process, or another WAL in this process, has locked the directory. State unchanged.
    #[error(
        "{} is in use by another process: a second writer would corrupt the WAL; stop the other \
         process or choose another directory",
        dir.display()
    )]
    Locked {
        /// The directory.
        dir: PathBuf,
    },
    /// The file system does not support `O_DIRECT` for single blocks. State unchanged.
    #[error(
        "the file system of {} does not support direct I/O (O_DIRECT) of 4 KiB blocks, which the \
         WAL needs for predictable durable writes; move the directory to ext4 or xfs on a local \
         disk with sectors of at most 4 KiB",
        dir.display()
    )]
    NoDirectIo {
        /// The directory.
        dir: PathBuf,
    },
    /// A segment was written by a later version. State unchanged.
    #[error(
        "segment {segment} has format version {major}, but this release reads version {}; run the \
         newer release that wrote it",
        crate::segment::FORMAT_MAJOR
    )]
    Version {
        /// The segment.
        segment: SegmentId,
        /// Its major version.
        major: u16,
    },
    /// A segment needs features this version does not have. State unchanged.
    #[error(
        "segment {segment} uses unsupported features {bits:#x}; run the newer release that wrote \
         it"
    )]
    Features {
        /// The segment.
        segment: SegmentId,
        /// The unknown bits.
        bits: u64,
    },
    /// A record is of a kind this version does not know. State unchanged.
    #[error(
        "segment {segment} has a record of unknown kind {kind} at offset {offset}; run the newer \
         release that wrote it"
    )]
    UnknownRecord {
        /// The segment.
        segment: SegmentId,
        /// Offset of the record, in bytes.
        offset: u64,
        /// The kind.
        kind: u8,
    },
    /// The log belongs to another store. State unchanged.
    #[error(
        "segment {segment} belongs to store {found:032x}, not {expected:032x}: this is the data \
         of another node; check the data directory"
    )]
    WrongStore {
        /// The segment.
        segment: SegmentId,
        /// The store it names.
        found: u128,
        /// The store of the configuration.
        expected: u128,
    },
    /// The log belongs to another core. State unchanged.
    #[error(
        "segment {segment} belongs to core {found}, not {expected}: core directories were \
         swapped; move them back"
    )]
    WrongCore {
        /// The segment.
        segment: SegmentId,
        /// The core it names.
        found: u32,
        /// The core of the configuration.
        expected: u32,
    },
    /// A required segment is missing. State unchanged.
    #[error(
        "{}: acknowledged data may be lost; restore the file, or {}",
        describe_missing(*missing, *needed_by),
        REJOIN
    )]
    MissingSegment {
        /// The missing segment; zero if the whole WAL is missing.
        missing: SegmentId,
        /// The segment that refers to it; zero if the newest segment is missing.
        needed_by: SegmentId,
    },
    /// A segment is not linked into the segment chain. State unchanged.
    #[error(
        "segment {segment} does not belong to the WAL that ends in segment {newest}: files of two \
         WALs were mixed; move them back, or {}",
        REJOIN
    )]
    StraySegment {
        /// The segment.
        segment: SegmentId,
        /// The newest segment.
        newest: SegmentId,
    },
    /// The header of a used segment is corrupt. State unchanged.
    #[error(
        "the header of segment {segment} is corrupt: acknowledged data may be lost; {}",
        REJOIN
    )]
    DamagedHeader {
        /// The segment.
        segment: SegmentId,
    },
    /// A segment file is shorter than its header says. State unchanged.
    #[error(
        "segment {segment} has {bytes} bytes, expected {expected}: the file was truncated \
         externally and acknowledged data may be lost; {}",
        REJOIN
    )]
    Truncated {
        /// The segment.
        segment: SegmentId,
        /// Length of the file.
        bytes: u64,
        /// Length its header states.
        expected: u64,
    },
    /// Acknowledged data is corrupt. State unchanged.
    #[error("{0}: acknowledged data may be lost; {rejoin}", rejoin = REJOIN)]
    Corrupt(Damage),
    /// A group's log has a gap. State unchanged.
    #[error(
        "segment {segment} at offset {offset} has index {found} of group {group}, expected index \
         {expected}: entries are missing; {}",
        REJOIN
    )]
    Hole {
        /// The segment.
        segment: SegmentId,
        /// Offset of the record, in bytes.
        offset: u64,
        /// The group.
        group: GroupId,
        /// The expected index.
        expected: Index,
        /// The index found.
        found: Index,
    },
    /// An entry listed in a checkpoint is in no segment. State unchanged.
    #[error(
        "index {index} of group {group} is listed in the latest checkpoint but found in no \
         segment: acknowledged data is lost; {}",
        REJOIN
    )]
    LostEntry {
        /// The group.
        group: GroupId,
        /// The index.
        index: Index,
    },
    /// A previously durable checkpoint is missing or inconsistent. State unchanged.
    #[error(
        "the previously durable checkpoint that starts in segment {segment} is incomplete: \
         acknowledged data may be lost; {}",
        REJOIN
    )]
    Checkpoint {
        /// The segment.
        segment: SegmentId,
    },
    /// Required blocks cannot be read from the disk. State unchanged.
    #[error(
        "cannot read {} at offset {offset} ({blocks} unreadable 4096-byte blocks in total){}: \
         acknowledged data may be lost (`flaredb inspect wal verify` shows which); replace the \
         disk: {}",
        path.display(),
        lost.as_ref().map_or_else(String::new, |lost| format!(", so {lost}")),
        REJOIN
    )]
    Unreadable {
        /// The first affected file.
        path: PathBuf,
        /// The offset in that file, in bytes.
        offset: u64,
        /// How many blocks cannot be read, in all files.
        blocks: usize,
        /// The resulting recovery error; `None` if the blocks are at the end of the WAL.
        lost: Option<Box<OpenError>>,
    },
    /// The segment count has reached the limit of the index. State unchanged.
    #[error("the WAL has {segments} segments, more than its index supports; use larger segments")]
    TooManySegments {
        /// The number of segments.
        segments: usize,
    },
}

fn describe_missing(missing: SegmentId, needed_by: SegmentId) -> String {
    match (missing.0, needed_by.0) {
        (0, _) => "the WAL directory is missing or has no segments, but it was in use".to_owned(),
        (_, 0) => format!("the newest segment, {missing}, is missing"),
        _ => format!("segment {missing} is missing (required by segment {needed_by})"),
    }
}

impl OpenError {
    /// Returns whether the files' contents are invalid, as opposed to inaccessible or unsupported.
    pub(crate) const fn is_damage(&self) -> bool {
        !matches!(
            self,
            Self::Config(_)
                | Self::Io { .. }
                | Self::Locked { .. }
                | Self::NoDirectIo { .. }
                | Self::Version { .. }
                | Self::Features { .. }
                | Self::UnknownRecord { .. }
                | Self::TooManySegments { .. }
        )
    }
}

/// The location of WAL corruption and, if known, the affected entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The segment.
    pub segment: SegmentId,
    /// Offset in bytes: of the record when its identity is known, else of the batch.
    pub offset: u64,
    /// The sequence number of the expected batch.
    pub batch_seq: u64,
    /// The group and index of the corrupt record, if its header is readable.
    pub identity: Option<(GroupId, Index)>,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "segment {} is corrupt at offset {}", self.segment, self.offset)?;
        match self.identity {
            Some((group, index)) => write!(f, " (group {group} index {index})"),
            None => write!(f, " (batch {}, contents unreadable)", self.batch_seq),
        }
    }
}

/// An append was rejected. State is unchanged in every case.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AppendError {
    /// An earlier I/O failure stopped the WAL. State unchanged.
    #[error("the WAL has stopped: {0}")]
    Poisoned(WalError),
    /// The log was closed. State unchanged.
    #[error("cannot append: the WAL is closed")]
    Closed,
    /// The append does not fit in one segment. State unchanged.
    #[error(
        "an append of {bytes} bytes exceeds the segment capacity of {bytes_max} bytes; use larger \
         segments or smaller commands"
    )]
    TooLarge {
        /// The size of the append including headers, in bytes.
        bytes: usize,
        /// The capacity of a segment, in bytes.
        bytes_max: usize,
    },
    /// The entries do not continue the group's log. State unchanged.
    #[error(
        "index {found} would leave a gap in the log of group {group}; expected at most {expected}"
    )]
    Gap {
        /// The group.
        group: GroupId,
        /// The highest acceptable index.
        expected: Index,
        /// The index given.
        found: Index,
    },
    /// The disk is full and too many bytes are pending. State unchanged; appends are accepted again
    /// once space is free.
    #[error(
        "the disk is full with {pending} bytes pending; free disk space and appends resume \
         automatically"
    )]
    StorageFull {
        /// Bytes waiting.
        pending: usize,
    },
    /// The next segment is not ready and too many bytes are pending. State unchanged; appends are
    /// accepted again once it is ready.
    #[error(
        "the next WAL segment is not ready (os error {os_error}) with {pending} bytes pending; \
         check the data directory and its disk; appends resume automatically"
    )]
    NoSegment {
        /// Bytes waiting.
        pending: usize,
        /// The errno of the last attempt to create a segment; `EAGAIN` during the first attempt.
        os_error: i32,
    },
}

/// A failure that stopped the WAL permanently. Unacknowledged writes may or may not be on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WalError {
    /// A write failed. The WAL has stopped.
    #[error(
        "WAL write to segment {segment} at offset {offset} failed (os error {os_error}); check \
         the disk, then restart the node"
    )]
    Write {
        /// The segment.
        segment: SegmentId,
        /// Offset in bytes.
        offset: u64,
        /// The error number.
        os_error: i32,
    },
    /// The device wrote less than it was given. The log has stopped.
    #[error(
        "short WAL write to segment {segment} at offset {offset}: {written} of {expected} bytes \
         written; check the disk, then restart the node"
    )]
    Short {
        /// The segment.
        segment: SegmentId,
        /// Offset in bytes.
        offset: u64,
        /// Bytes written.
        written: u32,
        /// Bytes given.
        expected: u32,
    },
    /// A flush failed. The WAL has stopped.
    #[error(
        "WAL flush of segment {segment} failed (os error {os_error}): unflushed writes may be \
         lost; check the disk, then restart the node"
    )]
    Flush {
        /// The segment.
        segment: SegmentId,
        /// The error number.
        os_error: i32,
    },
    /// The segment count has reached the limit of the index. The WAL has stopped.
    #[error(
        "the WAL has reached its limit of {segments} segments; use larger segments: {}",
        REJOIN
    )]
    TooManySegments {
        /// The number of segments.
        segments: usize,
    },
    /// The submission queue refused an entry it had room for. The log has stopped.
    #[error("the io_uring submission queue rejected a WAL write; restart the node")]
    Ring,
    /// The file `NEWEST` could not be updated. The WAL has stopped.
    #[error(
        "recording segment {segment} in the WAL's file NEWEST failed (os error {os_error}); check \
         the disk, then restart the node"
    )]
    Newest {
        /// The new segment.
        segment: SegmentId,
        /// The error number.
        os_error: i32,
    },
}

/// Why the speed of the disk could not be measured. A file may be left behind.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProbeError {
    /// The file system does not support `O_DIRECT` for single blocks. State unchanged.
    #[error(
        "the file system of {} does not support direct I/O (O_DIRECT) of 4 KiB blocks, which the \
         WAL needs for predictable durable writes; move the directory to ext4 or xfs on a local \
         disk with sectors of at most 4 KiB",
        dir.display()
    )]
    NoDirectIo {
        /// The directory.
        dir: PathBuf,
    },
    /// There is no space for a few blocks. State unchanged.
    #[error(
        "cannot measure durable writes in {}: the disk is full; free some space",
        dir.display()
    )]
    Full {
        /// The directory.
        dir: PathBuf,
    },
    /// A call to the operating system failed. State unchanged.
    #[error(
        "cannot measure durable writes in {}: {source}; check that the directory exists, is \
         writable and has free space",
        dir.display()
    )]
    Io {
        /// The directory.
        dir: PathBuf,
        /// The OS error.
        source: io::Error,
    },
}

impl ProbeError {
    /// Classifies an I/O error from probing `dir`.
    pub(crate) fn of(dir: &Path, source: std::io::Error) -> Self {
        let dir = dir.to_owned();
        match source.raw_os_error() {
            Some(libc::ENOSPC | libc::EDQUOT) => Self::Full { dir },
            _ => Self::Io { dir, source },
        }
    }
}
