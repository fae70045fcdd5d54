//! The keys that a write or a query names.

use engine::Scope;

use super::request::{Decoded, Mutation};
use super::types::Operation;
use crate::kv::format::codec::{header, take_value};
use crate::kv::format::entry::{self, Step};
use crate::kv::format::{Query, Write, query};
use crate::slots::SlotSet;

/// The keys of a request, in the order of its arguments.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) enum Keys<'a> {
    None,
    One(&'a [u8]),
    Two(&'a [u8], &'a [u8]),
    /// Every item of the list, or with a step of 2 every other one.
    Listed(crate::kv::format::List<'a>, usize),
    Transaction {
        watched: crate::kv::format::List<'a>,
        steps: crate::kv::format::List<'a>,
    },
    /// A collection command that may name several.
    Operation(Operation<'a>),
    /// It reads all keys of the group, or of a slot.
    ReadsAll,
    WritesAll,
}

impl<'a> Mutation<'a> {
    #[inline]
    pub(in crate::kv) fn keys(self) -> Keys<'a> {
        match self {
            Self::Write(write)
            | Self::Checked(write, _)
            | Self::Ordered(write)
            | Self::LargeCopy(write) => Keys::of_write(write),
            Self::Collection(operation) => Decoded::Collection(operation).keys(),
        }
    }
}

impl<'a> Decoded<'a> {
    #[inline]
    pub(in crate::kv) fn keys(self) -> Keys<'a> {
        match self {
            Self::Write(write) => Keys::of_write(write),
            Self::Query(query) => Keys::of_query(query),
            Self::Collection(it) => it.only_key().map_or(Keys::Operation(it), Keys::One),
            Self::Excerpt(query) => Keys::One(query.key()),
            Self::Known(_) => Keys::None,
        }
    }
}

impl<'a> Keys<'a> {
    #[inline]
    pub(in crate::kv) fn of(step: Step<'a>) -> Self {
        step.key_of_blind_set().map_or_else(|| Self::of_any(step), Self::One)
    }

    #[inline(never)]
    fn of_any(step: Step<'a>) -> Self {
        Decoded::of(step).map_or(Self::None, Decoded::keys)
    }

    /// Like [`Keys::of`], for an encoded step.
    #[inline]
    pub(in crate::kv) fn of_step(step: &'a [u8]) -> Self {
        Step::decode(step).map_or(Self::None, Self::of)
    }

    fn of_write(write: Write<'a>) -> Self {
        match write {
            Write::AdvanceClock | Write::Forget(_) => Self::None,
            Write::Clear => Self::WritesAll,
            Write::Once { entry, .. } => Self::of(Step::Write(entry)),
            Write::Transaction { watched, steps } => Self::Transaction { watched, steps },
            Write::Delete(keys) => Self::Listed(keys, 1),
            Write::SetMany { pairs, .. } => Self::Listed(pairs, 2),
            Write::Rename { key, to, .. } | Write::Copy { key, to, .. } => Self::Two(key, to),
            Write::Take(key)
            | Write::Persist(key)
            | Write::Set { key, .. }
            | Write::DeleteIf { key, .. }
            | Write::Add { key, .. }
            | Write::AddFloat { key, .. }
            | Write::Append { key, .. }
            | Write::SetRange { key, .. }
            | Write::Expire { key, .. }
            | Write::GetExpire { key, .. }
            | Write::HashSet { key, .. }
            | Write::HashSetFor { key, .. }
            | Write::HashExpire { key, .. }
            | Write::HashRemove { key, .. }
            | Write::HashAdd { key, .. }
            | Write::HashAddFloat { key, .. } => Self::One(key),
        }
    }

    fn of_query(query: Query<'a>) -> Self {
        match query {
            Query::Size | Query::Scan { .. } | Query::Random(_) | Query::SlotSize(_) => {
                Self::ReadsAll
            }
            Query::Recent(_) => Self::None,
            Query::Many(keys) | Query::Count(keys) | Query::Versions(keys) => Self::Listed(keys, 1),
            Query::Get(key)
            | Query::Length(key)
            | Query::Kind(key)
            | Query::HashSize(key)
            | Query::Dump(key)
            | Query::Life { key, .. }
            | Query::Range { key, .. }
            | Query::HashField { key, .. }
            | Query::HashMany { key, .. }
            | Query::HashLives { key, .. }
            | Query::HashAll { key, .. }
            | Query::HashScan { key, .. }
            | Query::HashRandom { key, .. }
            | Query::Fact { key, .. } => Self::One(key),
        }
    }

    /// The keys of any entry that takes effect in one group.
    pub(in crate::kv) fn of_entry(data: &'a [u8]) -> Self {
        match header(data) {
            Some((entry::CLEAR_SLOTS | entry::FLUSH_DATABASE, ..)) => Self::WritesAll,
            Some((entry::LOGGED_READ, _, query)) => Self::of_read(query),
            _ => Self::of(Step::Write(data)),
        }
    }

    /// The keys of any query whose result must not miss a transaction.
    pub(in crate::kv) fn of_read(data: &'a [u8]) -> Self {
        let inner = match header(data) {
            Some((query::RECENT, _, inner)) => return Self::of_read(inner),
            Some((query::READ_SLOTS, _, operands)) => take_value::<SlotSet>(operands).map(|t| t.1),
            _ => Some(data),
        };
        inner.map_or(Self::None, |query| match query.get(1) {
            Some(&query::IN_DATABASE) => Self::ReadsAll,
            _ => Self::of(Step::Read(query)),
        })
    }

    #[inline]
    pub(in crate::kv) fn first(self) -> Option<&'a [u8]> {
        if let Self::One(key) = self { Some(key) } else { self.first_of_any() }
    }

    #[inline(never)]
    fn first_of_any(self) -> Option<&'a [u8]> {
        match self {
            Self::None | Self::ReadsAll | Self::WritesAll => None,
            Self::One(key) | Self::Two(key, _) => Some(key),
            Self::Listed(list, _) => list.iter().next(),
            Self::Operation(operation) => operation.keys().next(),
            Self::Transaction { watched, steps } => watched
                .iter()
                .next()
                .or_else(|| steps.iter().find_map(|s| Self::of_step(s).first())),
        }
    }

    pub(in crate::kv) fn for_each(self, visit: &mut dyn FnMut(&'a [u8])) {
        match self {
            Self::None | Self::ReadsAll | Self::WritesAll => {}
            Self::One(key) => visit(key),
            Self::Two(key, other) => [key, other].into_iter().for_each(visit),
            Self::Listed(list, step) => list.iter().step_by(step).for_each(visit),
            Self::Operation(operation) => operation.keys().for_each(visit),
            Self::Transaction { watched, steps } => {
                watched.iter().step_by(2).for_each(&mut *visit);
                steps.iter().for_each(|step| Self::of_step(step).for_each(visit));
            }
        }
    }

    /// Calls `act` with the locks that the request must wait for, unless it names no keys.
    pub(in crate::kv) fn with_scope<T>(self, act: impl FnOnce(Scope<'_>) -> T) -> Option<T> {
        Some(match self {
            Self::None => return None,
            Self::ReadsAll => act(Scope::Earlier),
            Self::WritesAll => act(Scope::All),
            Self::One(key) => act(Scope::Keys(&[key])),
            _ => {
                let mut keys = Vec::new();
                self.for_each(&mut |key| keys.push(key));
                act(Scope::Keys(&keys))
            }
        })
    }
}
