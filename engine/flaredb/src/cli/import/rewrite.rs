//! Translates a command of the replication stream into commands for the target. Pure.

use std::borrow::Cow;

use super::commands::{Commands, create, describe};
use super::expiry::{postpone, postpone_entry};
use crate::cli::backup::Filter;
use crate::command::find;
use crate::database::Database;
use crate::rdb::{Object, ObjectEntry, STRING_BYTES_MAX, parse_object_within};
use crate::resp::number::{parse_i64, parse_u64};
use crate::slots::{SlotSet, slot_of};
use crate::spec::WRITE;

/// The version and the checksum that end every serialized payload.
const EMPTY_DUMP_BYTES: usize = 10;

const MOVED: &str = "writes to slots that are moving in the source, until its next snapshot";

/// The effect of a command on the target.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Run these commands, if there are any.
    Run(Commands),
    /// Delete the shard's keys in a database.
    Flush(Database),
    /// Count it: FlareDB can hold its result, but the stream does not contain that.
    Skip(String),
    /// Stop, or count it if the user has allowed that.
    Unsupported(String),
}

/// Translates the commands of one shard.
pub(super) struct Rewriter<'a> {
    filter: Filter,
    slots: &'a SlotSet,
    /// The base of relative TTLs, which only sources before Redis 7.0 send.
    now_ms: u64,
}

type Words<'a> = [&'a [u8]];

impl<'a> Rewriter<'a> {
    pub(super) fn new(filter: Filter, slots: &'a SlotSet, now_ms: u64) -> Self {
        Self { filter, slots, now_ms }
    }

    /// Translates a command that the source ran in database `db`. `name` is in lower case.
    pub(super) fn rewrite(&self, name: &[u8], words: &Words<'_>, db: u64) -> Action {
        let number = |at: usize| words.get(at).and_then(|word| parse_u64(word));
        let sub = |name| words.get(1).is_some_and(|word| is(word, name));
        let written_db = match name {
            b"move" => number(2),
            b"copy" => {
                (3..words.len()).find(|at| is(words[*at], "db")).and_then(|at| number(at + 1))
            }
            _ => None,
        };
        let written_db = written_db.unwrap_or(db);
        let (from, to) = (self.filter.target(db), self.filter.target(written_db));
        let is_imported = |at| number(at).and_then(|db| self.filter.target(db)).is_some();
        let skip = |why| Action::Skip(format!("{}: {why}", describe(words)));
        let mut out = Commands::default();
        let result = match name {
            b"flushall" => return Action::Flush(Database::ALL),
            b"flushdb" if from.is_some() => return Action::Flush(from.unwrap_or_default()),
            b"swapdb" if is_imported(1) || is_imported(2) => {
                return skip("it replaces the database");
            }
            b"trimslots" | b"sflush" => return skip("it deletes slots"),
            b"cluster" if sub("flushslot") => return skip("it deletes slots"),
            b"ping" | b"replconf" | b"select" | b"multi" | b"exec" | b"publish" | b"spublish"
            | b"script" | b"cluster" | b"flushdb" | b"swapdb" => Ok(()),
            // It only updates the cached cardinality.
            b"pfcount" => Ok(()),
            b"function" if sub("flush") || sub("delete") => Ok(()),
            // Redis 8 sends its functions with migrating slots, even if it has none.
            b"function"
                if sub("restore")
                    && words.get(2).is_some_and(|it| it.len() == EMPTY_DUMP_BYTES) =>
            {
                Ok(())
            }
            b"function" => Err("functions are not supported".to_owned()),
            _ if self.is_of_another_shard(name, words) => return Action::Skip(MOVED.to_owned()),
            _ => match (from, to, name, words) {
                (_, None, ..) if self.filter.database().is_none() => Err(format!(
                    "it writes to database {written_db}; {}",
                    self.filter.database_remedy()
                )),
                (Some(from), None, b"move", [_, key, ..]) => {
                    self.emit(&[b"del", key], from, &mut out)
                }
                (_, None, ..) => Ok(()),
                (None, ..) => return skip("it reads another database"),
                (Some(from), Some(to), b"move", [_, key, ..]) => {
                    let words: &Words<'_> = &[b"rename", &from.qualify(key), &to.qualify(key)];
                    self.emit(words, Database::ALL, &mut out)
                }
                (Some(from), Some(to), b"copy", [_, key, new, ..]) => {
                    let (key, new) = (from.qualify(key), to.qualify(new));
                    self.emit(&[b"copy", &key, &new, b"replace"], Database::ALL, &mut out)
                }
                (_, Some(to), ..) => self.translate(name, words, (db, to), &mut out),
            },
        };
        match result {
            Ok(()) => Action::Run(out),
            Err(why) => Action::Unsupported(format!("{}: {why}", describe(words))),
        }
    }

