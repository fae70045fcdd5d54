//! Keyspace commands, RESTORE and HSCAN with NOVALUES in transactions. With two groups, `b` and `c`
//! are in the first, and `a` and `d` in the second.

use engine::{GroupId, Op};

use crate::common::commands::{exec, fill};
use crate::common::{Client, Host, OTHER, settings};

fn standalone() -> (Host, Client) {
    let mut host = Host::with_scripts(settings(2));
    let client = host.connect_standalone();
    (host, client)
}

fn block(host: &mut Host, client: &mut Client, commands: &str) -> String {
    exec(host, client, &Vec::from_iter(commands.split("; ")))
}

#[test]
fn keyspace_commands_see_the_earlier_writes_of_their_transaction_and_no_later_ones() {
    for (commands, expected, size) in [
        ("DBSIZE", "[:2]", 2),
        ("DBSIZE; MSET a 2 c 2; DBSIZE; DEL a b; DBSIZE; SET d 1", "[:2 OK :3 :2 :1 OK]", 2),
        ("RENAME a c; KEYS [ac]; DEL c; KEYS *; SET d 1", "[OK ['c'] :1 ['b'] OK]", 2),
        ("DEL a; RPUSH a x; SCAN 0 TYPE string; LPOP a; DBSIZE", "[:1 :1 ['0' ['b']] 'x' :1]", 1),
        ("DEL a; SADD a x; SCAN 0 TYPE set", "[:1 :1 ['0' ['a']]]", 2),
        ("SADD c x; SCAN 0 TYPE set; SCAN x", "[:1 ['0' ['c']] -ERR invalid cursor]", 3),
        ("DEL a; RANDOMKEY; DEL b; RANDOMKEY; SET c 1; RANDOMKEY", "[:1 'b' :1 nil OK 'c']", 1),
        ("FLUSHDB; SET a 1", "[OK OK]", 1),
        ("GET a; SET c 1; FLUSHDB; INCR a; GET b; SCAN 0", "['1' OK OK :1 nil ['0' ['a']]]", 1),
        ("FLUSHDB; SET a 1; DBSIZE; FLUSHDB; KEYS *", "[OK OK :1 OK []]", 0),
        ("SELECT 1; KEYS *; FLUSHDB; DBSIZE; SELECT 0; GET a", "[OK ['e'] OK :0 OK '1']", 2),
        ("FLUSHALL; SELECT 1", "[OK OK]", 0),
        ("FLUSHDB; SELECT 1", "[OK OK]", 1),
        ("FLUSHDB now; PUBLISH news 1; DBSIZE", "[-ERR syntax error :0 :2]", 2),
        ("EVAL \"redis.call('set','c',1)\" 0; DBSIZE; FLUSHDB", "[nil :3 OK]", 0),
        ("FLUSHDB; EVAL \"return redis.call('incr','a')\" 0", "[OK :1]", 1),
        ("SET c 1; EVAL \"return redis.call('keys','c')\" 0", "[OK ['c']]", 3),
        ("HSET c f v; HSCAN c 0 NOVALUES; DBSIZE", "[:1 ['0' ['f']] :3]", 3),
    ] {
        let (mut host, mut client) = standalone();
        client.send(&mut host, b"SELECT 1\r\nSET e 1\r\nSELECT 0\r\nMSET a 1 b 1\r\n");
        assert_eq!(block(&mut host, &mut client, commands), expected, "{commands}");
        assert_eq!(client.text(&mut host, "DBSIZE"), format!(":{size}"), "{commands}");
    }
}

#[test]
fn on_the_cluster_port_they_cover_the_slots_that_the_node_leads() {
    let (mut host, mut all) = standalone();
    all.text(&mut host, "MSET a 1 b 1");
    host.view.note_leader(GroupId(2), Some(OTHER));
    let mut client = host.connect();
    let commands = "SCAN 0; RANDOMKEY; RENAME b {b}2; CLUSTER GETKEYSINSLOT 3300 1; SET b 1; \
                    CLUSTER COUNTKEYSINSLOT 3300; SET d 1; DBSIZE; FLUSHALL";
    let expected = "[['0' ['b']] 'b' OK ['{b}2'] OK :2 OK :2 OK]";
    assert_eq!(block(&mut host, &mut client, commands), expected);
    assert_eq!(all.text(&mut host, "MGET a b {b}2 d"), "['1' nil nil '1']");
}

#[test]
fn restore_tests_its_key_at_its_place_in_the_transaction() {
    let (mut host, mut client) = standalone();
    client.send(&mut host, b"SELECT 1\r\nRPUSH a x y\r\n");
    let flaredb::resp::reply::Reply::Bulk(dump) = client.ask(&mut host, "DUMP a") else { panic!() };
    let commands = "SET b 1; RESTORE b 0 #; RESTORE b 9000 # REPLACE; DEL a; RESTORE a 0 #; LPOP a"
        .replace('#', &format!("\"{}\"", dump.escape_ascii()));
    let expected = "[OK -BUSYKEY Target key name already exists. OK :1 OK 'x']";
    assert_eq!(block(&mut host, &mut client, &commands), expected);
    assert_eq!(block(&mut host, &mut client, "LLEN a; LLEN b; TTL b"), "[:1 :2 :9]");
}

#[test]
fn a_flush_commits_with_its_transaction_or_not_at_all() {
    let (mut host, mut client) = standalone();
    let mut other = host.connect_standalone();
    client.send(&mut host, b"MSET a 1 b 1\r\nWATCH a\r\n");
    other.text(&mut host, "INCR a");
    assert_eq!(block(&mut host, &mut client, "FLUSHDB"), "nil");

    // Of the keys that are created after the listing, it deletes those that the transaction names.
    client.feed(&host, b"MULTI\r\nFLUSHDB\r\nINCR c\r\nEXEC\r\n");
    while matches!(client.requests.front(), Some((_, Op::Read(_), _))) {
        client.step(&mut host);
    }
    assert_eq!(block(&mut host, &mut other, "MSET c 5 d 5; MGET a b"), "[OK ['2' '1']]");
    client.send(&mut host, b"");
    assert_eq!(other.text(&mut host, "MGET a b c d"), "[nil nil '1' '5']");

    fill(&mut host, &mut client, "MSET", "{a}# 1", 99_999);
    assert!(block(&mut host, &mut client, "FLUSHDB; SET a 1").ends_with("Send it outside MULTI"));
    assert_eq!(client.text(&mut host, "DBSIZE"), ":100001");
}
