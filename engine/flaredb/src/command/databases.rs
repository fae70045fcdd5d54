//! Numbered databases: SELECT, MOVE, and the translation of a command's keys to their stored form.

use std::borrow::Cow;

use super::session::Session;
use super::{Call, CommandError, CommandResult, Role, Spec};
use crate::config::tuning::Tunable;
use crate::config::{COMPUTED_BYTES_MAX, RESTORE_ROOM_BYTES};
use crate::database::{Database, PREFIX_BYTES};
use crate::kv::Write;
use crate::resp::number::parse_i64;
use crate::resp::{KeptArgs, Limits};
use crate::spec::{
    ADMIN, FAST, ImportRule, Keys, LOADING, Meta, NO_QUEUE, NO_SCRIPT, PUBSUB, STALE, WRITE,
};

pub(super) const CONNECTION_COMMANDS: &[Spec] = &[
    Meta::new("select", 2, Keys::None, LOADING | STALE | FAST)
        .docs("database", "Selects a database. The cluster port has only database 0.")
        .import(ImportRule::Select)
        .run(select)
        .role(Role::Select),
    Meta::new("flare.storedkeys", 1, Keys::None, LOADING | STALE | NO_SCRIPT | NO_QUEUE | ADMIN)
        .summary("Selects all databases, with keys in their stored form, and returns their number.")
        .run(select_all),
];

pub(super) const COMMANDS: &[Spec] = &[Meta::new("move", 3, Keys::FIRST, WRITE | FAST)
    .docs("key database", "Moves a key to another database, unless it exists there.")
    .import(ImportRule::Move)
    .run(move_key)];

impl Limits {
    /// Adds room for the prefix of a key, and for what a restore adds to a client's command.
    #[cold]
    pub(crate) fn for_stored_keys(&self) -> Self {
        Self {
            bulk_bytes_max: self
                .bulk_bytes_max
                .saturating_add(PREFIX_BYTES)
                .max(COMPUTED_BYTES_MAX),
            arguments_max: self.arguments_max + RESTORE_ROOM_BYTES,
            command_bytes_max: self.command_bytes_max.saturating_add(RESTORE_ROOM_BYTES),
        }
    }
}

impl Call<'_> {
    /// Runs the handler with the keys in their stored form.
    #[inline(never)]
    pub(super) fn invoke_in_database(&mut self) -> CommandResult {
        let Self { args, spec, now, micros, view, .. } = *self;
        let mut keys = spec.key_positions(&args).peekable();
        if keys.peek().is_none() || spec.has(PUBSUB) {
            return (spec.handler)(self);
        }
        let database = self.session.database();
        let words = args.from(0).enumerate().map(|(at, word)| match keys.next_if_eq(&at) {
            Some(_) => database.qualify(word),
            None => Cow::Borrowed(word),
        });
        let stored = KeptArgs::from_words(words);
        let (args, session, out) = (stored.args(), &mut *self.session, &mut *self.out);
        (spec.handler)(&mut Call { args, spec, now, micros, view, session, out })
    }
}

impl Session {
    /// Returns the database that a word names. `refusal` is the error of the cluster port.
    pub(crate) fn database_named(
        &self,
        word: &[u8],
        refusal: CommandError,
    ) -> Result<Database, CommandError> {
        let number = parse_i64(word).ok_or(CommandError::NOT_AN_INTEGER)?;
        let number = i32::try_from(number).map_err(|_| CommandError::NOT_AN_INT)?;
        if number == 0 {
            return Ok(Database::DEFAULT);
        } else if !self.has_databases {
            return Err(refusal);
        }
        let count = self.server().tuning().get(Tunable::Databases);
        let number = u64::try_from(number).ok().filter(|_| i64::from(number) < count);
        let database = number.and_then(Database::new).ok_or(CommandError::BAD_DB)?;
        Ok(database)
    }
}

fn select(call: &mut Call<'_>) -> CommandResult {
    let database = call.session.database_named(call.args.at(1), CommandError::SELECT)?;
    call.session.select(database);
    call.status("OK")
}

fn select_all(call: &mut Call<'_>) -> CommandResult {
    call.session.select(Database::ALL);
    call.reply_integer(call.server().tuning().get(Tunable::Databases))
}

fn move_key(call: &mut Call<'_>) -> CommandResult {
    if !call.session.has_databases {
        return Err(CommandError::MOVE);
    }
    let database = call.session.database_named(call.args.at(2), CommandError::MOVE)?;
    let key = call.args.at(1);
    match database.qualify(Database::split(key).1) {
        to if *to == *key => Err(CommandError::SAME_KEY),
        to => call.write(&Write::Rename { key, to: &to, only_if_absent: true }),
    }
}
