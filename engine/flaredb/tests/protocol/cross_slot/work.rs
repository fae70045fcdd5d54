//! The work limit of transactions, transactions that are not logged, and reads in steps.

use engine::{Op, StateMachine};
use flaredb::Settings;

use super::two_groups;
use crate::common::commands::{exec, fill};
use crate::common::{Host, settings};

fn key_counts(host: &Host) -> Vec<u64> {
    host.groups.iter().map(|kv| kv.export().count() as u64).collect()
}

#[test]
fn a_transaction_over_the_work_limit_has_no_effect() {
    let (mut host, mut client) = two_groups();
    // A scan of this list is 327,700 units of work.
    for _ in 0..20 {
        client.raw(&mut host, &[b"RPUSH", b"{foo}list", &[b'x'; 1 << 20]]);
    }
    let before = key_counts(&host);
    // In one slot, in one group and across groups.
    for first in ["SET {foo}new 1", "SET a 1", "SET bar 1"] {
        let commands = [vec![first], vec!["LREM {foo}list 0 y"; 310]].concat();
        let reply = exec(&mut host, &mut client, &commands);
        assert!(reply.contains("exceeds the limit on work"), "{first}: {reply}");
        assert_eq!(key_counts(&host), before);
    }
    let commands = [vec!["SET bar 1"], vec!["LREM {foo}list 0 y"; 300]].concat();
    assert!(exec(&mut host, &mut client, &commands).starts_with("[OK :0"));
}

#[test]
fn a_pipeline_of_slow_commands_on_large_values_is_not_one_entry() {
    let mut host = Host::new(2);
    let mut client = host.connect_standalone();
    for (elements, is_batch) in [(10, true), (100_000, false)] {
        fill(&mut host, &mut client, "RPUSH foo", "m#", elements);
        let logged = host.logs[1].len();
        let replies = client.send(&mut host, "LREM foo 0 x\r\n".repeat(50).as_bytes());
        assert_eq!(replies, ":0\r\n".repeat(50).as_bytes());
        assert_eq!(host.logs[1].len() - logged, if is_batch { 1 } else { 51 });
    }
}

#[test]
fn reads_across_groups_have_the_work_limit_and_long_ones_leave_their_batch() {
    let (mut host, mut client) = two_groups();
    client.text(&mut host, "SET bar 1");
    for _ in 0..20 {
        client.raw(&mut host, &[b"RPUSH", b"foo", &[b'x'; 1 << 20]]);
    }
    let (logged, commands) = (host.logs.concat().len(), [vec!["GET bar"], vec!["LPOS foo y"; 310]]);
    assert!(exec(&mut host, &mut client, &commands.concat()).contains("limit on work"));

    let mut client = host.connect_standalone();
    let (steps, pipeline) = (host.read_steps, "GET bar\r\n".repeat(3) + "LRANGE foo 0 9\r\n");
    assert!(client.send(&mut host, pipeline.as_bytes()).len() > 10 << 20);
    assert!(host.read_steps - steps > 10);
    assert_eq!(host.logs.concat().len(), logged);
}

#[test]
fn a_transaction_without_writes_is_not_logged() {
    let (mut host, mut client) = two_groups();
    let mut other = host.connect();
    client.send(&mut host, b"SET foo 1 PX 5000\r\nRPUSH {foo}list a b\r\nWATCH foo\r\n");
    let reads = ["GET foo", "PING", "PTTL foo", "LRANGE {foo}list 0 -1"];
    let logged = host.logs[1].len();
    host.unix_ms += 2000;
    assert_eq!(exec(&mut host, &mut client, &reads), "['1' PONG :3000 ['a' 'b']]");
    client.text(&mut host, "WATCH foo");
    other.text(&mut host, "INCR foo");
    assert_eq!(exec(&mut host, &mut client, &reads), "nil");
    assert_eq!(host.logs[1].len(), logged + 2, "WATCH and INCR");

    // No reply may show an expiry that is not in the log.
    host.unix_ms += 4000;
    assert_eq!(exec(&mut host, &mut client, &reads), "[nil PONG :-2 ['a' 'b']]");
    assert_eq!(host.logs[1].len(), logged + 3);
}

