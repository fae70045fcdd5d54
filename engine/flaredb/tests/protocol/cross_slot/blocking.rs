//! Blocked clients, with time, wake-ups and outcomes delivered by hand.

use engine::{LogId, Op, Protocol, ProtocolContext, RequestError};

use super::two_groups;
use crate::common::{Client, Host, NODE};

pub(super) fn entries(host: &Host) -> usize {
    host.logs.iter().map(Vec::len).sum()
}

pub(super) fn start() -> (Host, Client) {
    let (host, client) = two_groups();
    host.server.messenger().connect(NODE);
    (host, client)
}

pub(super) fn block(host: &mut Host, command: &str) -> Client {
    let mut client = host.connect();
    host.unix_ms += 1;
    assert_eq!(client.send(host, format!("{command}\r\n").as_bytes()), b"", "{command}");
    client
}

/// Delivers the node messages, and wakes the client. Its requests stay in flight.
pub(super) fn wake(host: &Host, client: &mut Client) {
    while let Some(message) = host.server.messenger().take(NODE) {
        host.server.receive_from_node(NODE, &message);
    }
    let (output, closed, mut requests) = (&mut client.output, &mut client.closed, Vec::new());
    let mut context = ProtocolContext::new(output, &mut requests, closed, &host.view, host.unix_ms);
    client.protocol.on_wake(&mut context);
    client.requests.extend(requests);
}

/// Returns what the client receives after a wake-up.
pub(super) fn replies(host: &mut Host, client: &mut Client) -> String {
    wake(host, client);
    String::from_utf8(client.send(host, b"")).unwrap().replace("\r\n", " ")
}

#[test]
fn waiting_costs_no_entries_and_one_push_costs_one_pop() {
    let (mut host, mut producer) = start();
    let commands = ["BLPOP foo 0", "BRPOP foo bar 0", "BLMOVE foo bar LEFT LEFT 0"];
    let mut waiters = Vec::from_iter((0..30).map(|n| block(&mut host, commands[n % 3])));
    waiters.extend(
        ["BZPOPMIN foo 0", "XREAD BLOCK 0 STREAMS foo bar $ 0"].map(|c| block(&mut host, c)),
    );
    for _ in 0..10 {
        host.unix_ms += 1000;
        waiters.iter_mut().for_each(|waiter| assert_eq!(replies(&mut host, waiter), ""));
    }
    assert_eq!(entries(&host), 0);
    producer.text(&mut host, "RPUSH foo a");
    let all = Vec::from_iter(waiters.iter_mut().rev().map(|waiter| replies(&mut host, waiter)));
    assert_eq!(all.concat(), all[31], "only the oldest is served");
    assert_eq!((all[31].as_str(), entries(&host)), ("*2 $3 foo $1 a ", 2));
    println!("32 clients waited for 10 s; with one push, the logs have {} entries", entries(&host));
}

#[test]
fn a_waiter_that_has_left_takes_nothing_and_delays_nobody() {
    let (mut host, mut producer) = start();
    let [gone, mut late, mut last] =
        ["BLPOP foo 0", "BLPOP foo 0.1", "BLPOP foo 0"].map(|command| block(&mut host, command));
    producer.text(&mut host, "RPUSH foo a");
    drop(gone);
    host.unix_ms += 100;
    assert_eq!(replies(&mut host, &mut late), "*-1 ");
    assert_eq!(replies(&mut host, &mut last), "*2 $3 foo $1 a ");
}

#[test]
fn a_waiter_that_cannot_pop_leaves_the_element_to_others() {
    let (mut host, mut producer) = start();
    let [mut stuck, mut late, mut last] = ["BLPOP foo bar 0", "BLPOP foo 1.5", "BLPOP foo 0"]
        .map(|command| block(&mut host, command));
    host.unix_ms += 1000;
    assert_eq!(replies(&mut host, &mut last), "");
    [&mut stuck, &mut late].into_iter().for_each(|waiter| wake(&host, waiter));
    producer.text(&mut host, "RPUSH foo a");
    // The group of `bar` has no leader.
    let (_, _, ticket) = stuck.requests.pop_front().unwrap();
    stuck.settle(&host, ticket, Err(RequestError::NoLeader));
    assert!(stuck.step(&mut host) && stuck.requests.is_empty());
    // The next waiter times out, and its cancellation overtakes its poll.
    host.unix_ms += 500;
    wake(&host, &mut late);
    assert_eq!(replies(&mut host, &mut late), "*-1 ");
    // Another client took the element before the last waiter could.
    assert_eq!(producer.text(&mut host, "LPOP foo"), "'a'");
    assert_eq!(replies(&mut host, &mut last), "");
    producer.text(&mut host, "RPUSH foo b");
    assert_eq!(replies(&mut host, &mut last), "*2 $3 foo $1 b ");
}

