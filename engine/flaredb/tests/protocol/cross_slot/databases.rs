//! Numbered databases, and the state of a connection that CLIENT REPLY sets.

use super::values::{expect, standalone};
use crate::common::{Client, Host};

/// The stored form of the key `foo` in database 1. It is a part of the data format.
const STORED_FOO: &[u8] = b"\xffdb\xfe\0\x80\x81\x80\x40\x4efoo";

#[test]
fn each_database_has_its_own_keys() {
    let (mut host, mut client) = standalone();
    expect(
        &mut host,
        &mut client,
        &[
            ("MSET foo 0 bar 0 only0 0", "OK"),
            ("SELECT 1", "OK"),
            ("MGET foo bar", "[nil nil]"),
            ("SET foo 1 EX 100", "OK"),
            ("RPUSH bar a b", ":2"),
            ("BLPOP missing bar 0", "['bar' 'a']"),
            ("XGROUP CREATE stream g 0 MKSTREAM", "OK"),
            ("XPENDING stream h", "-NOGROUP No such key 'stream' or consumer group 'h'"),
            ("KEYS f*", "['foo']"),
            ("SCAN 0 COUNT 100 TYPE list", "['0' ['bar']]"),
            ("DBSIZE", ":3"),
            ("MOVE foo 0", ":0"),
            ("MOVE missing 0", ":0"),
            ("MOVE foo 2", ":1"),
            ("COPY bar foo DB 3", ":1"),
            ("FLUSHDB", "OK"),
            ("RANDOMKEY", "nil"),
            ("SELECT 2", "OK"),
            ("RANDOMKEY", "'foo'"),
            ("TTL foo", ":100"),
            ("SELECT 16", "-ERR DB index is out of range"),
            ("RESET", "RESET"),
            ("DBSIZE", ":3"),
        ],
    );
    let info = client.text(&mut host, "INFO keyspace");
    for line in ["db0:keys=3,expires=0", "db2:keys=1,expires=1", "db3:keys=1,expires=0"] {
        assert!(info.contains(line) && !info.contains("db1"), "{info}");
    }
    let mut cluster_port = host.connect();
    expect(&mut host, &mut cluster_port, &[("FLUSHDB", "OK"), ("DBSIZE", ":0")]);
    expect(&mut host, &mut client, &[("SELECT 3", "OK"), ("LPOP foo", "'b'"), ("SELECT 2", "OK")]);
    expect(&mut host, &mut client, &[("DBSIZE", ":1"), ("FLUSHALL", "OK"), ("DBSIZE", ":0")]);
}

#[test]
fn select_works_in_transactions_and_scripts() {
    let (mut host, mut client) = standalone();
    for line in ["MULTI", "SET foo 0", "SELECT 1", "SET foo 1", "SELECT 99", "SET bar 1"] {
        client.text(&mut host, line);
    }
    let script = "redis.call('select',0)return{KEYS[1],redis.call('get',KEYS[1])}";
    expect(
        &mut host,
        &mut client,
        &[
            ("EXEC", "[OK OK OK -ERR DB index is out of range OK]"),
            ("MULTI", "OK"),
            ("SELECT 0", "QUEUED"),
            ("DISCARD", "OK"),
            (&format!("EVAL {script} 1 foo"), "['foo' '0']"),
            ("EVAL redis.call('set','new',1)return(redis.call('keys','[fn]*')) 0", "['foo' 'new']"),
            ("MGET foo bar", "['1' '1']"),
        ],
    );
}

#[test]
fn an_aborted_transaction_selects_nothing() {
    let (mut host, mut client) = standalone();
    let replies =
        send(&mut host, &mut client, "WATCH foo;SET foo 0;MULTI;SELECT 1;SET foo 1;EXEC;GET foo");
    assert!(replies.ends_with("*-1\r\n$1\r\n0\r\n"), "{replies}");
    let replies = send(&mut host, &mut client, "WATCH foo;MULTI;SELECT 1;SET foo 1;EXEC;GET foo");
    assert!(replies.ends_with("+OK\r\n$1\r\n1\r\n"), "{replies}");
}

#[test]
fn no_key_name_reaches_another_database() {
    let (mut host, mut client) = standalone();
    expect(
        &mut host,
        &mut client,
        &[("SELECT 1", "OK"), ("SET foo secret", "OK"), ("SELECT 0", "OK")],
    );
    assert_eq!(client.raw(&mut host, &[b"GETSET", STORED_FOO, b"plain"]), b"$-1\r\n");
    let listed = [b"*1\r\n$13\r\n", STORED_FOO, b"\r\n"].concat();
    assert_eq!(client.raw(&mut host, &[b"KEYS", STORED_FOO]), listed);
    expect(&mut host, &mut client, &[("FLARE.STOREDKEYS", ":16"), ("DBSIZE", ":2")]);
    assert_eq!(client.raw(&mut host, &[b"GET", STORED_FOO]), b"$6\r\nsecret\r\n");
}

fn send(host: &mut Host, client: &mut Client, lines: &str) -> String {
    String::from_utf8(client.send(host, (lines.replace(';', "\r\n") + "\r\n").as_bytes())).unwrap()
}

#[test]
fn client_reply_drops_replies_but_not_messages() {
    let (mut host, standalone) = standalone();
    for mut client in [standalone, host.connect()] {
        let mut send = |lines: &str| send(&mut host, &mut client, lines);
        assert_eq!(
            send("DEL foo;INCR foo;CLIENT REPLY OFF;INCR foo;PING;NOSUCH;KEYS *")[4..],
            *":1\r\n"
        );
        assert_eq!(send("CLIENT REPLY SKIP;INCR foo;CLIENT REPLY ON;INCR foo"), "+OK\r\n:4\r\n");
        assert_eq!(send("CLIENT REPLY SKIP;INCR foo;ECHO a;INCR foo"), "$1\r\na\r\n:6\r\n");
        for skipped in
            ["EVAL return 0", "BLPOP missing x", "SORT missing BY *", "XREAD BLOCK 9 STREAMS foo 0"]
        {
            assert_eq!(
                send(&format!("CLIENT REPLY SKIP;{skipped};PING")),
                "+PONG\r\n",
                "{skipped}"
            );
        }
        assert!(send("MULTI;CLIENT REPLY OFF;EXEC").contains("EXECABORT"));
        assert_eq!(
            send("CLIENT REPLY OFF;SUBSCRIBE c"),
            "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n"
        );
        assert_eq!(send("RESET"), "+RESET\r\n");
    }
}
