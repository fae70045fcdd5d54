//! Rejects a command that exceeds a size limit, and keeps its connection.

use engine::ProtocolContext;

use super::Connection;
use crate::kv::LONG_STRING;
use crate::resp::{Parser, ProtocolError};
use crate::server::render;

impl Connection {
    /// Handles a parse error in the command at the start of `input`. Returns the bytes consumed.
    /// Malformed input, and any error before authentication, closes the connection.
    #[cold]
    pub(super) fn reject_unparsed(
        &mut self,
        parser: &mut Parser,
        error: ProtocolError,
        input: &[u8],
        context: &mut ProtocolContext<'_>,
    ) -> usize {
        let text = match error {
            ProtocolError::ValueLength(max) => format!("{LONG_STRING}: value_bytes_max is {max}"),
            ProtocolError::CommandLength if self.session.is_authenticated() => {
                let max = self.limits().command_bytes_max;
                format!("ERR command exceeds the limit of {max} bytes; split it")
            }
            _ => {
                self.fail(error, context);
                return 0;
            }
        };
        *parser = Parser::default();
        self.discard = Some(Box::default());
        let skipped = self.skip_oversized(input, context);
        if !self.closing {
            self.fail_transaction();
            self.reply(context, |writer, counters| render::fail(text.as_bytes(), writer, counters));
            self.session.replies = self.session.replies.next();
        }
        skipped
    }

    /// Returns how many bytes at the start of `input` belong to a rejected command.
    #[inline(always)]
    pub(super) fn skip_oversized(
        &mut self,
        input: &[u8],
        context: &mut ProtocolContext<'_>,
    ) -> usize {
        let Some(discard) = &mut self.discard else { return 0 };
        let skipped = discard.advance(input);
        self.discard.take_if(|discard| discard.is_done() || skipped.is_err());
        skipped.unwrap_or_else(|error| {
            self.fail(error, context);
            0
        })
    }
}
