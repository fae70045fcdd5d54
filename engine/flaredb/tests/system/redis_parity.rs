//! Compares strings, hashes, transactions and server commands with Redis, including the text of
//! every error. FlareDB runs in memory.

use std::collections::BTreeMap;
use std::time::Duration;

use test_support::resp::{Redis, Value};
use test_support::settings::{scaled, seed};

use crate::common::Host;
use crate::differential::{Command, Grammar, Server, Tester, words};

/// The placeholders of the commands: a key, a value, a number, a float, a field, and a TTL that
/// does not end during the test.
const RULES: &str = r"
K: (<tag>a|<tag>b|<tag>c|<tag>n|foo<tag>bar)
V: (\e|v|hello\sworld|10|-5|007|9223372036854775807|1.5|\0\n|x\sy)
N: (0|1|-1|5|100000|nonsense|9223372036854775807|-9223372036854775808|9223372036854775808|\e|3|-3)
D: (0.1|-0.2|1e3|3.0e-5|10000000000.7|1e30|inf|nan|\e|\s1|1e|-.5)
F: (f|g|\e|another\sfield|9)
T: (0|-1|100000|1000000|nonsense|\e|9223372036854775807|-9223372036854775808)";
const KEYS: [&str; 9] = ["{t}a", "{t}b", "{t}c", "{t}n", "foo{t}bar", "plain", "{}", "a", "b"];

/// One template per line.
const COMMANDS: &str = include_str!("redis_parity/commands.txt");

/// The commands that Redis 7 lacks.
const NEWER_COMMANDS: &str = include_str!("redis_parity/newer_commands.txt");

/// Pairs a standalone connection with a plain Redis, or else a cluster connection with a Redis
/// Cluster of one node.
fn start(standalone: bool) -> Option<(Redis, Tester)> {
    let mode = if standalone { "no" } else { "yes" };
    let redis = Redis::start(&format!("--cluster-enabled {mode} --proto-max-bulk-len 1048576"))?;
    if !standalone {
        redis.run("CLUSTER ADDSLOTSRANGE 0 16383");
        redis.wait_for_reply("CLUSTER INFO", "state:ok");
    }
    let mut host = Host::new(6);
    let client = if standalone { host.connect_standalone() } else { host.connect() };
    let tester = Tester::new(Server::InMemory(Box::new((host, client))), &redis, is_tolerated);
    Some((redis, tester))
}

fn is_tolerated(_: &mut Tester, command: &[String], ours: &Value, theirs: &Value) -> bool {
    let (a, b) = (ours.items(), theirs.items());
    let is_aborted =
        |reply: &Value| reply.kind() == b'-' && reply.bytes().starts_with(b"EXECABORT");
    match command[0].as_str() {
        // A transaction may have several reasons to abort, and either server may report any.
        "EXEC" => is_aborted(ours) && (is_aborted(theirs) || theirs.kind() == b'_'),
        _ if ours.kind() != theirs.kind() || a.len() != b.len() => false,
        "TTL" | "EXPIRETIME" | "HTTL" | "HEXPIRETIME" => are_close(ours, theirs, 3),
        "PTTL" | "PEXPIRETIME" | "HPTTL" | "HPEXPIRETIME" => are_close(ours, theirs, 3000),
        _ if a.is_empty() => false,
        // Clients route by the first six fields.
        "COMMAND" if command[1] == "INFO" => {
            a.iter().zip(b).all(|(a, b)| a == b || a.items()[..6] == b.items()[..6])
        }
        // The servers divide the keys into pages differently.
        "SCAN" => a.iter().map(Value::kind).eq(b.iter().map(Value::kind)),
        "HSCAN" => {
            let width = if command.iter().any(|word| word == "NOVALUES") { 1 } else { 2 };
            a[0] == b[0] && is_permutation(&a[1], &b[1], width)
        }
        "HGETALL" => is_permutation(ours, theirs, 2),
        "HKEYS" | "HVALS" | "HRANDFIELD" => is_permutation(ours, theirs, 1),
        _ => false,
    }
}

/// Returns whether two replies are equal, except for positive integers within `slack`.
fn are_close(ours: &Value, theirs: &Value, slack: u64) -> bool {
    match (ours, theirs) {
        (Value::Scalar(b':', a), Value::Scalar(b':', b)) if a != b => {
            let [a, b] = [a, b].map(|it| String::from_utf8_lossy(it).parse::<i64>().unwrap());
            a > 0 && b > 0 && a.abs_diff(b) <= slack
        }
        (Value::Aggregate(b'*', a), Value::Aggregate(b'*', b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| are_close(a, b, slack))
        }
        _ => ours == theirs,
    }
}

