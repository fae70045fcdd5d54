//! Expiry of large numbers of hash fields.

use super::*;
use crate::kv::format::entry::{HashSet, Step, hash_set, hash_set_for, transaction};
use crate::kv::format::query::{HashPart, versions};

/// An entry that sets `count` fields with a TTL of ten milliseconds.
fn expiring(key: &[u8], count: usize, now: u64) -> Bytes {
    let names: Vec<_> = (0..count).map(|n| format!("{now} {n}").into_bytes()).collect();
    let pairs = names.iter().flat_map(|name| [&name[..], b"v"]);
    hash_set_for(now, key, pairs, Life::In(10), None)
}

fn lasting(key: &[u8], now: u64) -> Bytes {
    hash_set(now, key, [&b"stays"[..], b"1"].into_iter(), HashSet::Count)
}

#[test]
fn a_hash_is_gone_with_its_last_field_however_many_it_had() {
    let mut kv = kv();
    one(&mut kv, expiring(b"h", 30_000, 1000));
    one(&mut kv, set(b"other", b"v", Life::Forever, 1011));
    assert!(kv.partitions[0].fields.table.len() > 20_000, "they are buried by and by");
    assert_eq!(ask(&mut kv, &Query::Kind(b"h"), 1011), b"+none");
    assert_eq!(kv.export().count(), 1);
    let (presence, answer) = (Presence::Absent, SetAnswer::Flag);
    let life = Life::Forever;
    let set = Write::Set { key: b"h", value: b"v", life, presence, answer }.encode(1011);
    assert_eq!(Answer::decode(&one(&mut kv, set)), Some(Answer::Integer(1)));
}

#[test]
fn fields_that_come_many_at_once_are_buried_as_fast() {
    let mut kv = kv();
    one(&mut kv, lasting(b"h", 1000));
    for turn in 0..50 {
        one(&mut kv, expiring(b"h", 1000, 1000 + 20 * turn));
    }
    assert!(
        kv.partitions[0].fields.table.len() <= 3000,
        "{} fields are left",
        kv.partitions[0].fields.table.len()
    );
    for turn in 0..50 {
        one(&mut kv, expiring(b"h", 1000, 3000 + turn));
        one(&mut kv, Write::Clear.encode(3000 + turn));
    }
    let left: usize = kv.partitions[0]
        .garbage
        .ttl_indexes()
        .iter()
        .map(crate::kv::storage::ttl_index::TtlIndex::len)
        .sum();
    assert!(left <= 3000, "{left} places in indexes are left");
}

#[test]
fn a_watched_hash_changes_when_a_field_dies_and_not_when_it_is_buried() {
    let mut kv = kv();
    one(&mut kv, expiring(b"h", 5000, 1000));
    one(&mut kv, expiring(b"h", 1, 1005));
    one(&mut kv, lasting(b"h", 1011));
    let version = |kv: &mut Kv, now| {
        let mut asked = Vec::new();
        kv.read(&versions(now, [&b"h"[..]].into_iter()), &mut asked);
        let Some(Answer::Array(found)) = Answer::decode(&asked) else { panic!("{asked:?}") };
        found.iter().next().flatten().map(<[u8]>::to_vec).unwrap()
    };
    let known = version(&mut kv, 1011);
    let exec = |now| transaction(now, [&b"h"[..], &known].into_iter(), std::iter::empty());
    assert_ne!(Answer::decode(&one(&mut kv, exec(1012))), Some(Answer::Changed));
    assert!(kv.partitions[0].fields.table.len() > 3000, "they are buried by and by");
    assert_eq!(Answer::decode(&one(&mut kv, exec(1016))), Some(Answer::Changed));
    let known = version(&mut kv, 1016);
    one(&mut kv, lasting(b"h", 1016));
    assert_ne!(version(&mut kv, 1016), known);
}

#[test]
fn what_lives_among_many_dead_is_drawn_and_once_only() {
    let mut kv = kv();
    one(&mut kv, expiring(b"h", 30_000, 1000));
    let names: Vec<_> = (0..2000).map(|n: u32| n.to_string().into_bytes()).collect();
    let pairs = names.iter().flat_map(|name| [&name[..], b"v"]);
    one(&mut kv, hash_set(1011, b"h", pairs, HashSet::Count));
    let size = ask(&mut kv, &Query::HashSize(b"h"), 1011);
    assert_eq!(Answer::decode(&size), Some(Answer::Integer(2000)));
    let large = test_support::settings::seeds(20).flat_map(|seed| [(seed, 1500), (seed, 3000)]);
    for (seed, count) in (0..200).map(|seed| (seed, 1)).chain(large) {
        let drawn = Drawn::Different(count);
        let query = Query::HashRandom { key: b"h", drawn, values: false, seed };
        let reply = ask(&mut kv, &query, 1011);
        let Some(Answer::Array(items)) = Answer::decode(&reply) else { panic!("{reply:?}") };
        let drawn: std::collections::BTreeSet<_> = items.iter().flatten().collect();
        assert_eq!((items.len() as u64, drawn.len()), (count.min(2000), items.len()));
    }
}

#[test]
fn no_more_are_drawn_of_a_small_hash_than_live() {
    let mut kv = kv();
    one(&mut kv, lasting(b"h", 1000));
    one(&mut kv, expiring(b"h", 99, 1000));
    one(&mut kv, lasting(b"h", 1011));
    let drawn = Drawn::Different(100);
    let reply = ask(&mut kv, &Query::HashRandom { key: b"h", drawn, values: false, seed: 1 }, 1011);
    let Some(Answer::Array(items)) = Answer::decode(&reply) else { panic!("{reply:?}") };
    assert_eq!(items.iter().flatten().collect::<Vec<_>>(), [b"stays"]);
}

#[test]
fn a_transaction_does_not_go_through_the_dead_again_and_again() {
    let mut kv = kv();
    one(&mut kv, lasting(b"h", 1000));
    one(&mut kv, expiring(b"h", 30_000, 1000));
    let query = Query::HashAll { key: b"h", part: HashPart::Names }.encode(1011);
    let step = Step::Read(&query).encode();
    let steps = std::iter::repeat_n(&step[..], 200);
    let reply = one(&mut kv, transaction(1011, std::iter::empty(), steps));
    let Some(Answer::Answers(all)) = Answer::decode(&reply) else { panic!("{reply:?}") };
    let is_read = |answer: &&[u8]| matches!(Answer::decode(answer), Some(Answer::Array(_)));
    assert!((100..200).contains(&all.iter().flatten().filter(is_read).count()));
}

#[test]
fn a_snapshot_with_dying_fields_has_a_piece_that_earlier_programs_refuse() {
    let mut kv = kv();
    for (entry, is_new) in [(lasting(b"h", 1000), false), (expiring(b"h", 1, 1000), true)] {
        one(&mut kv, entry);
        kv.begin_snapshot();
        let pieces = snapshots::drawn(&mut kv, 1000, |_| {});
        assert_eq!(pieces.iter().any(|piece| piece.first() > Some(&6)), is_new);
        assert_eq!(snapshots::restored(&pieces).unwrap().digest(), kv.digest());
    }
}
