//! Reads the RDB files that Redis and Valkey have saved.
//!
//! The files beside `rdb/commands.txt` are what the servers of their names saved after
//! `redis-cli < commands.txt`.

use std::collections::BTreeSet;

use flaredb::Settings;
use flaredb::rdb::{Object, Reader, StreamId, StreamMetadata, payload};

use crate::common::dump::{check, read, text};
use crate::common::{Host, settings};

/// A dump, and the commands that its server does not have.
const DUMPS: [(&[u8], &[&str]); 4] = [
    (include_bytes!("../rdb/redis-6.2.rdb"), &["HPEXPIREAT", "ARSET", "VADD", "FUNCTION"]),
    (include_bytes!("../rdb/redis-7.4.rdb"), &["ARSET", "VADD"]),
    (include_bytes!("../rdb/redis-8.8.rdb"), &[]),
    (include_bytes!("../rdb/valkey-9.1.rdb"), &["ARSET", "VADD"]),
];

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

/// Together, these strings of 1 MiB expand by more than the limit for one value.
#[test]
fn the_limit_on_decompression_applies_to_each_value() {
    let parts = [&[0, b'a'][..], &[0xe0, 255, 0].repeat(3971), &[0xe0, 222, 0]].concat();
    let [packed, length] = [parts.len() as u32, 1 << 20].map(u32::to_be_bytes);
    let key = [&[0, 1, b'k', 0xc3, 0x80][..], &packed, &[0x80], &length, &parts].concat();
    let file = [&b"REDIS0009"[..], &key.repeat(1200), &[255], &[0; 8]].concat();
    assert_eq!(Reader::new(&file[..]).unwrap().objects().map(Result::unwrap).count(), 1200);
}
