//! The messages that wait for the next poll.

use alloc::vec::Vec;
use core::num::NonZeroU64;

use crate::ids::{Index, NodeId, Term};
use crate::message::{AppendEntriesReply, AppendOutcome, Message};
use crate::sink::ReadySink;

/// A successful `AppendEntries` reply.
#[derive(Clone, Copy, Debug)]
struct Acceptance {
    /// The ID of the leader. No node has ID zero.
    to: NonZeroU64,
    term: Term,
    matched: Index,
}

/// Messages in the order of sending. A follower's usual output, one acceptance, needs no heap.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// Precedes `messages`.
    acceptance: Option<Acceptance>,
    messages: Vec<(NodeId, Message)>,
}

impl Outbox {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.acceptance.is_none() && self.messages.is_empty()
    }

    pub(crate) fn push(&mut self, to: NodeId, message: Message) {
        self.messages.push((to, message));
    }

    /// Queues a reply that accepts the log up to `matched`.
    #[inline]
    pub(crate) fn accept(&mut self, to: NodeId, term: Term, matched: Index) {
        match NonZeroU64::new(to.0).filter(|_| self.is_empty()) {
            Some(to) => self.acceptance = Some(Acceptance { to, term, matched }),
            None => self.push(to, accepted(term, matched)),
        }
    }

    /// Returns the last message that [`Outbox::push`] has queued.
    pub(crate) fn last(&self) -> Option<&Message> {
        self.messages.last().map(|(_, message)| message)
    }

    /// Moves all messages to `sink`.
    #[inline(always)]
    pub(crate) fn flush(&mut self, sink: &mut impl ReadySink) {
        if let Some(Acceptance { to, term, matched }) = self.acceptance.take() {
            sink.send(NodeId(to.get()), accepted(term, matched));
        }
        if !self.messages.is_empty() {
            self.flush_messages(sink);
        }
    }

    #[inline(never)]
    fn flush_messages(&mut self, sink: &mut impl ReadySink) {
        self.messages.drain(..).for_each(|(to, message)| sink.send(to, message));
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.messages.shrink_to_fit();
    }
}

#[inline]
pub(crate) fn accepted(term: Term, matched: Index) -> Message {
    let outcome = AppendOutcome::Accepted { matched };
    Message::AppendEntriesReply(AppendEntriesReply { term, outcome })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::TimeoutNow;
    use crate::ready::Ready;

    #[test]
    fn acceptances_keep_their_place_among_other_messages() {
        let (mut outbox, mut ready) = (Outbox::default(), Ready::default());
        for order in [[1, 0, 2], [0, 1, 2], [1, 2, 0]] {
            for term in order.map(Term) {
                match term {
                    Term(0) => outbox.push(NodeId(2), Message::TimeoutNow(TimeoutNow { term })),
                    _ => outbox.accept(NodeId(2), term, Index(5)),
                }
            }
            outbox.flush(&mut ready);
            assert!(ready.messages.drain(..).map(|(_, message)| message.term().0).eq(order));
            assert!(outbox.is_empty());
        }
    }
}
