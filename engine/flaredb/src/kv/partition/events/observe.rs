//! Derives the events of a write from its command, its reply, and its keys before and after it.

use smallvec::SmallVec;

use super::Classes;
use crate::database::Database;
use crate::kv::format::entry::{ExpireIf, FieldAnswer, Life, Presence, SetAnswer};
use crate::kv::format::{Answer, Write};
use crate::kv::partition::Partition;
use crate::kv::partition::request::Mutation;
use crate::kv::partition::types::{Args, EventRule, Kind, Operation, first_token};
use crate::resp::Token;

/// The parts of a key that show whether a command has changed it. A string has none but its expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct State {
    deadline: Option<u64>,
    /// The ID and the version of a hash or collection.
    version: Option<(u64, u64)>,
    /// The fields of a hash, or the entries of a stream.
    len: u64,
    /// The consumers of the group that the command names.
    consumers: u64,
}

/// A key of a command that has run.
#[derive(Clone, Copy, Debug)]
struct Key<'a> {
    name: &'a [u8],
    before: Option<State>,
    after: Option<State>,
}

impl Key<'_> {
    fn is_changed(self) -> bool {
        self.before != self.after
    }

    fn is_deleted(self) -> bool {
        self.before.is_some() && self.after.is_none()
    }

    /// Returns how a count has changed.
    fn growth(self, count: impl Fn(State) -> u64) -> i64 {
        self.after.map_or(0, &count) as i64 - self.before.map_or(0, &count) as i64
    }
}

impl Partition {
    /// Calls `apply` for a mutation, and records its events. The steps of a transaction have their
    /// own.
    #[inline(never)]
    pub(in crate::kv) fn observe(
        &mut self,
        mutation: Mutation<'_>,
        reply: &mut Vec<u8>,
        apply: &dyn Fn(&mut Self, &mut Vec<u8>),
    ) {
        if self.events.is_none()
            || matches!(
                mutation,
                Mutation::Checked(..)
                    | Mutation::Write(Write::Transaction { .. } | Write::Once { .. })
            )
        {
            return apply(self, reply);
        }
        let operation = if let Mutation::Collection(it) = mutation { Some(it) } else { None };
        let group = operation.and_then(|operation| operation.consumer_group());
        // For RENAME and the like, a transaction's coordinator has a collection without its pages.
        let reads_pages = operation.is_some();
        let mut keys = SmallVec::<Key<'_>, 2>::new();
        mutation.keys().for_each(&mut |name| {
            keys.push(Key { name, before: self.state_of(name, reads_pages, group), after: None });
        });
        let edits = |partition: &Self| partition.events.as_ref().map(|it| it.string_edits);
        let (start, edits_before) = (reply.len(), edits(self));
        apply(self, reply);
        let reply = &reply[start..];
        let mut seen = std::collections::BTreeSet::new();
        let has_several = keys.len() > 1;
        for key in &mut keys {
            key.after = self.state_of(key.name, reads_pages, group);
            // A key is created or deleted once, however often it is named.
            let is_created_or_deleted = key.before.is_some() != key.after.is_some();
            if is_created_or_deleted && has_several && !seen.insert(key.name) {
                key.before = key.after;
            } else if is_created_or_deleted && key.before.is_none() {
                self.notify(Classes::NEW, "new", key.name);
            }
        }
        match (mutation, Answer::decode(reply)) {
            (_, None | Some(Answer::Error(_))) => {}
            (Mutation::Collection(it), _) => {
                self.observe_operation(it, &keys, reply, edits(self) != edits_before);
            }
            (
                Mutation::Write(write) | Mutation::Ordered(write) | Mutation::LargeCopy(write),
                Some(answer),
            ) => {
                self.observe_write(write, &keys, answer);
            }
            (Mutation::Checked(..), _) => {}
        }
    }

    fn state_of(&self, key: &[u8], reads_pages: bool, group: Option<&[u8]>) -> Option<State> {
        let record = self.live_record(key)?;
        let (head, collection) = (record.head(), self.collection(record));
        let (len, consumers) = match collection {
            Some(collection) if reads_pages => collection.stream_counts(group).unwrap_or_default(),
            Some(_) => (0, 0),
            None => (head.map_or(0, |head| head.fields), 0),
        };
        let version = head.map(|head| (head.hash, head.version));
        Some(State { deadline: record.deadline(), version, len, consumers })
    }