#[test]
fn a_long_wait_keeps_its_session() {
    let (mut host, mut producer) = start();
    let session = producer.text(&mut host, "FLARE.SESSION OPEN").replace(':', "");
    let mut waiter = block(&mut host, &format!("FLARE.ONCE {session} 1 1 BLPOP foo 0"));
    for _ in 0..130 {
        host.unix_ms += 60_000;
        producer.text(&mut host, "INCR {foo}clock");
        assert_eq!(replies(&mut host, &mut waiter), "");
    }
    producer.text(&mut host, "RPUSH foo a");
    assert_eq!(replies(&mut host, &mut waiter), "*2 $3 foo $1 a ");
}

#[test]
fn a_refused_pop_is_repeated_and_an_uncertain_one_keeps_its_element() {
    let (mut host, mut producer) = start();
    let mut waiter = block(&mut host, "BLPOP foo 0");
    producer.text(&mut host, "RPUSH foo a");
    wake(&host, &mut waiter);
    let (_, _, ticket) = waiter.requests.pop_front().unwrap();
    waiter.settle(&host, ticket, Err(RequestError::NoLeader));
    host.unix_ms += 100;
    wake(&host, &mut waiter);
    assert!(waiter.step(&mut host), "it polls again");
    let (group, op, ticket) = waiter.requests.pop_front().unwrap();
    assert!(matches!(op, Op::Write(_)));
    host.perform(group, &op).unwrap();
    waiter.settle(&host, ticket, Err(RequestError::Uncertain { id: LogId::default() }));
    assert_eq!(replies(&mut host, &mut waiter), "*2 $3 foo $1 a ");
    assert_eq!(producer.text(&mut host, "LLEN foo"), ":0");
}

#[test]
fn only_a_long_outage_fails_a_blocked_client() {
    let (mut host, _) = start();
    let mut waiter = block(&mut host, "BLPOP foo 0");
    let failed_after = (1..100).find(|_| {
        host.unix_ms += 1000;
        wake(&host, &mut waiter);
        let (_, _, ticket) = waiter.requests.pop_front().unwrap();
        waiter.settle(&host, ticket, Err(RequestError::NoLeader));
        !waiter.output.is_empty()
    });
    assert_eq!(failed_after, Some(32));
    assert!(waiter.output.starts_with(b"-CLUSTERDOWN"));
}

#[test]
fn a_move_whose_attempts_keep_failing_ends_after_its_timeout() {
    let (mut host, mut client) = start();
    client.text(&mut host, "RPUSH foo a");
    client.feed(&host, b"BLMOVE foo bar LEFT LEFT 1\r\n");
    for _ in 0..10 {
        while let Some((group, op, ticket)) = client.requests.pop_front() {
            let is_poll = matches!(op, Op::Read(_));
            let outcome =
                if is_poll { host.perform(group, &op) } else { Err(RequestError::NoLeader) };
            client.settle(&host, ticket, outcome);
        }
        host.unix_ms += 1000;
        wake(&host, &mut client);
    }
    assert!(client.output.starts_with(b"-CLUSTERDOWN"));
}

#[test]
fn a_session_gives_all_copies_of_a_blocking_command_one_reply() {
    for keys in ["foo", "bar foo"] {
        let (mut host, mut producer) = start();
        let session = producer.text(&mut host, "FLARE.SESSION OPEN").replace(':', "");
        let once = |write| format!("FLARE.ONCE {session} {write} 1 BLPOP {keys} 1");
        let mut first = block(&mut host, &once(1));
        producer.text(&mut host, "RPUSH foo a");
        assert_eq!(replies(&mut host, &mut first), "*2 $3 foo $1 a ");
        assert_eq!(producer.text(&mut host, &once(1)), "['foo' 'a']");

        // The client is told of a timeout, so its other copy must not take an element.
        let mut first = block(&mut host, &once(2));
        host.unix_ms += 900;
        let mut copy = block(&mut host, &once(2));
        host.unix_ms += 200;
        assert_eq!(replies(&mut host, &mut first), "*-1 ");
        producer.text(&mut host, "RPUSH foo b");
        assert_eq!(replies(&mut host, &mut copy), "*-1 ");
        assert_eq!(producer.text(&mut host, "LLEN foo"), ":1");
    }
}

