//! The footprints of entries and queries, with transactions, handoffs and wrong clocks.

use std::iter::{empty, once};

use engine::{Footprint, Index, Term};

use super::*;
use crate::kv::format::entry::{hash_set_for, set_many};
use crate::kv::format::query::{self, LifeUnit};
use crate::kv::group::tests::collections::workload::Workload;
use crate::kv::partition::types::Operation;

const TAGS: u64 = 4;
/// How many entries a replica has received and not applied.
const UNAPPLIED: usize = 8;

fn footprint_of(fill: impl FnOnce(&mut Footprint)) -> Footprint {
    let mut footprint = Footprint::default();
    fill(&mut footprint);
    footprint
}

fn conflicts(kv: &Kv, entry: &[u8], key: &[u8]) -> bool {
    let query = footprint_of(|it| kv.query_footprint(&Query::Get(key).encode(1), it));
    footprint_of(|it| kv.command_footprint(entry, it)).conflicts_with(&query)
}

fn expiring(key: &[u8], life: Life, stamp: u64) -> Bytes {
    let (presence, answer) = (Presence::Any, SetAnswer::Status);
    Write::Set { key, value: b"v", life, presence, answer }.encode(stamp)
}

fn in_block(entry: &[u8], stamp: u64) -> Bytes {
    transaction(stamp, empty(), once(&Step::Write(entry).encode()[..]))
}

/// The entry that begins an MSET of keys with these owners.
fn begin_mset(keys: [(&[u8], u64); 2], stamp: u64) -> Bytes {
    let value = stamp.to_le_bytes();
    let op = Op::Write(set_many(stamp, [keys[0].0, &value, keys[1].0, &value].into_iter(), false));
    Plan::begin(None, &op, &keys.map(|(key, group)| (slot_of(key), GroupId(group))), stamp)
}

/// The entries that deliver some mail and its acknowledgement, each with its group.
fn mail_entries(
    cluster: &mut Cluster,
    (from, to): (u64, u64),
    bytes: usize,
    stamp: u64,
) -> Option<Vec<(u64, Bytes)>> {
    let [data, ack] = mail::packets(cluster.group(from), from, to, bytes)?;
    let admission = cluster.group(to).admit(&Op::Write(data.clone()), stamp);
    Some(vec![(to, admission.command().unwrap_or(&data).clone()), (from, ack)])
}

/// Returns a random hash tag, its first key and its owner, unless it is in transit.
fn draw_key(cluster: &mut Cluster, random: &mut Workload) -> Option<(u64, Vec<u8>, u64)> {
    let tag = random.below(TAGS);
    let key = Workload::keys(tag).next()?;
    let group = (1..=2).find(|group| cluster.group(*group).owner(slot_of(&key)).is_some())?;
    Some((tag, key, group))
}

/// Returns the next entries of groups 1 and 2.
fn draw_entries(cluster: &mut Cluster, random: &mut Workload) -> Option<Vec<(u64, Bytes)>> {
    random.now = match random.below(200) {
        0 => random.now - 100_000,
        1 => random.now + 100_000,
        other => random.now + other % 3,
    };
    let (now, life) = (random.now, Life::In(1 + random.below(20) as i64));
    if random.below(5) < 3 {
        let bytes = if random.below(4) == 0 { 20 } else { usize::MAX };
        return mail_entries(cluster, (1 + random.below(2), 1 + random.below(2)), bytes, now);
    }
    let (tag, key, group) = draw_key(cluster, random)?;
    let entry = match random.below(32) {
        0 => Write::Clear.encode(now),
        1..3 => {
            let range = SlotRange { first: slot_of(&key), last: slot_of(&key) };
            Control::Start { to: GroupId(3 - group), range, retire: false, batch_bytes: 1 << 16 }
                .encode()
        }
        3..8 => {
            let (_, other, owner) = draw_key(cluster, random).filter(|it| it.0 != tag)?;
            begin_mset([(&key, group), (&other, owner)], now)
        }
        8..14 => expiring(&key, life, now),
        14..18 => in_block(&Write::Take(&key).encode(now), now),
        18..24 => hash_set_for(now, &key, [&now.to_le_bytes()[..], b"v"].into_iter(), life, None),
        24..26 => Write::AdvanceClock.encode(now),
        _ => random.write(tag),
    };
    Some(vec![(group, entry)])
}

/// Queries at the group clock, each with a key that it reads.
fn keyed_queries() -> Vec<(Vec<u8>, Bytes)> {
    let mut all = Vec::new();
    for key in (0..TAGS).flat_map(|tag| Workload::keys(tag).take(2)) {
        let unit = LifeUnit { millis: true, absolute: true };
        let get = Query::Get(&key).encode(0);
        let queries = [
            codec::listing(query::READ_KEYS, 0, &[], once(&get[..])),
            Query::Life { key: &key, unit }.encode(0),
            Query::HashSize(&key).encode(0),
            Operation::encode_named("llen", &[&key[..]]),
            get.clone(),
        ];
        all.extend(queries.map(|query| (key.clone(), query)));
    }
    all.push((b"any".to_vec(), Query::Size.encode(0)));
    all
}

