//! No command takes effect after an earlier one of its pipeline and group was refused.
//!
//! With two groups, `bar` is in the first and `foo` in the second.

mod moving_slots;

use std::time::Duration;

use engine::{GroupId, Index, LogId, Protocol, RequestError, Term};
use flaredb::resp::reply::Reply;

use crate::common::{Client, Host, NODE, OTHER, parse_all, show};

const FOO: GroupId = GroupId(2);
const MOVED: RequestError = RequestError::NotLeader { leader: OTHER };
const BUSY: RequestError = RequestError::Busy { retry_after: Duration::from_millis(5) };
const UNCERTAIN: RequestError = RequestError::Uncertain { id: LogId::new(Term(1), Index(9)) };

fn start() -> (Host, Client) {
    let mut host = Host::new(2);
    let client = host.connect();
    (host, client)
}

/// Fails the request at `place` among those in flight.
fn fail(client: &mut Client, host: &Host, place: usize, error: RequestError) {
    let (_, _, ticket) = client.requests.remove(place).unwrap();
    client.settle(host, ticket, Err(error));
}

/// Finishes all commands, and returns the first word of each reply.
fn replies(client: &mut Client, host: &mut Host) -> String {
    let first_word = |reply: &Reply| show(reply).split(' ').next().unwrap().to_owned();
    Vec::from_iter(parse_all(&client.send(host, b"")).iter().map(first_word)).join(" ")
}

#[test]
fn a_command_that_waits_for_earlier_ones_keeps_its_reservation() {
    let (mut host, mut client) = start();
    let waiting = "MSET foo 2 bar 2\r\n";
    client.feed(&host, format!("SET foo 1\r\n{waiting}").as_bytes());
    assert_eq!(client.protocol.expected_bytes(), waiting.len());
    assert_eq!(replies(&mut client, &mut host), "OK OK");
    assert_eq!(client.protocol.expected_bytes(), 0);
}

#[test]
fn a_refusal_fences_its_group_until_it_is_written() {
    for (error, code) in [
        (MOVED, "-MOVED"),
        (BUSY, "-OVERLOADED"),
        (RequestError::NoLeader, "-CLUSTERDOWN"),
        (RequestError::Replaying, "-LOADING"),
    ] {
        let (mut host, mut client) = start();
        client.feed(&host, b"GET bar\r\nGET foo\r\n");
        let fenced = client.protocol.pipeline().unwrap();
        fail(&mut client, &host, 1, error);
        client.feed(&host, b"SET foo 1\r\nSET bar 1\r\n");
        assert_eq!(replies(&mut client, &mut host), format!("nil {code} {code} OK"));
        assert_eq!(client.text(&mut host, "GET foo"), "nil");
        assert_ne!(client.protocol.pipeline().unwrap(), fenced);
    }
}

#[test]
fn all_fenced_commands_get_the_error_of_the_first() {
    let down = RequestError::NoLeader;
    for [first, second] in [[(0, down), (0, MOVED)], [(1, MOVED), (0, down)]] {
        for early in [true, false] {
            let (mut host, mut client) = start();
            client.feed(&host, b"GET foo\r\nSET foo 1\r\nSET foo 2");
            host.view.note_leader(FOO, Some(OTHER));
            client.feed(&host, if early { b"\r\n" } else { b"" });
            fail(&mut client, &host, first.0, first.1);
            client.feed(&host, b"\r\n");
            fail(&mut client, &host, second.0, second.1);
            assert_eq!(replies(&mut client, &mut host), ["-CLUSTERDOWN"; 3].join(" "));
            assert!(client.text(&mut host, "GET foo").starts_with("-MOVED "));
        }
    }
}

#[test]
fn an_early_redirect_fences_although_leadership_returns() {
    let (mut host, mut client) = start();
    host.view.note_leader(FOO, Some(OTHER));
    client.feed(&host, b"GET foo\r\nSET fo");
    host.view.note_leader(FOO, Some(NODE));
    client.feed(&host, b"o 1\r\nSET foo 2\r\nCLUSTER COUNTKEYSINSLOT 12182\r\n");
    assert_eq!(replies(&mut client, &mut host), "-MOVED -MOVED -MOVED -MOVED");
    assert_eq!(client.text(&mut host, "GET foo"), "nil");
}

