//! The AppendEntries messages in flight to one follower.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use crate::config::Config;
use crate::ids::Index;

/// The last index and payload size of each message in flight. Memory grows with use, not with the
/// limit: nothing is allocated while at most one message is in flight.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inflights {
    /// The last index of the newest message; zero if there is none.
    newest: Index,
    /// Its payload bytes, saturating at 4 GiB.
    newest_bytes: u32,
    /// Whether `older` holds a message, so that an empty list is not read.
    has_older: bool,
    older: Option<Box<Older>>,
}

#[derive(Clone, Debug, Default)]
struct Older {
    /// Oldest first.
    messages: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl Inflights {
    #[inline]
    fn is_empty(&self) -> bool {
        self.newest == Index(0)
    }

    #[inline]
    fn older(&self) -> Option<&Older> {
        self.older.as_deref().filter(|_| self.has_older)
    }

    #[inline]
    pub(crate) fn is_full(&self, config: &Config) -> bool {
        !self.is_empty()
            && (self.messages() >= config.inflight_messages_max
                || self.bytes() >= config.inflight_bytes_max)
    }

    pub(crate) fn messages(&self) -> usize {
        usize::from(!self.is_empty()) + self.older().map_or(0, |o| o.messages.len())
    }

    pub(crate) fn bytes(&self) -> usize {
        self.newest_bytes as usize + self.older().map_or(0, |o| o.bytes)
    }

    #[inline]
    pub(crate) fn push(&mut self, last: Index, bytes: usize) {
        if !self.is_empty() {
            self.keep_newest();
        }
        (self.newest, self.newest_bytes) = (last, u32::try_from(bytes).unwrap_or(u32::MAX));
    }

    #[inline(never)]
    fn keep_newest(&mut self) {
        let older = self.older.get_or_insert_default();
        older.messages.push_back((self.newest, self.newest_bytes as usize));
        older.bytes += self.newest_bytes as usize;
        self.has_older = true;
    }

    /// Removes the messages that are acknowledged up to `matched`.
    #[inline(always)]
    pub(crate) fn free_to(&mut self, matched: Index) {
        if self.newest <= matched {
            return self.clear();
        }
        let Some(older) = self.older.as_mut().filter(|_| self.has_older) else { return };
        while let Some((_, bytes)) = older.messages.front().filter(|(last, _)| *last <= matched) {
            older.bytes -= bytes;
            older.messages.pop_front();
        }
        self.has_older = !older.messages.is_empty();
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.older.take_if(|_| !self.has_older);
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        if let Some(older) = self.older.as_mut().filter(|_| self.has_older) {
            older.messages.clear();
            older.bytes = 0;
        }
        (self.newest, self.newest_bytes, self.has_older) = (Index(0), 0, false);
    }
}
