//! MULTI, EXEC and WATCH behaviour that the comparison with Redis does not cover.

use engine::{GroupId, Op};

use crate::common;
use crate::common::{Host, OTHER};

fn pipeline(commands: &[&str]) -> Vec<u8> {
    let lines = commands.iter().flat_map(|command| [command.as_bytes(), b"\r\n"]);
    lines.collect::<Vec<_>>().concat()
}

#[test]
fn a_transaction_is_one_entry_of_the_log() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    let replies = client.send(
        &mut host,
        &pipeline(&["MULTI", "SET a 1", "INCR a", "GET a", "PING", "SET a", "EXEC"]),
    );
    assert!(replies.ends_with(b"-EXECABORT Transaction discarded because of previous errors.\r\n"));
    assert!(host.logs[0].is_empty(), "an invalid command aborts the transaction");
    let commands = ["MULTI", "SET a 1", "INCR a", "GET a", "PING", "SET a 1 FOO", "EXEC"];
    let replies = client.send(&mut host, &pipeline(&commands));
    let expected = b"*5\r\n+OK\r\n:2\r\n$1\r\n2\r\n+PONG\r\n-ERR syntax error\r\n";
    assert!(replies.ends_with(expected), "{}", replies.escape_ascii());
    assert_eq!(host.logs[0].len(), 1);
}

#[test]
fn what_was_watched_in_a_pipeline_is_known_before_the_transaction_is_sent() {
    let mut host = Host::new(1);
    let (mut client, mut other) = (host.connect(), host.connect());
    client.feed(&host, &pipeline(&["WATCH a", "MULTI", "SET a mine", "EXEC"]));
    assert_eq!(client.requests.len(), 1, "later commands wait for WATCH");
    assert!(client.step(&mut host));
    other.text(&mut host, "SET a theirs");
    client.run(&mut host);
    assert!(client.output.ends_with(b"+QUEUED\r\n*-1\r\n"));
    assert_eq!(other.text(&mut host, "GET a"), "'theirs'");

    client.output.clear();
    assert_eq!(client.text(&mut host, "UNWATCH"), "OK");
    let replies = client.send(&mut host, &pipeline(&["MULTI", "SET a mine", "EXEC"]));
    assert!(replies.ends_with(b"*1\r\n+OK\r\n"), "nothing is watched any more");
}

#[test]
fn what_is_watched_is_kept_once_and_has_an_end() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    for _ in 0..100 {
        assert_eq!(client.text(&mut host, "WATCH a"), "OK");
    }
    client.text(&mut host, "MULTI");
    assert_eq!(client.text(&mut host, "EXEC"), "[]");
    let entry = &host.logs[0].last().unwrap().1;
    assert!(entry.len() < 50, "{} bytes", entry.len());

    let long = vec![b'k'; 1_000_000];
    let watch = |n| client.raw(&mut host, &[b"WATCH", &[b"{a}", &long[..], &[n]].concat()]);
    let replies: Vec<_> = (0..9).map(watch).collect();
    assert!(replies[0].starts_with(b"+OK") && replies[8].starts_with(b"-ERR too many keys"));
    assert_eq!(client.text(&mut host, "UNWATCH"), "OK");
    assert_eq!(client.text(&mut host, "WATCH a"), "OK");
}

#[test]
fn a_key_that_dies_while_it_is_watched_has_changed() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    client.text(&mut host, "SET a 1 PX 100");
    client.text(&mut host, "WATCH a");
    host.unix_ms += 200;
    client.text(&mut host, "MULTI");
    client.text(&mut host, "SET {a}b 1");
    assert_eq!(client.text(&mut host, "EXEC"), "nil");
    assert_eq!(client.text(&mut host, "EXISTS {a}b"), ":0");
}

#[test]
fn a_command_for_another_node_fails_the_transaction() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    client.text(&mut host, "MULTI");
    host.view.note_leader(GroupId(1), Some(OTHER));
    assert!(client.text(&mut host, "SET a 1").starts_with("-MOVED"));
    host.view.note_leader(GroupId(1), Some(common::NODE));
    assert_eq!(client.text(&mut host, "SET a 1"), "QUEUED");
    assert!(client.text(&mut host, "EXEC").starts_with("-EXECABORT"));
}

