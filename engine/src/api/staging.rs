//! Commands that exceed a log entry: they are logged in parts, and applied with the last one.
//!
//! A part is the prefix, the command's version (1 byte), its length and the part's offset in it
//! (little-endian `u32`), and the data. A leader proposes no other command between the parts, so
//! any other command shows that they were abandoned.

use bytes::{Buf, BufMut, Bytes};

use crate::plant::Plant;

const HEADER_BYTES: usize = 1 + 4 + 4;

/// A longer command is staged even if it fits into an entry. Such requests have budgets of their
/// own, so that they do not keep out the others.
pub(crate) const LARGE_BYTES: usize = 2 << 20;

/// The applied parts of a large command, as a part of a state machine's replicated state.
///
/// It raises the size limit of a write to [`Staging::COMMAND_BYTES_MAX`]. The state machine must:
///
/// - return it from [`StateMachine::staging`](crate::StateMachine::staging);
/// - pass each command to [`Staging::receive`] first;
/// - return [`Staging::discard_command`] as its
///   [`timer_command`](crate::StateMachine::timer_command) if it has no other;
/// - include [`Staging::pending`] in its snapshots and its digest;
/// - give parts a [command version](crate::StateMachine::command_version) of at least
///   [`Staging::command_version`].
///
/// If it sends [mail](crate::Mailbox), the receiving groups must have staging too.
///
/// ```
/// use engine::{Staged, Staging};
///
/// let mut staging = Staging::new(b"part");
/// let parts = Vec::from_iter(staging.parts(b"a long command", 0, 20));
/// assert_eq!(staging.receive(&parts[0]), Some(Staged::Incomplete));
/// assert_eq!(staging.receive(&parts[1]), Some(Staged::Complete("a long command".into())));
/// assert_eq!(staging.receive(b"a short one"), None);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Staging {
    prefix: &'static [u8],
    /// The last byte of `prefix`. The copy saves a cache miss per batch.
    marker: u8,
    pending: Vec<u8>,
}

/// The result of applying a part.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Staged {
    /// There is nothing to apply, and no caller waits for the entry's reply.
    Incomplete,
    /// Apply this command, and append its reply as that of the entry.
    Complete(Bytes),
}

impl Staging {
    /// The largest command, in bytes.
    pub const COMMAND_BYTES_MAX: usize = 128 << 20;

    /// Creates the empty state. Every part starts with `prefix`, and no other command may.
    ///
    /// # Panics
    /// If `prefix` is empty.
    #[must_use]
    pub fn new(prefix: &'static [u8]) -> Self {
        assert!(!prefix.is_empty(), "staging needs a prefix to recognize its parts");
        Self { prefix, marker: prefix[prefix.len() - 1], pending: Vec::new() }
    }

    /// Applies `command` if it is a part. For any other, frees abandoned parts and returns `None`.
    #[inline]
    pub fn receive(&mut self, command: &[u8]) -> Option<Staged> {
        let may_be_part = command.get(self.prefix.len() - 1) == Some(&self.marker);
        if may_be_part || !self.pending.is_empty() { self.append(command) } else { None }
    }

    #[cold]
    fn append(&mut self, command: &[u8]) -> Option<Staged> {
        let mut pending = std::mem::take(&mut self.pending);
        let mut data = command.strip_prefix(self.prefix)?;
        if data.len() <= HEADER_BYTES {
            return Some(Staged::Incomplete);
        }
        data.advance(1);
        let (length, offset) = (data.get_u32_le() as usize, data.get_u32_le() as usize);
        if offset == 0 {
            pending = Vec::new();
        }
        if offset != pending.len() || offset + data.len() > length.min(Self::COMMAND_BYTES_MAX) {
            return Some(Staged::Incomplete);
        }
        pending.reserve_exact(length.min(Self::COMMAND_BYTES_MAX) - offset);
        pending.extend_from_slice(data);
        if Plant::PartialCommandApplied.is_enabled() && offset > 0 && pending.len() < length {
            self.pending.clone_from(&pending);
            return Some(Staged::Complete(pending.into()));
        }
        if pending.len() == length {
            return Some(Staged::Complete(pending.into()));
        }
        self.pending = pending;
        Some(Staged::Incomplete)
    }

    /// Returns the version of the whole command, if `command` is a part.
    #[must_use]
    pub fn command_version(&self, command: &[u8]) -> Option<u8> {
        command.strip_prefix(self.prefix)?.first().copied()
    }

    /// While parts are held, returns a command that frees them and has no other effect.
    #[must_use]
    #[inline]
    pub fn discard_command(&self) -> Option<Bytes> {
        (!self.pending.is_empty()).then(|| Bytes::from_static(self.prefix))
    }

    /// Returns the data of the parts that are held.
    #[must_use]
    pub fn pending(&self) -> &[u8] {
        &self.pending
    }

    /// Restores the next bytes of [`Staging::pending`] from a snapshot.
    pub fn restore(&mut self, bytes: &[u8]) {
        if !Plant::PartsNotRestored.is_enabled() {
            self.pending.extend_from_slice(bytes);
        }
    }

    /// Divides a command of this `version` into entries of up to `part_bytes`, as a leader does.
    pub fn parts<C: AsRef<[u8]>>(
        &self,
        command: C,
        version: u8,
        part_bytes: usize,
    ) -> impl ExactSizeIterator<Item = Bytes> + use<C> {
        let (prefix, length) = (self.prefix, command.as_ref().len());
        let room = part_bytes.saturating_sub(prefix.len() + HEADER_BYTES).max(1);
        (0..length).step_by(room).map(move |offset| {
            let data = &command.as_ref()[offset..length.min(offset + room)];
            let mut part = Vec::with_capacity(prefix.len() + HEADER_BYTES + data.len());
            part.put_slice(prefix);
            part.put_u8(version);
            part.put_u32_le(length as u32);
            part.put_u32_le(offset as u32);
            part.put_slice(data);
            part.into()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &[u8] = b"P\x07\x05\0\0\0\0\0\0\0abc";
    const LAST: &[u8] = b"P\x07\x05\0\0\0\x03\0\0\0de";

    #[test]
    fn the_format_does_not_change() {
        let mut staging = Staging::new(b"P");
        assert_eq!(Vec::from_iter(staging.parts(b"abcde", 7, 13)), [FIRST, LAST]);
        assert_eq!(staging.command_version(LAST), Some(7));
        assert_eq!(staging.receive(FIRST), Some(Staged::Incomplete));
        assert_eq!(staging.discard_command().unwrap(), "P");
        let mut restored = Staging::new(b"P");
        restored.restore(staging.pending());
        assert_eq!(restored.receive(LAST), Some(Staged::Complete("abcde".into())));
        assert_eq!(restored.discard_command(), None);
    }

    #[test]
    fn any_other_command_frees_the_parts() {
        let too_long = b"P\x07\x05\0\0\0\x03\0\0\0def";
        for other in [&b"other"[..], b"", b"P", b"P\x07\x05\0\0\0\x04\0\0\0e", too_long] {
            let mut staging = Staging::new(b"P");
            staging.receive(FIRST);
            assert!(matches!(staging.receive(other), None | Some(Staged::Incomplete)));
            assert_eq!(staging.pending.capacity(), 0, "{other:?}");
            assert_eq!(staging.receive(LAST), Some(Staged::Incomplete));
        }
    }

    #[test]
    fn a_first_part_replaces_abandoned_ones() {
        let mut staging = Staging::new(b"P");
        staging.restore(b"abandoned");
        staging.receive(FIRST);
        assert_eq!(staging.receive(LAST), Some(Staged::Complete("abcde".into())));
    }
}
