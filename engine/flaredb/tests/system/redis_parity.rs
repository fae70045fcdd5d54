//! Sends the same commands to Redis and FlareDB and compares the replies byte for byte.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use flaredb::resp::reply::Reply;
use test_support::settings::{scaled, seed};
use test_support::wait::wait_for;

use crate::common::{Host, show};
use crate::redis_server::Redis;

/// Starts a Redis that is alone in its cluster; none if it is not installed.
fn start() -> Option<Redis> {
    let folder = tempfile::tempdir().unwrap();
    let mut redis =
        Redis::start(folder, &["--cluster-enabled", "yes", "--proto-max-bulk-len", "1048576"])?;
    redis.ask(&[b"CLUSTER", b"ADDSLOTSRANGE", b"0", b"16383"]);
    wait_for("Redis serves all slots", || {
        redis.ask(&[b"CLUSTER", b"INFO"]).windows(8).any(|w| w == b"state:ok")
    });
    Some(redis)
}

fn start_standalone() -> Option<Redis> {
    let options = ["--proto-max-bulk-len", "1048576"];
    Redis::start(tempfile::tempdir().unwrap(), &options)
}

fn unix_ms() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as u64
}

/// A small generator of numbers, so that a failure can be had again.
struct Numbers(u64);

impl Numbers {
    fn below(&mut self, n: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 33) as usize % n
    }

    fn pick<'a>(&mut self, of: &[&'a str]) -> &'a str {
        of[self.below(of.len())]
    }
}

/// The first five share a slot. Redis Cluster refuses to combine them with the others.
const KEYS: [&str; 9] = ["{t}a", "{t}b", "{t}c", "{t}n", "foo{t}bar", "plain", "{}", "a", "b"];
const VALUES: [&str; 10] =
    ["", "v", "hello world", "10", "-5", "007", "9223372036854775807", "1.5", "\0\r\n", "x y"];
const NUMBERS: [&str; 12] = [
    "0",
    "1",
    "-1",
    "5",
    "100000",
    "nonsense",
    "9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
    "",
    "3",
    "-3",
];

const FLOATS: [&str; 12] =
    ["0.1", "-0.2", "1e3", "3.0e-5", "10000000000.7", "1e30", "inf", "nan", "", " 1", "1e", "-.5"];

const FIELDS: [&str; 5] = ["f", "g", "", "another field", "9"];

/// Times from now: none that passes while the test runs.
const TIMES: [&str; 8] =
    ["0", "-1", "100000", "1000000", "nonsense", "", "9223372036854775807", "-9223372036854775808"];

/// Commands, a line each: capital letters alone stand for a key, a value, a number, a time, a float
/// or a field.
const COMMANDS: &str = include_str!("redis_parity/commands.txt");

/// Those that Redis 7 does not have: sent if the one that is installed is newer.
const NEWER_COMMANDS: &str = include_str!("redis_parity/newer_commands.txt");

fn command(numbers: &mut Numbers, keys: &[&str], newer: bool) -> Vec<String> {
    let also = if newer { NEWER_COMMANDS } else { "" };
    let templates: Vec<&str> = COMMANDS.lines().chain(also.lines()).collect();
    let template = numbers.pick(&templates);
    // Clearing everything now and then is enough.
    let template =
        if template == "FLUSHALL ASYNC" && numbers.below(8) > 0 { "PING" } else { template };
    let words = template.split(' ');
    let fill = |word: &str, numbers: &mut Numbers| match word {
        "K" => numbers.pick(keys).to_owned(),
        "V" => numbers.pick(&VALUES).to_owned(),
        "N" => numbers.pick(&NUMBERS).to_owned(),
        "T" => numbers.pick(&TIMES).to_owned(),
        "D" => numbers.pick(&FLOATS).to_owned(),
        "F" => numbers.pick(&FIELDS).to_owned(),
        plain => plain.to_owned(),
    };
    words.map(|word| fill(word, numbers)).collect()
}

