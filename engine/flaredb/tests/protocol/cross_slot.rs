//! Commands across slots, with the mail between the groups carried by hand.

mod batches;
mod blocking;
mod collections;
mod databases;
mod groups;
mod keyspace;
mod limits;
mod permits;
mod resend;
mod round_trips;
mod scripts;
mod steps;
mod values;
mod work;

use engine::{GroupId, LogId, Op, Ticket};
use flaredb::kv::handoff::Control;
use flaredb::kv::{Contents, CutTransactions};
use flaredb::slots::SlotRange;

use crate::common::{Client, Host};

/// With two groups, `bar` is in the first and `foo` in the second.
fn two_groups() -> (Host, Client) {
    let mut host = Host::new(2);
    let client = host.connect();
    (host, client)
}

/// A transaction that its coordinator has begun.
struct Begun {
    group: GroupId,
    entry: LogId,
    ticket: Ticket,
}

fn begin(host: &mut Host, client: &mut Client, command: &str) -> Begun {
    client.feed(host, format!("{command}\r\n").as_bytes());
    let Some((group, Op::Write(entry), ticket)) = client.requests.pop_front() else {
        panic!("{command} is not a write");
    };
    Begun { group, entry: host.apply(group, &entry).unwrap_err(), ticket }
}

/// Delivers all mail and returns the raw reply.
fn finish(host: &mut Host, client: &mut Client, begun: Begun) -> String {
    while host.deliver_mail() {}
    let outcome = host.take_completed(begun.group, begun.entry).unwrap();
    client.settle(host, begun.ticket, outcome);
    String::from_utf8(client.send(host, b"")).unwrap()
}

#[test]
fn a_pipeline_on_the_standalone_port_shares_log_entries() {
    let (mut host, _) = two_groups();
    let mut client = host.connect_standalone();
    let pipeline = "INCR foo\r\nINCR bar\r\n".repeat(50) + "PING\r\n" + &"GET foo\r\n".repeat(9);
    let replies = String::from_utf8(client.send(&mut host, pipeline.as_bytes())).unwrap();
    let counts: String = (1..=50).map(|n| format!(":{n}\r\n:{n}\r\n")).collect();
    assert_eq!(replies, counts + "+PONG\r\n" + &"$2\r\n50\r\n".repeat(9));
    assert!(host.logs.iter().all(|log| log.len() < 10));

    // Reads that are too long together are repeated one at a time.
    client.raw(&mut host, &[b"SET", b"foo", &[b'x'; 1 << 20]]);
    let replies = client.send(&mut host, "GET foo\r\n".repeat(33).as_bytes());
    assert_eq!(replies.len(), 33 * ((1 << 20) + "$1048576\r\n\r\n".len()));
}

#[test]
fn a_read_of_several_groups_is_logged_only_if_a_key_was_written_meanwhile() {
    let (mut host, mut client) = two_groups();
    let mut writer = host.connect();
    client.text(&mut host, "MSET foo 1 bar 1");
    let logged = host.logs.concat().len();
    assert_eq!(client.text(&mut host, "MGET foo bar"), "['1' '1']");
    assert_eq!(host.logs.concat().len(), logged);

    client.feed(&host, b"MGET foo bar\r\n");
    assert!(client.step(&mut host));
    writer.text(&mut host, "INCR bar");
    writer.text(&mut host, "DECR bar");
    assert_eq!(client.send(&mut host, b""), b"*2\r\n$1\r\n1\r\n$1\r\n1\r\n");
    assert!(host.logs.concat().len() > logged + 2);
}

#[test]
fn a_watched_key_does_not_expire_between_its_check_and_the_commit() {
    for second in ["MSETNX foo 1", "COPY bar foo"] {
        let (mut host, mut client) = two_groups();
        for command in ["SET bar 5 PX 100", "WATCH bar", "MULTI", "INCR bar", second] {
            client.text(&mut host, command);
        }
        let exec = begin(&mut host, &mut client, "EXEC");
        host.unix_ms += 1000;
        host.connect().text(&mut host, "SET {bar}other 1");
        assert_eq!(finish(&mut host, &mut client, exec), "*2\r\n:6\r\n:1\r\n", "{second}");
        assert_eq!(client.text(&mut host, "GET bar"), "nil");
    }
}

