//! Translates a command of the replication stream into commands for the target. Pure.

use std::borrow::Cow;

use super::commands::{Commands, create, describe};
use super::expiry::{postpone, postpone_entry};
use crate::cli::backup::Filter;
use crate::command::{Spec, find};
use crate::database::Database;
use crate::rdb::{Object, ObjectEntry, STRING_BYTES_MAX, parse_object_within};
use crate::resp::number::{parse_i64, parse_u64};
use crate::slots::{SlotSet, slot_of};
use crate::spec::{ImportRule, WRITE};

/// The version and the checksum that end every serialized payload.
const EMPTY_DUMP_BYTES: usize = 10;

const MOVED: &str = "writes to slots that are moving in the source, until its next snapshot";
const DELETES_SLOTS: &str = "it deletes slots";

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

/// Returns the row of a command of the stream, if FlareDB has the command.
pub(super) fn find_row(name: &[u8]) -> Option<&'static Spec> {
    find(if is(name, "restore-asking") { b"restore" } else { name })
}

impl<'a> Rewriter<'a> {
    pub(super) fn new(filter: Filter, slots: &'a SlotSet, now_ms: u64) -> Self {
        Self { filter, slots, now_ms }
    }

    /// Translates a command that the source ran in database `db`. `row` is from [`find_row`].
    pub(super) fn rewrite(&self, row: Option<&Spec>, words: &Words<'_>, db: u64) -> Action {
        if let Some(action) = row.is_none().then(|| self.rewrite_absent(words)).flatten() {
            return action;
        }
        let rule = row.map_or(ImportRule::Replay, |row| row.import);
        let number = |at: usize| words.get(at).and_then(|word| parse_u64(word));
        let written_db = match rule {
            ImportRule::Move => number(2),
            ImportRule::Copy => {
                (3..words.len()).find(|at| is(words[*at], "db")).and_then(|at| number(at + 1))
            }
            _ => None,
        };
        let written_db = written_db.unwrap_or(db);
        let (from, to) = (self.filter.target(db), self.filter.target(written_db));
        let mut out = Commands::default();
        let result = match rule {
            ImportRule::FlushAll => return Action::Flush(Database::ALL),
            ImportRule::FlushDatabase => return from.map_or(Action::Run(out), Action::Flush),
            ImportRule::Cluster if has_subcommand(words, "flushslot") => {
                return skip(words, DELETES_SLOTS);
            }
            ImportRule::Ignore
            | ImportRule::Cluster
            | ImportRule::Select
            | ImportRule::Multi
            | ImportRule::Exec => Ok(()),
            _ if row.is_some_and(|row| self.is_of_another_shard(row, words)) => {
                return Action::Skip(MOVED.to_owned());
            }
            _ => match (from, to, rule, words) {
                (_, None, ..) if self.filter.database().is_none() => Err(format!(
                    "it writes to database {written_db}; {}",
                    self.filter.database_remedy()
                )),
                (Some(from), None, ImportRule::Move, [_, key, ..]) => {
                    self.emit(find(b"del"), &[b"del", key], from, &mut out)
                }
                (_, None, ..) => Ok(()),
                (None, ..) => return skip(words, "it reads another database"),
                (Some(from), Some(to), ImportRule::Move, [_, key, ..]) => {
                    let words: &Words<'_> = &[b"rename", &from.qualify(key), &to.qualify(key)];
                    self.emit(find(words[0]), words, Database::ALL, &mut out)
                }
                (Some(from), Some(to), ImportRule::Copy, [_, key, new, ..]) => {
                    let (key, new) = (from.qualify(key), to.qualify(new));
                    self.emit(row, &[b"copy", &key, &new, b"replace"], Database::ALL, &mut out)
                }
                (_, Some(to), ..) => self.translate(row, words, (db, to), &mut out),
            },
        };
        match result {
            Ok(()) => Action::Run(out),
            Err(why) => unsupported(words, &why),
        }
    }

