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

/// Numbers of segments, batches, epochs and entries stay below this, so that the next one always
/// exists whatever a file says.
pub(crate) const NUMBER_END: u64 = 1 << 62;

impl SegmentId {
    /// The number in the name of a file, if it is the name of a segment: from 1 to 2^62 - 1.
    #[must_use]
    pub fn from_file_name(name: &str) -> Option<Self> {
        let digits = name.strip_suffix(".seg")?;
        let plain = digits.len() == 16
            && digits.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
        let number = u64::from_str_radix(digits, 16).ok().filter(|_| plain)?;
        (1..NUMBER_END).contains(&number).then_some(Self(number))
    }
}

/// The number of an operation, unique in the life of a writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

/// Where the bytes of an operation lie in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The block the writer keeps for segment headers.
    Header,
    /// A piece of the arena.
    Arena(Span),
}

/// A piece of the arena; stays put until the operation that writes it has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub(crate) slab: u64,
    pub(crate) start: u32,
    pub(crate) len: u32,
}

/// One write. With [`SyncMethod::Dsync`] it is done when the bytes are on the medium, not before;
/// with [`SyncMethod::Flush`] a [`SyncOp`] behind it brings them there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteOp {
    /// Names the operation in its completion.
    pub id: OpId,
    /// The file.
    pub segment: SegmentId,
    /// Where in the file, in bytes.
    pub offset: u64,
    /// What to write.
    pub origin: Origin,
    /// How many bytes.
    pub len: u32,
}

/// One flush: what was written to the file before it was issued is durable when it is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncOp {
    /// Names the operation in its completion.
    pub id: OpId,
    /// The file.
    pub segment: SegmentId,
}

/// The end of a [`WriteOp`] or a [`SyncOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Completion {
    /// Which operation.
    pub id: OpId,
    /// The number of bytes written, zero of a flush, or a negative error number, as a CQE has it.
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
    pub const fn depth(self) -> usize {
        match self {
            Self::Dsync => 2,
            Self::Flush => 8,
        }
    }

    /// Parses `dsync` or `flush`. Returns `None` for any other name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Dsync, Self::Flush].into_iter().find(|method| method.name() == name)
    }

    /// Returns `dsync` or `flush`.
    #[must_use]
    pub const fn name(self) -> &'static str {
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
