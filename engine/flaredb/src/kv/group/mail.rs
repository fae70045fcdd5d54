//! Applies a packet of mail in steps, so that a large one does not stall its shard.
//!
//! A step ends after each batch that a handoff imports or adds to its window, and within the
//! *transfer* of a transaction. The entry is repeated until it is done. The resulting state is the
//! same as without steps, so they need no command version.

use engine::Messages;

use super::Kv;
use super::handoff::Widening;

/// The remaining work of an entry that is partly applied.
#[derive(Debug, Default)]
pub(super) struct EntryRest {
    messages: Messages,
    /// Follows the messages.
    widening: Option<Widening>,
    reply: Vec<u8>,
}

impl Kv {
    /// Takes the first step of a packet. [`Kv::continue_entry`] takes the others.
    pub(super) fn receive_mail(&mut self, messages: Messages, widening: Option<Widening>) {
        // Even a packet without a complete message changes the mailbox.
        self.use_mail();
        self.step_mail(EntryRest { messages, widening, reply: Vec::new() });
    }

    #[inline]
    pub(super) fn is_entry_unfinished(&self) -> bool {
        self.transfer.is_some() || self.entry_rest.is_some()
    }

    /// Keeps the reply of an unfinished entry for [`Kv::continue_entry`].
    #[cold]
    pub(super) fn keep_reply(&mut self, reply: &[u8]) {
        self.entry_rest.get_or_insert_default().reply = reply.to_vec();
    }

    /// Takes the next step of an unfinished entry.
    #[cold]
    pub(super) fn continue_entry(&mut self, reply: &mut Vec<u8>) {
        let rest = *self.entry_rest.take().unwrap_or_default();
        reply.extend_from_slice(&rest.reply);
        if self.transfer.is_some() {
            self.step_transfer();
        }
        self.step_mail(rest);
    }

    fn step_mail(&mut self, mut rest: EntryRest) {
        let mut has_imported = false;
        while !has_imported && self.transfer.is_none() {
            let Some((from, message)) = rest.messages.next() else {
                rest.widening = rest.widening.and_then(|widening| self.widen(widening));
                if rest.widening.is_none() {
                    return;
                }
                break;
            };
            has_imported = self.receive_message(from, &message);
        }
        self.entry_rest = Some(Box::new(rest));
    }
}