    /// Handles the commands that have no row, and that are not simply unsupported writes.
    fn rewrite_absent(&self, words: &Words<'_>) -> Option<Action> {
        let database = |at: usize| self.filter.target(parse_u64(words.get(at)?)?);
        let sub = |name| has_subcommand(words, name);
        let nothing = Action::Run(Commands::default());
        Some(match &words[0].to_ascii_lowercase()[..] {
            b"swapdb" if database(1).or(database(2)).is_some() => {
                skip(words, "it replaces the database")
            }
            b"trimslots" | b"sflush" => skip(words, DELETES_SLOTS),
            b"replconf" | b"swapdb" => nothing,
            b"function" if sub("flush") || sub("delete") => nothing,
            // Redis 8 sends its functions with migrating slots, even if it has none.
            b"function"
                if sub("restore")
                    && words.get(2).is_some_and(|it| it.len() == EMPTY_DUMP_BYTES) =>
            {
                nothing
            }
            b"function" => unsupported(words, "functions are not supported"),
            _ => return None,
        })
    }

    /// Drops the conditions on whole keys: a command is replicated only if it took effect.
    fn translate(
        &self,
        row: Option<&Spec>,
        words: &Words<'_>,
        (db, target): (u64, Database),
        out: &mut Commands,
    ) -> Result<(), String> {
        let mut emit = |head: &Words<'_>, options: &[Cow<'_, [u8]>]| {
            let row = if head[0].eq_ignore_ascii_case(words[0]) { row } else { find(head[0]) };
            let words = head.iter().copied().chain(options.iter().map(|word| &**word));
            self.emit(row, &Vec::from_iter(words), target, out)
        };
        match (row.map_or(ImportRule::Replay, |row| row.import), &words[1..]) {
            (ImportRule::Options { from, field_words }, _) if from <= words.len() => {
                emit(&words[..from], &self.options(&words[from..], field_words)?)
            }
            (ImportRule::SetWithExpiry(unit), [key, time, value]) => {
                emit(&[b"set", key, value], &self.options(&[unit.as_bytes(), time], 0)?)
            }
            (ImportRule::SetEach, [count, rest @ ..]) => {
                let count = parse_u64(count).unwrap_or(0).saturating_mul(2) as usize;
                let (pairs, options) = rest.split_at(count.min(rest.len()));
                let options = self.options(options, 0)?;
                pairs
                    .as_chunks()
                    .0
                    .iter()
                    .try_for_each(|[key, value]| emit(&[b"set", key, value], &options))
            }
            (ImportRule::Expire(unit), [key, time, ..]) => {
                emit(&[b"pexpireat", key, &self.deadline(unit.as_bytes(), time)?], &[])
            }
            (ImportRule::ExpireFields(unit), [key, time, rest @ ..]) => {
                let time = self.deadline(unit.as_bytes(), time)?;
                emit(&[&[&b"hpexpireat"[..], key, &time], rest].concat(), &[])
            }
            (ImportRule::ListPop { is_front }, [key, count @ ..]) => {
                let count = pop_count(count)?;
                emit(&[b"ltrim", key], &ranks(if is_front { [count, -1] } else { [0, -1 - count] }))
            }
            (ImportRule::SortedSetPop { is_front }, [key, count @ ..]) => match pop_count(count)? {
                0 => Ok(()),
                count if is_front => emit(&[b"zremrangebyrank", key], &ranks([0, count - 1])),
                count => emit(&[b"zremrangebyrank", key], &ranks([-count, -1])),
            },
            (ImportRule::Trim, _) => emit(&without_trim_limit(words), &[]),
            (ImportRule::Restore, [key, time, payload, options @ ..]) => {
                let is_absolute = options.iter().any(|word| is(word, "absttl"));
                let base = if is_absolute { 0 } else { self.now_ms };
                let deadline =
                    parse_u64(time).filter(|ms| *ms > 0).map(|ms| base.saturating_add(ms));
                let entry = self.restored((db, key), deadline, payload)?;
                create(&entry, true, |words| self.emit(find(words[0]), words, Database::ALL, out))
            }
            _ => self.emit(row, words, target, out),
        }
    }

    /// Returns whether the command's slot has come from another shard. Their streams are not
    /// ordered, so that shard's deletion of the key could undo the command.
    fn is_of_another_shard(&self, row: &Spec, words: &Words<'_>) -> bool {
        let key = row.keys.positions(words.len(), &|at| words[at]).next();
        key.is_some_and(|at| !self.slots.contains(slot_of(words[at])))
    }

    /// Appends a command, with its keys in their stored form.
    fn emit(
        &self,
        row: Option<&Spec>,
        words: &Words<'_>,
        database: Database,
        out: &mut Commands,
    ) -> Result<(), String> {
        let row = row.filter(|row| row.has(WRITE)).ok_or("the command is not supported")?;
        let bytes_max = self.filter.value_bytes_max();
        if let Some(bytes) = words.iter().map(|word| word.len()).find(|bytes| *bytes > bytes_max) {
            return Err(format!(
                "an argument has {bytes} bytes, and value_bytes_max is {bytes_max}"
            ));
        }
        let keys = row.keys.positions(words.len(), &|at| words[at]);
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

    /// Returns the postponed expiry time, given a unit like `px` or `exat`.
    fn deadline(&self, unit: &[u8], time: &[u8]) -> Result<Vec<u8>, String> {
        let time = parse_i64(time).ok_or("the expiry time is not an integer")?;
        let ms = time.saturating_mul(if unit.starts_with(b"p") { 1 } else { 1000 });
        let base = if unit.ends_with(b"at") { 0 } else { self.now_ms };
        Ok(postpone(base.saturating_add_signed(ms)).to_string().into_bytes())
    }

    /// Decodes the key of a `RESTORE`, to check it and to postpone its expiry times.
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
        if let Some(skip) = self.filter.apply(&mut entry) {
            return Err(skip.loss(&self.filter).unwrap_or_else(|| "its value is empty".into()));
        }
        postpone_entry(&mut entry);
        Ok(entry)
    }
}

