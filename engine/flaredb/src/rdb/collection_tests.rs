//! Round trips, legacy encodings and fuzzing of lists, sets, sorted sets and streams.

use std::convert::Infallible;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::listpack::Listpack;
use super::{Object, StreamId, StreamMetadata, opcode, parse_object, payload};

const TYPES: [u8; 16] = [1, 2, 3, 5, 10, 11, 12, 14, 15, 17, 18, 19, 20, 21, 26, 27];

type Fields = Vec<(Vec<u8>, Vec<u8>)>;

/// A payload without a checksum, so that mutations reach the decoders.
fn unchecked(code: u8, parts: &[&[u8]]) -> Vec<u8> {
    [&[code], &parts.concat()[..], &[12, 0], &[0; 8]].concat()
}

fn string(bytes: &[u8]) -> Vec<u8> {
    [&[0x80], &(bytes.len() as u32).to_be_bytes()[..], bytes].concat()
}

fn listpack(words: &str) -> Vec<u8> {
    let mut listpack = Listpack::new();
    for word in words.split(' ') {
        match word.parse() {
            Ok(number) => listpack.integer(number),
            Err(_) => listpack.string(word.as_bytes()),
        }
    }
    string(&listpack.finish().unwrap())
}

/// The ziplist of `a`, 5, `b` and -300.
fn ziplist() -> Vec<u8> {
    string(b"\x17\0\0\0\x12\0\0\0\x04\0\0\x01a\x03\xf6\x02\x01b\x03\xc0\xd4\xfe\xff")
}

/// A stream of one node with the ID 5-1.
fn stream(code: u8, node: &str, rest: &[u8]) -> Vec<u8> {
    unchecked(code, &[&[1], &string(&StreamId::new(5, 1).to_be_bytes()), &listpack(node), rest])
}

/// 5-1 with the shared name, 5-2 deleted, and 7-0 with its own names.
const NODE: &str = "2 1 1 f 0 2 0 0 v 4 3 0 1 gone 4 0 2 -1 2 g 1 h 2 8";

/// Payloads in every encoding, and the commands that create them.
fn samples() -> Vec<(Vec<u8>, String)> {
    let (list, zset) = ("RPUSH k a 5 b -300", "ZADD k 5.0 a -300.0 b");
    let entries = "XADD k 5-1 f v; XADD k 7-0 g 1 h 2; XSETID k 8-0 ENTRIESADDED";
    let (old, new) =
        (format!("{entries} 2 MAXDELETEDID 0-0"), format!("{entries} 3 MAXDELETEDID 5-2"));
    let (state, idmp) = ([2, 8, 0, 5, 1, 5, 2, 3, 0], [2, 8, 0, 5, 1, 5, 2, 3, 0, 9, 9, 0, 0, 0]);
    let intset = |width, numbers: &[u8]| string(&[&[width, 0, 0, 0, 2, 0, 0, 0], numbers].concat());
    let wide = [i64::MIN.to_le_bytes(), 7_i64.to_le_bytes()].concat();
    let samples = [
        (unchecked(1, &[b"\x04\x01a\xc0\x05\x01b\xc1\xd4\xfe"]), list),
        (unchecked(10, &[&ziplist()]), list),
        (unchecked(14, &[&[2], &ziplist(), &ziplist()]), "RPUSH k a 5 b -300 a 5 b -300"),
        (unchecked(18, &[b"\x02\x01\x01a\x02", &listpack("5 b -300")]), list),
        (unchecked(2, &[b"\x02\x01a\xc0\x05"]), "SADD k a 5"),
        (unchecked(11, &[&intset(2, b"\xff\xff\x07\0")]), "SADD k -1 7"),
        (unchecked(11, &[&intset(4, b"\xff\xff\xff\xff\0\0\x01\0")]), "SADD k -1 65536"),
        (unchecked(11, &[&intset(8, &wide)]), "SADD k -9223372036854775808 7"),
        (unchecked(20, &[&listpack("a 5 -70000")]), "SADD k a 5 -70000"),
        (unchecked(3, &[b"\x03\x01a\x031.5\x01b\xfe\x01c\xff"]), "ZADD k 1.5 a inf b -inf c"),
        (unchecked(5, &[b"\x01\x01a", &1e300_f64.to_le_bytes()]), "ZADD k 1e300 a"),
        (unchecked(12, &[&ziplist()]), zset),
        (unchecked(17, &[&listpack("a -inf 7 2.5")]), "ZADD k -inf a 2.5 7"),
        (stream(15, NODE, &[2, 8, 0, 0]), &old),
        (stream(19, NODE, &state), &new),
        (stream(21, NODE, &state), &new),
        (stream(26, NODE, &idmp), &new),
        (stream(27, NODE, &idmp), &new),
    ];
    samples.into_iter().map(|(payload, commands)| (payload, commands.to_owned())).collect()
}