/// Replays a log, and returns how many replies were compared after an entry without conflict.
fn check_log(group: u64, log: &[Bytes], seed: u64) -> usize {
    let (mut kv, queries, mut compared) = (new_group(group), keyed_queries(), 0);
    // For each query: its last result, and the position up to which that must stay.
    let mut promised = vec![(None, 0); queries.len()];
    for (position, entry) in log.iter().enumerate() {
        let unapplied = log[position..].iter().take(UNAPPLIED);
        let unapplied =
            Vec::from_iter(unapplied.map(|next| footprint_of(|it| kv.command_footprint(next, it))));
        for ((key, query), (last, until)) in queries.iter().zip(&mut promised) {
            // A held lock may stand for a write that is already acknowledged.
            let result = Some((without_version(read(&mut kv, query)), kv.is_locked(key)));
            if (1..=*until).contains(&position) {
                assert_eq!(result, *last, "seed {seed}, group {group} at {position}: {query:?}");
                compared += 1;
            }
            *last = result;
            if kv.allows_local_read(query) {
                assert!(!kv.is_locked(key), "seed {seed}: {query:?}");
                let own = footprint_of(|it| kv.query_footprint(query, it));
                let harmless = unapplied.iter().take_while(|it| !it.conflicts_with(&own)).count();
                *until = (position + harmless).max(*until);
            }
        }
        let id = LogId::new(Term(1), Index(position as u64 + 1));
        let entries = [Entry::command(id, entry.clone())];
        kv.apply(&mut ApplyBatch::new(&entries, &mut Replies::default()));
    }
    compared
}

/// The version of a read across slots also rises with writes to other keys.
fn without_version(reply: Bytes) -> Bytes {
    let is_versioned = reply.first() == Some(&crate::kv::format::answer::VERSIONED);
    if is_versioned { reply.slice(9..) } else { reply }
}

#[test]
fn entries_without_a_conflict_never_change_a_reply() {
    for seed in 0..6 {
        let (mut cluster, mut random) = (Cluster::new(), Workload::new(seed));
        let mut logs = [Vec::new(), Vec::new()];
        random.now = 1 << 40;
        for _ in 0..600 {
            for (group, entry) in draw_entries(&mut cluster, &mut random).unwrap_or_default() {
                cluster.apply(group, &entry);
                logs[group as usize - 1].push(entry);
            }
        }
        let compared = check_log(1, &logs[0], seed) + check_log(2, &logs[1], seed);
        assert!(compared > 1000, "seed {seed}: only {compared} replies were compared");
    }
}

#[test]
fn a_write_conflicts_with_its_keys_and_the_deadlines_that_it_passes() {
    let mut kv = new_group(1);
    apply(&mut kv, &expiring(b"b", Life::In(10), 1000));
    for (stamp, expires) in [(1010, false), (1011, true)] {
        let write = set("a", b"v", stamp);
        let block = in_block(&write, stamp);
        let numbered = Write::Once { session: 1, write: 1, first: 1, entry: &block }.encode(stamp);
        for entry in [write, block, numbered, begin_mset([(b"a", 1), (b"c", 2)], stamp)] {
            let found = [b"a", b"b", b"c"].map(|key| conflicts(&kv, &entry, key));
            assert_eq!(found, [true, expires, false], "{entry:?}");
        }
    }
}

#[test]
fn flushes_and_unknown_entries_conflict_with_every_key() {
    let kv = new_group(1);
    for entry in [Write::Clear.encode(1), codec::encode(200, 1, &[]), Bytes::from_static(b"?")] {
        assert!(conflicts(&kv, &entry, b"k"), "{entry:?}");
        assert!(conflicts(&kv, &in_block(&entry, 1), b"k"), "{entry:?}");
    }
    for operation in [query::WATCH, query::POLL, query::HEARTBEAT, query::READ_LOCKED_KEYS, 200] {
        assert!(!kv.allows_local_read(&codec::encode(operation, 1, &[])), "{operation}");
    }
}

#[test]
fn a_transaction_holds_up_only_the_reads_of_its_keys() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.start(1, 2, UPPER_HALF, false), "");
    cluster.settle();
    // Group 2 now has "a" and "d".
    cluster.apply(1, &begin_mset([(b"b", 1), (b"a", 2)], 1));
    for is_lock_request in [true, false] {
        let entries = mail_entries(&mut cluster, (1, 2), usize::MAX, 1).unwrap();
        let found = [b"a", b"d"].map(|key| conflicts(cluster.group(2), &entries[0].1, key));
        assert_eq!(found, [is_lock_request, false]);
        cluster.deliver(1, 2, usize::MAX);
        let gets = [b"a", b"d"].map(|key| Query::Get(key).encode(1));
        let allowed = gets.map(|get| cluster.group(2).allows_local_read(&get));
        assert_eq!(allowed, [!is_lock_request, true]);
        cluster.deliver(2, 1, usize::MAX);
    }
}
