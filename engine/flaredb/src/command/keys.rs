//! Generic key commands, and keyspace-wide commands such as SCAN and FLUSHALL.

use engine::Op;

use super::{Action, Call, CommandError, CommandResult, KeyScan, Merge, Spec, Target};
use crate::database::Database;
use crate::kv::databases::in_database;
use crate::kv::entry::{ExpireIf, Life, delete};
use crate::kv::query::{KeyFilter, KeyKind, LifeUnit, count};
use crate::kv::types::Kind;
use crate::kv::{Query, Write, hash, large_copy};
use crate::resp::number::parse_u64;
use crate::spec::{DANGEROUS, DENY_OOM, FAST, ImportRule, KEYSPACE, Keys, Meta, READ, WRITE, tip};
use crate::state::scans::ScanPage;
use crate::state::topology::local_slots;

pub(super) const COMMANDS: &[Spec] = &[
    Meta::new("rename", 3, Keys::TWO, WRITE)
        .docs("key newkey", "Renames a key.")
        .key_use(&["RW access delete", "OW update"])
        .run(|call| rename_key(call, false)),
    Meta::new("renamenx", 3, Keys::TWO, WRITE | FAST)
        .docs("key newkey", "Renames a key if the destination does not exist.")
        .key_use(&["RW access delete", "OW insert"])
        .run(|call| rename_key(call, true)),
    Meta::new("copy", -3, Keys::TWO, WRITE | DENY_OOM)
        .docs("key newkey [DB database] [REPLACE]", "Copies a key.")
        .key_use(&["RO access", "OW update"])
        .import(ImportRule::Copy)
        .run(copy),
    Meta::new("randomkey", 1, Keys::None, READ | KEYSPACE)
        .summary("Returns a random key led by this node.")
        .tips(&[tip::ALL_SHARDS, tip::SPECIAL_REPLY, tip::VARIES])
        .run(randomkey),
    Meta::new("del", -2, Keys::ALL, WRITE)
        .docs("key ...", "Deletes keys.")
        .key_use(&["RM delete"])
        .tips(&[tip::BY_SLOT, tip::SUM])
        .import(ImportRule::Delete)
        .run(del),
    Meta::new("unlink", -2, Keys::ALL, WRITE | FAST)
        .docs("key ...", "Deletes keys.")
        .key_use(&["RM delete"])
        .tips(&[tip::BY_SLOT, tip::SUM])
        .import(ImportRule::Delete)
        .run(del),
    Meta::new("exists", -2, Keys::ALL, READ | FAST)
        .docs("key ...", "Counts the given keys that exist.")
        .key_use(&["RO"])
        .tips(&[tip::BY_SLOT, tip::SUM])
        .run(exists),
    Meta::new("touch", -2, Keys::ALL, READ | FAST)
        .docs("key ...", "Counts the given keys that exist.")
        .key_use(&["RO"])
        .tips(&[tip::BY_SLOT, tip::SUM])
        .run(exists),
    Meta::new("type", 2, Keys::FIRST, READ | FAST)
        .docs("key", "Returns the type of a value.")
        .key_use(&["RO"])
        .run(kind),
    Meta::new("ttl", 2, Keys::FIRST, READ | FAST)
        .docs("key", "Returns a key's TTL in seconds.")
        .tips(&[tip::VARIES])
        .run(|call| life(call, false, false)),
    Meta::new("pttl", 2, Keys::FIRST, READ | FAST)
        .docs("key", "Returns a key's TTL in milliseconds.")
        .tips(&[tip::VARIES])
        .run(|call| life(call, true, false)),
    Meta::new("expiretime", 2, Keys::FIRST, READ | FAST)
        .docs("key", "Returns a key's expiry in Unix seconds.")
        .run(|call| life(call, false, true)),
    Meta::new("pexpiretime", 2, Keys::FIRST, READ | FAST)
        .docs("key", "Returns a key's expiry in Unix milliseconds.")
        .run(|call| life(call, true, true)),
    Meta::new("expire", -3, Keys::FIRST, WRITE | FAST)
        .docs("key seconds [NX | XX | GT | LT]", "Sets a key's TTL in seconds.")
        .key_use(&["RW update"])
        .import(ImportRule::Expire("ex"))
        .run(|call| expire_in(call, 1000, false)),
    Meta::new("pexpire", -3, Keys::FIRST, WRITE | FAST)
        .docs("key milliseconds [NX | XX | GT | LT]", "Sets a key's TTL in milliseconds.")
        .key_use(&["RW update"])
        .import(ImportRule::Expire("px"))
        .run(|call| expire_in(call, 1, false)),
    Meta::new("expireat", -3, Keys::FIRST, WRITE | FAST)
        .docs("key unix-time [NX | XX | GT | LT]", "Sets a key's expiry in Unix seconds.")
        .key_use(&["RW update"])
        .import(ImportRule::Expire("exat"))
        .run(|call| expire_in(call, 1000, true)),
    Meta::new("pexpireat", -3, Keys::FIRST, WRITE | FAST)
        .docs("key unix-time [NX | XX | GT | LT]", "Sets a key's expiry in Unix milliseconds.")
        .key_use(&["RW update"])
        .import(ImportRule::Expire("pxat"))
        .run(|call| expire_in(call, 1, true)),
    Meta::new("persist", 2, Keys::FIRST, WRITE | FAST)
        .docs("key", "Removes a key's expiry.")
        .key_use(&["RW update"])
        .run(|call| call.write(&Write::Persist(call.args.at(1)))),
    Meta::new("dbsize", 1, Keys::None, READ | FAST | KEYSPACE)
        .summary("Counts keys in slots this node leads.")
        .tips(&[tip::ALL_SHARDS, tip::SUM])
        .run(dbsize),
    Meta::new("scan", -2, Keys::None, READ)
        .docs(
            "cursor [MATCH pattern] [COUNT count] [TYPE type]",
            "Iterates over keys in slots this node leads.",
        )
        .tips(&[tip::VARIES, tip::SPECIAL_REQUEST, tip::SPECIAL_REPLY])
        .run(scan),
    Meta::new("keys", 2, Keys::None, READ | DANGEROUS)
        .docs("pattern", "Returns the keys that match a pattern, in slots this node leads.")
        .tips(&[tip::ALL_SHARDS, tip::UNORDERED])
        .run(keys),
    Meta::new("flushall", -1, Keys::None, WRITE | DANGEROUS | KEYSPACE)
        .docs("[ASYNC | SYNC]", "Deletes all keys in slots this node leads.")
        .tips(&[tip::ALL_SHARDS, tip::ALL_SUCCEEDED])
        .import(ImportRule::FlushAll)
        .run(flush),
    Meta::new("flushdb", -1, Keys::None, WRITE | DANGEROUS | KEYSPACE)
        .docs("[ASYNC | SYNC]", "Deletes the database's keys in slots this node leads.")
        .tips(&[tip::ALL_SHARDS, tip::ALL_SUCCEEDED])
        .import(ImportRule::FlushDatabase)
        .run(flush),
];

