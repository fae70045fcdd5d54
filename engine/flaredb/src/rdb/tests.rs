//! Round trips and legacy encodings.

use std::io::Write as _;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::input::Input;
use super::{Field, FieldTtl, Object, ObjectEntry, RdbError, Reader, Writer};

fn field(name: &[u8], value: &[u8], deadline: Option<u64>) -> Field {
    Field { name: name.to_vec(), value: value.to_vec(), deadline }
}

fn read(file: &[u8]) -> Result<Vec<ObjectEntry>, RdbError> {
    Reader::new(file)?.objects().collect()
}

/// A file of these records, without a checksum.
fn file(magic: &[u8], records: &[u8]) -> Vec<u8> {
    [magic, records, &[255], &[0; 8]].concat()
}

/// The fields of the hash that stands in a file of Redis under the key `k`.
fn hash(code: u8, value: &[u8]) -> Vec<Field> {
    match read(&file(b"REDIS0015", &[&[code, 1, b'k'], value].concat())).unwrap().remove(0).object {
        Object::Hash(fields) => fields,
        other => panic!("{other:?}"),
    }
}

/// As a string of a dump.
fn string(bytes: &[u8]) -> Vec<u8> {
    [&[0x80], &(bytes.len() as u32).to_be_bytes()[..], bytes].concat()
}

fn bytes(most: usize) -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![9 => vec(any::<u8>(), 0..20), 1 => vec(any::<u8>(), 0..most)]
}

fn value() -> impl Strategy<Value = Object> {
    let named = |(name, (value, deadline))| Field { name, value, deadline };
    let deadline = prop_oneof![9 => Just(None), 1 => (0..1_u64 << 46).prop_map(Some)];
    let hash = btree_map(bytes(300), (bytes(20_000), deadline), 1..20)
        .prop_map(move |pairs| Object::Hash(pairs.into_iter().map(named).collect()));
    prop_oneof![bytes(200_000).prop_map(Object::String), hash]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(test_support::settings::scaled(24)))]

    #[test]
    fn what_is_written_is_read(
        keys in vec((bytes(20_000), value(), proptest::option::of(0..1_u64 << 60)), 0..10),
        field_ttl in prop_oneof![Just(FieldTtl::Redis), Just(FieldTtl::Valkey)],
    ) {
        let mut writer = Writer::with_field_ttl(Vec::new(), 1_700_000_000, field_ttl).unwrap();
        let mut entries = Vec::new();
        for (key, value, deadline) in keys {
            match &value {
                Object::String(value) => writer.string(&key, value, deadline).unwrap(),
                Object::Hash(fields) => {
                    let fields = fields.iter().map(|f| (&f.name[..], &f.value[..], f.deadline));
                    let fields: Vec<_> = fields.collect();
                    writer.fading_hash(&key, &fields, deadline).unwrap();
                }
                _ => unreachable!(),
            }
            entries.push(ObjectEntry { db: 0, key, deadline, object: value });
        }
        prop_assert_eq!(read(&writer.finish().unwrap()).unwrap(), entries);
    }
}

/// Files that servers saved, with values of every type.
const SAVED: [&[u8]; 4] = [
    include_bytes!("../../tests/rdb/redis-6.2.rdb"),
    include_bytes!("../../tests/rdb/redis-7.4.rdb"),
    include_bytes!("../../tests/rdb/redis-8.8.rdb"),
    include_bytes!("../../tests/rdb/valkey-9.1.rdb"),
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn a_damaged_file_is_read_up_to_its_damage(
        which in 0..SAVED.len(),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut file = SAVED[which].to_vec();
        for (place, byte) in changes {
            *place.get_mut(&mut file[9..]) = byte;
        }
        let intact = file.iter().zip(SAVED[which]).take_while(|(new, old)| new == old).count();
        let keys = |file| {
            Vec::from_iter(Reader::new(file).unwrap().objects().map_while(Result::ok))
        };
        prop_assert!(keys(&file[..]).starts_with(&keys(&file[..intact])));
        // A checksum of zero is not verified.
        let may_lack_checksum = file.windows(9).any(|bytes| bytes == [255, 0, 0, 0, 0, 0, 0, 0, 0]);
        prop_assert!(read(&file).is_err() || intact == file.len() || may_lack_checksum);
    }
}

#[test]
fn a_miscounted_hash_is_an_error_and_an_empty_one_is_no_key() {
    let mut writer = Writer::new(Vec::new(), 0).unwrap();
    let none: [(&[u8], &[u8]); 0] = [];
    writer.hash(b"k", 0, none, None).unwrap();
    let file = writer.finish().unwrap();
    assert_eq!(read(&file).unwrap(), []);
    for count in [0, 2] {
        let mut writer = Writer::new(Vec::new(), 0).unwrap();
        writer.hash(b"k", count, [(b"a", b"b")], None).unwrap_err();
    }
}