#[test]
fn a_fence_covers_all_buffered_input() {
    let (mut host, mut client) = start();
    let writes = format!("SET foo {}\r\n", "v".repeat(1000)).repeat(5000);
    client.feed(&host, format!("WATCH foo\r\n{writes}").as_bytes());
    fail(&mut client, &host, 0, BUSY);
    assert_eq!(replies(&mut client, &mut host), ["-OVERLOADED"; 5001].join(" "));
}

#[test]
fn a_client_that_is_never_idle_leaves_the_fence() {
    let (mut host, mut client) = start();
    client.feed(&host, b"GET foo\r\nGET bar\r\n");
    let fenced = client.protocol.pipeline();
    fail(&mut client, &host, 0, BUSY);
    client.feed(&host, b"GET foo\r\nGET bar\r\n");
    assert_eq!((client.requests.len(), client.protocol.pipeline()), (1, fenced));
    assert_eq!(replies(&mut client, &mut host), "-OVERLOADED nil nil nil");
    assert_ne!(client.protocol.pipeline(), fenced);
}

#[test]
fn a_client_whose_input_always_ends_inside_a_command_leaves_the_fence() {
    let (host, mut client) = start();
    client.feed(&host, b"GET foo\r\nSET foo ");
    fail(&mut client, &host, 0, BUSY);
    for _ in 0..110 {
        client.feed(&host, format!("{}\r\nSET foo ", "v".repeat(10_000)).as_bytes());
    }
    assert_eq!(client.requests.len(), 5, "those after the first MiB");
}

#[test]
fn other_errors_do_not_fence() {
    for (error, expected) in [(UNCERTAIN, "-UNCERTAIN OK"), (RequestError::TooLarge, "-ERR OK")] {
        let (mut host, mut client) = start();
        client.feed(&host, b"SET foo 1\r\nSET foo");
        fail(&mut client, &host, 0, error);
        client.feed(&host, b" 2\r\n");
        assert_eq!(replies(&mut client, &mut host), expected);
    }
}

#[test]
fn a_write_waits_for_a_follower_read_that_may_be_too_stale() {
    for (age, expected) in [(0, "'old' OK"), (5000, "-CLUSTERDOWN -CLUSTERDOWN")] {
        let (mut host, mut client) = start();
        client.send(&mut host, b"SET foo old\r\nREADONLY\r\n");
        host.unix_ms += age;
        host.view.note_leader(FOO, Some(OTHER));
        client.feed(&host, b"GET foo\r\n");
        host.view.note_leader(FOO, Some(NODE));
        client.feed(&host, b"SET foo new\r\n");
        assert_eq!(replies(&mut client, &mut host), expected);
    }
}

#[test]
fn follower_reads_do_not_overtake_a_refused_write() {
    let (mut host, mut client) = start();
    client.send(&mut host, b"SET foo old\r\nREADONLY\r\n");
    client.feed(&host, b"SET foo new\r\n");
    let (_, _, write) = client.requests.pop_front().unwrap();
    host.view.note_leader(FOO, Some(OTHER));
    client.feed(&host, b"GET foo\r\nGET foo\r\n");
    client.step(&mut host);
    client.settle(&host, write, Err(MOVED));
    assert_eq!(replies(&mut client, &mut host), "-MOVED -MOVED -MOVED");
}

#[test]
fn a_read_whose_clock_entry_fails_shares_the_outcome_of_the_next_write() {
    for (clock, write, expected) in [
        (BUSY, None, "nil OK"),
        (UNCERTAIN, None, "nil OK"),
        (MOVED, Some(MOVED), "-MOVED -MOVED"),
        (UNCERTAIN, Some(MOVED), "-CLUSTERDOWN -CLUSTERDOWN"),
        (MOVED, Some(UNCERTAIN), "-UNCERTAIN -UNCERTAIN"),
    ] {
        for clock_first in [true, false] {
            let (mut host, mut client) = start();
            client.text(&mut host, "SET foo old PX 10");
            host.unix_ms += 20;
            client.feed(&host, b"GET foo\r\nSET foo new\r\n");
            let fenced = client.protocol.pipeline();
            client.step(&mut host);
            if clock_first {
                fail(&mut client, &host, 1, clock);
            }
            match write {
                Some(error) => fail(&mut client, &host, 0, error),
                None => assert!(client.step(&mut host)),
            }
            if !clock_first {
                fail(&mut client, &host, 0, clock);
            }
            assert_eq!(replies(&mut client, &mut host), expected);
            assert_ne!(client.protocol.pipeline(), fenced);
        }
    }
}