    /// Records an event, followed by `del` if the command has emptied the key.
    fn notify_change(&mut self, class: Classes, name: &str, key: Key<'_>) {
        self.notify(class, name, key.name);
        if key.is_deleted() {
            self.notify(Classes::GENERIC, "del", key.name);
        }
    }

    fn notify_deletions(&mut self, keys: &[Key<'_>]) {
        for key in keys.iter().filter(|key| key.is_deleted()) {
            self.notify(Classes::GENERIC, "del", key.name);
        }
    }

    fn observe_write(&mut self, write: Write<'_>, keys: &[Key<'_>], answer: Answer<'_>) {
        let Some(&key) = keys.first() else { return };
        let is_refused = matches!(answer, Answer::Integer(0) | Answer::Nil);
        let (class, name) = match write {
            Write::Set { life, presence, answer: form, .. } => {
                let is_set = match presence {
                    Presence::Any => true,
                    Presence::Absent => key.before.is_none(),
                    Presence::Present => key.before.is_some(),
                    Presence::Equal(old) if form == SetAnswer::Old => answer == Answer::Bulk(old),
                    Presence::Equal(_) => !is_refused,
                };
                if !is_set {
                    return;
                } else if !life.is_timed() {
                    (Classes::STRING, "set")
                } else {
                    self.notify(Classes::STRING, "set", key.name);
                    return self.notify(Classes::GENERIC, "expire", key.name);
                }
            }
            Write::SetMany { .. } if !is_refused => {
                return keys.iter().for_each(|key| self.notify(Classes::STRING, "set", key.name));
            }
            Write::Add { .. } => (Classes::STRING, "incrby"),
            Write::AddFloat { .. } => (Classes::STRING, "incrbyfloat"),
            Write::Append { .. } => (Classes::STRING, "append"),
            Write::SetRange { part: [_, ..], .. } => (Classes::STRING, "setrange"),
            Write::Expire { when, .. } | Write::HashExpire { when, .. }
                if when.has(ExpireIf::REPEATED) =>
            {
                return;
            }
            Write::Expire { life, .. } | Write::GetExpire { life, .. }
                if !is_refused && key.after.is_some() && life.is_timed() =>
            {
                (Classes::GENERIC, "expire")
            }
            Write::Persist(_) | Write::GetExpire { .. }
                if key.is_changed() && key.after.is_some() =>
            {
                (Classes::GENERIC, "persist")
            }
            Write::Rename { key: from, to, .. } if !is_refused && from != to => {
                let is_move = Database::split(from).0 != Database::split(to).0;
                let names =
                    if is_move { ["move_from", "move_to"] } else { ["rename_from", "rename_to"] };
                self.notify(Classes::GENERIC, names[0], from);
                return self.notify(Classes::GENERIC, names[1], to);
            }
            Write::Copy { to, .. } if !is_refused => {
                return self.notify(Classes::GENERIC, "copy_to", to);
            }
            Write::HashSetFor { life, .. } if !is_refused && life.is_timed() => {
                self.notify(Classes::HASH, "hset", key.name);
                (Classes::HASH, if self.is_past(life) { "hdel" } else { "hexpire" })
            }
            Write::HashSet { .. } | Write::HashSetFor { .. } if key.is_changed() => {
                (Classes::HASH, "hset")
            }
            Write::HashAdd { .. } => (Classes::HASH, "hincrby"),
            Write::HashAddFloat { .. } => (Classes::HASH, "hincrbyfloat"),
            Write::HashRemove { .. } if !is_refused => (Classes::HASH, "hdel"),
            Write::HashExpire { life, answer: form, .. }
                if has_changed_field(key, form, answer) =>
            {
                let name = if life.is_timed() { "hexpire" } else { "hpersist" };
                (Classes::HASH, if self.is_past(life) { "hdel" } else { name })
            }
            _ => return self.notify_deletions(keys),
        };
        self.notify_change(class, name, key);
    }

    fn is_past(&self, life: Life) -> bool {
        self.deadline(life, None).is_some_and(|deadline| deadline <= self.clock.now)
    }