#[test]
fn what_is_for_the_server_happens_only_where_the_transaction_does() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    let alone = pipeline(&["MULTI", "CLIENT SETNAME one", "CLIENT GETNAME", "EXEC"]);
    assert!(client.send(&mut host, &alone).ends_with(b"*2\r\n+OK\r\n$3\r\none\r\n"));
    assert!(host.logs[0].is_empty(), "no command needs a group");
    client.send(&mut host, &pipeline(&["MULTI", "CLIENT SETNAME two", "SET a 1"]));
    host.view.note_leader(GroupId(1), Some(OTHER));
    assert!(client.text(&mut host, "EXEC").contains("MOVED"));
    assert_eq!(client.text(&mut host, "CLIENT GETNAME"), "'one'", "the transaction has ended");
}

#[test]
fn a_transaction_never_grows_beyond_its_limit() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    client.text(&mut host, "MULTI");
    let value = vec![b'v'; 1 << 20];
    let mut refused = 0;
    for _ in 0..96 {
        let reply = client.raw(&mut host, &[b"SET", b"a", &value]);
        refused += usize::from(reply.starts_with(b"-ERR transaction exceeds 96 MiB"));
    }
    assert_eq!(refused, 1, "exactly one command is refused");
    assert!(client.text(&mut host, "EXEC").starts_with("-EXECABORT"));
    assert!(host.logs[0].is_empty());
}

#[test]
fn a_random_key_is_one_that_is_there() {
    let mut host = Host::new(4);
    let mut client = host.connect();
    assert_eq!(client.text(&mut host, "RANDOMKEY"), "nil");
    for i in 0..20 {
        client.text(&mut host, &format!("SET k{i} v"));
    }
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..200 {
        host.unix_ms += 1;
        let key = client.text(&mut host, "RANDOMKEY");
        assert!(key.starts_with("'k"), "{key}");
        seen.insert(key);
    }
    assert!(seen.len() > 10, "{} of 20", seen.len());
    let reads = |op: &Op| matches!(op, Op::Read(_));
    client.feed(&host, b"RANDOMKEY\r\n");
    assert!(client.requests.iter().all(|(_, op, _)| reads(op)));
    client.run(&mut host);
    client.output.clear();
    // The only live key among many expired ones was set just before.
    let all = client.send(&mut host, &pipeline(&["FLUSHALL", "SET alive 1", "RANDOMKEY"]));
    assert_eq!(all, b"+OK\r\n+OK\r\n$5\r\nalive\r\n");
    (0..50).for_each(|i| drop(client.text(&mut host, &format!("SET k{i} v PX 5"))));
    host.unix_ms += 10;
    for _ in 0..20 {
        host.unix_ms += 1;
        assert_eq!(client.text(&mut host, "RANDOMKEY"), "'alive'");
    }
}

#[test]
fn a_command_in_a_session_takes_effect_once() {
    let mut host = Host::new(2);
    let mut client = host.connect();
    let session = client.text(&mut host, "FLARE.SESSION OPEN")[1..].to_owned();
    assert_ne!(client.text(&mut host, "FLARE.SESSION OPEN")[1..], session);
    let incr = format!("FLARE.ONCE {session} 0 0 INCR n");
    assert_eq!(client.text(&mut host, &incr), ":1");
    // A retry from another connection, as after a disconnect.
    let mut again = host.connect();
    assert_eq!(again.text(&mut host, &incr), ":1");
    assert_eq!(again.text(&mut host, "GET n"), "'1'");
    assert_eq!(again.text(&mut host, &format!("FLARE.ONCE {session} 1 1 GET n")), "'1'");

    // For a transaction, FLARE.ONCE wraps the EXEC.
    for _ in 0..2 {
        client.text(&mut host, "MULTI");
        assert!(client.text(&mut host, &incr).starts_with("-ERR FLARE.ONCE can only wrap"));
        client.text(&mut host, "DISCARD");
        client.text(&mut host, "MULTI");
        client.text(&mut host, "INCR n");
        assert_eq!(client.text(&mut host, &format!("FLARE.ONCE {session} 2 1 EXEC")), "[:2]");
    }
    for wrong in ["FLARE.ONCE x 0 0 INCR n", "FLARE.ONCE 1 0 0", "FLARE.ONCE 1 0 1 INCR n"] {
        assert!(client.text(&mut host, wrong).starts_with("-ERR"), "{wrong}");
    }
    assert!(client.text(&mut host, "FLARE.ONCE 1 0 0 FLUSHALL").starts_with("-ERR FLARE.ONCE"));
    assert_eq!(client.text(&mut host, &format!("FLARE.SESSION CLOSE {session}")), "OK");
}
