//! Garbage collection keeps up with writes, and reply sizes are bounded.

use super::*;
use crate::kv::format::entry::{FieldAnswer, HashSet, Step, hash_expire, hash_set, transaction};
use crate::kv::partition::sessions::IDLE_MS;

/// An entry that sets `count` fields, each with this value.
fn fields(key: &[u8], count: usize, value: &[u8]) -> Bytes {
    let names: Vec<_> = (0..count).map(|n| n.to_string().into_bytes()).collect();
    let pairs = names.iter().flat_map(|name| [&name[..], value]);
    hash_set(1, key, pairs, HashSet::Status)
}

fn steps(steps: &[Step<'_>], stamp: u64) -> Bytes {
    let steps: Vec<_> = steps.iter().map(Step::encode).collect();
    transaction(stamp, std::iter::empty(), steps.iter().map(Vec::as_slice))
}

#[test]
fn hashes_that_come_and_go_leave_nothing_behind_for_long() {
    let mut kv = kv();
    for _ in 0..30 {
        one(&mut kv, fields(b"h", 2000, b"v"));
        one(&mut kv, delete(1, [&b"h"[..]].into_iter()));
    }
    assert!(
        kv.partitions[0].fields.table.len() <= 4000,
        "{} fields are left",
        kv.partitions[0].fields.table.len()
    );
    one(&mut kv, fields(b"h", 2000, b"v"));
    let copy = Write::Copy { key: b"h", to: b"copy", replace: true }.encode(1);
    let copies = vec![Step::Write(&copy); 30];
    one(&mut kv, steps(&copies, 1));
    assert!(
        kv.partitions[0].fields.table.len() <= 6000,
        "{} fields are left",
        kv.partitions[0].fields.table.len()
    );
}

#[test]
fn an_entry_copies_no_more_fields_than_one_copy_may() {
    let mut kv = kv();
    one(&mut kv, fields(b"h", 40_000, b"v"));
    let copy = Write::Copy { key: b"h", to: b"copy", replace: true }.encode(1);
    for _ in 0..2 {
        let reply = one(&mut kv, steps(&[Step::Write(&copy); 3], 1));
        let Some(Answer::Answers(answers)) = Answer::decode(&reply) else { panic!("{reply:?}") };
        let answers: Vec<_> = answers.iter().flatten().filter_map(Answer::decode).collect();
        let expected = matches!(answers[..], [Answer::Integer(1), Answer::Error(_), _]);
        assert!(expected, "{answers:?}");
    }
}

#[test]
fn a_short_transaction_cannot_fill_the_memory_of_every_replica() {
    let mut kv = kv();
    let write = |n: u32| {
        let (key, bytes_max) = (n.to_le_bytes(), 3 << 20);
        Write::SetRange { key: &key, offset: bytes_max - 1, part: b"x", bytes_max }.encode(1)
    };
    let all: Vec<_> = (0..100).map(write).collect();
    let all: Vec<_> = all.iter().map(|entry| Step::Write(entry)).collect();
    let reply = one(&mut kv, steps(&all, 1));
    let Some(Answer::Answers(answers)) = Answer::decode(&reply) else { panic!("{reply:?}") };
    let last = answers.iter().flatten().filter_map(Answer::decode).last();
    assert!(matches!(last, Some(Answer::Error(_))), "{last:?}");
    assert!(kv.partitions[0].record_bytes < 70 << 20, "{} bytes", kv.partitions[0].record_bytes);
    assert_eq!(Answer::decode(&one(&mut kv, write(7000))), Some(Answer::Integer(3 << 20)));
}

#[test]
fn the_dead_of_transactions_are_buried_as_fast_as_others_come() {
    let mut kv = kv();
    for round in 0..50 {
        let stamp = 1000 * (round + 1);
        let sets: Vec<_> = (0..100)
            .map(|n| set(format!("{round}-{n}").as_bytes(), b"v", Life::In(10), stamp))
            .collect();
        let sets: Vec<_> = sets.iter().map(|entry| Step::Write(entry)).collect();
        one(&mut kv, steps(&sets, stamp));
    }
    assert!(kv.partitions[0].table.len() <= 200, "{} keys are left", kv.partitions[0].table.len());
}

#[test]
fn what_was_cleared_is_freed_as_fast_as_more_comes() {
    let mut kv = kv();
    let names: Vec<_> = (0..10_000).map(|n| n.to_string().into_bytes()).collect();
    let pairs = names.iter().flat_map(|name| [&name[..], b"v"]);
    let keys = set_many(1, pairs, false);
    for _ in 0..10 {
        one(&mut kv, keys.clone());
        one(&mut kv, fields(b"h", 10_000, b"v"));
        one(&mut kv, Write::Clear.encode(1));
    }
    assert!(
        kv.partitions[0].garbage_segments() < 100,
        "{} segments are left",
        kv.partitions[0].garbage_segments()
    );
    assert!(
        kv.partitions[0].garbage.indexes().len() <= 4,
        "{} indexes are left",
        kv.partitions[0].garbage.indexes().len()
    );
}

#[test]
fn sessions_whose_writes_are_refused_are_not_kept() {
    let mut kv = kv();
    let once = |low, write, first| {
        let entry = Write::GetExpire { key: b"long", life: Life::Keep }.encode(IDLE_MS);
        let session = session_number(IDLE_MS, low);
        Write::Once { session, write, first, entry: &entry }.encode(IDLE_MS)
    };
    one(&mut kv, set(b"long", &vec![b'v'; 3 << 20], Life::Forever, IDLE_MS));
    assert!((0..99).any(|write| one(&mut kv, once(0, write, 0)).starts_with(b"-ERR too many")));
    let known = kv.partitions[0].sessions.len();
    for low in 1..9 {
        assert!(one(&mut kv, once(low, 5, 5)).starts_with(b"-ERR too many"));
    }
    assert_eq!(kv.partitions[0].sessions.len(), known);
}

#[test]
fn an_answer_that_is_too_long_to_be_kept_does_not_let_the_write_happen_twice() {
    let mut kv = kv();
    one(&mut kv, set(b"long", &vec![b'v'; 3 << 20], Life::Forever, IDLE_MS));
    let add = Write::Add { key: b"n", delta: 1 }.encode(IDLE_MS);
    let get = Query::Get(b"long").encode(IDLE_MS);
    let entry = steps(&[&[Step::Write(&add)][..], &[Step::Read(&get); 8]].concat(), IDLE_MS);
    let session = session_number(IDLE_MS, 0);
    let once = Write::Once { session, write: 0, first: 0, entry: &entry }.encode(IDLE_MS);
    assert!(one(&mut kv, once.clone()).len() > 4 << 20);
    assert!(
        kv.partitions[0].sessions.memory() < 17 << 20,
        "a piece of a snapshot holds a whole session"
    );
    assert!(one(&mut kv, once).starts_with(b"-ERR this write took effect"));
    assert_eq!(ask(&mut kv, &Query::Get(b"n"), IDLE_MS), b"$1");
}

#[test]
fn a_transaction_reads_no_more_after_an_answer_that_would_be_too_long() {
    let mut kv = kv();
    for name in 0..12_u8 {
        let pairs = [&[name][..], &vec![b'v'; 3 << 20]];
        one(&mut kv, hash_set(1, b"h", pairs.into_iter(), HashSet::Status));
    }
    let all = Query::HashAll { key: b"h", part: HashPart::Values }.encode(1);
    let (size, add) = (Query::Size.encode(1), Write::Add { key: b"n", delta: 1 }.encode(1));
    let entry =
        steps(&[Step::Read(&size), Step::Read(&all), Step::Read(&size), Step::Write(&add)], 1);
    let reply = one(&mut kv, entry);
    let Some(Answer::Answers(answers)) = Answer::decode(&reply) else { panic!("{reply:?}") };
    let answers: Vec<_> = answers.iter().flatten().filter_map(Answer::decode).collect();
    let [Answer::Integer(1), Answer::Error(one), Answer::Error(other), Answer::Integer(1)] =
        answers[..]
    else {
        panic!("{answers:?}")
    };
    assert!([one, other].iter().all(|e| e.starts_with(b"ERR the reply would be longer")));
}

#[test]
fn a_transaction_reads_no_more_than_an_entry_may_have() {
    let mut kv = kv();
    one(&mut kv, set(b"long", &vec![b'v'; 1 << 20], Life::Forever, 1));
    let get = Query::Get(b"long").encode(1);
    let reply = one(&mut kv, steps(&[Step::Read(&get); 200], 1));
    assert!(reply.len() < 6 << 20, "every replica makes {} bytes", reply.len());
    let Some(Answer::Answers(answers)) = Answer::decode(&reply) else { panic!("{reply:?}") };
    let read = |answer: &&[u8]| matches!(Answer::decode(answer), Some(Answer::Bulk(_)));
    assert_eq!((answers.len(), answers.iter().flatten().filter(read).count()), (200, 4));
}

#[test]
fn a_page_of_long_fields_ends_early() {
    let mut kv = kv();
    for name in 0..40_u8 {
        let pairs = [&[name][..], &vec![b'v'; 1 << 20]];
        one(&mut kv, hash_set(1, b"h", pairs.into_iter(), HashSet::Status));
    }
    let (mut from, mut names) = (Some(0), Vec::new());
    while let Some(place) = from {
        let query = Query::HashScan { key: b"h", from: place, count: 1000, pattern: b"*" };
        let reply = ask(&mut kv, &query, 1);
        assert!(reply.len() < 20 << 20, "{} bytes", reply.len());
        let Some(Answer::Page { next, items }) = Answer::decode(&reply) else { panic!("no page") };
        names.extend(items.iter().step_by(2).flatten().map(<[u8]>::to_vec));
        from = next;
    }
    names.sort_unstable();
    assert_eq!(names, (0..40).map(|name| vec![name]).collect::<Vec<_>>());
}

#[test]
fn a_random_key_is_found_behind_many_dead_ones() {
    let mut kv = kv();
    for i in 0..50_000 {
        one(&mut kv, set(format!("k{i}").as_bytes(), b"v", Life::At(2000), 1000));
    }
    one(&mut kv, set(b"alive", b"v", Life::Forever, 3000));
    assert!(kv.partitions[0].table.len() > 49_000, "they are there still");
    for from in [0, 1 << 40, u64::MAX] {
        assert_eq!(ask(&mut kv, &Query::Random(from), 3000), b"$alive");
    }
}

#[test]
fn values_are_given_up_only_if_they_fit_in_an_answer() {
    let mut kv = kv();
    let value = vec![b'v'; 1 << 20];
    one(&mut kv, hash_set(1, b"h", [&b"f"[..], &value].into_iter(), HashSet::Count));
    let take = |count| {
        let names = std::iter::repeat_n(&b"f"[..], count);
        hash_expire(1, b"h", names, Life::At(0), ExpireIf::default(), FieldAnswer::Value)
    };
    let reply = one(&mut kv, take(1000));
    assert!(matches!(Answer::decode(&reply), Some(Answer::Error(_))), "{} bytes", reply.len());
    assert!(matches!(Answer::decode(&one(&mut kv, take(2))), Some(Answer::Array(_))));
    assert_eq!(kv.partitions[0].table.len(), 0);
}

#[test]
fn prefetching_reaches_the_record_and_ends_for_any_command() {
    thread_local!(static LAST: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });
    let cache = Prefetcher::new(|address, _| LAST.set(address.addr()));
    let mut kv = kv();
    let command = |i: u32| set(format!("k{i}").as_bytes(), b"v", Life::Forever, 1);
    (0..3_000).for_each(|i| drop(one(&mut kv, command(i))));
    let steps = |command: &[u8]| (0..8).position(|step| !kv.prefetch_apply(command, step, cache));
    for other in [&[][..], &[0xFF; 40], &command(7)[..5], &command(3_000)] {
        assert!(steps(other).is_some());
    }
    assert!(steps(&command(7)).is_some());
    let table = &kv.partitions[0].table;
    let record = table.find(table.place(b"k7"), b"k7").unwrap();
    assert_eq!(LAST.get(), record.packed().as_ptr().addr());
}

#[test]
fn a_long_string_or_field_is_not_copied_by_reads_or_by_changes_of_its_expiry() {
    let (mut kv, value) = (kv(), vec![b'v'; 100_000]);
    one(&mut kv, set(b"k", &value, Life::Forever, 1));
    one(&mut kv, fields(b"h", 1, &value));
    let addresses = |kv: &mut Kv| {
        let field = Query::HashField { key: b"h", field: b"0", ask: FieldAsk::Value };
        [Query::Get(b"k"), field].map(|query| {
            let reply = kv.read_shared(&query.encode(1), &mut Vec::new()).unwrap();
            assert_eq!(Answer::decode(&reply), Some(Answer::Bulk(&value)));
            reply.as_ptr_range().end
        })
    };
    let (before, when) = (addresses(&mut kv), ExpireIf::default());
    for life in [Life::In(100), Life::In(200), Life::Forever] {
        one(&mut kv, Write::Expire { key: b"k", life, when }.encode(1));
        let names = std::iter::once(&b"0"[..]);
        one(&mut kv, hash_expire(1, b"h", names, life, when, FieldAnswer::Fate));
        assert_eq!(addresses(&mut kv), before);
    }
}