fn del(call: &mut Call<'_>) -> CommandResult {
    call.write_encoded(delete(call.now, call.args.from(1)))
}

fn exists(call: &mut Call<'_>) -> CommandResult {
    call.read_encoded(count(call.now, call.args.from(1)))
}

fn kind(call: &mut Call<'_>) -> CommandResult {
    call.read(&Query::Kind(call.args.at(1)))
}

fn life(call: &Call<'_>, millis: bool, absolute: bool) -> CommandResult {
    call.read(&Query::Life { key: call.args.at(1), unit: LifeUnit { millis, absolute } })
}

/// EXPIRE and its kin: `unit` milliseconds each, from now on or since 1970.
fn expire_in(call: &mut Call<'_>, unit: i64, absolute: bool) -> CommandResult {
    let when = expire_if(call)?;
    let given = call.integer(2)?;
    let bad = || CommandError::bad_expire(call.spec.name);
    let millis = given.checked_mul(unit).ok_or_else(bad)?;
    if !absolute {
        millis.checked_add_unsigned(call.now).ok_or_else(bad)?;
    }
    let life = if absolute { Life::At(millis) } else { Life::In(millis) };
    call.write(&Write::Expire { key: call.args.at(1), life, when })
}

fn expire_if(call: &Call<'_>) -> Result<ExpireIf, CommandError> {
    let mut flags = 0;
    for word in call.args.from(3) {
        flags |= ExpireIf::of(word).ok_or_else(|| CommandError::unsupported_option(word))?.0;
    }
    let when = ExpireIf(flags);
    if when.has(ExpireIf::NX) && when.has(ExpireIf::XX | ExpireIf::GT | ExpireIf::LT) {
        return Err(CommandError::EXPIRE_NX);
    }
    if when.has(ExpireIf::GT) && when.has(ExpireIf::LT) {
        return Err(CommandError::EXPIRE_GT);
    }
    Ok(when)
}

