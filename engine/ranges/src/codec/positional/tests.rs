use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::Deserialize;

use super::*;
use crate::codec::{self, decode};
use crate::limits::FORMAT_1_DEPTH_MAX;

const BOTH: [codec::Encoding; 2] = [codec::Encoding::POSITIONAL, codec::Encoding::Named];

/// Has every kind of container.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Nest {
    End,
    Scalars(u128, char, String, bytes::Bytes, Ipv4Addr),
    Newtype(Box<Nest>),
    Tuple(u8, Box<Nest>),
    Struct { inner: Box<Nest> },
    InOption(Option<Box<Nest>>),
    InList(Vec<Nest>),
    InMap(BTreeMap<u8, Nest>),
    InTuple((u8, Box<Nest>)),
    InNewtype(Newtype),
    InPair(Pair),
    InFields(Fields),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Newtype(Box<Nest>);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Pair(u8, Box<Nest>);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Fields {
    inner: Box<Nest>,
}

#[test]
fn every_container_is_one_level_in_both_directions() {
    type Wrap = fn(Nest) -> Nest;
    let kinds: [(usize, Wrap); 10] = [
        (1, |it| Nest::Newtype(it.into())),
        (1, |it| Nest::Tuple(1, it.into())),
        (1, |it| Nest::Struct { inner: it.into() }),
        (2, |it| Nest::InOption(Some(it.into()))),
        (2, |it| Nest::InList(vec![it])),
        (2, |it| Nest::InMap([(1, it)].into())),
        (2, |it| Nest::InTuple((1, it.into()))),
        (2, |it| Nest::InNewtype(Newtype(it.into()))),
        (2, |it| Nest::InPair(Pair(1, it.into()))),
        (2, |it| Nest::InFields(Fields { inner: it.into() })),
    ];
    for (levels, wrap) in kinds {
        let deepest = (0..DEPTH_MAX / levels).fold(Nest::End, |it, _| wrap(it));
        let [bytes, named] = BOTH.map(|encoding| codec::encode("row", &deepest, encoding).unwrap());
        assert_eq!(bytes, postcard::to_stdvec(&deepest).unwrap());
        for bytes in [&bytes, &named] {
            assert_eq!(decode::<Nest>("row", bytes, DEPTH_MAX).unwrap(), deepest);
        }

        let deeper = Nest::Newtype(deepest.into());
        for encoding in BOTH {
            assert!(matches!(codec::encode("row", &deeper, encoding), Err(CodecError::TooDeep(_))));
        }
        let (mark, body) = named.split_at(codec::named::MARK.len());
        for bytes in
            [postcard::to_stdvec(&deeper).unwrap(), [mark, b"\xa1\x67Newtype", body].concat()]
        {
            assert!(matches!(
                decode::<Nest>("row", &bytes, DEPTH_MAX),
                Err(CodecError::TooDeep(_))
            ));
        }
    }
}

#[test]
fn scalars_have_the_bytes_of_postcard() {
    let scalars = Nest::Scalars(u128::MAX, 'é', "a".into(), "b".into(), Ipv4Addr::LOCALHOST);
    let value = (scalars, None::<u8>, (), -1.5_f64);
    let bytes = codec::encode("row", &value, codec::Encoding::POSITIONAL).unwrap();
    assert_eq!(bytes, postcard::to_stdvec(&value).unwrap());
    assert_eq!(decode("row", &bytes, DEPTH_MAX).ok(), Some(value));
}

#[test]
fn the_outcome_of_a_deep_value_depends_only_on_its_depth() {
    #[derive(Serialize, Deserialize)]
    enum List {
        End,
        More(Box<List>),
    }

    for (depth, fits) in [(FORMAT_1_DEPTH_MAX, true), (3 << 20, false)] {
        let bytes = [vec![1; depth], vec![0]].concat();
        let round_trip = with_enough_stack(|| {
            let list = decode::<List>("row", &bytes, FORMAT_1_DEPTH_MAX);
            let encoding = codec::Encoding::Positional { depth_max: FORMAT_1_DEPTH_MAX };
            Ok(list.and_then(|list| codec::encode("row", &list, encoding)).ok())
        });
        assert!(round_trip.unwrap() == fits.then_some(bytes), "{depth}");
    }
}
