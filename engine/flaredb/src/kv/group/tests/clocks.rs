//! Leaders whose clocks are wrong.

use super::*;

const NOW: u64 = 1_800_000_000_000;
const YEAR: u64 = 31_536_000_000;

/// A group that had for a moment a leader whose clock was a year ahead.
fn after_a_wrong_clock() -> Kv {
    let mut kv = kv();
    one(&mut kv, set(b"old", b"v", Life::Forever, NOW));
    one(&mut kv, set(b"wrong", b"v", Life::In(10_000), NOW + YEAR));
    kv
}

#[test]
fn what_is_given_ten_seconds_dies_after_ten_seconds() {
    let mut kv = after_a_wrong_clock();
    one(&mut kv, set(b"lock", b"v", Life::In(10_000), NOW + 5));
    let millis = LifeUnit { millis: true, absolute: false };
    let left = ask(&mut kv, &Query::Life { key: b"lock", unit: millis }, NOW + 1005);
    assert_eq!(Answer::decode(&left), Some(Answer::Integer(9000)));
    one(&mut kv, Write::AdvanceClock.encode(NOW + 10_006));
    for key in [&b"lock"[..], b"wrong"] {
        assert_eq!(ask(&mut kv, &Query::Get(key), NOW + 10_006), b"_");
    }
    assert_eq!(ask(&mut kv, &Query::Get(b"old"), NOW + 10_006), b"$v");
}

#[test]
fn a_deadline_is_the_time_that_the_client_named() {
    let mut kv = after_a_wrong_clock();
    let deadline = NOW + 5000;
    one(&mut kv, set(b"k", b"v", Life::At(deadline as i64), NOW + 5));
    let unit = LifeUnit { millis: true, absolute: true };
    let told = ask(&mut kv, &Query::Life { key: b"k", unit }, NOW + 5);
    assert_eq!(Answer::decode(&told), Some(Answer::Integer(deadline as i64)));
    one(&mut kv, Write::AdvanceClock.encode(deadline));
    assert_eq!(ask(&mut kv, &Query::Get(b"k"), deadline), b"$v");
    one(&mut kv, Write::AdvanceClock.encode(deadline + 1));
    assert_eq!(ask(&mut kv, &Query::Get(b"k"), deadline + 1), b"_");
}

#[test]
fn a_snapshot_knows_of_it() {
    let mut kv = after_a_wrong_clock();
    one(&mut kv, set(b"k", b"v", Life::In(10_000), NOW + 5));
    kv.begin_snapshot();
    let pieces = snapshots::drawn(&mut kv, 100, |_| ());
    let mut copy = snapshots::restored(&pieces).unwrap();
    assert_eq!((copy.partitions[0].clock, copy.digest()), (kv.partitions[0].clock, kv.digest()));
    let without: Vec<_> = pieces.into_iter().filter(|piece| piece[0] != 6).collect();
    assert!(snapshots::restored(&without).is_err());
    for kv in [&mut kv, &mut copy] {
        one(kv, Write::AdvanceClock.encode(NOW + 10_006));
        assert_eq!(ask(kv, &Query::Get(b"k"), NOW + 10_006), b"_");
    }
}
