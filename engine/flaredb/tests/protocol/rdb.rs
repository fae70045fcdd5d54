//! Dumps that servers saved are read, and a server loads what is written.
//!
//! The files beside `rdb/commands.txt` are what the servers of their names saved after
//! `redis-cli < commands.txt`.

use std::collections::BTreeSet;
use std::fs::{self, File};

use flaredb::Settings;
use flaredb::rdb::{
    Entry, Object, RdbError, Reader, StreamId, StreamMetadata, Value, Writer, parse_payload,
    payload,
};
use flaredb::resp::reply::Reply;

use crate::common::{Host, settings};
use crate::redis_server::Redis;

/// What the commands leave behind: databases, keys, values, and deadlines after an `@`.
const CONTENTS: &str = "\
0 array: array
0 digits: 007
0 dying@33000000000001: soon
0 empty: 
0 fading: goes@33000000000003=2 stays=1
0 fadinglarge: goes@33000000000004=2 later@33000000000005=3 stays=25*aaaa
0 int16: -30000
0 int32: 2000000000
0 int64: 9007199254740993
0 int8: -100
0 large: age=36 name=25*aaaa
0 list: list
0 longer: age=36 name=25*aaaa
0 longscores: sorted set
0 longwords: set
0 numbers: set
0 repeated: 100*abcd
0 scores: sorted set
0 small@33000000000002: age=36 balance=-5 cells=8000000 exact=9007199254740993 height=-4000 \
 name=Ada seconds=2000000000 steps=30000
0 stream: stream
0 text: hello
0 tiny: 7
0 vector: module value
0 words: set
3 elsewhere: yes";

/// A dump, and the commands that its server does not have.
const DUMPS: [(&[u8], &[&str]); 4] = [
    (include_bytes!("../rdb/redis-6.2.rdb"), &["HPEXPIREAT", "ARSET", "VADD", "FUNCTION"]),
    (include_bytes!("../rdb/redis-7.4.rdb"), &["ARSET", "VADD"]),
    (include_bytes!("../rdb/redis-8.8.rdb"), &[]),
    (include_bytes!("../rdb/valkey-9.1.rdb"), &["ARSET", "VADD"]),
];

fn text(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    match text.len() / 4 {
        ..10 => text.into_owned(),
        times if text[..4].repeat(times) == text => format!("{times}*{}", &text[..4]),
        _ => panic!("{text}"),
    }
}

fn line(entry: &Entry) -> String {
    let until = |deadline: Option<u64>| deadline.map_or_else(String::new, |ms| format!("@{ms}"));
    let value = match &entry.value {
        Value::String(value) => text(value),
        Value::Hash(fields) => {
            let pair = |field: &flaredb::rdb::Field| {
                format!("{}{}={}", text(&field.name), until(field.deadline), text(&field.value))
            };
            let mut pairs: Vec<_> = fields.iter().map(pair).collect();
            pairs.sort();
            pairs.join(" ")
        }
        Value::Other(kind) => (*kind).to_owned(),
    };
    format!("{} {}{}: {value}", entry.db, text(&entry.key), until(entry.deadline))
}

/// Checks what a server saved that does not have these commands.
fn check(dump: &[u8], missing: &[&str]) {
    let mut reader = Reader::new(dump).unwrap();
    let mut found: Vec<_> = reader.by_ref().map(|entry| line(&entry.unwrap())).collect();
    found.sort();
    let has = |command| !missing.contains(&command);
    let expected = CONTENTS.lines().filter(|line| match line.split([' ', ':']).nth(1) {
        Some("array") => has("ARSET"),
        Some("vector") => has("VADD"),
        _ => true,
    });
    let expected = expected.map(|line| match line.split_once(": ") {
        Some((key, fields)) if !has("HPEXPIREAT") => {
            let fields = fields.split(' ').map(|field| match field.split_once('@') {
                Some((name, rest)) => format!("{name}{}", &rest[14..]),
                None => field.to_owned(),
            });
            format!("{key}: {}", fields.collect::<Vec<_>>().join(" "))
        }
        _ => line.to_owned(),
    });
    assert_eq!(found, expected.collect::<Vec<_>>());
    assert_eq!(reader.functions(), u64::from(has("FUNCTION")));
}

