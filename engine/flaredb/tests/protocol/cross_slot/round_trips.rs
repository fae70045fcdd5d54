//! Replies at the decision, and order per key.

use super::*;

/// Runs a block that group 1 coordinates up to its decision, and the rest `later_ms` later. Returns
/// the reply to EXEC, and whether it came at the decision.
fn run_block(
    host: &mut Host,
    client: &mut Client,
    commands: &str,
    later_ms: u64,
) -> (String, bool) {
    let begun =
        begin(host, client, &format!("MULTI;INCR bar;{commands};EXEC").replace(';', "\r\n"));
    client.output.clear();
    assert!(host.deliver(1, 2) && host.deliver(2, 1));
    host.unix_ms += later_ms;
    let Some(outcome) = host.take_completed(begun.group, begun.entry) else {
        return (finish(host, client, begun), false);
    };
    client.settle(host, begun.ticket, outcome);
    while host.deliver_mail() {}
    (String::from_utf8(client.send(host, b"")).unwrap(), true)
}

#[test]
fn a_reply_at_the_decision_is_true_of_a_later_commit() {
    let (mut host, mut client) = two_groups();
    let expiry = host.unix_ms + 500;
    let reply = run_block(&mut host, &mut client, "SET foo 5 PX 500;INCR foo;PEXPIRETIME foo", 100);
    assert_eq!(reply, (format!("*4\r\n:1\r\n+OK\r\n:6\r\n:{expiry}\r\n"), true));
    assert_eq!(client.text(&mut host, "PEXPIRETIME foo"), format!(":{expiry}"));
    // The key expires between the vote and the commit, under its new name.
    let reply = run_block(&mut host, &mut client, "RENAME foo {foo}2;INCR {foo}2", 1000);
    assert_eq!(reply, ("*3\r\n:2\r\n+OK\r\n:7\r\n".to_owned(), true));
    assert_eq!(client.text(&mut host, "GET {foo}2"), "nil");
}

#[test]
fn uncertain_or_long_answers_wait_for_the_commit() {
    let (mut host, mut client) = two_groups();
    client.text(&mut host, "SETRANGE foo 100000 x");
    for command in ["GET foo", "SPOP {foo}set", "XADD {foo}log * a b", "PEXPIREAT foo 1"] {
        assert!(!run_block(&mut host, &mut client, command, 0).1, "{command}");
    }
}

#[test]
fn order_per_key_sends_one_request_to_each_group() {
    let pipeline = b"INCR foo\r\nINCR bar\r\nINCR foo\r\nGET bar\r\nMGET foo bar\r\nDEL foo\r\n";
    for (setup, requests) in [
        ("PING", 1),
        ("FLARE.ORDER key", 2),
        ("FLARE.ORDER KEY\r\nRESET", 1),
        ("CONFIG SET pipeline-order-per-key 1", 2),
        ("CONFIG SET pipeline-order-per-key 1\r\nFLARE.ORDER SEND", 1),
        ("FLARE.ORDER ANY", 1),
    ] {
        let mut host = Host::new(2);
        let mut client = host.connect_standalone();
        let reply = client.send(&mut host, format!("{setup}\r\n").as_bytes());
        assert_eq!(reply.starts_with(b"-ERR syntax"), setup.ends_with("ANY"));
        client.feed(&host, pipeline);
        assert_eq!(client.requests.len(), requests, "{setup}");
        let replies = b":1\r\n:1\r\n:2\r\n$1\r\n1\r\n*2\r\n$1\r\n2\r\n$1\r\n1\r\n:1\r\n";
        assert_eq!(client.send(&mut host, b""), replies, "{setup}");
    }
}