#[test]
fn hashes_of_old_and_coming_versions_are_read() {
    let ada = |deadline| [field(b"name", b"Ada", deadline), field(b"age", b"36", None)];
    let zipmap = b"\x02\x04name\x03\x02Adaxx\x03age\x02\x0036\xff";
    assert_eq!(hash(9, &string(zipmap)), ada(None));

    // Release candidates of Redis 7.4: deadlines before the fields, and after them in a listpack.
    assert_eq!(hash(22, b"\x02\x07\x04name\x03Ada\0\x03age\x0236"), ada(Some(7)));
    let items = b"\x84name\x05\x83Ada\x04\x07\x01\x83age\x04\x24\x01\x00\x01";
    assert_eq!(hash(23, &string(&listpack(items, 6))), ada(Some(7)));

    // Redis 8.10: the names first, then hashes with the number of those names.
    let names = b"\xf2\x05\x02\x04name\x03age";
    let packed = listpack(b"\x05\x01\x83Ada\x04\x24\x01", 3);
    let hashes = [names, &b"\x1e\x01a"[..], &string(&packed), b"\x20\x01b\x05\x03Ada\xc0\x24"];
    let entries = read(&file(b"REDIS0015", &hashes.concat())).unwrap();
    assert_eq!(entries.len(), 2);
    assert!(entries.iter().all(|entry| entry.object == Object::Hash(ada(None).into())));
}

fn listpack(items: &[u8], count: u16) -> Vec<u8> {
    let length = (items.len() + 7) as u32;
    [&length.to_le_bytes()[..], &count.to_le_bytes(), items, &[255]].concat()
}

#[test]
fn packed_items_of_every_length_are_read() {
    for length in [0, 1, 63, 64, 4095, 4096, 16_378, 16_383, 16_384, 70_000] {
        let (mut packed, mut zipped) = (Vec::new(), Vec::new());
        let long = vec![b'x'; length];
        let (short, medium) = (length as u8, length as u16);
        let size = (length as u32).to_le_bytes();
        match length {
            ..64 => packed.push(0x80 | short),
            64..4096 => packed.extend((0xe000 | medium).to_be_bytes()),
            _ => packed.extend([&[0xf0], &size[..]].concat()),
        }
        packed.extend(&long);
        let back = match packed.len() {
            ..128 => 1,
            128..16_384 => 2,
            _ => 3,
        };
        packed.extend(vec![1; back]);
        packed.extend(b"\x81v\x02");
        assert_eq!(hash(16, &string(&listpack(&packed, 2))), [field(&long, b"v", None)]);

        match length {
            ..64 => zipped.extend([0, short]),
            64..16_384 => zipped.extend([&[0], &(0x4000 | medium).to_be_bytes()[..]].concat()),
            _ => zipped.extend([&[0, 0x80], &(length as u32).to_be_bytes()[..]].concat()),
        }
        zipped.extend(&long);
        zipped.extend(b"\xfe\0\0\0\0\x01v");
        let head = [(zipped.len() as u32 + 11).to_le_bytes(), [0; 4]].concat();
        let ziplist = [&head[..], &[2, 0], &zipped, &[255]].concat();
        assert_eq!(hash(13, &string(&ziplist)), [field(&long, b"v", None)]);
    }
}

#[test]
fn deadlines_in_seconds_and_records_beside_the_keys_are_read() {
    let records = [
        &b"\xfd\x02\0\0\0\xf8\x05\xf9\x09\0\x01a\x01b"[..],
        // Module metadata for a key, and module data that belongs to no key.
        b"\xf3\x01spec\x02\x07\x05\x02xy\x04\0\0\0\0\0\0\0\0\0\0\x01c\x01d",
        b"\xf7\x09\x02\x01\x03\0\0\0\0\x00",
        // A deadline before 1970, and an empty hash between.
        b"\xfc\x01\0\0\0\0\0\0\0\x04\x01e\0\0\x01f\x01g",
        b"\xfc\xf0\xff\xff\xff\xff\xff\xff\xff\0\x01h\0",
    ];
    let entries = read(&file(b"REDIS0006", &records.concat())).unwrap();
    let found: Vec<_> = entries.iter().map(|entry| (&entry.key[..], entry.deadline)).collect();
    assert_eq!(found, [(&b"a"[..], Some(2000)), (b"c", None), (b"f", None), (b"h", Some(0))]);
}

