//! SCAN cursors, and reads of the whole keyspace while leadership moves.

use std::collections::BTreeSet;

use bytes::Bytes;
use engine::{GroupId, Op, RequestError, StateMachine};
use flaredb::Server;
use flaredb::kv::handoff::Control;
use flaredb::resp::reply::Reply;
use flaredb::slots::SlotRange;

use crate::common::{Host, NODE, OTHER, settings, show};

fn filled(groups: usize, keys: usize) -> Host {
    let mut host = Host::new(groups);
    let writes: String = (0..keys).map(|n| format!("SET key{n} v\r\n")).collect();
    host.connect().send(&mut host, writes.as_bytes());
    host
}

/// Runs a command with one request in flight at a time, on a new connection. A group that is led
/// elsewhere accepts only forwarded requests, and each of those takes 2 ms.
fn call(host: &mut Host, command: &str) -> Reply {
    let mut client = host.connect();
    client.feed(host, format!("{command}\r\n").as_bytes());
    while let Some((group, op, ticket)) = client.requests.pop_front() {
        let outcome = if host.view.leader(group) == Some(NODE) {
            host.perform(group, &op)
        } else if client.forwarded {
            host.unix_ms += 2;
            host.perform(group, &host.groups[0].restamp(op, host.unix_ms))
        } else {
            Err(RequestError::NotLeader { leader: OTHER })
        };
        client.settle(host, ticket, outcome);
    }
    Reply::parse(&client.output).unwrap().unwrap().0
}

/// Adds the items of a page to `seen`, and returns the next cursor.
fn page(host: &mut Host, command: &str, seen: &mut BTreeSet<String>) -> u64 {
    let reply = call(host, command);
    let Reply::Array(page) = &reply else { panic!("{}", show(&reply)) };
    let Reply::Array(items) = &page[1] else { panic!("{}", show(&reply)) };
    assert!(items.iter().all(|item| seen.insert(show(item))), "a duplicate");
    let cursor = show(&page[0]).trim_matches('\'').parse().unwrap();
    assert!(cursor < 1 << 53, "{cursor}");
    cursor
}

/// Counts the items of a scan. Calls `event` after the first page.
fn scan(host: &mut Host, command: &str, event: impl FnOnce(&mut Host)) -> usize {
    let mut seen = BTreeSet::new();
    let mut cursor = page(host, &format!("{command} 0"), &mut seen);
    event(host);
    while cursor != 0 {
        cursor = page(host, &format!("{command} {cursor}"), &mut seen);
    }
    seen.len()
}

#[test]
fn cursors_fit_a_double() {
    for groups in [1, 33, 48, 1000] {
        assert_eq!(scan(&mut filled(groups, 2000), "SCAN", |_| ()), 2000, "{groups} groups");
    }
    let mut host = Host::new(48);
    (0..1000).for_each(|n| drop(call(&mut host, &format!("HSET a field{n} value{n}"))));
    assert_eq!(scan(&mut host, "HSCAN a", |_| ()), 2000);
}

#[test]
fn a_scan_covers_exactly_the_groups_that_it_began_with() {
    let mut host = filled(6, 600);
    host.view.note_leader(GroupId(3), Some(OTHER));
    let expected = host.connect().text(&mut host, "DBSIZE");
    let found = scan(&mut host, "SCAN", |host| {
        for (group, leader) in [(1, OTHER), (3, NODE), (6, OTHER)] {
            host.view.note_leader(GroupId(group), Some(leader));
        }
        call(host, "SCAN 0");
    });
    assert_eq!(format!(":{found}"), expected);
}

#[test]
fn a_forwarded_page_advances_the_clock_once_while_keys_keep_expiring() {
    let mut host = Host::new(1);
    (1..=500).for_each(|n| drop(call(&mut host, &format!("SET key{n} v PX {n}"))));
    let cursor = page(&mut host, "SCAN 0", &mut BTreeSet::new());
    host.view.note_leader(GroupId(1), Some(OTHER));
    host.unix_ms += 100;
    let mut seen = BTreeSet::new();
    page(&mut host, &format!("SCAN {cursor} COUNT 1000"), &mut seen);
    assert_eq!(host.logs[0].len(), 501);
    assert!(seen.len() > 380 && (1..=100).all(|n| !seen.contains(&format!("'key{n}'"))));
}

#[test]
fn foreign_cursors_are_rejected() {
    let mut host = filled(48, 2000);
    let valid = page(&mut host, "SCAN 0", &mut BTreeSet::new());
    let old_format = (0..48).flat_map(|group| [(group + 1) << 48, group << 48 | 0x1234_5678_9abc]);
    let altered = (0..64).map(|bit| valid ^ 1 << bit);
    for cursor in old_format.chain(altered).chain([1, u64::MAX]) {
        let reply = show(&call(&mut host, &format!("SCAN {cursor}")));
        assert!(reply.starts_with("-ERR invalid cursor: "), "{cursor}: {reply}");
    }
}

#[test]
fn a_cursor_survives_a_restart_only_if_the_node_serves_the_same_groups() {
    let mut host = filled(3, 300);
    let restart = |host: &mut Host| host.server = Server::new(settings(3));
    assert_eq!(scan(&mut host, "SCAN", restart), 300);
    let cursor = page(&mut host, "SCAN 0", &mut BTreeSet::new());
    restart(&mut host);
    host.view.note_leader(GroupId(3), Some(OTHER));
    assert!(show(&call(&mut host, &format!("SCAN {cursor}"))).starts_with("-ERR invalid cursor: "));
}

