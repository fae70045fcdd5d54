//! Large removals have the same result with and without a preparation.

use super::*;
use crate::kv::format::entry::{Step, transaction};
use crate::kv::partition::types::Operation;
use crate::kv::partition::work::{WorkLimit, metered};

fn bulk(line: &str, stamp: u64) -> Bytes {
    let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
    Operation::with_bulk_limits(command(&words, false, 1, stamp))
}

/// A snapshot with the list `l`, the sorted set `z`, and the pages of a deleted key.
fn snapshot() -> Vec<Vec<u8>> {
    let mut kv = kv();
    let elements = String::from_iter((0..40_000).map(|n| [" a", " a", " b", " c", " a"][n % 5]));
    let members = String::from_iter((0..12_000).map(|n| format!(" {n} member:{n}")));
    call(&mut kv, &format!("rpush l{elements}"));
    call(&mut kv, &format!("zadd z{members}"));
    one(&mut kv, Write::Copy { key: b"z", to: b"gone", replace: false }.encode(1));
    one(
        &mut kv,
        Write::Expire { key: b"z", life: Life::In(100), when: ExpireIf::default() }.encode(1),
    );
    one(&mut kv, delete(1, [&b"gone"[..]].into_iter()));
    assert!(kv.begin_snapshot());
    drawn(&mut kv, 1 << 20, |_| ())
}

/// Applies `entry` in both ways, and returns its reply.
fn apply_both(snapshot: &[Vec<u8>], entry: &Bytes) -> Vec<u8> {
    let [mut direct, mut prepared] = [(); 2].map(|()| restored(snapshot).unwrap());
    let log = [Entry::command(LogId::default(), entry.clone())];
    prepared.prepare_entry(&mut ApplyBatch::new(&log, &mut Replies::default()));
    assert!(prepared.partitions[0].preparation.is_some());
    assert_eq!(prepared.digest(), direct.digest(), "a preparation changes nothing");

    let mut reply = Vec::new();
    direct.execute(entry, &mut reply);
    assert_eq!(one(&mut prepared, entry.clone()), reply);
    assert_eq!(prepared.digest(), direct.digest());
    assert_eq!(prepared.partitions[0].work.read(), direct.partitions[0].work.read());
    assert!(prepared.partitions[0].preparation.is_none());
    check_accounting(&mut prepared);
    reply
}

#[test]
fn a_prepared_removal_writes_the_same_pages() {
    let snapshot = snapshot();
    for (line, removed) in [
        ("zremrangebyscore z 100 5099", 5000),
        ("zremrangebyrank z 2000 8999", 7000),
        ("zremrangebyrank z 1024 -1", 10_976),
        ("lrem l 0 a", 24_000),
        ("lrem l -7000 b", 7000),
        ("lrem l 1 c", 1),
        ("lrem l 0 missing", 0),
    ] {
        let reply = apply_both(&snapshot, &bulk(line, 1));
        assert_eq!(reply[1..], *format!(":{removed}\r\n").as_bytes(), "{line}");
    }
}

#[test]
fn a_preparation_is_dropped_if_its_key_changes_or_expires() {
    let (snapshot, removal) = (snapshot(), "zremrangebyrank z 0 2999");
    assert_eq!(apply_both(&snapshot, &bulk(removal, 200))[1..], *b":0\r\n");
    for first in [removal, "zadd z -1 new", "zremrangebyrank z 5 4", "lrem l 0 b"] {
        // The lower limit rolls a removal back.
        for work_max in [u32::MAX, 1000] {
            let steps = [first, removal].map(|line| Step::Write(&bulk(line, 1)).encode());
            let plain = transaction(1, std::iter::empty(), steps.iter().map(Vec::as_slice));
            let entry = &metered(&plain, WorkLimit::v1(work_max));
            apply_both(&snapshot, &Write::Once { session: 1, write: 1, first: 1, entry }.encode(1));
        }
    }
}
