//! Checks an RDB file that a server has saved after the commands of `rdb/commands.txt`.

use flaredb::rdb::{Object, ObjectEntry, RdbError, Reader};

/// The data after the commands: databases, keys, values, and deadlines after an `@`.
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

pub fn text(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    match text.len() / 4 {
        ..10 => text.into_owned(),
        times if text[..4].repeat(times) == text => format!("{times}*{}", &text[..4]),
        _ => panic!("{text}"),
    }
}

pub fn line(entry: &ObjectEntry) -> String {
    let until = |deadline: Option<u64>| deadline.map_or_else(String::new, |ms| format!("@{ms}"));
    let value = match &entry.object {
        Object::String(value) => text(value),
        Object::Hash(fields) => {
            let pair = |field: &flaredb::rdb::Field| {
                format!("{}{}={}", text(&field.name), until(field.deadline), text(&field.value))
            };
            let mut pairs: Vec<_> = fields.iter().map(pair).collect();
            pairs.sort();
            pairs.join(" ")
        }
        Object::List(_) => "list".to_owned(),
        Object::Set(_) => "set".to_owned(),
        Object::SortedSet(..) => "sorted set".to_owned(),
        Object::Stream(_) => "stream".to_owned(),
        Object::Other(kind) => (*kind).to_owned(),
    };
    format!("{} {}{}: {value}", entry.db, text(&entry.key), until(entry.deadline))
}

/// Checks the dump of a server that lacks the `missing` commands.
pub fn check(dump: &[u8], missing: &[&str]) {
    let mut reader = Reader::new(dump).unwrap();
    let mut found: Vec<_> = reader.objects().map(|entry| line(&entry.unwrap())).collect();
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

pub fn read(dump: &[u8]) -> Result<usize, RdbError> {
    Reader::new(dump)?.objects().try_fold(0, |count, entry| entry.map(|_| count + 1))
}