fn rename_key(call: &mut Call<'_>, only_if_absent: bool) -> CommandResult {
    call.write(&Write::Rename { key: call.args.at(1), to: call.args.at(2), only_if_absent })
}

/// COPY key to [DB n] [REPLACE]
fn copy(call: &mut Call<'_>) -> CommandResult {
    let (mut replace, mut database, mut place) = (false, None, 3);
    while place < call.args.len() {
        if call.is(place, "replace") {
            replace = true;
        } else if call.is(place, "db") && place + 1 < call.args.len() {
            place += 1;
            let word = call.args.at(place);
            // Redis Cluster checks the range of its 16 databases first.
            let is_in_range = matches!(parse_u64(word), Some(..16));
            let refusal = if is_in_range { CommandError::COPY_DB } else { CommandError::BAD_DB };
            database = Some(call.session.database_named(word, refusal)?);
        } else {
            return Err(CommandError::SYNTAX);
        }
        place += 1;
    }
    let (key, to) = (call.args.at(1), call.args.at(2));
    match database.map_or(to.into(), |database| database.qualify(Database::split(to).1)) {
        to if *to == *key => Err(CommandError::SAME_KEY),
        to => {
            let entry = Write::Copy { key, to: &to, replace }.encode(call.now);
            call.write_encoded(large_copy(entry))
        }
    }
}

/// Refuses a command for all of this node's slots that could silently miss some.
pub(super) fn check_slots_known(call: &Call<'_>) -> Result<(), CommandError> {
    match call.server().may_lack_local_slots(call.view) {
        true => Err(CommandError::SLOTS_LOADING),
        false => Ok(()),
    }
}

/// Queries all groups, because only a group itself knows whether it has a live key.
fn randomkey(call: &mut Call<'_>) -> CommandResult {
    check_slots_known(call)?;
    let random = hash(call.now, &call.session.id.to_le_bytes());
    let query = in_database(call.session.database(), Query::Random(random >> 16), call.now);
    Ok(Action::FanOut(Target::LocalGroups, Merge::Any(random), Op::Read(query)))
}

fn dbsize(call: &mut Call<'_>) -> CommandResult {
    check_slots_known(call)?;
    let query = in_database(call.session.database(), Query::Size, call.now);
    Ok(Action::FanOut(Target::LocalSlots, Merge::Sum, Op::Read(query)))
}

fn keys(call: &mut Call<'_>) -> CommandResult {
    check_slots_known(call)?;
    let pattern = call.session.database().qualify_pattern(call.args.at(1));
    Ok(Action::KeyScan(KeyScan::matching(pattern.into(), call.now)))
}