#[test]
fn errors_say_where_and_lengths_are_not_believed() {
    let broken = |magic: &[u8], records: &[u8]| read(&file(magic, records)).unwrap_err();
    let at_nine = |error: &RdbError| error.to_string().contains("byte 9");
    assert!(matches!(read(b"PK\x03\x04 and so on"), Err(RdbError::Foreign)));
    assert!(matches!(read(b"REDIS"), Err(RdbError::CutShort { at: 5 })));

    let unknown = broken(b"REDIS0099", b"\xc8");
    assert!(
        matches!(unknown, RdbError::Unknown { at: 9, code: 200, version: 99 }) && at_nine(&unknown)
    );
    assert!(matches!(broken(b"VALKEY080", b"\xf3"), RdbError::SlotImport { at: 9 }));

    // Promises that nothing follows: two exabytes of members, and a string of 512 MiB.
    let promised = read(b"REDIS0009\x02\x01k\x81\x1f\xff\xff\xff\xff\xff\xff\xff");
    assert!(matches!(promised, Err(RdbError::CutShort { at: 21 })), "{promised:?}");
    let promised = read(b"REDIS0009\0\x80\x20\0\0\0");
    assert!(matches!(promised, Err(RdbError::CutShort { at: 15 })), "{promised:?}");
    let long = broken(b"REDIS0009", b"\0\x80\x20\0\0\x01");
    assert!(matches!(long, RdbError::TooLong { at: 10, bytes: 536_870_913 }), "{long}");
}

#[test]
fn versions_before_five_end_without_a_checksum() {
    for version in 1..=4 {
        let whole = [format!("REDIS000{version}").as_bytes(), b"\xfe\0\0\x01a\x011\xff"].concat();
        assert_eq!(read(&whole).unwrap()[0].object, Object::String(b"1".to_vec()));
        assert!(matches!(read(&whole[..whole.len() - 1]), Err(RdbError::CutShort { .. })));
    }
    assert!(matches!(read(b"REDIS0005\xff"), Err(RdbError::CutShort { .. })));
    assert!(matches!(read(b"REDIS0000\xff"), Err(RdbError::Foreign)));
}

#[test]
fn functions_and_modules_are_named() {
    let records = [
        &b"\xf5"[..],
        &string(b"#!lua name=current\nreturn name=other"),
        b"\xf6\x05early\x03LUA\x01\x04text\x04code\xf6\x04bare\x03LUA\0\x04code",
        // The ID of `ReJSON-RL`, encoding version 3.
        b"\xf7\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x02\x02\0",
    ];
    let file = file(b"REDIS0010", &records.concat());
    let mut reader = Reader::new(&file[..]).unwrap();
    assert!(reader.objects().next().is_none());
    assert_eq!(Vec::from_iter(reader.extensions().libraries()), ["bare", "current", "early"]);
    assert_eq!(Vec::from_iter(reader.extensions().data_types()), ["ReJSON-RL"]);
}

#[test]
fn commands_after_the_end_are_told() {
    let mut whole = Writer::new(Vec::new(), 0).unwrap().finish().unwrap();
    let length = whole.len() as u64;
    whole.write_all(b"0123456789abcdef").unwrap();
    assert_eq!(read(&whole).unwrap(), []);
    whole.truncate(length as usize);
    whole.write_all(b"*1\r\n$4\r\nPING\r\n").unwrap();
    assert!(matches!(read(&whole), Err(RdbError::Commands { at }) if at == length));
}

#[test]
fn compressed_strings_expand() {
    let expand = super::lzf::expand;
    assert_eq!(expand(b"\x01ab\xe0\x03\x01", 14).unwrap(), b"ababababababab");
    // Cut short, too short, too long, from before the start, and without a distance.
    let damaged: [(&[u8], _); 5] =
        [(b"\x01a", 2), (b"\x01ab", 3), (b"\x01ab", 1), (b"\0a\x20\x01", 4), (b"\xe0", 9)];
    for (data, length) in damaged {
        assert_eq!(expand(data, length), None);
    }
}

/// Each of these strings of a mebibyte takes twelve kilobytes.
#[test]
fn a_value_does_not_expand_without_end() {
    let parts = [&[0, b'a'][..], &[0xe0, 255, 0].repeat(3971), &[0xe0, 222, 0]].concat();
    let length = 1 + 3971 * 264 + 231;
    let head = [&[0xc3, 0x80], &(parts.len() as u32).to_be_bytes()[..], &[0x80]].concat();
    let string = [&head, &u32::to_be_bytes(length)[..], &parts].concat();
    let mut input = Input::new(&string[..]);
    assert_eq!(input.string().unwrap().len(), length as usize);
    let strings = (1 << 30) / input.surplus;
    assert!((1000..1200).contains(&strings), "{strings}");
    let mut input = Input::new(&string[..]);
    input.surplus = 1 << 30;
    assert!(matches!(input.string(), Err(RdbError::Damaged { at: 0, .. })));
}