    /// Follows the [`EventRule`] in the command's row.
    fn observe_operation(
        &mut self,
        operation: Operation<'_>,
        keys: &[Key<'_>],
        reply: &[u8],
        has_edited_string: bool,
    ) {
        let (rule, args) = (operation.command().events, operation.args());
        let is_always = matches!(rule, EventRule::Always(_) | EventRule::ManageGroup);
        let reported = keys.iter().find(|key| key.is_changed() || is_always && key.after.is_some());
        let (class, key) = match operation.id().family().kind() {
            None if !has_edited_string => return self.notify_deletions(keys),
            None => (Classes::STRING, keys.first()),
            Some(Kind::List) => (Classes::LIST, reported),
            Some(Kind::Set) => (Classes::SET, reported),
            Some(Kind::SortedSet) => (Classes::SORTED_SET, reported),
            Some(Kind::Stream) => (Classes::STREAM, reported),
        };
        let Some(&key) = key else { return };
        let choose = |at, word, [first, second]: [&'static str; 2]| {
            if args.is(at, word) { first } else { second }
        };
        let after_keys = || operation.key_positions().last().map_or(0, |last| last + 1);
        let name = match rule {
            EventRule::None => return,
            EventRule::Stored(_) if key.is_deleted() => {
                return self.notify(Classes::GENERIC, "del", key.name);
            }
            EventRule::Changed(name) | EventRule::Always(name) | EventRule::Stored(name) => name,
            EventRule::SetEach => {
                let has_expiry = operation.sets_expiry();
                return keys.iter().for_each(|key| {
                    if has_expiry {
                        self.notify(Classes::GENERIC, "expire", key.name);
                    }
                    self.notify(class, "set", key.name);
                });
            }
            EventRule::PopNamedEnd => choose(after_keys(), "left", ["lpop", "rpop"]),
            EventRule::PopMinOrMax => choose(after_keys(), "min", ["zpopmin", "zpopmax"]),
            EventRule::MoveNamedEnd => {
                self.notify(class, choose(4, "left", ["lpush", "rpush"]), keys[1].name);
                return self.notify_change(class, choose(3, "left", ["lpop", "rpop"]), keys[0]);
            }
            EventRule::MoveLast => {
                self.notify(class, "lpush", keys[1].name);
                return self.notify_change(class, "rpop", keys[0]);
            }
            EventRule::MoveMember => {
                self.notify_change(class, "srem", keys[0]);
                if keys[1].is_changed() {
                    self.notify(class, "sadd", keys[1].name);
                }
                return;
            }
            EventRule::AddScored => match first_token(reply) {
                Some((Token::Integer(_), _)) => "zadd",
                _ => "zincr",
            },
            EventRule::AddEntry if key.growth(|it| it.len) < 1 => {
                self.notify(class, "xadd", key.name);
                "xtrim"
            }
            EventRule::AddEntry => "xadd",
            EventRule::RemoveEntries(name) if key.growth(|it| it.len) < 0 => name,
            EventRule::RemoveEntries(_) => return,
            EventRule::CreateConsumer => {
                for key in keys.iter().filter(|key| key.growth(|it| it.consumers) > 0) {
                    self.notify(class, "xgroup-createconsumer", key.name);
                }
                return;
            }
            EventRule::ManageGroup => match group_event(&args, key, reply) {
                Some(name) => name,
                None => return,
            },
        };
        self.notify_change(class, name, key);
    }
}

/// The event of an XGROUP, if it has had an effect.
fn group_event(args: &Args<'_>, key: Key<'_>, reply: &[u8]) -> Option<&'static str> {
    let consumers = key.growth(|it| it.consumers);
    if args.is(1, "delconsumer") {
        (consumers < 0).then_some("xgroup-delconsumer")
    } else if consumers > 0 {
        Some("xgroup-createconsumer")
    } else if matches!(first_token(reply), Some((Token::Integer(0), _))) {
        None
    } else {
        let is_subcommand = |name: &&str| args.is(1, &name["xgroup-".len()..]);
        ["xgroup-create", "xgroup-setid", "xgroup-destroy"].into_iter().find(is_subcommand)
    }
}

/// Whether a command of the HEXPIRE family has set or removed an expiry, or deleted a field.
fn has_changed_field(key: Key<'_>, form: FieldAnswer, answer: Answer<'_>) -> bool {
    let is_changed = |result| matches!(Answer::decode(result), Some(Answer::Integer(1..)));
    match (form, answer) {
        (FieldAnswer::Fate, Answer::Answers(all)) => all.iter().flatten().any(is_changed),
        _ => key.before.map(|it| it.version) != key.after.map(|it| it.version),
    }
}
