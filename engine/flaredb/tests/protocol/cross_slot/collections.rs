//! Moves, pops and XREAD across slots.

use super::{begin, finish, two_groups};
use crate::common::{Client, Host};

fn log_bytes(host: &Host) -> usize {
    host.logs.iter().flatten().map(|(_, entry)| entry.len()).sum()
}

/// Runs commands on the keys `A` and `B` under two other names. Returns the raw replies.
fn run(host: &mut Host, client: &mut Client, commands: &str, [a, b]: [&str; 2]) -> String {
    let commands = format!("{commands};").replace("@A", a).replace("@B", b).replace(';', "\r\n");
    let replies = String::from_utf8(client.send(host, commands.as_bytes())).unwrap();
    replies.replace(a, "@A").replace(b, "@B")
}

#[test]
fn commands_across_slots_reply_and_act_as_within_a_slot() {
    let families = [
        (
            "RPUSH @ a b c",
            "LRANGE @ 0 -1",
            "LMOVE @A @B LEFT RIGHT,LMOVE @A @B right left,LMOVE @A @B UP LEFT,RPOPLPUSH @A @B,\
             LMPOP 2 @A @B RIGHT COUNT 2,LMPOP 3 @B @B @A LEFT,LMPOP 2 @A @B UP,\
             MULTI;LMPOP 2 @A @B;LPOP @A;LLEN @B;EXEC,LMPOP 2 @A @B,\
             MULTI;BRPOP @A @B 0;LLEN @B;EXEC,MULTI;BLMOVE @A @B LEFT LEFT -1;EXEC,\
             MULTI;BRPOPLPUSH @A @B 0;RPOP @B;EXEC,MULTI;LPUSH @A x;RPOPLPUSH @A @B;EXEC,\
             MULTI;RPOPLPUSH @A @B;RPOPLPUSH @B @A;EXEC",
        ),
        ("SADD @ 1 2", "SMEMBERS @", "SMOVE @A @B 1,SMOVE @A @B 3"),
        (
            "ZADD @ 1 a 2 b",
            "ZRANGE @ 0 -1",
            "ZMPOP 2 @A @B MAX,MULTI;BZPOPMIN @B @A 0;EXEC,MULTI;BZMPOP 0 2 @A @B MIN COUNT 9;EXEC",
        ),
        (
            "XADD @ 1 f v;XADD @ 2 f w",
            "XLEN @",
            "XREAD STREAMS @A @B 0 1,XREAD COUNT 1 STREAMS @A @B 2 0,XREAD STREAMS @A @B 0 x",
        ),
    ];
    let (mut host, mut client) = two_groups();
    for (version, (create, read, commands)) in
        [2, 3].into_iter().flat_map(|v| families.map(|f| (v, f)))
    {
        client.send(&mut host, format!("HELLO {version}\r\n").as_bytes());
        let states = ["PING", "SET @ text", create];
        let for_key = |commands: &str, key| commands.replace('@', key);
        for (a, b) in states.into_iter().flat_map(|a| states.map(|b| (a, b))) {
            for command in commands.split(',') {
                let [a, b, read_a, read_b] =
                    [(a, "@A"), (b, "@B"), (read, "@A"), (read, "@B")].map(|(c, k)| for_key(c, k));
                let all = format!("DEL @A @B;{a};{b};{command};{read_a};{read_b}");
                let within = run(&mut host, &mut client, &all, ["{bar}1", "{bar}2"]);
                let across = run(&mut host, &mut client, &all, ["{bar}3", "{foo}4"]);
                assert_eq!(across, within, "RESP{version}: {all}");
            }
        }
    }
}

#[test]
fn the_cost_across_slots_does_not_depend_on_the_size_of_the_collections() {
    let (mut host, mut client) = two_groups();
    let large = vec![b'x'; 900 << 10];
    for (number, key) in (0..10).zip(["bar", "foo"].into_iter().cycle()) {
        let (number, mut element) = ((number + 1).to_string(), large.clone());
        element.extend(number.bytes());
        let key = |prefix: &str| format!("{prefix}{{{key}}}").into_bytes();
        client.raw(&mut host, &[b"RPUSH", &key("l"), &element]);
        client.raw(&mut host, &[b"SADD", &key("s"), &element]);
        client.raw(&mut host, &[b"ZADD", &key("z"), b"1", &element]);
        client.raw(&mut host, &[b"XADD", &key("x"), number.as_bytes(), b"f", &element]);
    }
    client.send(&mut host, b"LPUSH l{bar} a b c\r\nSADD s{bar} m\r\nZADD z{foo} 0 m\r\n");
    client.send(&mut host, b"XADD x{foo} 11 f v\r\n");
    let once =
        format!("FLARE.ONCE {} 1 1", client.text(&mut host, "FLARE.SESSION OPEN")).replace(':', "");
    let before = log_bytes(&host);
    for (command, reply) in [
        ("LMOVE l{bar} l{foo} LEFT LEFT", "'c'"),
        (&format!("{once} BLMOVE l{{bar}} l{{foo}} LEFT LEFT 0"), "'b'"),
        (&format!("{once} BLMOVE l{{bar}} l{{foo}} LEFT LEFT 0"), "'b'"),
        ("BLPOP none l{foo} l{bar} 0", "['l{foo}' 'b']"),
        ("LMPOP 2 l{bar} l{foo} LEFT", "['l{bar}' ['a']]"),
        ("SMOVE s{bar} s{foo} m", ":1"),
        ("ZMPOP 2 z{foo} z{bar} MIN", "['z{foo}' [['m' '0']]]"),
        ("XREAD STREAMS x{bar} x{foo} 10 10", "[['x{foo}' [['11-0' ['f' 'v']]]]]"),
    ] {
        assert_eq!(client.text(&mut host, command), reply, "{command}");
    }
    let logged = log_bytes(&host) - before;
    println!("8 commands on collections of 4.4 MiB logged {logged} bytes");
    assert!(logged < 8 << 10);
}

#[test]
fn a_pop_across_slots_whose_reply_is_too_long_removes_nothing() {
    let (mut host, mut client) = two_groups();
    let element = vec![b'x'; 1 << 20];
    (0..33).for_each(|_| drop(client.raw(&mut host, &[b"RPUSH", b"foo", &element])));
    let reply = client.text(&mut host, "LMPOP 2 bar foo LEFT COUNT 32");
    assert!(reply.contains("would exceed 32 MiB"), "{reply:.99}");
    assert_eq!(client.text(&mut host, "LLEN foo"), ":33");
}

#[test]
fn a_probed_key_does_not_expire_before_the_move_commits() {
    let (mut host, mut client) = two_groups();
    client
        .send(&mut host, b"RPUSH foo a b\r\nPEXPIRE foo 100\r\nRPUSH bar x\r\nPEXPIRE bar 100\r\n");
    let begun = begin(&mut host, &mut client, "LMOVE foo bar LEFT RIGHT");
    assert!(host.deliver(2, 1));
    host.unix_ms += 200;
    assert_eq!(finish(&mut host, &mut client, begun), "$1\r\na\r\n");
    // The element has joined the list that the probe saw, and has expired with it.
    assert_eq!(client.text(&mut host, "EXISTS foo bar"), ":0");
}