fn read(dump: &[u8]) -> Result<usize, RdbError> {
    Reader::new(dump)?.try_fold(0, |count, entry| entry.map(|_| count + 1))
}

#[test]
fn dumps_of_many_versions_are_read() {
    for (dump, missing) in DUMPS {
        check(dump, missing);
    }
}

#[test]
fn collections_of_many_versions_are_read() {
    let describe = |object| match object {
        Object::List(elements) => Some(Vec::from_iter(elements.iter().map(text))),
        Object::Set(members) => Some(Vec::from_iter(BTreeSet::from_iter(members.iter().map(text)))),
        Object::SortedSet(members, scores) => {
            let pairs = members.iter().zip(scores).map(|(m, score)| format!("{}={score}", text(m)));
            Some(Vec::from_iter(BTreeSet::from_iter(pairs)))
        }
        Object::Stream(stream) => {
            assert_eq!(Vec::from_iter(stream.groups().iter().map(|it| it.name())), [b"readers"]);
            // Redis 8.8 has a third entry, with a generated ID.
            let entries = stream.entries().take(2).flat_map(|(id, fields)| {
                fields.map(move |(name, value)| format!("{id}:{}={}", text(name), text(value)))
            });
            Some(entries.collect())
        }
        _ => None,
    };
    for (dump, _) in DUMPS {
        let mut reader = Reader::new(dump).unwrap();
        let lines = reader.objects().map(Result::unwrap).filter_map(|entry| {
            Some(format!("{}: {}", text(&entry.key), describe(entry.object)?.join(" ")))
        });
        let expected = [
            "list: one 2 25*aaaa",
            "longscores: 25*aaaa=1 b=inf",
            "longwords: 25*aaaa b",
            "numbers: 1 2 3",
            "scores: one=1 two=2.5",
            "stream: 1-1:field=value 1-3:field=value",
            "words: one two",
        ];
        assert_eq!(Vec::from_iter(BTreeSet::from_iter(lines)), expected);
    }
}

#[test]
fn no_damage_goes_unnoticed() {
    for (dump, _) in DUMPS {
        for at in 0..dump.len() {
            read(&dump[..at]).unwrap_err();
            for change in [1, 0x40, 0x80, 0xff, dump[at]] {
                let mut damaged = dump.to_vec();
                damaged[at] ^= change;
                assert!(change == 0 || read(&damaged).is_err(), "byte {at} is {}", damaged[at]);
            }
        }
    }
}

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
    check(&fs::read(redis.folder.path().join("dump.rdb")).unwrap(), &missing);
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

#[test]
fn restore_refuses_what_a_backup_could_not_bring_back() {
    let late = payload(|out| out.fading_hash(b"", &[(b"f", b"v", Some(1 << 46))], None));
    let mut metadata = StreamMetadata::default();
    (metadata.last_id, metadata.entries_added) = (StreamId::new(1, 0), 1);
    let entry = (metadata.last_id, std::iter::repeat_n((&b""[..], &b""[..]), 530_000));
    let wide = payload(|out| out.stream(b"", 1, [entry], metadata, None));
    let mut host = Host::with(Settings { value_bytes_max: 3 << 20, ..settings(1) });
    let mut client = host.connect();
    for (value, error) in [(late, "invalid expire time"), (wide, "larger than XADD accepts")] {
        let reply = client.raw(&mut host, &[b"RESTORE", b"k", b"0", &value.unwrap()]);
        assert!(String::from_utf8_lossy(&reply).contains(error), "{}", reply.escape_ascii());
    }
}
