//! The AppendEntries that are on their way to one follower.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use crate::config::Config;
use crate::ids::Index;

/// No message: entries begin at one.
const NONE: (Index, usize) = (Index(0), 0);

/// The last index and the payload of each message in flight. Memory grows with use, not with the
/// limit: a follower that answers each message before the next leaves costs none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inflights {
    newest: (Index, usize),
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
        self.newest.0 == NONE.0
    }

    #[inline]
    pub(crate) fn is_full(&self, config: &Config) -> bool {
        !self.is_empty()
            && (self.messages() >= config.inflight_messages_max
                || self.bytes() >= config.inflight_bytes_max)
    }

    pub(crate) fn messages(&self) -> usize {
        usize::from(!self.is_empty()) + self.older.as_ref().map_or(0, |o| o.messages.len())
    }

    pub(crate) fn bytes(&self) -> usize {
        self.newest.1 + self.older.as_ref().map_or(0, |o| o.bytes)
    }

    #[inline]
    pub(crate) fn push(&mut self, last: Index, bytes: usize) {
        if !self.is_empty() {
            self.keep_newest();
        }
        self.newest = (last, bytes);
    }

    #[inline(never)]
    fn keep_newest(&mut self) {
        let older = self.older.get_or_insert_default();
        older.messages.push_back(self.newest);
        older.bytes += self.newest.1;
    }

    /// Everything up to `matched` has arrived.
    #[inline(always)]
    pub(crate) fn free_to(&mut self, matched: Index) {
        if self.newest.0 <= matched {
            return self.clear();
        }
        let Some(older) = &mut self.older else { return };
        while let Some((_, bytes)) = older.messages.front().filter(|(last, _)| *last <= matched) {
            older.bytes -= bytes;
            older.messages.pop_front();
        }
    }

    /// Gives memory back that only messages on their way need.
    pub(crate) fn shrink_to_fit(&mut self) {
        self.older.take_if(|older| older.messages.is_empty());
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.newest = NONE;
        if let Some(older) = &mut self.older {
            older.messages.clear();
            older.bytes = 0;
        }
    }
}
