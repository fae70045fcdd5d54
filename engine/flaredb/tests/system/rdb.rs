//! Exchanges RDB files and DUMP payloads with Redis.

use std::fs::{self, File};

use flaredb::rdb::{Writer, parse_payload, payload};
use flaredb::resp::reply::Reply;

use crate::common::dump::check;
use crate::redis_server::Redis;

#[test]
fn what_redis_saves_is_read() {
    let Some(mut redis) = Redis::start(tempfile::tempdir().unwrap(), &[]) else {
        return;
    };
    let mut missing = Vec::new();
    for command in include_str!("../rdb/commands.txt").lines() {
        let reply = redis.send(format!("{command}\r\n").as_bytes());
        if reply.starts_with(b"-ERR unknown command") {
            missing.extend(command.split(' ').next());
        }
    }
    check(&fs::read(redis.directory.path().join("dump.rdb")).unwrap(), &missing);
}

/// Values on their way between servers, one by one.
#[test]
fn redis_restores_what_is_dumped_and_the_other_way_round() {
    let Some(mut redis) = Redis::start(tempfile::tempdir().unwrap(), &[]) else {
        return;
    };
    let hash = payload(|w| w.hash(b"", 2, [("name", "Ada"), ("age", "36")], None)).unwrap();
    for dumped in [payload(|w| w.string(b"", &[b'x'; 70_000], None)).unwrap(), hash] {
        assert_eq!(redis.ask(&[b"RESTORE", b"k", b"0", &dumped, b"REPLACE"]), b"+OK\r\n");
        let Ok(Some((Reply::Bulk(theirs), _))) = Reply::parse(&redis.ask(&[b"DUMP", b"k"])) else {
            panic!("no payload");
        };
        let value = parse_payload(&theirs).unwrap();
        assert_eq!(parse_payload(&dumped), Some(value));
        for at in 0..theirs.len() {
            let mut damaged = theirs.clone();
            damaged[at] ^= 1;
            assert_eq!(parse_payload(&damaged), None, "byte {at}");
        }
    }
}

#[test]
fn redis_loads_what_is_written() {
    let folder = tempfile::tempdir().unwrap();
    let file = File::create(folder.path().join("dump.rdb")).unwrap();
    let mut writer = Writer::new(file, 1_700_000_000).unwrap();
    let every_byte: Vec<u8> = (0..=255).collect();
    let long = every_byte.repeat(4096);
    writer.string(b"number", b"42", None).unwrap();
    writer.string(&every_byte, &long, Some(33_000_000_000_001)).unwrap();
    writer.string(b"dead", b"", Some(1)).unwrap();
    writer.hash(b"small", 2, [("name", "Ada"), ("age", "36")], Some(33_000_000_000_002)).unwrap();
    let pairs = (0..20_000).map(|n| (n.to_string(), [b'x'; 100]));
    writer.hash(b"large", 20_000, pairs, None).unwrap();
    // Redis knows this form since 7.4; without deadlines it is the old one.
    writer.fading_hash(b"plain", &[(b"f", b"v", None)], None).unwrap();
    writer.finish().unwrap();

    let Some(mut redis) = Redis::start(folder, &[]) else {
        return;
    };
    assert_eq!(redis.ask(&[b"DBSIZE"]), b":5\r\n");
    assert_eq!(redis.ask(&[b"INCR", b"number"]), b":43\r\n");
    let length = format!("${}\r\n", long.len());
    assert_eq!(redis.ask(&[b"GET", &every_byte]), [length.as_bytes(), &long, b"\r\n"].concat());
    assert_eq!(redis.ask(&[b"PEXPIRETIME", &every_byte]), b":33000000000001\r\n");
    assert_eq!(redis.ask(&[b"PEXPIRETIME", b"small"]), b":33000000000002\r\n");
    assert_eq!(redis.ask(&[b"PEXPIRETIME", b"large"]), b":-1\r\n");
    let pairs = b"*4\r\n$4\r\nname\r\n$3\r\nAda\r\n$3\r\nage\r\n$2\r\n36\r\n";
    assert_eq!(redis.ask(&[b"HGETALL", b"small"]), pairs);
    assert_eq!(redis.ask(&[b"HLEN", b"large"]), b":20000\r\n");
    let value = [&b"$100\r\n"[..], &[b'x'; 100], b"\r\n"].concat();
    assert_eq!(redis.ask(&[b"HGET", b"large", b"19999"]), value);
}
