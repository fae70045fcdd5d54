//! FLARE.ONCE around transactions whose coordinator gives their first key to another group.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use test_support::resp::Reply;

use crate::support::background::StopOnDrop;
use crate::support::cluster::Cluster;
use crate::support::cluster::groups::key_in;
use crate::support::transactions::client::{Client, Request};

/// The slots of each of the two groups form this many ranges.
const RANGES: u16 = 4;
const RANGE_SLOTS: u16 = 8192 / RANGES;
const CLIENTS_PER_RANGE: u16 = 4;

fn key_in_range(range: u16, client: u16) -> String {
    key_in(&format!("counter:{client}:"), range * RANGE_SLOTS..=(range + 1) * RANGE_SLOTS - 1)
}

#[test]
fn a_reply_cached_during_a_handoff_moves_with_its_slot() {
    let cluster = Cluster::prepare("once-handoff").with_groups(2).with_standalone().started();
    let (nodes, stop) = (&cluster.layout.standalone, &AtomicBool::new(false));
    thread::scope(|scope| {
        let _stop = StopOnDrop(stop);
        for id in 0..RANGES * CLIENTS_PER_RANGE {
            let keys = [key_in_range(id % RANGES, id), key_in_range(RANGES, id)];
            scope
                .spawn(move || write_and_repeat(Client::standalone(nodes, id.into()), &keys, stop));
        }
        // The last range stays, so that the source also applies writes to slots that do not move.
        for first in (0..RANGES - 1).map(|range| range * RANGE_SLOTS) {
            cluster.admin(1, &format!("slots move {first}-{} 2", first + RANGE_SLOTS - 1)).unwrap();
        }
    });
}

/// Increments both keys until `stop` is set, then sends every write again.
fn write_and_repeat(mut client: Client, keys: &[String], stop: &AtomicBool) {
    let session = client.retry(&Request::command(["FLARE.SESSION", "OPEN"])).integer();
    let mut write = |sequence: u64| {
        let increments = Request::multi(keys.iter().map(|key| Request::command(["INCR", key])));
        let reply = client.retry(&increments.once(session, sequence, 0));
        let expected = vec![Reply::Integer(sequence as i64 + 1); keys.len()];
        assert_eq!(reply, Reply::List(expected), "write {sequence} to {keys:?}");
    };
    let mut count = 0;
    while count == 0 || !stop.load(Ordering::Relaxed) {
        write(count);
        count += 1;
    }
    (0..count).for_each(write);
}
