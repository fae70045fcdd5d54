//! Limits on the work of one set or sorted-set command. They apply before anything changes.
//!
//! They decide the outcome of log entries, so changing one needs a new command version.

use super::member::Scored;
use crate::kv::types::{Error, Result};

/// The most members that a union, intersection or difference reads or looks up.
const VISITS_MAX: u64 = 1_000_000;
/// The most bytes of these members.
const VISITED_BYTES_MAX: u64 = 256 << 20;

/// The most members that a command stores, or removes one by one, without naming them.
const CHANGES_MAX: u64 = 100_000;
/// The most bytes of these members.
const CHANGED_BYTES_MAX: usize = 64 << 20;

const TOO_MANY_VISITS: Error = Error::new(
    "ERR the command would read more than 1000000 members or 256 MiB; combine smaller keys",
);
const TOO_MANY_CHANGES: Error = Error::new(
    "ERR the command would store or remove more than 100000 members or 64 MiB; nothing was \
     changed; use several smaller commands",
);

/// The work that a union, intersection or difference has done.
#[derive(Default)]
pub(super) struct Visits {
    members: u64,
    bytes: u64,
}

impl Visits {
    /// Fails if this number of visits is over the limit.
    pub(super) fn check(members: u64) -> Result<()> {
        if members > VISITS_MAX { Err(TOO_MANY_VISITS) } else { Ok(()) }
    }

    /// Counts one read or lookup of `member`.
    pub(super) fn count(&mut self, member: &[u8]) -> Result<()> {
        self.members += 1;
        self.bytes += member.len() as u64;
        if self.bytes > VISITED_BYTES_MAX {
            return Err(TOO_MANY_VISITS);
        }
        Self::check(self.members)
    }
}

/// Fails if a command may not store or remove this number of members.
pub(crate) fn check_changes(members: u64) -> Result<()> {
    if members > CHANGES_MAX { Err(TOO_MANY_CHANGES) } else { Ok(()) }
}

/// Members copied out of their pages, so that a command can store or remove them.
#[derive(Default)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    /// The length and score of each member.
    members: Vec<(usize, f64)>,
}

impl Batch {
    /// Copies `count` members, or fails if they are over the limits.
    pub(crate) fn copy<'a>(
        count: u64,
        members: impl IntoIterator<Item = Scored<'a>>,
    ) -> Result<Self> {
        check_changes(count)?;
        let mut batch = Self { bytes: Vec::new(), members: Vec::with_capacity(count as usize) };
        for (member, score) in members {
            if batch.bytes.len() + member.len() > CHANGED_BYTES_MAX {
                return Err(TOO_MANY_CHANGES);
            }
            batch.bytes.extend_from_slice(&member);
            batch.members.push((member.len(), score));
        }
        Ok(batch)
    }

    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], f64)> {
        let mut end = 0;
        self.members.iter().map(move |&(len, score)| {
            end += len;
            (&self.bytes[end - len..end], score)
        })
    }
}