#[test]
fn a_transaction_does_not_run_after_its_watch_was_refused() {
    let (mut host, mut client) = start();
    let transaction = b"WATCH foo\r\nMULTI\r\nINCR foo\r\nEXEC\r\n";
    client.feed(&host, transaction);
    fail(&mut client, &host, 0, BUSY);
    assert_eq!(replies(&mut client, &mut host), "-OVERLOADED OK -OVERLOADED -EXECABORT");
    client.feed(&host, transaction);
    assert_eq!(replies(&mut client, &mut host), "OK OK QUEUED [:1]");
}

#[test]
fn a_fenced_exec_ends_its_transaction() {
    let (mut host, mut client) = start();
    client.feed(&host, b"GET foo\r\nMULTI\r\nINCR foo\r\nEX");
    fail(&mut client, &host, 0, MOVED);
    client.feed(&host, b"EC\r\n");
    assert_eq!(replies(&mut client, &mut host), "-MOVED OK QUEUED -MOVED");
    assert_eq!(client.text(&mut host, "GET foo"), "nil");
}

#[test]
fn flushall_is_refused_as_a_whole_after_a_refusal() {
    let (mut host, mut client) = start();
    client.feed(&host, b"SET foo 1\r\nFLUSHALL\r\nSET bar 1\r\n");
    fail(&mut client, &host, 0, MOVED);
    assert_eq!(replies(&mut client, &mut host), "-MOVED -CLUSTERDOWN -CLUSTERDOWN");
    assert!(host.logs.iter().all(Vec::is_empty));
}

#[test]
fn a_refused_command_fences_every_group_that_it_addresses() {
    for (command, refusals) in [("DBSIZE", 1), ("KEYS *", 1), ("FLUSHALL", 2)] {
        let (mut host, mut client) = start();
        client.feed(&host, format!("{command}\r\nSET foo 1\r\nSET bar 1\r\n").as_bytes());
        (0..refusals).for_each(|_| fail(&mut client, &host, 0, BUSY));
        assert_eq!(replies(&mut client, &mut host), ["-OVERLOADED"; 3].join(" "), "{command}");
        assert_eq!(client.text(&mut host, "DBSIZE"), ":0");
    }
}

#[test]
fn a_forwarded_read_keeps_its_position_and_fences_nothing() {
    let (mut host, mut client) = start();
    client.feed(&host, b"SET foo 1\r\nDBSIZE\r\nDEL foo\r\n");
    client.step(&mut host);
    client.feed(&host, b"");
    assert_eq!(client.protocol.pipeline(), None);
    fail(&mut client, &host, 1, MOVED);
    assert_eq!((client.forwarded, client.protocol.pipeline()), (true, None));
    assert_eq!(replies(&mut client, &mut host), "OK :1 :1");
}

#[test]
fn a_refused_admin_command_starts_a_new_pipeline() {
    let (mut host, mut client) = start();
    client.feed(&host, b"FLARE.ADMIN CHANGE 2 LEAVE\r\n");
    let fenced = client.protocol.pipeline();
    fail(&mut client, &host, 0, MOVED);
    client.feed(&host, b"GET foo\r\n");
    assert_ne!(client.protocol.pipeline(), fenced);
    assert_eq!(replies(&mut client, &mut host), "-NOTLEADER nil");
}

#[test]
fn keyspace_commands_do_not_renew_a_fence() {
    let (mut host, mut client) = start();
    client.feed(&host, b"GET foo\r\nECHO ");
    fail(&mut client, &host, 0, BUSY);
    let round = format!("{}\r\nDBSIZE\r\nECHO ", "v".repeat(10_000));
    for number in 0..300 {
        let output = client.send(&mut host, round.as_bytes());
        assert_eq!(output.ends_with(b":0\r\n"), number >= 105, "round {number}");
    }
}
