#[path = "../../../tests/fixtures/generated.rs"]
mod generated;

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Debug;
use std::net::IpAddr;

use serde::de::DeserializeSeed;
use serde::{Deserialize, Deserializer};
use serde_json::json;
use test_support::settings::{Rng, seeds};

use self::generated::{Case, Type, Value};
use super::*;
use crate::codec::{self, Encoding, decode_row, escape, unescape};

fn encoded(value: &impl Serialize) -> Vec<u8> {
    codec::encode("row", value, Encoding::Named).unwrap()
}

fn carry<T: DeserializeOwned>(value: &impl Serialize) -> Result<T, String> {
    decode_row(&encoded(value)).map_err(|error| error.to_string())
}

#[track_caller]
fn assert_kept<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
    assert_eq!(carry(&value), Ok(value));
}

fn decode_as(kind: &Type, bytes: &[u8]) -> Option<Value> {
    thread_local! {
        static KIND: RefCell<Option<Type>> = const { RefCell::new(None) };
    }
    struct Typed(Value);

    impl<'de> Deserialize<'de> for Typed {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            KIND.with_borrow(|kind| kind.as_ref().unwrap().deserialize(from).map(Self))
        }
    }
    KIND.set(Some(kind.clone()));
    decode_row::<Typed>(bytes).ok().map(|typed| typed.0)
}

#[test]
fn a_value_arrives_in_an_edited_type_exactly_as_in_json() {
    let mut counts = [0; 2];
    for case in seeds(30_000).map(Case::new) {
        let bytes = encoded(&case.value);
        assert_eq!(decode_as(&case.old, &bytes).as_ref(), Some(&case.value), "{case:?}");
        if let Some(expected) = case.by_json() {
            assert_eq!(decode_as(&case.new, &bytes), expected, "{case:?}");
            counts[usize::from(expected.is_some())] += 1;
        }
    }
    assert!(counts.iter().all(|count| *count > 5000), "{counts:?}");
}

#[test]
fn no_bytes_make_the_decoder_panic() {
    let mut decoded = 0;
    for seed in seeds(30_000) {
        let (case, mut rng) = (Case::new(seed), Rng::new(!seed));
        let mut bytes = encoded(&case.value);
        for _ in 0..=rng.below(3) {
            let at = MARK.len() + rng.below((bytes.len() - MARK.len()) as u64 + 1) as usize;
            match rng.below(4) {
                0 => bytes.truncate(at),
                1 => bytes.insert(at, rng.next_u64() as u8),
                2 => bytes.insert(
                    at,
                    [0x1b, 0x3b, 0x5b, 0x9b, 0x9f, 0xbf, 0xc2, 0xd9, 0xff][rng.below(9) as usize],
                ),
                _ => bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= 1 << rng.below(8)),
            }
        }
        decoded +=
            [&case.old, &case.new].into_iter().filter_map(|it| decode_as(it, &bytes)).count();
        decoded += usize::from(decode_row::<Shapes>(&bytes).is_ok());
        decoded += usize::from(fingerprint([&bytes[..]]).is_some());
    }
    assert!(decoded > 1000, "{decoded}");
}

#[test]
fn endless_nesting_is_refused() {
    #[derive(Deserialize)]
    struct Endless(#[expect(dead_code)] Option<Box<Endless>>);
    #[derive(Deserialize)]
    struct Ignoring {}

    let deep = [&MARK[..], b"\xa1\x61a", &[0x81; 1 << 20], &[0]].concat();
    assert!(matches!(decode_row::<serde_json::Value>(&deep), Err(CodecError::TooDeep(_))));
    assert!(matches!(decode_row::<Endless>(&deep), Err(CodecError::TooDeep(_))));
    assert!(decode_row::<Ignoring>(&deep).is_ok());
    assert_eq!(fingerprint([&deep[..]]), None);
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Unit,
    Fields { address: IpAddr, by_number: BTreeMap<u32, Option<Option<u8>>>, bytes: bytes::Bytes },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Shapes {
    Text(String),
    Bytes(bytes::Bytes),
    Tagged(Tagged),
    Flattened {
        ratio: f32,
        #[serde(flatten)]
        rest: BTreeMap<String, serde_json::Value>,
    },
}

#[test]
fn the_attributes_of_serde_work() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Order {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u8>,
        quantity: u8,
    }
    assert_kept(Order { tags: Vec::new(), quantity: 1 });
    let by_number = BTreeMap::from([(1, None), (2, Some(None)), (3, Some(Some(4)))]);
    let fields = Tagged::Fields { address: [10, 0, 0, 1].into(), by_number, bytes: "a".into() };
    let rest = BTreeMap::from([("a".to_owned(), json!({"b": [1, -1, 0.5, null]}))]);
    assert_kept(Shapes::Text("a".into()));
    assert_kept(Shapes::Bytes("a".into()));
    assert_kept(Shapes::Tagged(Tagged::Unit));
    assert_kept(Shapes::Tagged(fields));
    assert_kept(Shapes::Flattened { ratio: 7.038531e-26, rest });
    assert!(carry::<Tagged>(&json!({"type": 0})).is_err());
}

#[test]
fn a_map_with_numbers_as_keys_is_never_read_as_a_struct() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Fee {
        Flat { fee: u32 },
        Tiers(BTreeMap<u64, u32>),
    }
    assert_kept(Fee::Tiers([(0, 7), (100, 5), (u64::MAX, 1)].into()));
}

#[test]
fn the_deepest_value_that_a_tagged_type_can_write_is_read() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum List {
        End,
        More { rest: Box<List> },
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Outer {
        Only { list: List },
    }
    let list = (1..DEPTH_MAX).fold(List::End, |rest, _| List::More { rest: rest.into() });
    assert_kept(Outer::Only { list });
}