/// Commands whose replies may differ from those of Redis in words.
const LOOSE: [&str; 16] = [
    "HTTL",
    "HPTTL",
    "HEXPIRETIME",
    "HPEXPIRETIME",
    "HRANDFIELD",
    "TTL",
    "PTTL",
    "EXPIRETIME",
    "PEXPIRETIME",
    "HGETALL",
    "EXEC",
    "COMMAND",
    "SCAN",
    "HSCAN",
    "HKEYS",
    "HVALS",
];

/// Whether two replies say the same, where they may differ in words: how much time is left, in
/// which order things come, and what an `EXEC` gives of these `queued` commands.
fn same(name: &str, queued: &[String], ours: &Reply, theirs: &Reply) -> bool {
    if ours == theirs {
        return true;
    }
    // The same of keys and of fields.
    let life = name.strip_prefix('H').unwrap_or(name);
    let timed = ["TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME"].contains(&life);
    match (ours, theirs) {
        (Reply::Integer(a), Reply::Integer(b)) => {
            let slack = if life.starts_with('P') { 3000 } else { 3 };
            timed && *a > 0 && *b > 0 && (a - b).abs() <= slack
        }
        (Reply::Map(a), Reply::Map(b)) if name == "HGETALL" => {
            a.len() == b.len() && a.iter().all(|pair| b.contains(pair))
        }
        // Of several reasons to do nothing any may be told.
        (Reply::Error(_), Reply::Error(_) | Reply::Nil) if name == "EXEC" => {
            [ours, theirs].iter().all(|reply| match reply {
                Reply::Error(e) => e.starts_with(b"EXECABORT"),
                _ => true,
            })
        }
        (Reply::Array(a), Reply::Array(b)) => match name {
            "EXEC" => {
                let pairs = a.iter().zip(b).zip(queued);
                a.len() == b.len() && pairs.into_iter().all(|((a, b), name)| same(name, &[], a, b))
            }
            "COMMAND" => {
                // Redis tells key specifications as well; what a client routes by is the same.
                let facts = |all: &[Reply]| -> Vec<Vec<Reply>> {
                    all.iter()
                        .filter_map(|each| match each {
                            Reply::Array(fields) => Some(fields[..6].to_vec()),
                            _ => None,
                        })
                        .collect()
                };
                !facts(a).is_empty() && facts(a) == facts(b)
            }
            "SCAN" => {
                // That a small set comes whole or not does not differ.
                let kind =
                    |all: &[Reply]| all.iter().map(std::mem::discriminant).collect::<Vec<_>>();
                kind(a) == kind(b)
            }
            _ if timed => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(name, &[], a, b)),
            "HSCAN" => a[0] == b[0] && same("HGETALL", &[], &a[1], &b[1]),
            "NOVALUES" => a[0] == b[0] && same("HKEYS", &[], &a[1], &b[1]),
            "HGETALL" => sorted(a, 2) == sorted(b, 2),
            // With or without values, which are pairs or follow their fields.
            "HKEYS" | "HVALS" | "HRANDFIELD" => sorted(a, 1) == sorted(b, 1),
            _ => false,
        },
        _ => false,
    }
}

/// So many replies at a time, in an order that says nothing.
fn sorted(replies: &[Reply], at_a_time: usize) -> Vec<String> {
    let mut all: Vec<String> =
        replies.chunks(at_a_time).map(|together| format!("{together:?}")).collect();
    all.sort();
    all
}

/// What FlareDB does not take as a step of a transaction.
fn is_no_step(words: &[String]) -> bool {
    ["DBSIZE", "KEYS", "SCAN", "FLUSHALL", "CLUSTER"].contains(&words[0].as_str())
        || words.iter().any(|word| word == "NOVALUES")
}

/// Whether versions of Redis differ in what they say to this, or in what a name may be.
fn is_told_otherwise(words: &[String]) -> bool {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    matches!(
        words[..],
        ["NOSUCH"]
            | ["COMMAND", "GETKEYS", _]
            | ["COPY", _, _, "DB", _]
            | ["CLIENT", "SETNAME", "\0\r\n"]
    )
}