fn skip(words: &Words<'_>, why: &str) -> Action {
    Action::Skip(format!("{}: {why}", describe(words)))
}

fn unsupported(words: &Words<'_>, why: &str) -> Action {
    Action::Unsupported(format!("{}: {why}", describe(words)))
}

fn pop_count(arguments: &Words<'_>) -> Result<i64, &'static str> {
    let count = arguments.first().map_or(Some(1), |word| parse_i64(word));
    count.filter(|count| *count >= 0).ok_or("the count is invalid")
}

fn ranks(range: [i64; 2]) -> [Cow<'static, [u8]>; 2] {
    range.map(|rank| rank.to_string().into_bytes().into())
}

fn has_subcommand(words: &Words<'_>, name: &str) -> bool {
    words.get(1).is_some_and(|word| is(word, name))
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
        match rewriter.rewrite(find_row(words[0]), &words, db) {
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
            ("psetex k 2 v", "set k v pxat @1002"),
            ("getex k EX 2", "getex k pxat @3000"),
            ("expire k 2", "pexpireat k @3000"),
            ("pexpire k 2", "pexpireat k @1002"),
            ("expireat k 2", "pexpireat k @2000"),
            ("hexpire k 2 FIELDS 1 f", "hpexpireat k @3000 FIELDS 1 f"),
            ("hpexpire k 2 FIELDS 1 f", "hpexpireat k @1002 FIELDS 1 f"),
            ("hexpireat k 2 FIELDS 1 f", "hpexpireat k @2000 FIELDS 1 f"),
            ("hgetex k PX 2 FIELDS 1 px", "hgetex k pxat @1002 FIELDS 1 px"),
            ("cluster FLUSHSLOT 1", "Skip(\"CLUSTER `FLUSHSLOT`: it deletes slots\")"),
            ("msetex 2 a 1 b 2 XX PXAT 5", "set a 1 pxat @5; set b 2 pxat @5"),
            ("pexpireat k 5 GT", "pexpireat k @5"),
            ("pexpireat k 9000000000000000", "pexpireat k 9000000000000000"),
            ("hpexpireat k 5 GT FIELDS 1 f", "hpexpireat k @5 GT FIELDS 1 f"),
            ("hsetex k NX FIELDS 1 px nx PXAT 5", "hsetex k FIELDS 1 px nx pxat @5"),
            ("xadd k MINID = 1-0 LIMIT 9 2-0 limit v", "xadd k MINID = 1-0 2-0 limit v"),
            ("xadd k 2 limit v f w", "xadd k 2 limit v f w"),
            ("xtrim k MAXLEN = 5 LIMIT 9", "xtrim k MAXLEN = 5"),
            ("function RESTORE vvcccccccc REPLACE", ""),
            ("lpop k", "ltrim k 1 -1"),
            ("rpop k 3", "ltrim k 0 -4"),
            ("zpopmin k 3", "zremrangebyrank k 0 2"),
            ("zpopmax k", "zremrangebyrank k -1 -1"),
            ("zpopmax k 0", ""),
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
