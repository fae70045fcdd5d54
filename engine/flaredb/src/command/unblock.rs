//! CLIENT UNBLOCK: ends the wait of a blocked client of this node.

use super::{Call, CommandError, CommandResult};
use crate::kv::blocking::Unblock;

pub(super) fn client_unblock(call: &mut Call<'_>) -> CommandResult {
    let reply = match call.args.len() {
        3 => Unblock::Timeout,
        4 if call.is(3, "timeout") => Unblock::Timeout,
        4 if call.is(3, "error") => Unblock::Error,
        4 => return Err(CommandError::of("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => return Err(CommandError::SYNTAX),
    };
    let client = u64::try_from(call.integer(2)?);
    let was_blocked = client.is_ok_and(|client| call.server().waiters().unblock(client, reply));
    call.reply_integer(was_blocked.into())
}