/// Redis looks the key of GETEX up before it reads the options' numbers; FlareDB refuses first.
fn compare(standalone: bool, resp3: bool, seed: u64) {
    let Some(mut redis) = (if standalone { start_standalone() } else { start() }) else {
        return;
    };
    let mut host = Host::new(6);
    let mut client = if standalone { host.connect_standalone() } else { host.connect() };
    let keys = if standalone { &KEYS[..] } else { &KEYS[..5] };
    let mut numbers = Numbers(seed);
    if resp3 {
        redis.ask(&[b"HELLO", b"3"]);
        client.raw(&mut host, &[b"HELLO", b"3"]);
    }
    // How long a command took is the machine's doing: neither side remembers slow ones.
    let no_slow_ones: [&[u8]; 4] = [b"CONFIG", b"SET", b"slowlog-log-slower-than", b"-1"];
    redis.ask(&no_slow_ones);
    client.raw(&mut host, &no_slow_ones);
    let mut history = Vec::new();
    let mut queued: Vec<String> = Vec::new();
    let mut open = false;
    for _ in 0..scaled(10_000) {
        let words = command(&mut numbers, keys, redis.is_newer);
        // Redis 8 never answers an EXEC when an AUTH in it fails.
        let silent = open && words[0] == "AUTH";
        let passed_over = redis.is_newer && (silent || is_told_otherwise(&words));
        // FlareDB accepts the value that a fixed setting already has.
        let is_unchanged = standalone && words.iter().any(|word| word == "cluster-enabled");
        if passed_over || is_unchanged || resp3 && words[0] == "RESET" || open && is_no_step(&words)
        {
            continue;
        }
        // So that "later than before" is as true here as there.
        if words.iter().any(|word| ["GT", "LT", "EXEC"].contains(&word.as_str())) {
            std::thread::sleep(Duration::from_millis(2));
        }
        let args: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
        host.unix_ms = unix_ms();
        if words[0] == "DBSIZE" || words.join(" ").starts_with("CLUSTER COUNT") {
            // Redis counts dead keys until something looks at them.
            for key in KEYS {
                redis.ask(&[b"EXISTS", key.as_bytes()]);
                client.raw(&mut host, &[b"EXISTS", key.as_bytes()]);
            }
        }
        let ours = client.raw(&mut host, &args);
        history.push(format!("{words:?}"));
        let theirs = redis.ask(&args);
        let parsed = |raw: &[u8]| Reply::parse(raw).unwrap().unwrap().0;
        let shown_by = words.iter().find(|word| *word == "NOVALUES").unwrap_or(&words[0]);
        assert!(
            ours == theirs
                || LOOSE.contains(&words[0].as_str())
                    && same(shown_by, &queued, &parsed(&ours), &parsed(&theirs)),
            "{words:?}\n  ours   {}\n  theirs {}\nafter {:#?}",
            ours.escape_ascii(),
            theirs.escape_ascii(),
            &history[history.len().saturating_sub(12)..]
        );
        match words[0].as_str() {
            "MULTI" => open = true,
            "EXEC" | "DISCARD" | "RESET" => {
                open = false;
                queued.clear();
            }
            _ if ours == b"+QUEUED\r\n" => queued.push(words[0].clone()),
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

/// What DUMP gives on one side, RESTORE takes on the other.
#[test]
fn values_are_carried_from_either_side_to_the_other() {
    let Some(mut redis) = start() else {
        return;
    };
    let mut host = Host::new(6);
    host.unix_ms = unix_ms();
    let mut client = host.connect();
    let mut both = |args: &[&[u8]]| [client.raw(&mut host, args), redis.ask(args)];
    let long = "long".repeat(30_000);
    both(&[b"SET", b"{t}a", long.as_bytes()]);
    both(&[b"SET", b"{t}b", b"-17"]);
    both(&[b"HSET", b"{t}c", b"", b"\r\n"]);
    let value = |reply: &[u8]| match Reply::parse(reply) {
        Ok(Some((Reply::Bulk(payload), _))) => payload,
        other => panic!("{other:?}"),
    };
    for (key, read) in [("{t}a", "GET"), ("{t}b", "GET"), ("{t}c", "HGETALL")] {
        let key = key.as_bytes();
        let payloads = both(&[b"DUMP", key]).map(|reply| value(&reply));
        let before = both(&[read.as_bytes(), key]);
        for payload in payloads {
            let busy = b"-BUSYKEY Target key name already exists.\r\n";
            assert_eq!(both(&[b"RESTORE", key, b"0", &payload]), [busy, busy]);
            both(&[b"SET", key, b"something else"]);
            let ok = b"+OK\r\n";
            let replaced = both(&[b"RESTORE", key, b"0", &payload, b"REPLACE"]);
            assert_eq!(replaced, [ok, ok]);
            both(&[b"DEL", key]);
            let at = b"4102444800123";
            assert_eq!(both(&[b"RESTORE", key, at, &payload, b"ABSTTL"]), [ok, ok]);
            assert_eq!(both(&[read.as_bytes(), key]), before);
            let dies = both(&[b"PEXPIRETIME", key]);
            assert_eq!(dies[0], dies[1]);
        }
    }
    assert_eq!(both(&[b"DUMP", b"{t}z"]), [b"$-1\r\n", b"$-1\r\n"]);

    // A few bytes can expand to more than a value may have.
    redis.ask(&[b"CONFIG", b"SET", b"proto-max-bulk-len", b"4194304"]);
    redis.ask(&[b"SET", b"{t}a", &vec![b'x'; 3 << 20]]);
    let long = value(&redis.ask(&[b"DUMP", b"{t}a"]));
    assert!(long.len() < 1 << 20);
    let refused = client.raw(&mut host, &[b"RESTORE", b"{t}a", b"0", &long, b"REPLACE"]);
    assert!(refused.starts_with(b"-ERR string exceeds"), "{}", refused.escape_ascii());
}

/// Redis 7 tells clients to divide MSETNX among nodes, and that SINTERSTORE reads its destination.
/// It says too little of the others.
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

/// What a client is told of each command that both have: how it uses its keys, and how it goes to
/// several nodes.
#[test]
fn commands_are_described_as_redis_describes_them() {
    let Some(mut redis) = start() else {
        return;
    };
    let mut host = Host::new(6);
    let mut client = host.connect();
    redis.ask(&[b"HELLO", b"3"]);
    client.raw(&mut host, &[b"HELLO", b"3"]);
    let mut ours = BTreeMap::new();
    let mut theirs = BTreeMap::new();
    hints_of(&Reply::parse(&client.raw(&mut host, &[b"COMMAND"])).unwrap().unwrap().0, &mut ours);
    hints_of(&Reply::parse(&redis.ask(&[b"COMMAND"])).unwrap().unwrap().0, &mut theirs);
    theirs.retain(|name, _| ours.contains_key(name));
    // Users belong to the cluster, so clients need not change them on every node.
    theirs.retain(|name, _| !["'acl|setuser'", "'acl|deluser'", "'acl|save'"].contains(&&**name));
    // Redis calls the keys after the first one unknown.
    theirs.retain(|name, _| !name.starts_with("'sort"));
    if !redis.is_newer {
        theirs.retain(|name, _| !TIPS_SINCE_8.contains(&name.trim_matches('\'')));
    }
    assert!(theirs.len() > 100, "{} compared", theirs.len());
    let others: Vec<_> = theirs
        .iter()
        .map(|each| (each, &ours[each.0]))
        .filter(|(each, our)| each.1 != *our)
        .collect();
    assert!(others.is_empty(), "{others:#?}");
}

/// The last fields but one that COMMAND tells of each command and subcommand.
fn hints_of(commands: &Reply, all: &mut BTreeMap<String, String>) {
    let Reply::Array(commands) = commands else { panic!("{commands:?}") };
    for command in commands {
        let Reply::Array(fields) = command else { panic!("{command:?}") };
        let told = format!("{} {}", show(&fields[7]), show(&without_notes(&fields[8])));
        all.insert(show(&fields[0]), told);
        hints_of(&fields[9], all);
    }
}

/// The same without the notes in which Redis says here and there why it says what it says.
fn without_notes(reply: &Reply) -> Reply {
    match reply {
        Reply::Array(all) => Reply::Array(all.iter().map(without_notes).collect()),
        Reply::Map(pairs) => {
            let told = pairs.iter().filter(|(name, _)| show(name) != "'notes'");
            Reply::Map(told.cloned().collect())
        }
        other => other.clone(),
    }
}