fn flush(call: &mut Call<'_>) -> CommandResult {
    let mode = call.args.len() == 1 || call.is(1, "async") || call.is(1, "sync");
    if call.args.len() > 2 || !mode {
        return Err(CommandError::SYNTAX);
    }
    check_slots_known(call)?;
    if call.spec.name == "flushdb" {
        let pattern = call.session.database().qualify_pattern(b"*").into();
        let scan = KeyScan { is_flush: true, ..KeyScan::matching(pattern, call.now) };
        return Ok(Action::KeyScan(scan));
    }
    Ok(Action::FanOut(Target::LocalSlots, Merge::All, Op::Write(Write::Clear.encode(call.now))))
}

/// Which keys or fields a scan gives, and how many at a time.
pub(super) struct ScanOptions<'c> {
    pub(super) count: u64,
    pub(super) pattern: &'c [u8],
    /// Whether the values of fields are left out.
    pub(super) names: bool,
    /// Which type is wanted; none if it is not known.
    only: Option<KeyFilter>,
}

/// Reads options from argument `from` on; of keys, but not of fields, a type may be wanted.
pub(super) fn scan_options<'c>(
    call: &Call<'c>,
    from: usize,
    keys: bool,
) -> Result<ScanOptions<'c>, CommandError> {
    let mut options =
        ScanOptions { count: 10, pattern: b"*", names: false, only: Some(KeyFilter::All) };
    let mut number = from;
    while number < call.args.len() {
        if !keys && call.is(number, "novalues") {
            options.names = true;
            number += 1;
            continue;
        }
        let value = number + 1;
        if value == call.args.len() {
            return Err(CommandError::SYNTAX);
        }
        if call.is(number, "count") {
            let given = call.integer(value)?;
            options.count =
                u64::try_from(given).ok().filter(|n| *n > 0).ok_or(CommandError::SYNTAX)?;
        } else if call.is(number, "match") {
            options.pattern = call.args.at(value);
        } else if keys && call.is(number, "type") {
            let known = KeyKind::ALL.into_iter().find(|kind| call.is(value, kind.name()));
            let collection = Kind::ALL.into_iter().find(|kind| call.is(value, kind.name()));
            options.only = known.map(KeyFilter::Kind).or(collection.map(KeyFilter::Collection));
        } else {
            return Err(CommandError::SYNTAX);
        }
        number += 2;
    }
    Ok(options)
}

fn scan(call: &mut Call<'_>) -> CommandResult {
    let cursor = parse_u64(call.args.at(1)).ok_or(CommandError::BAD_CURSOR)?;
    let ScanOptions { count, pattern, only, .. } = scan_options(call, 2, true)?;
    let (Some(page), Some(only)) = (scan_page(call, cursor)?, only) else {
        let mut writer = call.writer();
        writer.array(2);
        writer.bulk(b"0");
        writer.array(0);
        return Ok(Action::Replied);
    };
    let pattern = &call.session.database().qualify_pattern(pattern);
    let query = Query::Scan { from: page.from, count, only: only.into(), pattern }.encode(call.now);
    Ok(Action::Page(Box::new(page), Op::Read(query)))
}

/// The page that a cursor requests. `None` if a scan begins on a node that serves no slots.
fn scan_page(call: &Call<'_>, cursor: u64) -> Result<Option<ScanPage>, CommandError> {
    if call.session.standalone {
        return ScanPage::of_cluster(cursor).map(Some).ok_or(CommandError::FOREIGN_CURSOR);
    }
    let server = call.server();
    let begin = || {
        let slots = local_slots(call.view, server.slot_table());
        server.scans().begin(slots)
    };
    if cursor == 0 {
        check_slots_known(call)?;
        return Ok(begin());
    }
    let resume = || server.scans().resume(cursor);
    // A restarted node has forgotten the scan, but may serve the same slots again.
    let page = resume().or_else(|| begin().and_then(|_| resume()));
    page.map(Some).ok_or(CommandError::UNKNOWN_CURSOR)
}