fn commands(object: &Object) -> Vec<String> {
    let mut commands = Vec::new();
    let Ok(()) = object.for_each_command(b"k", |name, args| {
        commands.push(format!("{} {}", name.to_uppercase(), args.join(&b' ').escape_ascii()));
        Ok::<_, Infallible>(())
    });
    commands
}

#[test]
fn every_encoding_is_read() {
    let samples = samples();
    assert!(TYPES.iter().all(|code| samples.iter().any(|(payload, _)| payload[0] == *code)));
    for (payload, expected) in samples {
        let object = parse_object(&payload).unwrap_or_else(|| panic!("type {}", payload[0]));
        assert_eq!(commands(&object).join("; "), expected, "type {}", payload[0]);
    }
}

#[test]
fn invalid_contents_are_rejected() {
    let huge = b"\x81\x1f\xff\xff\xff\xff\xff\xff\xff";
    let invalid = [
        ("binary NaN", unchecked(5, &[b"\x01\x01a", &f64::NAN.to_le_bytes()])),
        ("text NaN", unchecked(3, &[b"\x01\x01a\xfd"])),
        ("packed NaN", unchecked(17, &[&listpack("a nan")])),
        ("no score", unchecked(17, &[&listpack("a 1 b")])),
        ("container type", unchecked(18, &[b"\x01\x03\x01a"])),
        ("intset count", unchecked(11, &[&string(b"\x02\0\0\0\xff\xff\xff\xff\x01\0")])),
        ("repeated ID", stream(15, "2 0 1 f 0 2 0 0 v 4 2 0 0 v 4", &[2, 8, 0, 0])),
        ("decreasing ID", stream(15, "2 0 1 f 0 2 0 0 v 4 2 -1 0 v 4", &[2, 8, 0, 0])),
        ("ID 0-0", stream(15, "1 0 1 f 0 2 -5 -1 v 4", &[1, 8, 0, 0])),
        ("no fields", stream(15, "1 0 0 0 2 0 0 3", &[1, 8, 0, 0])),
        ("field count", stream(15, "1 0 9000000000000000000 f 0", &[1, 8, 0, 0])),
        ("last ID", stream(15, NODE, &[2, 6, 0, 0])),
        ("length", stream(15, NODE, &[3, 8, 0, 0])),
    ];
    for (what, payload) in invalid {
        assert_eq!(parse_object(&payload), None, "{what}");
    }
    for code in TYPES {
        assert_eq!(parse_object(&unchecked(code, &[huge])), None, "type {code}");
    }
}

#[test]
fn both_back_lengths_of_an_item_of_16383_bytes_are_read() {
    let long = [b'x'; 16_378];
    for back_length in [&b"\x7f\xff"[..], b"\0\xff\xff"] {
        let body = [b"\x02\0\xf0\xfa\x3f\0\0", &long[..], back_length, b"\x81v\x02\xff"].concat();
        let packed = string(&[&(body.len() as u32 + 4).to_le_bytes(), &body[..]].concat());
        let Some(Object::Set(members)) = parse_object(&unchecked(20, &[&packed])) else { panic!() };
        assert!(members.iter().eq([&long[..], b"v"]));
        let hash = parse_object(&unchecked(16, &[&packed]));
        assert!(matches!(hash, Some(Object::Hash(fields)) if fields[0].value == b"v"));
    }
}

#[test]
fn shared_field_names_are_stored_once() {
    let node = format!("1000 0 1 {} 0", "n".repeat(100_000));
    let node = (0..1000).fold(node, |node, n| node + &format!(" 2 0 {n} v 4"));
    let Some(Object::Stream(stream)) = parse_object(&stream(15, &node, b"\x43\xe8\x08\0\0")) else {
        panic!("not a stream");
    };
    assert_eq!(stream.strings().iter().map(<[u8]>::len).sum::<usize>(), 101_000);
}

#[test]
fn a_miscounted_stream_is_an_error() {
    for len in [0, 2] {
        let entries = [(StreamId::new(1, 1), [(&b"f"[..], &b"v"[..])])];
        payload(|w| w.stream(b"", len, entries, StreamMetadata::default(), None)).unwrap_err();
    }
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let long = select(&[63, 64, 125, 126, 4095, 4096, 16_377, 16_378, 16_379][..]);
    prop_oneof![30 => vec(any::<u8>(), 0..4), 1 => long.prop_map(|len| vec![7; len])]
}

