//! Bits, HyperLogLog, geo, SORT, LCS, MSETEX and the order of hashes: limits and
//! formats. The differential test compares their replies with Redis.

use crate::common::{Client, Host, settings};

pub(super) fn standalone() -> (Host, Client) {
    let mut host = Host::with_scripts(settings(2));
    let client = host.connect_standalone();
    (host, client)
}

pub(super) fn expect(host: &mut Host, client: &mut Client, lines: &[(&str, &str)]) {
    for (line, reply) in lines {
        assert_eq!(client.text(host, line), *reply, "{line}");
    }
}

#[test]
fn commands_over_a_limit_change_nothing() {
    let (mut host, mut client) = standalone();
    let last = 8 * host.server.settings().value_bytes_max - 1;
    expect(&mut host, &mut client, &[(&format!("SETBIT foo {last} 1"), ":0")]);
    client.text(&mut host, &format!("RPUSH {{foo}}l{}", " 1".repeat(1000)));
    for (line, error) in [
        (format!("SETBIT bar {} 1", last + 1), "exceeds maximum allowed size"),
        (format!("BITFIELD bar SET u8 0 1 SET u8 {last} 1"), "exceeds maximum allowed size"),
        (format!("BITOP OR {{foo}}r{}", " foo".repeat((1 << 33) / last + 1)), "more than 1 GiB"),
        (format!("PFMERGE bar{}", " bar".repeat(100_000)), "more than 100000 keys"),
        (
            format!("SORT {{foo}}l BY {{foo}}*{} STORE {{foo}}r", "x".repeat(100_000)),
            "more than 64 MiB",
        ),
        ("LCS foo foo".to_owned(), "product of the string lengths"),
    ] {
        let reply = client.text(&mut host, &line);
        assert!(reply.contains(error), "{line:.40}: {reply}");
    }
    expect(&mut host, &mut client, &[("DBSIZE", ":2"), ("BITPOS foo 1", &format!(":{last}"))]);
}

#[test]
fn a_damaged_hyperloglog_is_refused_and_kept() {
    let (mut host, mut client) = standalone();
    for runs in [&b""[..], b"\x7f", b"\x7f\xfe", b"\x7f\xff\x83", &[0x80; 40_000]] {
        let value = [b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80", runs].concat();
        client.raw(&mut host, &[b"SET", b"foo", &value]);
        for line in ["PFCOUNT foo", "PFMERGE foo bar", "PFDEBUG TODENSE foo"] {
            assert!(client.text(&mut host, line).starts_with("-INVALIDOBJ"), "{line}");
        }
        assert_eq!(client.text(&mut host, "STRLEN foo"), format!(":{}", value.len()));
        client.text(&mut host, "PFADD foo a b c");
    }
}

#[test]
fn sort_reads_patterns_in_any_group() {
    let (mut host, mut client) = standalone();
    expect(
        &mut host,
        &mut client,
        &[
            ("SELECT 1", "OK"),
            ("RPUSH list foo bar baz", ":3"),
            ("MSET w:foo 2 w:bar 3 w:baz 1", "OK"),
            ("HSET h:bar name B", ":1"),
            ("SORT list BY w:* GET # GET h:*->name LIMIT 1 2", "['foo' nil 'bar' 'B']"),
            ("SORT list BY w:* DESC STORE sorted", ":3"),
            ("EVAL return(redis.call('sort','sorted','by','x','get','w:*')) 0", "['3' '2' '1']"),
        ],
    );
}

#[test]
fn msetex_across_groups_does_not_copy_the_old_values() {
    let (mut host, mut client) = standalone();
    let element = vec![b'x'; 100_000];
    (0..50).for_each(|_| _ = client.raw(&mut host, &[b"RPUSH", b"foo", &element]));
    expect(&mut host, &mut client, &[("MSETEX 2 foo 1 bar 2 EX 9", ":1"), ("TTL foo", ":9")]);
}

#[test]
fn small_hashes_list_their_fields_in_insertion_order() {
    let (mut host, mut client) = standalone();
    expect(
        &mut host,
        &mut client,
        &[
            ("HSET foo z 1 y 2 x 3 w 4", ":4"),
            ("HDEL foo y", ":1"),
            ("HINCRBY foo y 5", ":5"),
            ("HSETEX foo EX 9 FIELDS 2 z 6 a 7", ":1"),
            ("RENAME foo bar", "OK"),
            ("HVALS bar", "['6' '3' '4' '5' '7']"),
        ],
    );
    for round in 0..600 {
        client.text(&mut host, &format!("HSET bar temporary{round} 1"));
        client.text(&mut host, &format!("HDEL bar temporary{round}"));
    }
    expect(&mut host, &mut client, &[("HKEYS bar", "['z' 'x' 'w' 'y' 'a']")]);
    let usage: usize = client.text(&mut host, "MEMORY USAGE bar")[1..].parse().unwrap();
    assert!(usage < 1000, "{usage} bytes: deleted fields stay in the order");
}
