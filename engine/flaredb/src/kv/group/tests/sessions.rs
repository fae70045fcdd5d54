//! Deduplication of retried writes.

use super::*;
use crate::kv::partition::sessions::IDLE_MS;

const BORN: u64 = 1_800_000_000_000;
const SESSION: u64 = session_number(BORN, 7);

fn add(write: u64, first: u64, stamp: u64) -> Bytes {
    let entry = Write::Add { key: b"n", delta: 1 }.encode(stamp);
    Write::Once { session: SESSION, write, first, entry: &entry }.encode(stamp)
}

fn number(reply: &[u8]) -> i64 {
    match Answer::decode(reply) {
        Some(Answer::Integer(n)) => n,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_write_that_comes_again_is_answered_and_not_repeated() {
    let mut kv = kv();
    assert_eq!(number(&one(&mut kv, add(0, 0, BORN))), 1);
    assert_eq!(number(&one(&mut kv, add(1, 0, BORN))), 2);
    assert_eq!(number(&one(&mut kv, add(0, 0, BORN))), 1);
    assert_eq!(number(&one(&mut kv, add(1, 1, BORN))), 2);
    let late = one(&mut kv, add(0, 0, BORN));
    assert!(late.starts_with(b"-ERR this write was already applied"), "{late:?}");
    assert_eq!(ask(&mut kv, &Query::Get(b"n"), BORN), b"$2");

    // After a snapshot, and when the keys are gone, it is still known.
    one(&mut kv, Write::Clear.encode(BORN));
    kv.begin_snapshot();
    let mut copy = snapshots::restored(&snapshots::drawn(&mut kv, 100, |_| ())).unwrap();
    assert_eq!(copy.digest(), kv.digest());
    assert_eq!(number(&one(&mut copy, add(1, 1, BORN))), 2);
    assert_eq!(ask(&mut copy, &Query::Get(b"n"), BORN), b"_");
}

#[test]
fn what_is_forgotten_is_called_lost_and_not_taken_for_new() {
    let mut kv = kv();
    one(&mut kv, add(0, 0, BORN));
    let busy = BORN + IDLE_MS;
    assert_eq!(number(&one(&mut kv, add(1, 1, busy))), 2, "it is in use");
    let later = busy + IDLE_MS + 1;
    one(&mut kv, Write::AdvanceClock.encode(later));
    assert_eq!(kv.partitions[0].sessions.len(), 0);
    for write in [1, 2] {
        let reply = one(&mut kv, add(write, 1, later));
        assert!(reply.starts_with(b"-SESSIONLOST"), "{reply:?}");
    }
    assert_eq!(ask(&mut kv, &Query::Get(b"n"), later), b"$2");
}

#[test]
fn a_session_of_a_clock_that_is_ahead_is_not_taken_for_new() {
    for ahead in [1000, 600_000, IDLE_MS, 10 * IDLE_MS] {
        for again in [1, 30, 59, 61, 65, 69, 71, 119, 121, 599, 659, 661] {
            let mut kv = kv();
            one(&mut kv, add(0, 0, BORN));
            // Its clock is set, and the write comes once more.
            let stamp = |minutes: u64| BORN - ahead + minutes * 60_000;
            (0..again).for_each(|minutes| {
                one(&mut kv, Write::AdvanceClock.encode(stamp(minutes)));
            });
            one(&mut kv, add(0, 0, stamp(again)));
            let count = ask(&mut kv, &Query::Get(b"n"), stamp(again));
            assert_eq!(count, b"$1", "after {again} minutes, {ahead} ms ahead");
        }
    }
}

#[test]
fn answers_kept_are_bounded_and_refusing_one_changes_nothing() {
    let mut kv = kv();
    one(&mut kv, set(b"long", &[b'v'; 1 << 20], Life::Forever, BORN));
    let take = |write| {
        let old = Write::Set {
            key: b"long",
            value: &[b'w'; 1 << 20],
            life: Life::Forever,
            presence: Presence::Any,
            answer: SetAnswer::Old,
        };
        let entry = old.encode(BORN);
        Write::Once { session: SESSION, write, first: 0, entry: &entry }.encode(BORN)
    };
    let refused = (0..30).find(|write| one(&mut kv, take(*write)).starts_with(b"-ERR too many"));
    let refused = refused.expect("there is a bound");
    assert!((10..20).contains(&refused), "{refused}");
    assert!(kv.partitions[0].sessions.memory() < 20 << 20);
    one(&mut kv, Write::Forget(SESSION).encode(BORN));
    assert_eq!((kv.partitions[0].sessions.memory(), kv.partitions[0].sessions.len()), (0, 0));
}

#[test]
fn nothing_is_wrapped_twice() {
    let mut kv = kv();
    let inner = add(0, 0, BORN);
    let entry =
        Write::Once { session: SESSION + 1, write: 0, first: 0, entry: &inner }.encode(BORN);
    assert!(one(&mut kv, entry).starts_with(b"-ERR"));
    assert_eq!(ask(&mut kv, &Query::Get(b"n"), BORN), b"_");
}

#[test]
fn a_clock_that_was_a_year_ahead_neither_repeats_writes_nor_ends_all_sessions() {
    let mut kv = kv();
    one(&mut kv, add(0, 0, BORN));
    // Its leader's clock is wrong for a moment: the session is forgotten.
    one(&mut kv, Write::AdvanceClock.encode(BORN + 9000 * IDLE_MS));
    one(&mut kv, Write::AdvanceClock.encode(BORN + 10));
    let reply = one(&mut kv, add(0, 0, BORN + 10));
    assert!(reply.starts_with(b"-SESSIONLOST"), "{reply:?}");
    let entry = Write::Add { key: b"n", delta: 1 }.encode(BORN + 20);
    let new = session_number(BORN + 20, 0);
    let once = Write::Once { session: new, write: 0, first: 0, entry: &entry };
    for _ in 0..2 {
        assert_eq!(number(&one(&mut kv, once.encode(BORN + 20))), 2);
    }
}
