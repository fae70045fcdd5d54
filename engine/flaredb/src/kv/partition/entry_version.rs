//! Finds the command version that an entry needs.

use std::cmp::Ordering;

use super::checks::is_check;
use super::excerpt::ExcerptQuery;
use super::types::Operation;
use super::verdict::is_verdict;
use crate::kv::format::begin_options::BeginOptions;
use crate::kv::format::codec::{Reader, VERSION, header};
use crate::kv::format::copy_flags::CopyFlags;
use crate::kv::format::entry::{self, Step, Write};
use crate::kv::format::query;
use crate::kv::format::versions::{COLLECTION_VERSION, COMMAND_VERSION, EXCERPT_VERSION};

/// The version assumed for an entry that a newer release has written.
const LATER: u8 = u8::MAX;

/// The last operation of an entry, and of a query, that each version has.
const LAST: [(u8, u8); COMMAND_VERSION as usize + 1] = [
    (entry::DELETE_IF, query::RECENT),
    (entry::HASH_SET_FOR, query::DUMP),
    (entry::MAIL, query::DUMP),
    (entry::TIMER, query::READ_KEYS),
    (entry::REGISTER, query::HEARTBEAT),
    (entry::COLLECTION, query::COLLECTION),
    (entry::BOUNDED_JOB, query::COLLECTION),
    (entry::SCRIPT_MAIL, query::EXCERPT),
    (entry::WORK_MAIL, query::EXCERPT),
    (entry::BULK_MAIL, query::EXCERPT),
    (entry::COMBINED_MAIL, query::EXCERPT),
    (entry::USERS, query::EXCERPT),
    (entry::GROUPS_MAIL, query::EXCERPT),
    (entry::DATABASES_MAIL, query::IN_DATABASE),
    (entry::LARGE_COPY, query::WATCH),
    (entry::SUM_FINGERPRINTS, query::WATCH),
    (entry::METERED_V3_MAIL, query::WATCH),
];

fn since(layout: u8, operation: u8, last: impl Fn(&(u8, u8)) -> u8) -> u8 {
    match layout.cmp(&VERSION) {
        Ordering::Less => 0,
        Ordering::Equal => {
            let version = LAST.iter().position(|each| operation <= last(each));
            version.map_or(LATER, |version| version as u8)
        }
        Ordering::Greater => LATER,
    }
}

/// The first version that understands an entry and all of its contents. Bytes that are not a valid
/// entry are rejected by every version alike.
#[inline]
pub(in crate::kv) fn of_entry(bytes: &[u8]) -> u8 {
    match bytes {
        // Every version has these operations, and they contain no others.
        [VERSION, operation, ..] if *operation < entry::TRANSACTION => 0,
        _ => of_any_entry(bytes),
    }
}

#[inline(never)]
fn of_any_entry(bytes: &[u8]) -> u8 {
    let [version, operation, rest @ ..] = bytes else { return 0 };
    let own = since(*version, *operation, |last| last.0);
    let inner = match *operation {
        entry::TRANSACTION | entry::CHECKED_TRANSACTION => of_steps(rest, false),
        entry::METERED_TRANSACTION | entry::METERED_V2 | entry::METERED_V3 => of_steps(rest, true),
        entry::ONCE | entry::CHECKED_ONCE => {
            header(bytes).map(|_| of_entry(Write::peek_inner(bytes)))
        }
        entry::BEGIN => {
            of_request(bytes).max(header(bytes).map(|it| CopyFlags::split(it.2).1.version()))
        }
        entry::EXTENDED_BEGIN | entry::SCRIPT_BEGIN => of_request(bytes),
        entry::PART => engine::Staging::new(entry::PART_PREFIX).command_version(bytes),
        entry::LOGGED_READ => header(bytes).map(|(.., query)| of_query(query)),
        entry::COLLECTION if *version == VERSION => Operation::version(bytes).or(Some(LATER)),
        _ => return own,
    };
    own.max(inner.unwrap_or(0))
}

fn of_request(begin: &[u8]) -> Option<u8> {
    header(begin).and_then(|(.., plan)| Reader(BeginOptions::split(plan).1).bytes()).map(of_step)
}

fn of_steps(bytes: &[u8], has_limit: bool) -> Option<u8> {
    let mut reader = Reader(bytes);
    let _stamp = reader.u64()?;
    if has_limit {
        reader.varint()?;
    }
    let watched = reader.bytes()?;
    let has_check = Reader(watched).list().is_some_and(|all| all.pairs().any(|it| is_check(it.1)));
    reader.list()?.iter().map(of_step).chain(has_check.then_some(EXCERPT_VERSION)).max()
}

pub(in crate::kv) fn of_step(step: &[u8]) -> u8 {
    match Step::decode(step) {
        Some(Step::Write(entry)) => of_entry(entry),
        Some(Step::Read(query)) => of_query(query),
        // Older versions would cache a script's conflict in its session.
        Some(Step::Known(reply)) if is_verdict(reply) => COLLECTION_VERSION,
        Some(Step::Known(_)) | None => 0,
    }
}

fn of_query(bytes: &[u8]) -> u8 {
    let [version, operation, ..] = bytes else { return 0 };
    if *version == VERSION && *operation == query::COLLECTION {
        return Operation::version(bytes).unwrap_or(LATER);
    } else if ExcerptQuery::decode(bytes).is_some_and(|query| query.has_steps()) {
        return LATER;
    }
    since(*version, *operation, |last| last.1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::format::entry::{Life, hash_set_for, transaction};
    use crate::kv::format::{Query, Write};

    #[test]
    fn an_entry_is_as_new_as_the_newest_that_it_holds() {
        let pair = [&b"f"[..], b"v"].into_iter();
        let old = Write::Take(b"k").encode(1);
        let new = hash_set_for(1, b"k", pair, Life::In(5), None);
        let once = |entry: &[u8]| Write::Once { session: 1, write: 1, first: 1, entry }.encode(1);
        let all = |steps: &[Step<'_>]| {
            let steps: Vec<Vec<u8>> = steps.iter().map(Step::encode).collect();
            transaction(1, std::iter::empty(), steps.iter().map(|step| &step[..]))
        };
        let (get, dump) = (Query::Get(b"k").encode(1), Query::Dump(b"k").encode(1));
        let (write, read) = (Step::Write(&old), Step::Read(&get));
        for entry in [&old, &once(&old), &all(&[write, read]), &once(&all(&[write, read]))] {
            assert_eq!(of_entry(entry), 0, "{entry:?}");
        }
        let [by_write, by_read] =
            [Step::Write(&new), Step::Read(&dump)].map(|step| all(&[write, step, read]));
        for entry in [&new, &once(&new), &by_write, &by_read, &once(&by_read)] {
            assert_eq!(of_entry(entry), 1, "{entry:?}");
        }
    }

    #[test]
    fn what_a_later_program_wrote_is_known_as_such() {
        let mut later = Write::Take(b"k").encode(1).to_vec();
        later[1] = LAST[usize::from(COMMAND_VERSION)].0 + 1;
        assert_eq!(of_entry(&later), LATER);
        (later[0], later[1]) = (VERSION + 1, 0);
        assert_eq!(of_entry(&later), LATER);
        for nothing in [&b""[..], b"\x01", b"\0\xff", &[VERSION, entry::ONCE]] {
            assert_eq!(of_entry(nothing), 0, "{nothing:?}");
        }
    }
}