fn fields() -> impl Strategy<Value = Fields> {
    vec((prop_oneof![3 => Just(b"f".to_vec()), 1 => bytes()], bytes()), 1..3)
}

fn id() -> impl Strategy<Value = StreamId> {
    let part = || (any::<u64>(), 0..64).prop_map(|(number, shift)| number >> shift);
    (part(), part()).prop_map(|(ms, sequence)| StreamId::new(ms, sequence).max(StreamId::new(0, 1)))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn written_elements_are_read(elements in vec((bytes(), -1e300..1e300), 1..50)) {
        let (len, strings) = (elements.len() as u64, || elements.iter().map(|(e, _)| &e[..]));
        let list = parse_object(&payload(|w| w.list(b"", len, strings(), None)).unwrap());
        prop_assert!(matches!(list, Some(Object::List(found)) if found.iter().eq(strings())));
        let set = parse_object(&payload(|w| w.set(b"", len, strings(), None)).unwrap());
        prop_assert!(matches!(set, Some(Object::Set(found)) if found.iter().eq(strings())));
        let sorted = payload(|w| w.sorted_set(b"", len, elements.clone(), None)).unwrap();
        let Some(Object::SortedSet(members, scores)) = parse_object(&sorted) else { panic!() };
        prop_assert_eq!(Vec::from_iter(members.iter().map(Vec::from).zip(scores)), elements);
    }

    #[test]
    fn a_written_stream_is_read(entries in btree_map(id(), fields(), 0..250), deleted in id()) {
        let metadata =
            StreamMetadata { last_id: StreamId::MAX, max_deleted_id: deleted, entries_added: 999 };
        let borrowed = entries.iter().map(|(id, f)| (*id, f.iter().map(|(n, v)| (&n[..], &v[..]))));
        let len = entries.len() as u64;
        let payload = payload(|w| w.stream(b"", len, borrowed, metadata, None)).unwrap();
        let Some(Object::Stream(stream)) = parse_object(&payload) else { panic!() };
        let own = |(name, value): (&[u8], &[u8])| (name.to_vec(), value.to_vec());
        let found = stream.entries().map(|(id, fields)| (id, Fields::from_iter(fields.map(own))));
        prop_assert!(found.eq(entries));
        prop_assert_eq!((stream.metadata(), stream.omitted()), (metadata, None));
    }
}

/// Checks what RESTORE relies on: a payload is rejected, or is valid and no larger than its input
/// allows.
fn check(payload: &[u8]) {
    let Some(object) = parse_object(payload) else { return };
    assert!(commands(&object).len() <= payload.len());
    match &object {
        Object::SortedSet(members, scores) => {
            assert!(members.len() == scores.len() && !scores.iter().any(|score| score.is_nan()));
        }
        Object::Stream(stream) => {
            let ids = Vec::from_iter(stream.entries().map(|(id, _)| id));
            let StreamMetadata { last_id, max_deleted_id, entries_added } = stream.metadata();
            assert!(ids.is_sorted_by(|a, b| a < b) && !ids.contains(&StreamId::MIN));
            assert!(ids.iter().chain([&max_deleted_id]).all(|id| *id <= last_id));
            assert!(entries_added >= ids.len() as u64);
        }
        _ => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(test_support::settings::scaled(2048)))]

    #[test]
    fn arbitrary_bytes_are_rejected_or_valid(
        code in select(&TYPES[..]),
        body in vec(prop_oneof![0..4_u8, any::<u8>()], 0..40),
    ) {
        check(&unchecked(code, &[&body]));
        // The same bytes as the items of a listpack and of a ziplist with an unknown count.
        for padding in [0, 4] {
            let len = (body.len() + padding + 7) as u32;
            let packed = [&len.to_le_bytes()[..], &[0; 4][..padding], &[255; 2], &body, &[255]];
            check(&unchecked(code, &[&string(&packed.concat())]));
        }
    }

    #[test]
    fn arbitrary_stream_nodes_are_rejected_or_valid(
        changes in vec((any::<Index>(), prop_oneof![-2..5_i64, any::<i64>()]), 1..3),
    ) {
        let mut words = Vec::from_iter(NODE.split(' ').map(String::from));
        for (index, number) in changes {
            *index.get_mut(&mut words) = number.to_string();
        }
        check(&stream(opcode::STREAM, &words.join(" "), &[2, 8, 0, 0]));
    }

    #[test]
    fn mutated_payloads_are_rejected_or_valid(
        (mut payload, _) in select(samples()),
        changes in vec((any::<Index>(), any::<u8>()), 1..4),
    ) {
        let value_bytes = payload.len() - 10;
        for (index, byte) in changes {
            payload[index.index(value_bytes)] = byte;
        }
        check(&payload);
    }
}
