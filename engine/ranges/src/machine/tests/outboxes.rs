//! Time, timers, messages and watchers, whose bytes are a fixture of range format 3.

use std::time::Duration;

use super::claims::{ask, assert_matches};
use super::*;
use crate::wire::{ChangedKeys, Notice, Shipment, Subscriber, Taken};

/// A command above 1 schedules a 1, and sends a 1 and a 0 to `z`. A 0 is rejected.
struct Relay;

impl Service for Relay {
    type Command = u8;
    type Query = u8;
    type Reply = u8;
    type Error = ();

    const VERSION: u8 = 1;

    fn apply(&self, key: &[u8], command: u8, rows: &mut Rows<'_>) -> Result<u8, ()> {
        if command.checked_sub(1).ok_or(())? > 0 {
            rows.schedule("name", rows.now() + Duration::from_millis(command.into()), &1_u8);
            [1_u8, 0].iter().for_each(|message| rows.send("z", message));
        }
        rows.store("count", &self.read(key, 1, rows)?);
        Ok(0)
    }

    fn read(&self, _: &[u8], added: u8, rows: &Rows<'_>) -> Result<u8, ()> {
        Ok(rows.load("count").unwrap_or(0) + added)
    }
}

fn call_at(node: &mut History, time_ms: u64, request: impl Into<Request>) -> Response {
    let request = request.into();
    let (anchor, sequence) = (copy("a"), node.index);
    let header = BatchHeader {
        anchor,
        router: 7,
        slot: 1,
        sequence,
        issued_ms: 101,
        unix_ms: 100,
        retention_ms: 50,
    };
    let class = Class { format: 3, version: 1, may_use_reserve: false };
    only_response(&node.apply(LEFT, &class.frame(&(Entry::TimedBatch(header, time_ms), request))))
}

#[test]
fn a_reset_of_the_time_is_stable_and_has_no_effect_if_it_is_late() {
    let node = &mut History { store: store(Relay), format: 3, index: 0, transcript: String::new() };
    call_at(node, 120, request::Tick { key: copy("a") });
    let entry = Entry::ResetTime { seen_ms: 120, time_ms: 100 }.encode();
    assert_eq!(entry[..], [4, 0, 1, 10, 120, 100]);
    assert_eq!(Query::Time.encode()[..], [1, 0, 1, 30]);
    for expected_ms in [100, 110] {
        node.apply(LEFT, &entry);
        let mut reply = Vec::new();
        node.open(LEFT).read(&Query::Time.encode(), &mut reply).unwrap();
        assert_eq!(reply, [expected_ms]);
        call_at(node, 110, request::Tick { key: copy("a") });
    }
    // The batches keep the format that all nodes have agreed on.
}

#[test]
fn outboxes_are_stable() {
    let node = &mut History { store: store(Relay), format: 3, index: 0, transcript: String::new() };
    let (a, z) = (copy("a"), copy("z"));
    assert!(node.call(LEFT, Request::Run(add(1, "a", 9))).needs_time());
    call_at(node, 200, Request::Run(add(1, "a", 9)));
    call_at(node, 190, Request::Run(Run { last_key: Some(z.clone()), ..add(2, "b", 50) }));
    let shipment = Shipment { target: z.clone(), attempt: attempt(3) };
    let take = request::Take { senders: vec![a.clone()], shipment: shipment.clone(), bytes: 99 };
    let Response::Taken(Taken { messages, .. }) = node.call(LEFT, take) else { panic!("none") };
    for messages in [messages.clone(), messages] {
        let deliver = request::Deliver { shipment: shipment.clone(), messages };
        assert_matches!(call_at(node, 200, deliver), Response::Delivered { count: 2, .. });
    }
    node.note_state();

    let (start, subscriber) = (Bytes::new(), Subscriber { node: 1, router: 7 });
    let keys = ChangedKeys { since: 1, until: 2, hashes: Some(vec![3]) };
    for query in [
        Query::Timers { start: start.clone(), limit: 1, before_ms: 999 },
        Query::Channels { start, limit: 1 },
        Query::Backlog,
        Query::Subscribe(subscriber, 1),
        Query::Changed(Notice { router: 7, node: 1, range: LEFT, keys }),
    ] {
        let mut reply = Vec::new();
        node.open(LEFT).read(&query.encode(), &mut reply).unwrap();
        node.note("query", &query.encode());
        node.note("reply", &reply);
    }
    let listed = ask(node, Query::Batch, request::Failures { range: KeyRange::all() });
    let Response::Failures { mut items, .. } = listed else { panic!("{listed:?}") };
    node.call(LEFT, request::Discard { key: z.clone(), name: items.remove(0).1 });
    node.call(LEFT, request::Settle { senders: vec![a.clone()], shipment, delivered: 2 });
    for (time_ms, count) in [(208, 1), (209, 2), (300, 2)] {
        call_at(node, time_ms, request::Fire { key: a.clone(), attempt: attempt(4) });
        let watch = request::Watch { key: a.clone(), query: Some(copy([0])) };
        let watched = ask(node, Query::TimedBatch(time_ms), watch);
        assert_matches!(watched, Response::Watched(Ok(reply), _) if *reply == [count][..]);
    }
    call_at(node, 301, request::Tick { key: z });
    let backlog = node.open(LEFT).gauges.backlog();
    assert_eq!((backlog.timers, backlog.messages, backlog.failed_commands), (0, 0, 0));

    node.split(RIGHT, "m");
    node.store.adopt_part(GroupId(RIGHT), Path::new("")).unwrap();
    assert_eq!(node.open(RIGHT).progress.time_ms, 301);
    let cause = ReleaseCause::Begin(copy("m"));
    let release = Release { cause, page_bytes: 30, version_max: 1, unix_ms: 100 };
    let reply = node.apply(RIGHT, &Entry::ReleaseBefore(release, None).encode());
    let (page, time_ms): (Option<MergePage>, u64) = wire::decode(&reply).unwrap();
    node.apply(LEFT, &Class::INTERNAL.frame(&(Entry::Absorb(page.unwrap()), time_ms + 1)));
    assert_eq!(node.open(LEFT).progress.time_ms, 302);
    let transcript = &node.transcript;
    assert!(transcript == include_str!("../outboxes.txt"), "the bytes are now:\n{transcript}");
}