#[test]
fn a_value_is_not_converted_unless_its_type_reads_its_own_names() {
    #[derive(Serialize, Deserialize)]
    struct Lopsided {
        #[serde(rename(serialize = "b"))]
        a: u8,
    }
    assert_eq!(codec::convert::<Lopsided>(&[7], Encoding::Named), None);
    assert_eq!(codec::convert::<u8>(&[7], Encoding::Named), Some(encoded(&7)));
}

#[test]
fn an_error_names_its_field() {
    #[derive(Debug, Deserialize)]
    enum Command {
        Add(#[expect(dead_code)] BTreeMap<u8, Vec<u8>>),
    }
    let error = carry::<Command>(&json!({"Add": {"7": [1, 300]}})).unwrap_err();
    assert!(
        error.ends_with("field `Add.7.1`: invalid value: integer `300`, expected u8"),
        "{error}"
    );
    assert!(carry::<u8>(&"é".repeat(1 << 20)).unwrap_err().len() < 500);
    let unknown = codec::decode::<Command>("command", &encoded(&"Close"), DEPTH_MAX);
    assert!(matches!(unknown, Err(CodecError::UnknownVariant(_))));
}

#[test]
fn equal_hash_tables_have_equal_bytes() {
    let tables = || {
        let sets = (0..20_u32).map(|key| (key, HashSet::<u32>::from_iter(0..key)));
        encoded(&(HashMap::<_, _>::from_iter(sets), HashSet::<u8>::from_iter(0..50)))
    };
    assert_eq!(tables(), tables());
}

#[test]
fn a_fingerprint_ignores_only_the_order_of_fields_and_blank_ones() {
    #[derive(Serialize)]
    struct Old(u8);
    #[derive(Serialize)]
    struct First {
        to: &'static str,
        amount: u8,
    }
    #[derive(Serialize)]
    struct Second {
        amount: i64,
        note: Option<u8>,
        to: &'static str,
    }
    let of = |bytes: Vec<u8>| fingerprint([&bytes[..]]).unwrap();
    let first = of(encoded(&First { to: "a", amount: 10 }));
    assert_eq!(first, of(encoded(&Second { amount: 10, note: None, to: "a" })));
    let others = [
        encoded(&First { to: "a", amount: 11 }),
        encoded(&Second { amount: 10, note: Some(1), to: "a" }),
        encoded(&Old(10)),
        encoded(&Ok::<u8, u8>(0)),
        encoded(&Err::<u8, u8>(0)),
        encoded(&[1, 2]),
        encoded(&[2, 1]),
        encoded(&[0, 1, 2]),
    ];
    assert_eq!(HashSet::<u64>::from_iter(others.map(of).into_iter().chain([first])).len(), 9);
    assert_eq!(fingerprint([&[10][..]]), None);
}

#[test]
fn bytes_that_were_put_are_never_a_stored_value() {
    #[derive(Debug, Deserialize)]
    struct Either(
        #[expect(dead_code)] u128,
        #[serde(default)]
        #[expect(dead_code)]
        [u8; 2],
    );

    let stored = encoded(&7_u8);
    for bytes in [&b""[..], b"a", &PREFIX, &ESCAPE, &MARK, &stored] {
        let put = escape(bytes.to_vec());
        assert!(!is_named(&put));
        assert_eq!(unescape(put), bytes);
    }
    // These bytes are the postcard of an array, and a copy of a number.
    let put = escape(stored.clone());
    assert_eq!(decode_row::<[u8; 12]>(&put).unwrap()[..], stored);
    assert_eq!(decode_row::<u64>(&put).unwrap(), 7);
    assert!(decode_row::<[u8; 12]>(&stored).is_err());
    // As postcard, the mark is the number, and the two bytes of the array are the rest.
    let ambiguous = decode_row::<Either>(&escape(encoded(&[0]))).unwrap_err();
    assert!(ambiguous.to_string().contains("valid both"), "{ambiguous}");
}

/// The fixture of the named values of format 1.
#[test]
fn the_format_is_stable() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Kind {
        U,
        N(Option<()>),
        T(i8, u128),
        S { f: (f32, f64), b: Vec<u8>, m: BTreeMap<bool, char> },
    }
    let fields = Kind::S { f: (0.5, 0.5), b: vec![255], m: [(true, 'c')].into() };
    let value = vec![Kind::U, Kind::N(None), Kind::N(Some(())), Kind::T(-1, 1 << 64), fields];
    let fixture = [
        &b"\xf5\x9c\xd3\xb8\xe7\xa1\x8e\xc6\xfb\x94\x01\x85"[..],
        b"\x61U",
        b"\xa1\x61N\xf6",
        b"\xa1\x61N\xd9\x52\x53\xf6",
        b"\xa1\x61T\x82\x20\xc2\x49\x01\0\0\0\0\0\0\0\0",
        b"\xa1\x61S\xbf\x61f\x82\xfa\x3f\0\0\0\xfb\x3f\xe0\0\0\0\0\0\0",
        b"\x61b\x41\xff\x61m\xa1\xf5\x61c\xff",
    ]
    .concat();
    assert_eq!(encoded(&value), fixture);
    assert_eq!(decode_row::<Vec<Kind>>(&fixture).unwrap(), value);
    assert_eq!(escape(PREFIX.to_vec())[..12], *b"\xf5\x9c\xd3\xb8\xe7\xa1\x8e\xc6\xfb\x94\0\xf5");
    // Receipts store it.
    assert_eq!(fingerprint([&fixture[..]]), Some(12_688_692_353_674_451_576));
}
