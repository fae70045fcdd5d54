//! FLARE.SESSION and FLARE.ONCE: deduplicated writes that are safe to retry.

use bytes::Bytes;
use engine::Op;

use super::session::Session;
use super::{Action, Call, CommandError, CommandResult, KeyScan, Merge, Spec, Target};
use crate::acl::DEFAULT;
use crate::kv::Write;
use crate::kv::checked::checked;
use crate::resp::Args;
use crate::resp::number::parse_u64;
use crate::spec::{DENY_OOM, FAST, Keys, Meta, NO_SCRIPT, WRITE};

/// Words before the command itself: the name, the session, the write's number, and the first write
/// whose answer the client does not have yet.
const HEAD_WORDS: usize = 4;
/// The higher bits of a sequence number identify the user.
const NUMBER_BITS: u32 = 48;

pub(super) const COMMANDS: &[Spec] = &[
    Meta::new("flare.session", -2, Keys::None, NO_SCRIPT | FAST)
        .summary("Opens or closes a session for FLARE.ONCE.")
        .with_subcommands(SESSION),
    Meta::new("flare.once", -5, Keys::at(5), WRITE | DENY_OOM)
        .docs(
            "session number first command [argument ...]",
            "Deduplicates a write, given session, sequence number and first unacknowledged number.",
        )
        .key_use(&["RW access update variable_flags"])
        .run(once),
];

const SESSION: &[Spec] = &[
    Meta::sub("open", 2).summary("Returns a new session ID for FLARE.ONCE.").run(open),
    Meta::sub("close", 3)
        .docs("session", "Closes a session in the groups that this node leads.")
        .run(close),
];

/// The prefix of a command that must take effect only once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Once {
    session: u64,
    write: u64,
    first: u64,
}

impl Once {
    /// Removes the FLARE.ONCE prefix from a command, if it has one.
    #[inline(always)]
    pub(crate) fn strip(args: &mut Args<'_>) -> Result<Option<Self>, CommandError> {
        if !args.at(0).eq_ignore_ascii_case(b"flare.once") {
            return Ok(None);
        }
        Self::parse_head(args).map(Some)
    }

    #[inline(never)]
    fn parse_head(args: &mut Args<'_>) -> Result<Self, CommandError> {
        if args.len() <= HEAD_WORDS {
            return Err(CommandError::arity("flare.once"));
        }
        let number = |at| parse_u64(args.at(at)).ok_or(CommandError::NOT_AN_INTEGER);
        let once = Self { session: number(1)?, write: number(2)?, first: number(3)? };
        if once.write < once.first {
            return Err(CommandError::ONCE_ORDER);
        }
        *args = args.after(HEAD_WORDS);
        Ok(once)
    }

    /// Moves the numbers into the range of the client's user. Session IDs can be guessed, so a
    /// client could otherwise ask for the stored reply to another user's write.
    fn of_user(self, client: &Session) -> Result<Self, CommandError> {
        let user = client.user().filter(|user| user.name() != DEFAULT || !client.is_unrestricted());
        let Some(user) = user else { return Ok(self) };
        if self.write >> NUMBER_BITS != 0 {
            return Err(CommandError::of("ERR FLARE.ONCE sequence numbers must be below 2^48"));
        }
        // A retry must have the same number after the user's permissions have changed.
        let range = u64::from(user.name() != DEFAULT) + user.id() % u64::from(u16::MAX);
        let range = range << NUMBER_BITS;
        Ok(Self { write: range | self.write, first: range | self.first, ..self })
    }

    /// Makes a write take effect once. A read is safe to repeat and is left unchanged.
    pub(crate) fn wrap(self, action: Action, call: &Call<'_>) -> CommandResult {
        let Self { session, write, first } = self.of_user(call.session)?;
        let wrap = |entry: &Bytes| {
            let once = Write::Once { session, write, first, entry }.encode(call.now);
            Op::Write(checked(once))
        };
        Ok(match action {
            Action::Keyed(Op::Write(entry)) => Action::Keyed(wrap(&entry)),
            Action::Transform(Op::Write(entry), transform) => {
                Action::Transform(wrap(&entry), transform)
            }
            Action::Slot(slot, Op::Write(entry)) => Action::Slot(slot, wrap(&entry)),
            Action::FanOut(_, _, Op::Write(_))
            | Action::KeyScan(KeyScan { is_flush: true, .. })
            | Action::ChangeUsers(_) => {
                return Err(CommandError::NOT_ONCE);
            }
            other => other,
        })
    }
}

fn open(call: &mut Call<'_>) -> CommandResult {
    let number = call.server().new_session(call.now, call.view.node());
    call.reply_integer(number as i64)
}

/// Groups led elsewhere forget it by themselves.
fn close(call: &mut Call<'_>) -> CommandResult {
    let session = parse_u64(call.args.at(2)).ok_or(CommandError::NOT_AN_INTEGER)?;
    Ok(Action::FanOut(
        Target::LocalGroups,
        Merge::All,
        Op::Write(Write::Forget(session).encode(call.now)),
    ))
}

/// The prefix is removed before command lookup, so this runs only if the prefix was given twice.
fn once(_: &mut Call<'_>) -> CommandResult {
    Err(CommandError::NOT_ONCE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::Standing;
    use crate::config::settings::Settings;
    use crate::kv::users::{Row, Table};
    use crate::state::Server;

    #[test]
    fn only_an_unrestricted_default_user_has_sequence_numbers_from_2_to_the_48() {
        for (keys, is_unrestricted) in [("~*", true), ("~k", false)] {
            let (server, mut table) = (Server::new(Settings::for_tests()), Table::default());
            let rules = format!("on nopass {keys} &* +@all").into_bytes();
            table.rows.insert(DEFAULT.to_vec(), Row { id: 0, rules });
            server.set_users(server.users().with_table(&table, Standing::Confirmed(0), false));
            let info = engine::ConnectionInfo { id: 1, peer: ([127, 0, 0, 1], 1).into(), shard: 0 };
            let client = Session::new(info, server);
            let is_valid = |write| Once { session: 1, write, first: 0 }.of_user(&client).is_ok();
            assert_eq!([(1 << 48) - 1, 1 << 48].map(is_valid), [true, is_unrestricted]);
        }
    }
}
