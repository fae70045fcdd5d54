//! A forwarded write whose outcome is lost takes effect once, and the client gets its reply.

use engine::{GroupId, LogId, Op, RequestError, Ticket};

use super::two_groups;
use crate::common::{Client, Host};

pub(super) const LOST: RequestError = RequestError::Uncertain { id: LogId::new(TERM, INDEX) };
const TERM: engine::Term = engine::Term(7);
const INDEX: engine::Index = engine::Index(42);

/// Writes in one slot and in two groups, each with its reply and the values of `foo` and `bar`.
const WRITES: [(&str, &str, &str); 4] = [
    ("INCR foo", ":1 ", "['1' nil]"),
    ("MULTI\r\nINCR foo\r\nGET foo\r\nEXEC", "+OK +QUEUED +QUEUED *2 :1 $1 1 ", "['1' nil]"),
    ("MULTI\r\nINCR foo\r\nINCR bar\r\nEXEC", "+OK +QUEUED +QUEUED *2 :1 :1 ", "['1' '1']"),
    ("INCR foo\r\nINCR bar\r\nINCR foo\r\nGET bar", ":1 :1 :2 $1 1 ", "['2' '1']"),
];

pub(super) fn send(host: &mut Host, commands: &str) -> Client {
    let mut client = host.connect_standalone();
    client.feed(host, format!("{commands}\r\n").as_bytes());
    client
}

/// Reports that the outcome of the client's request is lost, and returns that request.
fn lose(host: &Host, client: &mut Client) -> (GroupId, Op) {
    let (group, op, ticket) = client.requests.pop_front().unwrap();
    client.settle(host, ticket, Err(LOST));
    (group, op)
}

fn tick(host: &Host, client: &mut Client) {
    let (_, op, ticket) = client.requests.pop_front().unwrap();
    assert!(matches!(op, Op::ReadHere(_)));
    client.settle(host, ticket, Ok(Default::default()));
}

fn replies(host: &mut Host, client: &mut Client) -> String {
    String::from_utf8(client.send(host, b"")).unwrap().replace("\r\n", " ")
}

#[test]
fn a_write_is_applied_once_whether_it_arrives_before_the_fence_after_it_or_never() {
    for (commands, expected, values) in WRITES {
        for arrival in ["before", "after", "never"] {
            let (mut host, mut reader) = two_groups();
            let mut client = send(&mut host, commands);
            let (group, write) = lose(&host, &mut client);
            if arrival == "before" {
                host.perform(group, &write).unwrap();
            }
            // The outcome of the fence is lost too.
            assert_eq!(lose(&host, &mut client).0, group);
            tick(&host, &mut client);
            assert_eq!(replies(&mut host, &mut client), expected, "{commands}, {arrival}");
            if arrival == "after" {
                host.perform(group, &write).unwrap();
            }
            assert_eq!(reader.text(&mut host, "MGET foo bar"), values, "{commands}, {arrival}");
        }
    }
}

#[test]
fn the_fence_of_a_transaction_goes_to_its_coordinator_and_not_to_a_watched_key() {
    let (mut host, mut reader) = two_groups();
    let mut client = host.connect_standalone();
    client.text(&mut host, "WATCH bar");
    client.feed(&host, b"MULTI\r\nINCR foo\r\nEXEC\r\n");
    let (group, write) = lose(&host, &mut client);
    host.perform(group, &write).unwrap();
    assert_eq!(replies(&mut host, &mut client), "+OK +QUEUED *1 :1 ");
    assert_eq!(reader.text(&mut host, "GET foo"), "'1'");
}

#[test]
fn a_write_stays_uncertain_if_its_group_has_no_leader_for_long() {
    let (mut host, _) = two_groups();
    let mut client = send(&mut host, "INCR foo");
    lose(&host, &mut client);
    for is_last in [false, true] {
        host.unix_ms += 3000;
        let (_, _, ticket) = client.requests.pop_front().unwrap();
        client.settle(&host, ticket, Err(RequestError::NoLeader));
        if !is_last {
            tick(&host, &mut client);
        }
    }
    assert_eq!(replies(&mut host, &mut client), "-UNCERTAIN 7 42 ");
}

#[test]
fn a_batch_with_long_replies_is_split_and_its_pops_are_resent() {
    let (mut host, mut producer) = two_groups();
    (0..5).for_each(|_| drop(producer.raw(&mut host, &[b"RPUSH", b"foo", &[b'x'; 1 << 20]])));
    let mut client = send(&mut host, &"LPOP foo\r\n".repeat(5));
    assert!(client.step(&mut host));
    let (group, pop) = lose(&host, &mut client);
    host.perform(group, &pop).unwrap();
    assert_eq!(client.send(&mut host, b"").len(), 5 * ((1 << 20) + "$1048576\r\n\r\n".len()));
}

#[test]
fn the_limits_of_sessions_do_not_apply_to_commands() {
    let (mut host, mut client) = two_groups();
    let value = vec![b'x'; 1 << 20];
    client.raw(&mut host, &[b"SET", b"foo", &value]);
    let mut standalone = host.connect_standalone();
    let exec = "MULTI\r\nINCR {foo}n\r\n".to_owned() + &"GET foo\r\n".repeat(5) + "EXEC\r\n";
    assert!(standalone.send(&mut host, exec.as_bytes()).len() > 5 << 20);

    // Another client fills the group with replies that it does not acknowledge.
    let session = client.text(&mut host, "FLARE.SESSION OPEN").replace(':', "");
    let is_full = (1..20).any(|write| {
        let reply =
            client.text(&mut host, &format!("FLARE.ONCE {session} {write} 1 GETEX foo EX 99"));
        reply.starts_with("-ERR too many unacknowledged")
    });
    assert!(is_full);
    assert_eq!(standalone.text(&mut host, "INCR {foo}n"), ":2");
}

#[test]
fn a_large_reply_does_not_stay_in_the_group() {
    let (mut host, mut producer) = two_groups();
    let bytes = |host: &Host| host.server.gauges(GroupId(2)).unwrap().bytes.read();
    producer.raw(&mut host, &[b"RPUSH", b"foo", &[b'x'; 1 << 20]]);
    let mut client = send(&mut host, "LPOP foo");
    assert!(client.step(&mut host));
    assert!(bytes(&host) > 1 << 20);
    assert_eq!(client.requests[0].2, Ticket::NOBODY);
    assert_eq!(client.send(&mut host, b"").len(), (1 << 20) + "$1048576\r\n\r\n".len());
    assert!(bytes(&host) < 64 << 10, "{}", bytes(&host));
}