    /// Drops the conditions on whole keys: a command is replicated only if it took effect.
    fn translate(
        &self,
        name: &[u8],
        words: &Words<'_>,
        (db, target): (u64, Database),
        out: &mut Commands,
    ) -> Result<(), String> {
        let mut emit = |head: &Words<'_>, options: &[Cow<'_, [u8]>]| {
            let words = head.iter().copied().chain(options.iter().map(|word| &**word));
            self.emit(&Vec::from_iter(words), target, out)
        };
        match (name, &words[1..]) {
            (b"set", [_, _, options @ ..]) => emit(&words[..3], &self.options(options, 0)?),
            (b"setex" | b"psetex", [key, time, value]) => {
                let unit: &[u8] = if name == b"setex" { b"ex" } else { b"px" };
                emit(&[b"set", key, value], &self.options(&[unit, time], 0)?)
            }
            (b"msetex", [count, rest @ ..]) => {
                let count = parse_u64(count).unwrap_or(0).saturating_mul(2) as usize;
                let (pairs, options) = rest.split_at(count.min(rest.len()));
                let options = self.options(options, 0)?;
                pairs
                    .chunks_exact(2)
                    .try_for_each(|pair| emit(&[b"set", pair[0], pair[1]], &options))
            }
            (b"hsetex", [_, options @ ..]) => emit(&words[..2], &self.options(options, 2)?),
            (b"getex" | b"hgetex", [_, options @ ..]) => {
                emit(&words[..2], &self.options(options, 1)?)
            }
            (b"expire" | b"pexpire" | b"expireat" | b"pexpireat", [key, time, ..]) => {
                emit(&[b"pexpireat", key, &self.deadline(name, time)?], &[])
            }
            (b"hexpire" | b"hpexpire" | b"hexpireat" | b"hpexpireat", [key, time, rest @ ..]) => {
                let time = self.deadline(&name[1..], time)?;
                emit(&[&[&b"hpexpireat"[..], key, &time], rest].concat(), &[])
            }
            (b"xadd" | b"xtrim", _) => emit(&without_trim_limit(words), &[]),
            (b"restore" | b"restore-asking", [key, time, payload, options @ ..]) => {
                let is_absolute = options.iter().any(|word| is(word, "absttl"));
                let base = if is_absolute { 0 } else { self.now_ms };
                let deadline =
                    parse_u64(time).filter(|ms| *ms > 0).map(|ms| base.saturating_add(ms));
                let entry = self.restored((db, key), deadline, payload)?;
                create(&entry, true, |words| self.emit(words, Database::ALL, out))
            }
            _ => self.emit(words, target, out),
        }
    }

    /// Returns whether the command's slot has come from another shard. Their streams are not
    /// ordered, so that shard's deletion of the key could undo the command.
    fn is_of_another_shard(&self, name: &[u8], words: &Words<'_>) -> bool {
        let spec = find(name.strip_suffix(b"-asking").unwrap_or(name));
        let key = spec.and_then(|spec| spec.keys.positions(words.len(), &|at| words[at]).next());
        key.is_some_and(|at| !self.slots.contains(slot_of(words[at])))
    }

    /// Appends a command, with its keys in their stored form.
    fn emit(
        &self,
        words: &Words<'_>,
        database: Database,
        out: &mut Commands,
    ) -> Result<(), String> {
        let spec = find(words[0]).filter(|spec| spec.has(WRITE));
        let spec = spec.ok_or("the command is not supported")?;
        let bytes_max = self.filter.value_bytes_max();
        if let Some(bytes) = words.iter().map(|word| word.len()).find(|bytes| *bytes > bytes_max) {
            return Err(format!(
                "an argument has {bytes} bytes, and value_bytes_max is {bytes_max}"
            ));
        }
        let keys = spec.keys.positions(words.len(), &|at| words[at]);
        let mut stored = Vec::from_iter(words.iter().map(|word| Cow::from(*word)));
        keys.for_each(|at| stored[at] = database.qualify(words[at]));
        out.add(&Vec::from_iter(stored.iter().map(|word| &**word)));
        Ok(())
    }

    /// Rewrites the options of `SET` and similar commands. A field takes `width` words.
    fn options<'w>(
        &self,
        mut rest: &Words<'w>,
        width: usize,
    ) -> Result<Vec<Cow<'w, [u8]>>, String> {
        let mut kept = Vec::new();
        while let [option, tail @ ..] = rest {
            let name = option.to_ascii_lowercase();
            let (count, is_kept) = match (&name[..], tail) {
                (b"ex" | b"px" | b"exat" | b"pxat", [time, ..]) => {
                    kept.extend([Cow::from(&b"pxat"[..]), self.deadline(&name, time)?.into()]);
                    (2, false)
                }
                (b"nx" | b"xx" | b"get", _) => (1, false),
                (b"ifeq" | b"ifne" | b"ifdeq" | b"ifdne", [_, ..]) => (2, false),
                (b"fields", [count, fields @ ..]) => {
                    let count = (parse_u64(count).unwrap_or(0) as usize).saturating_mul(width);
                    (2 + count.min(fields.len()), true)
                }
                _ => (1, true),
            };
            kept.extend(rest[..count].iter().filter(|_| is_kept).map(|word| Cow::from(*word)));
            rest = &rest[count..];
        }
        Ok(kept)
    }

    /// Returns the postponed expiry time, given an option like `px` or a name like `expireat`.
    fn deadline(&self, unit: &[u8], time: &[u8]) -> Result<Vec<u8>, String> {
        let time = parse_i64(time).ok_or("the expiry time is not an integer")?;
        let ms = time.saturating_mul(if unit.starts_with(b"p") { 1 } else { 1000 });
        let base = if unit.ends_with(b"at") { 0 } else { self.now_ms };
        Ok(postpone(base.saturating_add_signed(ms)).to_string().into_bytes())
    }

    /// Decodes the key of a `RESTORE`, which FlareDB does not allow in a transaction.
    fn restored(
        &self,
        (db, key): (u64, &[u8]),
        deadline: Option<u64>,
        payload: &[u8],
    ) -> Result<ObjectEntry, String> {
        let object = parse_object_within(payload, STRING_BYTES_MAX);
        let object = object.ok_or("the payload cannot be decoded")?;
        if let Object::Stream(stream) = &object {
            stream.omitted().map_or(Ok(()), |state| Err(format!("{state} are not supported")))?;
        }
        let mut entry = ObjectEntry { db, key: key.to_vec(), deadline, object };
        if !self.filter.accepts(&mut entry) {
            return Err("its type is not supported, or an element is above value_bytes_max".into());
        }
        postpone_entry(&mut entry);
        Ok(entry)
    }
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// The source turns an approximate trim into an exact one, but leaves its `LIMIT`, which only a
/// replica accepts then. The first word that is no option is the entry's ID.
fn without_trim_limit<'w>(words: &Words<'w>) -> Vec<&'w [u8]> {
    let is_any = |word, names: &[&str]| names.iter().any(|name| is(word, name));
    let mut at = 2;
    while let [option, next, ..] = words.get(at..).unwrap_or_default() {
        at += match option {
            _ if is(option, "limit") => return [&words[..at], &words[at + 2..]].concat(),
            _ if is_any(option, &["maxlen", "minid"]) => 2 + usize::from(is_any(next, &["=", "~"])),
            _ if is_any(option, &["nomkstream", "keepref", "delref", "acked"]) => 1,
            _ => break,
        };
    }
    words.to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::SlotRange;

    /// Rewrites a command for a shard that has every key but `foreign`. `@` marks postponed times.
    fn rewrite(database: Option<u64>, db: u64, command: &str) -> String {
        let slot = slot_of(b"foreign");
        let slots = SlotSet::all().difference(&SlotRange { first: slot, last: slot }.into());
        let words = Vec::from_iter(command.split(' ').map(str::as_bytes));
        let rewriter = Rewriter::new(
            Filter::without_expiry(database, 20).with_databases(Some(3)),
            &slots,
            1000,
        );
        let show = |word: &&[u8]| match parse_u64(word).and_then(super::super::expiry::original) {
            Some(time) => format!("@{time}"),
            None => match Database::split(word) {
                (Database::DEFAULT, _) => word.escape_ascii().to_string(),
                (database, name) => format!("{}/{}", database.number(), name.escape_ascii()),
            },
        };
        match rewriter.rewrite(words[0], &words, db) {
            Action::Run(commands) => {
                let line = |words: Vec<&[u8]>| Vec::from_iter(words.iter().map(show)).join(" ");
                Vec::from_iter(commands.iter().map(line)).join("; ")
            }
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn a_write_to_a_moving_slot_counts_as_skipped() {
        for command in ["xgroup CREATE foreign g 0", "del foreign", "restore-asking foreign 0 v"] {
            assert_eq!(rewrite(None, 0, command), format!("Skip({MOVED:?})"));
        }
    }

    #[test]
    fn replicated_forms_become_commands_of_flaredb() {
        for (command, expected) in [
            ("set k px NX PXAT 5 IFEQ get", "set k px pxat @5"),
            ("set k v KEEPTTL", "set k v KEEPTTL"),
            ("setex k 2 v", "set k v pxat @3000"),
            ("msetex 2 a 1 b 2 XX PXAT 5", "set a 1 pxat @5; set b 2 pxat @5"),
            ("pexpireat k 5 GT", "pexpireat k @5"),
            ("pexpireat k 9000000000000000", "pexpireat k 9000000000000000"),
            ("hpexpireat k 5 GT FIELDS 1 f", "hpexpireat k @5 GT FIELDS 1 f"),
            ("hsetex k NX FIELDS 1 px nx PXAT 5", "hsetex k FIELDS 1 px nx pxat @5"),
            ("xadd k MINID = 1-0 LIMIT 9 2-0 limit v", "xadd k MINID = 1-0 2-0 limit v"),
            ("xadd k 2 limit v f w", "xadd k 2 limit v f w"),
            ("xtrim k MAXLEN = 5 LIMIT 9", "xtrim k MAXLEN = 5"),
            ("function RESTORE vvcccccccc REPLACE", ""),
            ("publish channel text", ""),
            ("pfcount k", ""),
            ("vadd k 1 1", "Unsupported(\"VADD `k`: the command is not supported\")"),
        ] {
            assert_eq!(rewrite(None, 0, command), expected);
        }
        assert!(rewrite(None, 0, "set k 123456789012345678901").contains("21 bytes"));
    }

    #[test]
    fn databases_keep_their_numbers_unless_one_is_selected() {
        for (database, db, command, expected) in [
            (None, 1, "incr k", "incr 1/k"),
            (None, 1, "mset a 1 b 2", "mset 1/a 1 1/b 2"),
            (None, 3, "incr k", "Unsupported"),
            (None, 0, "move k 1", "rename k 1/k"),
            (None, 0, "move k 3", "Unsupported"),
            (None, 2, "copy a b DB 1", "copy 2/a 1/b replace"),
            (None, 1, "flushall", "Flush"),
            (Some(1), 1, "flushdb", "Flush"),
            (Some(1), 0, "flushdb", ""),
            (Some(1), 0, "incr k", ""),
            (Some(1), 1, "incr k", "incr k"),
            (Some(1), 1, "move k 0", "del k"),
            (Some(1), 1, "copy a b DB 1", "copy a b replace"),
            (Some(1), 0, "copy a b DB 1", "Skip"),
            (Some(1), 0, "swapdb 1 2", "Skip"),
        ] {
            assert_eq!(rewrite(database, db, command).split('(').next(), Some(expected));
        }
    }
}