#[test]
fn a_retry_that_overlaps_its_first_attempt_gets_the_same_reply() {
    let (mut host, mut first) = two_groups();
    let mut second = host.connect();
    let session = first.text(&mut host, "FLARE.SESSION OPEN");
    let exec = format!("FLARE.ONCE {} 0 0 EXEC", &session[1..]);
    let [one, two] = [&mut first, &mut second].map(|client| {
        client.send(&mut host, b"MULTI\r\nINCR foo\r\nINCR bar\r\n");
        begin(&mut host, client, &exec)
    });
    assert_eq!(finish(&mut host, &mut first, one), "*2\r\n:1\r\n:1\r\n");
    assert_eq!(finish(&mut host, &mut second, two), "*2\r\n:1\r\n:1\r\n");
    assert_eq!(first.text(&mut host, "MGET foo bar"), "['1' '1']");
}

#[test]
fn a_rename_keeps_deadlines() {
    let (mut host, mut client) = two_groups();
    let at = host.unix_ms + 900_000;
    client.text(&mut host, "HSET foo f 1 g 2");
    client.text(&mut host, &format!("HPEXPIREAT foo {at} FIELDS 1 f"));
    client.text(&mut host, &format!("PEXPIREAT foo {}", at + 1));
    // A long outage of the destination is no reason to doubt its clock.
    let rename = begin(&mut host, &mut client, "RENAME foo bar");
    assert!(host.deliver(2, 1) && host.deliver(1, 2));
    host.unix_ms += 120_000;
    assert_eq!(finish(&mut host, &mut client, rename), "+OK\r\n");
    assert_eq!(client.text(&mut host, "HPEXPIRETIME bar FIELDS 2 f g"), format!("[:{at} :-1]"));
    assert_eq!(client.text(&mut host, "PEXPIRETIME bar"), format!(":{}", at + 1));

    client.raw(&mut host, &[b"SET", b"foo", b""]);
    assert_eq!(client.text(&mut host, "RENAMENX foo bar"), ":0");
    assert_eq!(client.text(&mut host, "RENAME foo bar"), "OK");
    assert_eq!(client.text(&mut host, "MGET foo bar"), "[nil '']");
}

#[test]
fn a_handoff_waits_for_the_locks_on_its_slots() {
    let mut host = Host::new(3);
    let mut client = host.connect();
    // Now `bar` is in group 1 and `foo` in group 3.
    let mset = begin(&mut host, &mut client, "MSET bar 1 foo 2");
    let (to, range) = (GroupId(2), SlotRange::ALL);
    host.apply(GroupId(1), &Control::Start { to, range, retire: false, batch_bytes: 512 }.encode())
        .unwrap();
    while host.deliver(1, 2) | host.deliver(2, 1) {}
    assert!(!host.groups[0].ownership().outgoing.unwrap().released);
    assert_eq!(finish(&mut host, &mut client, mset), "+OK\r\n");
    assert!(host.groups[0].ownership().partitions.is_empty());
    assert_eq!(client.text(&mut host, "MGET bar foo"), "['1' '2']");
}

#[test]
fn a_handoff_carries_the_replies_that_transactions_cache_meanwhile() {
    let mut host = Host::new(3);
    let mut client = host.connect();
    let session = client.text(&mut host, "FLARE.SESSION OPEN");
    // Only the slot of `bar` leaves group 1, which also has `b`. The copy is complete at once.
    let (to, range) = (GroupId(2), SlotRange { first: 5061, last: 5061 });
    host.apply(GroupId(1), &Control::Start { to, range, retire: false, batch_bytes: 512 }.encode())
        .unwrap();
    let exec = format!("FLARE.ONCE {} 0 0 EXEC", &session[1..]);
    for _attempt in 0..2 {
        client.send(&mut host, b"MULTI\r\nINCR bar\r\nINCR b\r\n");
        let begun = begin(&mut host, &mut client, &exec);
        assert_eq!(finish(&mut host, &mut client, begun), "*2\r\n:1\r\n:1\r\n");
        assert_eq!(host.server.slot_table().group_of(5061), to);
    }
}

#[test]
fn a_cut_shows_a_transaction_whole_from_its_commit_point_on() {
    let (mut host, mut client) = two_groups();
    client.text(&mut host, "MSET bar old foo old");
    begin(&mut host, &mut client, "MSET bar new foo new");
    for ((from, to), expected) in [((1, 2), "old"), ((2, 1), "new"), ((1, 2), "new")] {
        assert!(host.deliver(from, to));
        let mut cut = CutTransactions::default();
        host.groups.iter().for_each(|kv| cut.add(kv));
        let completed = cut.finish();
        let all = host.groups.iter().chain([&completed]);
        let unlocked = all.flat_map(|kv| kv.export().filter(|(key, ..)| !kv.is_locked(key)));
        let is_expected =
            |held| matches!(held, Contents::String(value) if value == expected.as_bytes());
        assert_eq!(Vec::from_iter(unlocked.map(|(.., held)| is_expected(held))), [true; 2]);
    }
}