#[test]
fn a_long_read_takes_steps_and_has_the_reply_of_a_whole_one() {
    const ELEMENTS: usize = 20_000;
    let (mut host, mut client) = two_groups();
    for (command, words) in [
        ("RPUSH {t}list", "m#"),
        ("SADD {t}set", "m#"),
        ("SADD {t}other", "m#0"),
        ("ZADD {t}zset", "#.5 m#"),
        ("HSET {t}hash", "f# v#"),
    ] {
        fill(&mut host, &mut client, command, words, ELEMENTS);
    }
    client.send(&mut host, "XADD {t}stream * f v\r\n".repeat(ELEMENTS).as_bytes());
    for command in [
        "LRANGE {t}list 3 -3",
        "SMEMBERS {t}set",
        "SRANDMEMBER {t}set 15000",
        "SRANDMEMBER {t}set -30000",
        "SUNION {t}set {t}other",
        "SDIFF {t}set {t}other",
        "SINTER {t}set {t}other",
        "SINTERCARD 2 {t}set {t}other LIMIT 1900",
        "ZRANGE {t}zset 3 -3 WITHSCORES",
        "ZREVRANGEBYSCORE {t}zset 19000 7",
        "ZRANDMEMBER {t}zset 30000 WITHSCORES",
        "ZUNION 3 {t}zset {t}set {t}other WEIGHTS -1 2 3 WITHSCORES",
        "ZINTER 2 {t}zset {t}set",
        "ZDIFF 2 {t}zset {t}other WITHSCORES",
        "XRANGE {t}stream - +",
        "XREVRANGE {t}stream + - COUNT 19000",
        "XREAD COUNT 8192 STREAMS {t}stream {t}none {t}stream {t}stream 0 0 + 0",
        "HGETALL {t}hash",
        "HVALS {t}hash",
        "DUMP {t}hash",
        "DUMP {t}list",
        "DUMP {t}set",
        "DUMP {t}zset",
    ] {
        client.feed(&host, format!("{command}\r\n").as_bytes());
        let Some((group, op @ Op::Read(query), _)) = client.requests.front() else { panic!() };
        let (mut whole, steps) = (Vec::new(), host.read_steps);
        host.groups[group.0 as usize - 1].read(query, &mut whole);
        assert!(host.perform(*group, op).unwrap() == whole && whole[0] != b'-', "{command}");
        assert!(host.read_steps - steps >= 4, "{command}");
        client.send(&mut host, b"");
    }
}

#[test]
fn a_read_in_steps_is_refused_when_it_reaches_the_reply_limit() {
    let (mut host, mut client) = two_groups();
    for _ in 0..33 {
        client.raw(&mut host, &[b"RPUSH", b"foo", &[b'x'; 1 << 20]]);
    }
    assert!(client.text(&mut host, "LRANGE foo 0 -1").contains("longer than 32 MiB"));
    fill(&mut host, &mut client, "RPUSH foo", "m#", 5000);
    assert!(client.text(&mut host, "DUMP foo").contains("longer than 32 MiB"));
}

#[test]
fn many_small_changes_to_a_sketch_or_a_long_bitmap_are_within_the_work_limit() {
    let (mut host, mut client) = two_groups();
    client.text(&mut host, "SETBIT bar 8000000 1");
    for (command, count) in [("PFADD foo #", 25_000), ("SETBIT bar # 1", 10_000)] {
        let all = Vec::from_iter((0..count).map(|n| command.replace('#', &n.to_string())));
        let reply = exec(&mut host, &mut client, &Vec::from_iter(all.iter().map(String::as_str)));
        assert!(reply.starts_with("[:"), "{reply}");
    }
}

#[test]
fn a_script_on_copies_may_change_one_expiry_many_times() {
    let (mut host, mut client) = two_groups();
    host.server.disable_script_time_limits();
    client.text(&mut host, "SETRANGE foo 1000000 x");
    let script =
        b"redis.call('set', KEYS[1], 1) for i = 1, 7000 do redis.call('persist', KEYS[2]) end";
    let reply = client.raw(&mut host, &[b"EVAL", script, b"2", b"bar", b"foo"]);
    assert_eq!(reply, b"$-1\r\n");
}