/// Returns whether two aggregates have the same entries, of `width` elements each, in any order.
fn is_permutation(ours: &Value, theirs: &Value, width: usize) -> bool {
    let mut entries = [ours, theirs].map(|reply| Vec::from_iter(reply.items().chunks(width)));
    entries.iter_mut().for_each(|entries| entries.sort());
    ours.kind() == theirs.kind() && entries[0] == entries[1]
}

fn is_omitted_in_transactions(words: &[String]) -> bool {
    ["DBSIZE", "KEYS", "SCAN", "FLUSHALL", "CLUSTER"].contains(&words[0].as_str())
        || words.iter().any(|word| word == "NOVALUES")
}

fn differs_between_redis_versions(words: &[String]) -> bool {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    matches!(
        words[..],
        ["NOSUCH"]
            | ["COMMAND", "GETKEYS", _]
            | ["COPY", _, _, "DB", _]
            | ["CLIENT", "SETNAME", "\0\r\n"]
    )
}

fn compare(standalone: bool, resp3: bool, seed: u64) {
    let Some((_redis, mut tester)) = start(standalone) else { return };
    let is_newer = tester.is_newer();
    let mut grammar = Grammar::new(seed, "{t}", 1);
    grammar.add_rules(RULES, is_newer);
    if standalone {
        // Redis Cluster refuses to combine keys of several slots.
        grammar.add_rules("K: (plain|<empty-tag>|a|b)", is_newer);
    }
    let templates =
        Vec::from_iter(COMMANDS.lines().chain(NEWER_COMMANDS.lines().filter(|_| is_newer)));
    if resp3 {
        tester.call(&words("HELLO 3"));
    }
    // The slow log depends on the speed of the machine.
    tester.call(&words("CONFIG SET slowlog-log-slower-than -1"));
    let (mut queued, mut in_multi) = (Vec::<Command>::new(), false);
    for _ in 0..scaled(5000) {
        let command = grammar.fill(&templates);
        let (name, has) = (command[0].as_str(), |word| command.iter().any(|it| it == word));
        let is_omitted = match name {
            _ if in_multi && is_omitted_in_transactions(&command) => true,
            // Redis 8 never replies to an EXEC in which an AUTH fails.
            "AUTH" => is_newer && in_multi,
            // FlareDB accepts the value that a fixed setting already has.
            "CONFIG" => standalone && has("cluster-enabled"),
            "RESET" => resp3,
            // Frequent flushes would keep the data set empty.
            "FLUSHALL" => has("ASYNC") && grammar.below(8) > 0,
            _ => is_newer && differs_between_redis_versions(&command),
        };
        if is_omitted {
            continue;
        }
        // Both clocks must advance, so that an equal TTL gives a later expiry time on both.
        if ["GT", "LT", "EXEC"].into_iter().any(has) {
            std::thread::sleep(Duration::from_millis(2));
        }
        // Redis counts expired keys until they are accessed.
        if name == "DBSIZE" || has("COUNTKEYSINSLOT") {
            tester.send(&KEYS.map(|key| words(&format!("EXISTS {key}"))));
        }
        let [ours, theirs] = tester.call(&command);
        match name {
            "EXEC" => tester.check_batch(name, &queued, [&ours, &theirs]),
            _ => tester.check(&command, &ours, &theirs),
        }
        match name {
            "MULTI" => in_multi = true,
            "EXEC" | "DISCARD" | "RESET" => (queued, in_multi) = (Vec::new(), false),
            _ if ours == "+QUEUED" => queued.push(command),
            _ => {}
        }
    }
}

#[test]
fn replies_are_those_of_redis_in_resp2() {
    compare(false, false, seed(0x9e37_79b9));
}

#[test]
fn replies_are_those_of_redis_in_resp3() {
    compare(false, true, seed(0x1234_5678_9abc));
}

#[test]
fn the_standalone_port_replies_as_one_redis_across_slots() {
    compare(true, false, seed(0x5eed_0001));
    compare(true, true, seed(0x5eed_0002));
}

