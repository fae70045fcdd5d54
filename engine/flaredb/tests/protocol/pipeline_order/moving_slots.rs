//! A connection follows slots that move between groups, and keeps their commands in order.

use std::collections::BTreeSet;

use engine::{GroupId, Op};
use flaredb::kv::handoff::Control;
use flaredb::resp::reply::Reply;
use flaredb::server::maintenance::Maintenance;
use flaredb::slots::{Assignment, SlotRange};

use super::{BUSY, FOO, fail, replies, start};
use crate::common::mail;
use crate::common::{Client, Host, OTHER, show};

const BAR: GroupId = GroupId(1);
/// The middle of the second group's slots. Contains `foo`.
const MOVING: SlotRange = SlotRange { first: 10_000, last: 13_000 };

fn deliver(host: &mut Host, from: GroupId, to: GroupId) -> bool {
    let sender = &host.groups[from.0 as usize - 1];
    let Some([data, ack]) = mail::packets(sender, from.0, to.0, usize::MAX) else { return false };
    host.perform(to, &Op::Write(data)).unwrap();
    host.perform(from, &Op::Write(ack)).unwrap();
    true
}

/// Runs a handoff up to its release, so that the slots are in transit.
fn release(host: &mut Host, from: GroupId, to: GroupId) {
    let start = Control::Start { to, range: MOVING, retire: false, batch_bytes: 4096 };
    assert_eq!(host.perform(from, &Op::Write(start.encode())).unwrap(), "+OK");
    while !host.groups[from.0 as usize - 1].ownership().outgoing.unwrap().released {
        deliver(host, from, to);
        deliver(host, to, from);
    }
}

/// Finishes a released handoff, but not its sweep.
fn finish(host: &mut Host, from: GroupId, to: GroupId) {
    assert!(deliver(host, from, to) && deliver(host, to, from));
}

fn move_slots(host: &mut Host, from: GroupId, to: GroupId) {
    release(host, from, to);
    finish(host, from, to);
}

fn with_keys(keys: usize) -> (Host, Client) {
    let (mut host, mut client) = start();
    for key in 0..keys {
        client.ask(&mut host, &format!("SET key{key} v"));
    }
    (host, client)
}

#[test]
fn commands_in_flight_are_resubmitted_before_later_ones() {
    let (mut host, mut client) = start();
    client.feed(&host, b"APPEND foo a\r\nGET foo\r\nAPPEND foo b\r\n");
    move_slots(&mut host, FOO, BAR);
    client.feed(&host, b"APPEND foo c\r\nGET foo\r\n");
    assert!(client.requests.iter().all(|(group, ..)| *group == FOO));
    assert_eq!(replies(&mut client, &mut host), ":1 'a' :2 :3 'abc'");
}

#[test]
fn commands_wait_while_their_slot_is_in_transit() {
    for in_flight in [false, true] {
        let (mut host, mut client) = start();
        let commands = b"INCR foo\r\nINCR bar\r\n";
        client.feed(&host, if in_flight { commands } else { b"" });
        release(&mut host, FOO, BAR);
        client.feed(&host, if in_flight { b"" } else { commands });
        (0..10).for_each(|_| assert!(client.step(&mut host)));
        assert!(client.output.is_empty() && client.forwarded);
        finish(&mut host, FOO, BAR);
        assert_eq!(replies(&mut client, &mut host), ":1 :1");
    }
}

#[test]
fn the_wait_for_a_new_owner_ends() {
    let (mut host, mut client) = start();
    client.feed(&host, b"INCR foo\r\n");
    release(&mut host, FOO, BAR);
    client.feed(&host, b"INCR foo\r\n");
    client.step(&mut host);
    host.unix_ms += 100;
    let probes = (0..10).filter(|_| client.step(&mut host) && client.forwarded).count();
    assert_eq!(probes, 5, "a pause follows every probe");
    host.unix_ms += 5000;
    assert_eq!(replies(&mut client, &mut host), "-CLUSTERDOWN -CLUSTERDOWN");
}

#[test]
fn a_new_owner_on_another_node_gets_a_redirect() {
    let (mut host, mut client) = start();
    host.view.note_leader(BAR, Some(OTHER));
    client.feed(&host, b"SET foo 1\r\n");
    move_slots(&mut host, FOO, BAR);
    assert_eq!(client.send(&mut host, b""), b"-MOVED 12182 127.0.0.1:7002\r\n");
    assert!(client.text(&mut host, "CLUSTER NODES").contains(" 0-8191 10000-13000\n"));
}

#[test]
fn a_fence_follows_its_slots() {
    let (mut host, mut client) = start();
    client.feed(&host, b"GET bar\r\nSET foo 1\r\n");
    fail(&mut client, &host, 1, BUSY);
    move_slots(&mut host, FOO, BAR);
    client.feed(&host, b"SET foo 2\r\n");
    assert_eq!(replies(&mut client, &mut host), "nil -OVERLOADED -OVERLOADED");
    assert_eq!(client.text(&mut host, "GET foo"), "nil");
}

