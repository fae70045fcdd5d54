//! The limits of pub/sub, and its decoder.

use proptest::collection::vec;
use proptest::prelude::*;

use super::inbox::{INBOX_BYTES_MAX, NODE_BYTES_MAX};
use super::*;
use crate::resp::{Version, Writer};
use crate::state::Port;

const PEER: NodeId = NodeId(2);

fn node() -> PubSub {
    let messenger = Messenger::default();
    messenger.connect(PEER);
    PubSub::new(messenger)
}

fn try_subscribe(node: &PubSub, client: u64, kind: Kind, name: &[u8]) -> Option<Subscriber> {
    let (mut subscriber, mut out) =
        (Subscriber::new(client, Port::Cluster, ConnectionWaker::default()), vec![]);
    subscriber.subscribe(node, kind, &[name], &mut Writer::new(&mut out, Version::Two)).ok()?;
    Some(subscriber)
}

fn subscribe(node: &PubSub, client: u64, kind: Kind, name: &[u8]) -> Subscriber {
    try_subscribe(node, client, kind, name).unwrap()
}

fn publish(node: &PubSub, channel: &[u8], payload: &[u8]) -> u64 {
    node.answer(&Message::new(Operation::Publish, Kind::Channel, [channel, payload])).counts[0]
}

#[test]
fn a_full_inbox_evicts_only_its_subscriber() {
    let (node, payload) = (node(), vec![0; 1 << 20]);
    let [slow, fast] = [1, 2].map(|client| subscribe(&node, client, Kind::Channel, b"c"));
    for sent in 1..40 {
        let expected = if sent << 20 < INBOX_BYTES_MAX { 2 } else { 1 };
        assert_eq!(publish(&node, b"c", &payload), expected, "message {sent}");
        assert!(!fast.write_messages(&mut Writer::new(&mut Vec::new(), Version::Two), 1));
    }
    assert!(slow.eviction().is_some() && fast.eviction().is_none());
    assert_eq!(node.stats().waiting_bytes, 0);
}

#[test]
fn many_slow_subscribers_share_the_limit_of_the_node() {
    let (node, payload) = (node(), vec![0; 1 << 20]);
    let all = Vec::from_iter((0..20).map(|n| subscribe(&node, n.into(), Kind::Channel, &[n])));
    for channel in (0..20).cycle().take(300) {
        publish(&node, &[channel], &payload);
        assert!(node.stats().waiting_bytes < NODE_BYTES_MAX + 2 * payload.len());
    }
    let evicted = all.iter().filter(|subscriber| subscriber.eviction().is_some()).count();
    assert!((1..10).contains(&evicted), "{evicted} evicted");
}

#[test]
fn the_memory_of_a_shared_message_grows_with_its_subscribers() {
    let node = node();
    let _all = Vec::from_iter((0..1000).map(|n| subscribe(&node, n, Kind::Channel, b"c")));
    assert_eq!(publish(&node, b"c", b""), 1000);
    assert!(node.stats().waiting_bytes >= 1000 * size_of::<usize>());
}

#[test]
fn patterns_and_subscriptions_have_bounded_cost() {
    let node = node();
    let costly = subscribe(&node, 1, Kind::Pattern, format!("*{}b", "a".repeat(500)).as_bytes());
    let usual = subscribe(&node, 2, Kind::Pattern, b"*a*a*");
    assert_eq!(publish(&node, &[b'a'; 100_000], b""), 1);
    assert!(costly.eviction().is_some() && usual.eviction().is_none());
    assert!(try_subscribe(&node, 3, Kind::Pattern, &[b'a'; PATTERN_BYTES_MAX + 1]).is_none());
    assert!(try_subscribe(&node, 3, Kind::Channel, &vec![0; 32 << 20]).is_none());
    for mut subscriber in [costly, usual] {
        subscriber.clear(&node);
    }
    assert_eq!((node.stats().clients, node.stats().names), (0, [0; 3]));
}

#[test]
fn the_limits_of_subscriptions_are_inclusive() {
    for excess in [0, 1] {
        for (kind, len) in [(Kind::Pattern, 1024), (Kind::Channel, (32 << 20) - 256)] {
            assert_eq!(
                try_subscribe(&node(), 1, kind, &vec![0; len + excess]).is_some(),
                excess == 0
            );
        }
        // This takes 17 steps for each byte of the channel, less 254.
        let (node, pattern) = (node(), format!("*{}b", "a".repeat(16)));
        let subscriber = subscribe(&node, 1, Kind::Pattern, pattern.as_bytes());
        publish(&node, &vec![b'a'; 4096 + 254 + excess], b"");
        assert_eq!(subscriber.eviction().is_none(), excess == 0);
    }
}

#[test]
fn a_silent_peer_delays_only_one_survey() {
    let (node, waker) = (node(), ConnectionWaker::default());
    let count = Message::new(Operation::Count, Kind::Channel, [&b"c"[..]]);
    let start = || node.survey(count.clone(), waker.clone());
    let reply = |id| node.receive(PEER, &Tally { counts: vec![5], ..Tally::default() }.encode(id));
    let counts = |id, is_overdue| node.poll_survey(id, is_overdue).map(|tally| tally.counts);
    let first = start();
    assert_eq!([counts(first, false), counts(first, true)], [None, Some(vec![0])]);
    assert_eq!(counts(start(), false), Some(vec![0]));
    reply(first);
    let later = start();
    assert!(counts(later, false).is_none() && !waker.take_wakeup());
    reply(later);
    reply(later);
    assert!(waker.take_wakeup());
    assert_eq!(counts(later, false), Some(vec![5]));

    assert_eq!(counts(start(), true), Some(vec![0]));
    node.messenger.connect(PEER);
    assert_eq!(counts(start(), false), None, "a peer that has reconnected is awaited again");
}

#[test]
fn the_bytes_of_a_message_do_not_change() {
    let message = Message::new(Operation::Publish, Kind::Shard, [&b"c"[..], b"hi"]);
    let bytes = Message { survey: 7, ..message }.encode();
    assert_eq!(bytes, b"\x01\0\x02\x07\0\0\0\0\0\0\0\x01\0\0\0c\x02\0\0\0hi");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    /// Damages well-formed messages, because random bytes would rarely pass the header.
    #[test]
    fn any_message_is_ignored_or_has_one_encoding(
        header in (0..6u8, 0..4u8, 0..3u64),
        items in vec(prop_oneof![vec(any::<u8>(), 0..4), vec(any::<u8>(), 8)], 0..4),
        damage in vec(any::<(u8, u8)>(), 0..2),
        cut in prop_oneof![Just(usize::MAX), 0..40usize],
    ) {
        let items = items.iter().map(Vec::as_slice);
        let message = Message::new(Operation::Count, Kind::Channel, items);
        let mut bytes = Message { survey: header.2, ..message }.encode();
        (bytes[1], bytes[2]) = (header.0, header.1);
        for (at, byte) in damage {
            let at = usize::from(at) % bytes.len();
            bytes[at] = byte;
        }
        bytes.truncate(cut);
        let node = node();
        let _subscriber = subscribe(&node, 1, Kind::Pattern, b"*");
        let request = Message::new(Operation::Publish, Kind::Shard, [&b"c"[..], b"m"]);
        node.survey(request, ConnectionWaker::default());
        prop_assert!(node.messenger.take(PEER).is_some());
        node.receive(PEER, &bytes);
        match Message::decode(&bytes) {
            Some(message) => prop_assert_eq!(&message.encode(), &bytes),
            None => prop_assert!(node.messenger.take(PEER).is_none()),
        }
    }
}