/// Like the test of version 8, with a limit of 10,000, in one slot and across groups.
#[test]
fn the_formats_and_work_counts_of_version_14_do_not_change() {
    let (mut host, mut client) = two_groups();
    let long = "x".repeat(64_000);
    fill(&mut host, &mut client, "PFADD {foo}p", "#", 500);
    fill(&mut host, &mut client, "HSET {foo}h", "# v", 100);
    client.text(&mut host, &format!("HSET {{foo}}n {long} {long}"));
    client.text(&mut host, &format!("MSET {{foo}}t {long} {{foo}}f 1e300"));
    let mut most_steps = |first: &str, command: &str| {
        let is_served = |count: &usize| {
            let commands = [vec![first], vec![command; *count]].concat();
            client.send(&mut host, format!("MULTI\r\n{}\r\n", commands.join("\r\n")).as_bytes());
            client.feed(&host, b"EXEC\r\n");
            let Some((_, Op::Write(entry), _)) = client.requests.front_mut() else { panic!() };
            let at = entry.windows(4).position(|it| it == [0x80, 0xc2, 0xd7, 0x2f]).unwrap();
            assert_eq!(
                (entry[at - 9], host.groups[0].command_version(&entry[at - 10..])),
                (54, 14)
            );
            *entry = [&entry[..at], &[0x90, 0xce, 0x80, 0], &entry[at + 4..]].concat().into();
            client.send(&mut host, b"").starts_with(b"*")
        };
        (1..40).take_while(is_served).count()
    };
    let commands = [
        "PFADD {foo}p 1 2 3 4 5 6 7 8 9",
        "PFCOUNT {foo}p",
        "PFMERGE {foo}e",
        "BITCOUNT {foo}t",
        "SETRANGE {foo}t 0 x",
        "INCRBYFLOAT {foo}f 1",
        "MEMORY USAGE {foo}h SAMPLES 0",
        "HSCAN {foo}n 0 MATCH y",
        "COPY {foo}n {foo}d REPLACE",
    ];
    let counts =
        ["LTRIM foo 0 0", "LTRIM bar 0 0"].map(|first| commands.map(|it| most_steps(first, it)));
    assert_eq!(counts, [[17, 6, 6, 10, 9, 10, 24, 9, 4], [17, 6, 6, 10, 10, 10, 25, 9, 4]]);
    let limit = [0x87, 0x10, 0x27, 0, 0, 1, 0, 0, 0];
    let mut mail = host.logs[1].iter().filter(|(_, entry)| entry.windows(9).any(|it| it == limit));
    assert_eq!(mail.next().map(|(_, entry)| entry[1]), Some(52), "mail of version 14");
}

#[test]
fn many_edits_of_a_long_string_are_applied() {
    let mut host = Host::with(Settings { value_bytes_max: 16 << 20, ..settings(2) });
    let mut client = host.connect();
    client.text(&mut host, "SETRANGE foo 14999999 x");
    for edit in ["APPEND foo y", "SETRANGE foo 7 y", "PEXPIRE foo 100000", "PERSIST foo"] {
        // In one slot, in one group and across groups.
        for first in ["SET {foo}new 1", "SET a 1", "SET bar 1"] {
            let reply = exec(&mut host, &mut client, &[vec![first], vec![edit; 500]].concat());
            assert!(reply.contains("[OK :"), "{first}, {edit}: {reply}");
        }
    }
    for (kv, log) in host.groups.iter().zip(&host.logs) {
        let needed = log.iter().map(|(_, entry)| kv.command_version(entry)).max();
        assert_eq!(needed, Some(16));
    }
    assert_eq!(client.text(&mut host, "STRLEN foo"), ":15001500");
}

/// Like the test of version 14. The first edit is 1,000 units, and each later one 256.
#[test]
fn the_formats_and_work_counts_of_version_16_do_not_change() {
    let (mut host, mut client) = two_groups();
    client.text(&mut host, "SETRANGE foo 63999 x");
    let mut is_served = |first: &str, count: usize| {
        let commands = [vec![first], vec!["SETRANGE foo 0 x"; count]].concat();
        client.send(&mut host, format!("MULTI\r\n{}\r\n", commands.join("\r\n")).as_bytes());
        client.feed(&host, b"EXEC\r\n");
        let Some((_, Op::Write(entry), _)) = client.requests.front_mut() else { panic!() };
        let at = entry.windows(4).position(|it| it == [0x80, 0xc2, 0xd7, 0x2f]).unwrap();
        assert_eq!((entry[at - 9], host.groups[0].command_version(entry)), (62, 16));
        // The limit becomes 20,000.
        *entry = [&entry[..at], &[0xa0, 0x9c, 0x81, 0], &entry[at + 4..]].concat().into();
        client.send(&mut host, b"").starts_with(b"*")
    };
    for first in ["SET {foo}a 1", "SET bar 1"] {
        assert_eq!([75, 76].map(|count| is_served(first, count)), [true, false], "{first}");
    }
    let limit = [0x87, 0x20, 0x4e, 0, 0, 2, 0, 0, 0];
    let mut mail = host.logs[1].iter().filter(|(_, entry)| entry.windows(9).any(|it| it == limit));
    assert_eq!(mail.next().map(|(_, entry)| entry[1]), Some(63), "mail of version 16");
}