#[test]
fn keys_and_dbsize_follow_a_group_that_moves() {
    let mut host = filled(1, 5000);
    let mut client = host.connect();
    for (command, pages) in [("DBSIZE\r\n", 0), ("KEYS *\r\n", 0), ("KEYS *\r\n", 1)] {
        let expected = client.send(&mut host, command.as_bytes());
        client.feed(&host, command.as_bytes());
        (0..pages).for_each(|_| assert!(client.step(&mut host)));
        let (group, _, ticket) = client.requests.pop_front().unwrap();
        client.settle(&host, ticket, Err(RequestError::UnknownGroup(group)));
        while !client.requests.is_empty() {
            assert!(client.forwarded);
            client.step(&mut host);
        }
        assert_eq!(client.send(&mut host, b""), expected, "{command}");
    }
}

#[test]
fn the_clock_of_the_origin_has_no_effect_on_a_restamped_request() {
    let (mut origin, mut leader) = (Host::new(1), Host::new(1));
    origin.unix_ms += 1_000_000_000;
    let mut client = origin.connect();
    client
        .feed(&origin, b"MULTI\r\nSET k v PX 50\r\nPTTL k\r\nFLARE.ONCE 1 0 0 EXEC\r\nPTTL k\r\n");
    while let Some((group, op, ticket)) = client.requests.pop_front() {
        let op = leader.groups[0].restamp(op, leader.unix_ms);
        client.settle(&origin, ticket, leader.perform(group, &op));
    }
    let output = String::from_utf8_lossy(&client.output);
    assert!(output.ends_with("*2\r\n+OK\r\n:50\r\n:50\r\n"), "{output}");
    assert_eq!(leader.groups[0].clock(), leader.unix_ms);
    for malformed in [&b""[..], b"\x01short", b"\x07another layout"] {
        let op = Op::Write(Bytes::from_static(malformed));
        assert_eq!(leader.groups[0].restamp(op.clone(), 1), op);
    }
}

#[test]
fn the_losers_of_an_election_do_not_count_its_group() {
    let mut host = filled(1, 10);
    host.view.note_leader(GroupId(1), None);
    assert_eq!(show(&call(&mut host, "DBSIZE")), ":0");
    assert_eq!(show(&call(&mut host, "KEYS *")), "[]");
}

fn move_slots(host: &mut Host, from: u64, to: u64, first: u16, last: u16) {
    let (to, range) = (GroupId(to), SlotRange { first, last });
    let job = Control::Start { to, range, retire: false, batch_bytes: Control::BATCH_BYTES };
    host.apply(GroupId(from), &job.encode()).unwrap();
    while host.deliver_mail() {}
}

/// Counts the requests that a command makes.
fn requests(host: &mut Host, command: &str) -> usize {
    let mut client = host.connect();
    client.feed(host, format!("{command}\r\n").as_bytes());
    std::iter::from_fn(|| client.step(host).then_some(())).count()
}

/// Counts the keys, pages and requests of a scan, which must repeat no key.
fn cost_of_scan(host: &mut Host) -> [usize; 3] {
    let (mut seen, mut cursor, mut pages, mut sent) = (BTreeSet::new(), 0, 0, 0);
    while pages == 0 || cursor != 0 {
        let command = format!("SCAN {cursor} COUNT 1000");
        (pages, sent) = (pages + 1, sent + requests(host, &command));
        cursor = page(host, &command, &mut seen);
    }
    [seen.len(), pages, sent]
}

#[test]
fn adjacent_slots_that_moved_one_by_one_add_no_pages_or_requests() {
    let mut host = filled(2, 3500);
    (0..300).for_each(|slot| move_slots(&mut host, 1, 2, slot, slot));
    assert_eq!((cost_of_scan(&mut host), requests(&mut host, "KEYS *")), ([3500, 4, 6], 2));
}

#[test]
fn scattered_slots_add_no_pages() {
    let mut host = filled(2, 3500);
    (1..=300).for_each(|n| move_slots(&mut host, 1, 2, n * 27, n * 27));
    assert_eq!(cost_of_scan(&mut host)[..2], [3500, 4]);
    // The scope now has 301 ranges.
    host.view.note_leader(GroupId(2), Some(OTHER));
    assert_eq!(cost_of_scan(&mut host)[1], 2);
    host.view.note_leader(GroupId(2), Some(NODE));
    // One partition now surrounds the others, in the same group and with the same epoch.
    move_slots(&mut host, 1, 2, 0, 8191);
    assert_eq!(cost_of_scan(&mut host)[..2], [3500, 4]);
}

#[test]
fn a_scan_misses_no_key_while_slots_move_between_its_pages() {
    let (mut host, mut seen, mut cursor) = (filled(3, 2000), BTreeSet::new(), 0);
    for n in 0u64.. {
        let (first, length) = ((n * 7919 % 16_000) as u16, [0, 3, 40, 380][n as usize % 4]);
        let from = host.server.slot_table().group_of(first).0;
        move_slots(&mut host, from, (from + n % 2) % 3 + 1, first, first + length);
        if n >= 100 {
            let mut keys = BTreeSet::new();
            cursor = page(&mut host, &format!("SCAN {cursor} COUNT {}", 1 + n % 90), &mut keys);
            seen.append(&mut keys);
            if cursor == 0 {
                break;
            }
        }
    }
    assert_eq!(seen.len(), 2000);
}