#[test]
fn every_way_to_fill_a_key_wakes_its_waiter_without_a_poll() {
    let (mut host, mut other) = start();
    for (wait, fill) in [
        ("BLPOP foo 0", "RPUSH {foo}2 a;RENAME {foo}2 foo"),
        ("BLPOP foo 0", "RPUSH bar a;RENAME bar foo"),
        ("BLPOP foo 0", "RPUSH bar a;COPY bar foo"),
        ("BLPOP foo 0", "RPUSH bar a;LMOVE bar foo LEFT LEFT"),
        ("BLPOP foo 0", "MULTI;SET {foo}2 a;RPUSH foo a;EXEC"),
        ("BLPOP foo 0", "MULTI;SET bar a;RPUSH foo a;EXEC"),
        ("BLPOP foo 0", "SET foo a;DEL foo;RPUSH foo a"),
        ("BZPOPMAX foo 0", "ZADD {foo}2 1 a;ZUNIONSTORE foo 1 {foo}2"),
        ("BZMPOP 0 2 none foo MIN", "ZADD bar 1 a;ZRANGESTORE foo bar 0 -1"),
        ("XREAD BLOCK 0 STREAMS bar foo $ $", "XADD foo 1 a a"),
    ] {
        other.text(&mut host, "FLUSHALL");
        let mut waiter = block(&mut host, wait);
        other.send(&mut host, format!("{fill};").replace(';', "\r\n").as_bytes());
        assert!(replies(&mut host, &mut waiter).contains("$1 a "), "{fill}");
    }
    other.text(&mut host, "RPUSH list a");
    let dump = other.ask(&mut host, "DUMP list");
    let mut waiter = block(&mut host, "BLPOP restored 0");
    other.raw(&mut host, &[b"RESTORE", b"restored", b"0", dump.as_bytes().unwrap()]);
    assert_eq!(replies(&mut host, &mut waiter), "*2 $8 restored $1 a ");
}

#[test]
fn dollar_is_resolved_once_and_another_type_does_not_end_a_wait() {
    let (mut host, mut other) = start();
    other.text(&mut host, "XADD foo 5 f old");
    let mut reader = block(&mut host, "XREAD BLOCK 0 STREAMS foo $");
    for command in ["SET foo text", "DEL foo", "XADD foo 4 f earlier"] {
        other.text(&mut host, command);
        host.unix_ms += 1000;
        assert_eq!(replies(&mut host, &mut reader), "", "{command}");
    }
    // Without the wake-up, the next poll must still read after the first ID.
    host.server.messenger().disconnect(NODE);
    other.text(&mut host, "XADD foo 6 f new");
    host.unix_ms += 1000;
    assert_eq!(replies(&mut host, &mut reader), "*1 *2 $3 foo *1 *2 $3 6-0 *2 $1 f $3 new ");
}

#[test]
fn invalid_arguments_and_wrong_types_fail_at_once() {
    let (mut host, mut client) = start();
    client.text(&mut host, "SET foo text");
    for (command, error) in [
        (&*format!("BLPOP{} 0", " bar".repeat(1001)), "-ERR a blocking command may name at most"),
        ("BLPOP bar -1", "-ERR timeout is negative"),
        ("BZPOPMIN bar soon", "-ERR timeout is not a float or out of range"),
        ("BLMOVE bar foo UP LEFT 0", "-ERR syntax error"),
        ("BLMPOP 0 1 bar LEFT COUNT 0", "-ERR count should be greater than 0"),
        ("XREAD BLOCK 0 STREAMS bar x", "-ERR Invalid stream ID"),
        ("BLPOP foo 0", "-WRONGTYPE"),
        ("BRPOP bar foo 0", "-WRONGTYPE"),
        ("XREAD BLOCK 0 STREAMS bar foo $ $", "-WRONGTYPE"),
    ] {
        assert!(client.text(&mut host, command).starts_with(error), "{command}");
    }
}