/// Each server restores the DUMP payloads of both.
#[test]
fn values_are_carried_from_either_side_to_the_other() {
    let Some((_redis, mut tester)) = start(false) else { return };
    let mut both = |words: &[&[u8]]| tester.servers().map(|server| server.call(words));
    let long = "long".repeat(30_000);
    both(&[b"SET", b"{t}a", long.as_bytes()]);
    both(&[b"SET", b"{t}b", b"-17"]);
    both(&[b"HSET", b"{t}c", b"", b"\r\n"]);
    for (key, read) in [("{t}a", "GET"), ("{t}b", "GET"), ("{t}c", "HGETALL")] {
        let key = key.as_bytes();
        let payloads = both(&[b"DUMP", key]);
        assert!(payloads.iter().all(|payload| payload.kind() == b'$'), "{payloads:?}");
        let before = both(&[read.as_bytes(), key]);
        for payload in payloads.iter().map(Value::bytes) {
            let busy = "-BUSYKEY Target key name already exists.";
            assert_eq!(both(&[b"RESTORE", key, b"0", payload]), [busy, busy]);
            both(&[b"SET", key, b"something else"]);
            assert_eq!(both(&[b"RESTORE", key, b"0", payload, b"REPLACE"]), ["+OK"; 2]);
            both(&[b"DEL", key]);
            let at = b"4102444800123";
            assert_eq!(both(&[b"RESTORE", key, at, payload, b"ABSTTL"]), ["+OK"; 2]);
            assert_eq!(both(&[read.as_bytes(), key]), before);
            let [ours, theirs] = both(&[b"PEXPIRETIME", key]);
            assert_eq!(ours, theirs);
        }
    }
    assert_eq!(both(&[b"DUMP", b"{t}z"]), ["_$-1"; 2]);

    // A few bytes can expand to more than a value may have.
    let [flaredb, redis] = tester.servers();
    redis.call(&["CONFIG", "SET", "proto-max-bulk-len", "4194304"]);
    redis.call(&["SET", "{t}a", &"x".repeat(3 << 20)]);
    let long = redis.call(&["DUMP", "{t}a"]);
    assert!(long.bytes().len() < 1 << 20);
    let refused = flaredb.call(&[&b"RESTORE"[..], b"{t}a", b"0", long.bytes(), b"REPLACE"]);
    assert!(format!("{refused:?}").starts_with("-ERR string exceeds"), "{refused:?}");
}

/// Redis 7 tells clients to divide MSETNX among nodes, and that SINTERSTORE reads its destination.
/// It lacks tips for the others.
const TIPS_SINCE_8: [&str; 8] = [
    "msetnx",
    "sinterstore",
    "randomkey",
    "scan",
    "waitaof",
    "client|setname",
    "config|resetstat",
    "latency|reset",
];

/// Compares the tips and key specifications of each command that both servers have.
#[test]
fn commands_are_described_as_redis_describes_them() {
    let Some((_redis, mut tester)) = start(false) else { return };
    tester.call(&words("HELLO 3"));
    let [ours, mut theirs] = tester.call(&words("COMMAND")).each_ref().map(routing_hints);
    theirs.retain(|name, _| ours.contains_key(name));
    // Users belong to the cluster, so clients need not change them on every node.
    theirs.retain(|name, _| !["acl|setuser", "acl|deluser", "acl|save"].contains(&&**name));
    // Redis calls the keys after the first one unknown.
    theirs.retain(|name, _| !name.starts_with("sort"));
    if !tester.is_newer() {
        theirs.retain(|name, _| !TIPS_SINCE_8.contains(&&**name));
    }
    assert!(theirs.len() > 100, "{} compared", theirs.len());
    let pairs = theirs.iter().map(|(name, hints)| (name, &ours[name], hints));
    let different = Vec::from_iter(pairs.filter(|(_, ours, theirs)| ours != theirs));
    assert!(different.is_empty(), "{different:?}");
}

/// Returns the tips and key specifications of each command and subcommand in a reply to COMMAND.
fn routing_hints(commands: &Value) -> BTreeMap<String, [Value; 2]> {
    assert!(b"*~".contains(&commands.kind()), "{commands:?}");
    let mut hints = BTreeMap::new();
    for fields in commands.items().iter().map(Value::items) {
        let name = fields[0].bytes().escape_ascii().to_string();
        hints.insert(name, [fields[7].clone(), without_notes(&fields[8])]);
        hints.extend(routing_hints(&fields[9]));
    }
    hints
}

/// Removes the prose that Redis adds to some key specifications.
fn without_notes(reply: &Value) -> Value {
    match reply {
        Value::Aggregate(b'%', items) => {
            let pairs = items.chunks(2).filter(|pair| pair[0] != "$notes");
            Value::Aggregate(b'%', pairs.flatten().cloned().collect())
        }
        Value::Aggregate(kind, items) => {
            Value::Aggregate(*kind, items.iter().map(without_notes).collect())
        }
        Value::Scalar(..) => reply.clone(),
    }
}
