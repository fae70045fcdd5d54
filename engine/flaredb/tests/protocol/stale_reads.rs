//! Follower reads by READONLY clients.

use engine::{GroupId, Op, RequestError};

use crate::common::{Host, NODE, OTHER};

const GROUP: GroupId = GroupId(1);
const MOVED: &str = "-MOVED 15495 127.0.0.1:7002";

#[test]
fn a_replica_answers_reads_while_it_is_up_to_date() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    assert_eq!(client.text(&mut host, "SET a 1"), "OK");
    host.view.note_leader(GROUP, Some(OTHER));
    assert_eq!(client.text(&mut host, "GET a"), MOVED);
    assert_eq!(client.text(&mut host, "READONLY"), "OK");
    host.unix_ms += 1000;
    assert_eq!(client.text(&mut host, "GET a"), "'1'");
    assert_eq!(client.text(&mut host, "TYPE a"), "string");
    assert_eq!(client.text(&mut host, "SET a 2"), MOVED, "writes go to the leader");
    host.unix_ms += 1;
    assert_eq!(client.text(&mut host, "GET a"), MOVED, "the replica may be stale");
    assert_eq!(client.text(&mut host, "CONFIG SET readonly-staleness-max 5000"), "OK");
    assert_eq!(client.text(&mut host, "GET a"), "'1'");
    assert_eq!(client.text(&mut host, "READWRITE"), "OK");
    assert_eq!(client.text(&mut host, "GET a"), MOVED);
}

#[test]
fn a_transaction_is_the_leaders_even_if_it_only_reads() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    client.text(&mut host, "SET a 1");
    client.text(&mut host, "READONLY");
    client.text(&mut host, "MULTI");
    host.view.note_leader(GROUP, Some(OTHER));
    assert_eq!(client.text(&mut host, "GET a"), MOVED);
}

#[test]
fn the_leader_moves_the_clock_on_for_them() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    client.text(&mut host, "SET a 1");
    host.unix_ms += 600;
    assert_eq!(client.text(&mut host, "GET a"), "'1'");
    assert_eq!(host.logs[0].len(), 1, "no entry is needed");
    client.text(&mut host, "READONLY");
    assert_eq!(client.text(&mut host, "GET a"), "'1'");
    assert_eq!((host.logs[0].len(), host.groups[0].clock()), (2, host.unix_ms));
    assert_eq!(client.text(&mut host, "GET a"), "'1'");
    assert_eq!(host.logs[0].len(), 2, "one entry is enough");
    host.unix_ms += 600;
    client.send(&mut host, &b"GET a\r\n".repeat(50));
    assert_eq!(host.logs[0].len(), 3, "concurrent reads share one entry");
}

#[test]
fn keys_come_page_by_page_and_each_once() {
    let mut host = Host::new(2);
    let mut client = host.connect();
    for n in 0..9000 {
        client.text(&mut host, &format!("SET key{n} {n}"));
    }
    // Later commands wait, so that they see the groups' later state.
    client.feed(&host, b"KEYS key*\r\nFLUSHALL\r\nDBSIZE\r\n");
    let asked = client.requests.len();
    assert_eq!(asked, 2, "a page of each group, and nothing else yet");
    client.run(&mut host);
    let reply = String::from_utf8(std::mem::take(&mut client.output)).unwrap();
    let (keys, rest) = reply.split_at(reply.find("+OK").unwrap());
    assert_eq!(rest, "+OK\r\n:0\r\n");
    let mut keys: Vec<&str> = keys.lines().filter(|line| line.starts_with("key")).collect();
    keys.sort_unstable();
    keys.dedup();
    assert_eq!(keys.len(), 9000);
}

#[test]
fn keys_of_a_slot_are_as_many_as_wanted() {
    let mut host = Host::new(2);
    let mut client = host.connect();
    for n in 0..5000 {
        client.text(&mut host, &format!("SET {{a}}{n} {n}"));
        client.text(&mut host, &format!("SET {n} {n}"));
    }
    for (count, given) in [(0, 0), (7, 7), (4000, 4000), (9000, 5000)] {
        let reply = client.text(&mut host, &format!("CLUSTER GETKEYSINSLOT 15495 {count}"));
        assert_eq!(reply.matches("{a}").count(), given);
        assert_eq!(reply.matches('\'').count(), 2 * given);
    }
}

#[test]
fn a_group_that_is_lost_between_two_pages_is_no_group_without_keys() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    for n in 0..5000 {
        client.text(&mut host, &format!("SET key{n} {n}"));
    }
    client.feed(&host, b"KEYS *\r\n");
    client.step(&mut host);
    let (group, op, ticket) = client.requests.pop_front().unwrap();
    assert!(matches!(op, Op::Read(_)) && group == GROUP, "{op:?}");
    client.settle(&host, ticket, Err(RequestError::NotLeader { leader: OTHER }));
    assert_eq!((client.requests.pop_front(), client.forwarded), (Some((group, op, ticket)), true));
    client.settle(&host, ticket, Err(RequestError::NotLeader { leader: OTHER }));
    assert!(client.output.starts_with(b"-CLUSTERDOWN "), "{}", client.output.escape_ascii());
    client.output.clear();
    host.view.note_leader(GROUP, Some(NODE));
    assert_eq!(client.text(&mut host, "KEYS key77"), "['key77']");
}
