//! The write, flush and completion types exchanged between the writer and an I/O backend.

use core::fmt;

/// A log sequence number (LSN), which increases with appends. An append is durable once
/// [`crate::Wal::durable`] reaches the mark it returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mark(pub u64);

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The number of a segment file, from 1. Prints as the name of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId(pub u64);

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}.seg", self.0)
    }
}

/// The exclusive bound on segment IDs, batch sequence numbers, epochs and indexes, so that
/// incrementing a value read from a file never overflows.
pub(crate) const NUMBER_END: u64 = 1 << 62;

impl SegmentId {
    /// Parses a segment file name. Returns `None` for other names and for IDs outside 1 to 2^62 -
    /// 1.
    #[must_use]
    pub(crate) fn from_file_name(name: &str) -> Option<Self> {
        let digits = name.strip_suffix(".seg")?;
        let plain = digits.len() == 16
            && digits.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
        let number = u64::from_str_radix(digits, 16).ok().filter(|_| plain)?;
        (1..NUMBER_END).contains(&number).then_some(Self(number))
    }
}

/// The ID of an operation, unique within one writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

/// The buffer that holds the data of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The writer's buffer for segment headers.
    Header,
    /// A range of the arena.
    Arena(Span),
}

/// A range of the arena. It does not move until its write has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) slab: u64,
    pub(crate) start: u32,
    pub(crate) len: u32,
}

/// A write. With [`SyncMethod::Dsync`] it is durable on completion; with [`SyncMethod::Flush`] a
/// later [`SyncOp`] makes it durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteOp {
    /// Identifies the operation in its completion.
    pub id: OpId,
    /// The file.
    pub segment: SegmentId,
    /// The file offset, in bytes.
    pub offset: u64,
    /// The data to write.
    pub(crate) origin: Origin,
    /// The length, in bytes.
    pub len: u32,
}

/// A flush. On completion, all writes to the file that completed before it was issued are durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncOp {
    /// Identifies the operation in its completion.
    pub id: OpId,
    /// The file.
    pub(crate) segment: SegmentId,
}

/// The result of a [`WriteOp`] or a [`SyncOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Completion {
    /// The operation.
    pub id: OpId,
    /// The bytes written, zero for a flush, or a negative errno, as in a CQE.
    pub result: i32,
}

/// How writes are made durable. The format is the same, so the method can change between opens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncMethod {
    /// Each write is durable on completion (`O_DSYNC`). Best for the latency of a single write.
    #[default]
    Dsync,
    /// One flush makes several completed writes durable, so small batches share its cost.
    Flush,
}

impl SyncMethod {
    /// Returns the recommended number of batches in flight.
    #[must_use]
    pub(crate) const fn depth(self) -> usize {
        match self {
            Self::Dsync => 2,
            Self::Flush => 8,
        }
    }

    /// Parses `dsync` or `flush`. Returns `None` for any other name.
    #[must_use]
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        [Self::Dsync, Self::Flush].into_iter().find(|method| method.name() == name)
    }

    /// Returns `dsync` or `flush`.
    #[must_use]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Dsync => "dsync",
            Self::Flush => "flush",
        }
    }
}

impl fmt::Display for SyncMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
