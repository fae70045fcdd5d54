//! Exchanges RDB files and DUMP payloads with Redis.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use flaredb::rdb::{Writer, parse_object, payload};
use test_support::resp::{Redis, Reply, Value, ask, connect, text};

use crate::common::dump::check;
use crate::support::site::{Site, flaredb, flaredb_in, restore, run, shows};
use crate::support::tools;

#[test]
fn what_redis_saves_is_read() {
    let Some(redis) = Redis::start("") else { return };
    let mut client = connect(redis.address());
    let mut missing = Vec::new();
    for command in include_str!("../rdb/commands.txt").lines() {
        client.send(format!("{command}\r\n").as_bytes()).unwrap();
        if client.receive().unwrap().to_string().starts_with("-ERR unknown command") {
            missing.extend(command.split(' ').next());
        }
    }
    check(&fs::read(redis.dump_file()).unwrap(), &missing);
}

#[test]
fn redis_restores_what_is_dumped_and_the_other_way_round() {
    let Some(redis) = Redis::start("") else { return };
    let mut client = connect(redis.address());
    let hash = payload(|w| w.hash(b"", 2, [("name", "Ada"), ("age", "36")], None)).unwrap();
    for dumped in [payload(|w| w.string(b"", &[b'x'; 70_000], None)).unwrap(), hash] {
        assert_eq!(client.call_exact(&[b"RESTORE", b"k", b"0", &dumped, b"REPLACE"]), "+OK");
        let theirs = client.run_exact("DUMP k").bytes().to_vec();
        let value = parse_object(&theirs).unwrap();
        assert_eq!(parse_object(&dumped), Some(value));
        for at in 0..theirs.len() {
            let mut damaged = theirs.clone();
            damaged[at] ^= 1;
            assert_eq!(parse_object(&damaged), None, "byte {at}");
        }
    }
}

#[test]
fn redis_loads_what_is_written() {
    let Some(mut redis) = Redis::start("") else { return };
    let file = File::create(redis.dump_file()).unwrap();
    let mut writer = Writer::new(file, 1_700_000_000).unwrap();
    let every_byte: Vec<u8> = (0..=255).collect();
    let long = every_byte.repeat(4096);
    writer.string(b"number", b"42", None).unwrap();
    writer.string(&every_byte, &long, Some(33_000_000_000_001)).unwrap();
    writer.string(b"dead", b"", Some(1)).unwrap();
    writer.hash(b"small", 2, [("name", "Ada"), ("age", "36")], Some(33_000_000_000_002)).unwrap();
    let pairs = (0..20_000).map(|n| (n.to_string(), [b'x'; 100]));
    writer.hash(b"large", 20_000, pairs, None).unwrap();
    // Field TTLs need Redis 7.4. Without any, the writer uses the older encoding.
    writer.fading_hash(b"plain", &[(b"f", b"v", None)], None).unwrap();
    writer.finish().unwrap();

    redis.restart();
    let mut client = connect(redis.address());
    assert_eq!(client.run_exact("DBSIZE"), ":5");
    assert_eq!(client.run_exact("INCR number"), ":43");
    assert_eq!(client.call_exact(&[b"GET", &every_byte]), Value::Scalar(b'$', long));
    assert_eq!(client.call_exact(&[b"PEXPIRETIME", &every_byte]), ":33000000000001");
    assert_eq!(client.run_exact("PEXPIRETIME small"), ":33000000000002");
    assert_eq!(client.run_exact("PEXPIRETIME large"), ":-1");
    assert_eq!(client.run_exact("HGETALL small").items(), ["$name", "$Ada", "$age", "$36"]);
    assert_eq!(client.run_exact("HLEN large"), ":20000");
    assert_eq!(client.run_exact("HGET large 19999"), Value::Scalar(b'$', vec![b'x'; 100]));
}

/// Starts `server` on the site's `dump.rdb`. Returns the replies to `commands` if the file loads.
fn load(site: &Site, server: &Path, commands: &[&[&str]]) -> Option<Vec<Reply>> {
    let mut redis = Redis::start_program(server, "");
    fs::copy(site.path("dump.rdb"), redis.dump_file()).unwrap();
    redis.try_restart().then(|| commands.iter().map(|c| ask(redis.address(), c).unwrap()).collect())
}

#[test]
fn backups_load_in_the_servers_that_they_name() {
    let site = Site::new();
    let _node = site.start(flaredb(), "");
    let servers = tools::rdb_servers();
    let expiry: &[&str] = &["HPEXPIRETIME", "h", "FIELDS", "2", "a", "b"];
    let expected = Reply::List(vec![Reply::Integer(33_000_000_000_000), Reply::Integer(-1)]);
    site.call("HSET h a 1 b 2");
    // The first versions of Redis and of Valkey that load the file.
    let (any, never) = ((5, 0), (u32::MAX, 0));
    for (has_ttl, encoding, claim, redis, valkey) in [
        (false, "redis", "loads in FlareDB, Redis 5 or later, and Valkey", any, any),
        (true, "drop", "dropped the field TTLs of 1 hashes", any, any),
        (true, "redis", "loads only in FlareDB and Redis 7.4 or later", (7, 4), never),
        (true, "valkey", "loads in FlareDB and Valkey 9 or later", never, (9, 0)),
    ] {
        if has_ttl {
            site.call("HPEXPIREAT h 33000000000000 FIELDS 1 a");
        }
        let mut backup = flaredb_in(site.dir.path());
        backup.args(["backup", "dump.rdb", "--field-ttl", encoding]);
        shows(&run(backup.args(["--at", &site.client.to_string()])).1, claim);
        let keeps_ttl = has_ttl && encoding != "drop";
        for server in &servers {
            let (_, banner) = run(Command::new(server).arg("--version"));
            let mut numbers = banner.split_once("v=").unwrap().1.split('.').map(str::parse::<u32>);
            let version = (numbers.next().unwrap().unwrap(), numbers.next().unwrap().unwrap());
            let first = if banner.starts_with("Valkey") { valkey } else { redis };
            let replies = load(&site, server, &[&["HGET", "h", "a"], expiry]);
            println!("  {} {version:?}: loads: {}", &banner[..6], replies.is_some());
            assert_eq!(replies.is_some(), version >= first, "{banner}");
            assert!(replies.is_none_or(|r| r[0] == text("1") && (r[1] == expected) == keeps_ttl));
        }
        let dump = fs::read(site.path("dump.rdb")).unwrap();
        site.call("DEL h");
        assert_eq!(restore(&site, "dump.rdb", &dump, &["--replace"]).0, 0);
        assert_eq!(site.connect().call(expiry).unwrap() == expected, keeps_ttl);
    }
}