#[test]
fn a_command_is_not_resubmitted_behind_a_later_write() {
    let (mut host, mut client) = start();
    client.feed(&host, b"SET foo 1\r\nSET foo 2\r\n");
    move_slots(&mut host, FOO, BAR);
    client.step(&mut host);
    move_slots(&mut host, BAR, FOO);
    assert_eq!(replies(&mut client, &mut host), "-ERR OK");
    assert_eq!(client.text(&mut host, "GET foo"), "'2'");
}

#[test]
fn watch_and_once_survive_a_move() {
    let (mut host, mut client) = start();
    client.ask(&mut host, "HSET foo field 1");
    let once = "FLARE.ONCE 9 0 0 HINCRBY foo field 1";
    assert_eq!(client.text(&mut host, once), ":2");
    client.ask(&mut host, "WATCH foo");
    move_slots(&mut host, FOO, BAR);
    assert_eq!(client.text(&mut host, once), ":2");
    client.feed(&host, b"MULTI\r\nHGET foo field\r\nEXEC\r\n");
    assert_eq!(replies(&mut client, &mut host), "OK QUEUED ['2']");
}

#[test]
fn a_scan_returns_every_key_whenever_slots_move() {
    for moves_at in 0..20 {
        let (mut host, mut client) = with_keys(300);
        let (mut cursor, mut seen) = ("0".to_owned(), BTreeSet::new());
        for page in 0.. {
            if page == moves_at {
                move_slots(&mut host, FOO, BAR);
            }
            let Reply::Array(reply) = client.ask(&mut host, &format!("SCAN {cursor} COUNT 20"))
            else {
                panic!("not a page");
            };
            let Reply::Array(keys) = &reply[1] else { panic!("no keys") };
            seen.extend(keys.iter().map(show));
            cursor = show(&reply[0]).replace('\'', "");
            if cursor == "0" {
                break;
            }
        }
        assert_eq!(seen.len(), 300, "the slots moved before page {moves_at}");
    }
}

#[test]
fn keyspace_commands_cover_each_slot_once_whenever_it_moves() {
    let (mut host, mut client) = with_keys(6000);
    let (mut from, mut to) = (FOO, BAR);
    for (command, steps) in
        ["DBSIZE", "KEYS *"].into_iter().flat_map(|c| (0..4).map(move |n| (c, n)))
    {
        client.feed(&host, format!("{command}\r\n").as_bytes());
        for _ in 0..steps {
            client.step(&mut host);
        }
        move_slots(&mut host, from, to);
        (from, to) = (to, from);
        let count = match Reply::parse(&client.send(&mut host, b"")).unwrap().unwrap().0 {
            Reply::Integer(count) => count as usize,
            Reply::Array(keys) if BTreeSet::from_iter(keys.iter().map(show)).len() == 6000 => {
                keys.len()
            }
            other => panic!("{command}: {}", &show(&other)[..60]),
        };
        assert_eq!(count, 6000, "{command} after {steps} steps");
    }
}

#[test]
fn flushall_reaches_slots_that_are_in_transit() {
    for steps in 0..2 {
        let (mut host, mut client) = with_keys(100);
        client.feed(&host, b"FLUSHALL\r\n");
        for _ in 0..steps {
            client.step(&mut host);
        }
        release(&mut host, FOO, BAR);
        (0..10).for_each(|_| assert!(client.step(&mut host)));
        finish(&mut host, FOO, BAR);
        assert_eq!(replies(&mut client, &mut host), "OK");
        assert_eq!(client.text(&mut host, "DBSIZE"), ":0");
    }
}

#[test]
fn a_follower_that_lacks_new_slots_redirects_to_its_leader() {
    let (mut host, mut client) = start();
    host.view.note_leader(BAR, Some(OTHER));
    host.server.slot_table().merge(&[Assignment::new(MOVING, BAR.0, 1)]);
    client.feed(&host, b"READONLY\r\nGET foo\r\n");
    assert_eq!(replies(&mut client, &mut host), "OK -MOVED");
}

#[test]
fn a_restarted_node_refuses_keyspace_commands_until_it_knows_all_owners() {
    let (mut host, mut client) = start();
    host.view.note_gone(FOO);
    host.view.note_leader(FOO, None);
    client.feed(&host, b"DBSIZE\r\nKEYS *\r\nSCAN 0\r\nFLUSHALL\r\n");
    assert_eq!(replies(&mut client, &mut host), "-LOADING -LOADING -LOADING -LOADING");
    // The group was destroyed with its slots.
    let mut maintenance = Maintenance::default();
    for now_ms in [0, 5000] {
        maintenance.poll(&host.server, &host.view, now_ms);
    }
    assert_eq!(client.text(&mut host, "DBSIZE"), ":0");
}

#[test]
fn no_admin_step_gives_a_slot_a_second_owner() {
    let (mut host, mut client) = start();
    move_slots(&mut host, FOO, BAR);
    assert!(client.text(&mut host, "FLARE.ADMIN ADOPT 2 0 9 5").contains("group 1, which exists"));
    host.view.note_gone(FOO);
    assert!(client.text(&mut host, "FLARE.ADMIN CREATE 2 1").contains("initial slots again"));
}
