//! Flushes a database page by page while its slots move.

use std::collections::BTreeSet;

use super::*;
use crate::database::Database;
use crate::kv::format::ordered::ordered;
use crate::kv::format::query::HashPart;
use crate::kv::partition::databases::{flush_page, in_database};
use crate::slots::SlotSet;

const KEYS: u64 = 60;

fn database(number: u64) -> Database {
    Database::new(number).unwrap()
}

fn key(number: u64, index: u64) -> Vec<u8> {
    database(number).qualify(format!("key{index}").as_bytes()).into()
}

/// Sends one page to the group that owns its first slot, and returns what is left to flush.
fn flush(cluster: &mut Cluster, number: u64, (slots, from): (SlotSet, u64)) -> Vec<(SlotSet, u64)> {
    let first = slots.first().unwrap();
    let owner = (1..=GROUPS).find(|group| cluster.group(*group).slots().contains(first));
    let page = Op::Write(flush_page(database(number), from, 1));
    let Op::Write(entry) = routing::for_slots(&page, &slots) else { unreachable!() };
    let Some((covered, answer)) = routing::covered(&cluster.apply(owner.unwrap_or(1), &entry))
    else {
        return vec![(slots, from)];
    };
    let Some(Answer::Page { next, .. }) = Answer::decode(&answer) else { panic!("{answer:?}") };
    let rest = Some((slots.difference(&covered), from)).filter(|(rest, _)| !rest.is_empty());
    rest.into_iter().chain(next.map(|next| (covered, next))).collect()
}

/// Returns whether exactly the keys of the other databases are left.
fn flushes_only_its_database(seed: u64) -> bool {
    let (mut cluster, flushed) = (Cluster::new(), seed % 3);
    let mut state = seed;
    let mut below = |limit: u64| {
        state = hash(state, b"next");
        state % limit
    };
    let mut expected = BTreeSet::new();
    for (number, index) in (0..3 * KEYS).map(|n| (n % 3, n / 3)) {
        let (key, value, life) = (&key(number, index), b"value", Life::In(1 << 30));
        let (presence, answer) = (Presence::Any, SetAnswer::Status);
        cluster.apply(1, &Write::Set { key, value, life, presence, answer }.encode(1));
        expected.extend((number != flushed).then(|| key.clone()));
    }
    assert_eq!(cluster.start(1, 2, UPPER_HALF, false), "");
    (0..below(4)).for_each(|_| _ = cluster.round());
    let mut pending = vec![(SlotSet::all(), 0)];
    while let Some(page) = pending.pop() {
        pending.extend(flush(&mut cluster, flushed, page));
        if below(3) == 0 && !cluster.round() {
            let first = 4000 + below(8000) as u16;
            let range = SlotRange { first, last: first + 2000 };
            cluster.start(1 + below(2), 1 + below(GROUPS), range, false);
        }
    }
    cluster.settle();
    let (mut left, mut sizes) = (BTreeSet::new(), [0; 3]);
    for [kv, other] in &mut cluster.0 {
        assert_eq!(kv.digest(), other.digest());
        left.extend(kv.export().map(|(key, ..)| key.to_vec()));
        for (number, size) in (0..).zip(&mut sizes) {
            let reply = read(kv, &in_database(database(number), Query::Size, 1));
            let Some(Answer::Integer(count)) = Answer::decode(&reply) else { panic!("{reply:?}") };
            *size += count as u64;
        }
    }
    left == expected && sizes == [0, 1, 2].map(|number| if number == flushed { 0 } else { KEYS })
}

#[test]
fn a_flush_follows_its_slots_and_spares_the_other_databases() {
    for seed in 0..30 {
        assert!(flushes_only_its_database(seed), "seed {seed}");
    }
    engine::internal::plant_switch::set(Some(crate::plant::Plant::DeletionNotTracked));
    assert!(!(0..30).all(flushes_only_its_database), "the planted bug was not found");
}

#[test]
fn a_hash_keeps_its_order_through_a_handoff_and_a_snapshot() {
    let mut cluster = Cluster::new();
    cluster.fill(2000);
    let add = |name: &str| {
        ordered(hash_set(1, b"foo", [name.as_bytes(), b"v"].into_iter(), HashSet::Count))
    };
    let mut names = Vec::new();
    assert_eq!(cluster.start(1, 2, UPPER_HALF, false), "");
    while cluster.group(1).slots().contains(slot_of(b"foo")) {
        names.push(format!("field{}", names.len()));
        cluster.apply(1, &add(&names[names.len() - 1]));
        cluster.round();
    }
    cluster.settle();
    assert!(names.len() > 2 && cluster.group(2).begin_snapshot());
    let mut copy = restore(2, &chunks(cluster.group(2)));
    let reply = read(&mut copy, &Query::HashAll { key: b"foo", part: HashPart::Names }.encode(1));
    let Some(Answer::Array(listed)) = Answer::decode(&reply) else { panic!("{reply:?}") };
    assert!(listed.iter().flatten().eq(names.iter().map(String::as_bytes)), "{reply:?}");
}
