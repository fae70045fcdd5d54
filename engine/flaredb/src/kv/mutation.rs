//! The entries that change the keys of a partition.

use super::Write;
use super::checked::is_checked;
use super::types::Operation;

/// A decoded entry. [`Write`] is a released exhaustive type, so newer operations are added here.
#[derive(Clone, Copy, Debug)]
pub(super) enum Mutation<'a> {
    Write(Write<'a>),
    /// A transaction or a session's write in the form of [`super::checked`].
    Checked(Write<'a>),
    Collection(Operation<'a>),
}

impl<'a> Mutation<'a> {
    /// Returns the entry's timestamp too.
    #[inline]
    pub(super) fn decode(data: &'a [u8]) -> Option<(u64, Self)> {
        match Write::decode(data) {
            Some((stamp, write)) if is_checked(data) => Some((stamp, Self::Checked(write))),
            Some((stamp, write)) => Some((stamp, Self::Write(write))),
            None => Operation::of_entry(data).map(|(stamp, it)| (stamp, Self::Collection(it))),
        }
    }
}
