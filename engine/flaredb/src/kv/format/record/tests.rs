//! Tests the layout of records, and how replies share them.

use std::iter::once;

use super::*;
use crate::kv::format::shared_record::SHARED;

#[test]
fn a_long_string_is_changed_in_place_unless_a_reply_shares_it() {
    let mut record = Record::new(b"k", b"ab", b"", Some(7));
    record.edit_string(4, once(3..4), |it| it[3] = b'c');
    assert_eq!(record.value(), b"ab\0c");
    let long = SHARED_BYTES_MIN + 1;
    record.edit_string(long, once(long - 1..long), |it| it[long - 1] = b'z');
    let reply = record.shared().unwrap();
    assert!(!reply.is_unique());
    record.edit_string(long, once(0..1), |it| it[0] = b'A');
    assert!(reply.is_unique(), "the output limits now count it");
    assert!(Record::value_in(&reply[1..]).unwrap().starts_with(b"ab\0c"));

    let address = record.shared().unwrap().as_ptr();
    record.edit_string(long, once(1..2), |it| it[1] = b'B');
    assert_eq!(record.shared().unwrap().as_ptr(), address);
    let value = [&b"AB\0c"[..], &[0; SHARED_BYTES_MIN - 4]].concat();
    assert_eq!(record, Record::new(b"k", &value, b"z", Some(7)));
}

#[test]
fn gives_back_its_parts() {
    for length in [0, 1, 126, 127, 128, 70_000] {
        let key = vec![b'k'; length];
        for deadline in [None, Some(0), Some(u64::MAX)] {
            let record = Record::new(&key, b"val", b"ue", deadline);
            assert_eq!(record.key(), &key[..]);
            assert_eq!(record.value(), b"value");
            assert_eq!(record.deadline(), deadline);
        }
    }
}

#[test]
fn nothing_else_is_taken_for_a_record() {
    let record = Record::new(&[b'k'; 200], b"value", b"", Some(9));
    assert_eq!(Record::from_packed(record.packed()), Some(record.clone()));
    for length in 0..1 + 4 + 8 + 200 {
        assert_eq!(Record::from_packed(&record.packed()[..length]), None, "{length} bytes");
    }
    let short = [&[127 << 1][..], &5u32.to_le_bytes(), b"short"].concat();
    assert_eq!(Record::from_packed(&short), None, "a short key has one form");
}

#[test]
fn a_hash_is_no_string_and_keeps_its_head_where_it_goes() {
    let head = Head { hash: 7, fields: 2, version: 9, has_ttl: true };
    let mut record = Record::hash(b"key", head, None);
    assert!(!record.overwrite(&[0; Head::BYTES], None));
    let moved = record.moved(b"another", Some(5));
    assert_eq!(
        (moved.key(), moved.deadline(), moved.head()),
        (&b"another"[..], Some(5), Some(head))
    );
    record.set_head(Head { fields: 3, ..head });
    assert_eq!(record.head().map(|head| head.fields), Some(3));
    assert_eq!(Record::from_packed(record.packed()), Some(record.clone()));
    assert_eq!(Record::from_packed(&record.packed()[..record.packed().len() - 1]), None);
    assert_eq!(Record::new(b"key", &[0; Head::BYTES], b"", None).head(), None);
}

#[test]
fn a_long_record_is_handed_out_as_it_was() {
    let value = vec![b'v'; SHARED_BYTES_MIN];
    let mut record = Record::new(b"key", &value, b"", Some(5));
    let shared = record.shared().unwrap();
    assert_eq!(shared[0], SHARED);
    assert_eq!(Record::value_in(&shared[1..]), Some(&value[..]));
    assert!(!record.overwrite(&vec![b'w'; value.len()], Some(5)), "a reply shares it");
    assert_eq!(Record::from_packed(record.packed()), Some(record));
    assert_eq!(Record::new(b"key", b"short", b"", None).shared(), None);
    let head = Head { hash: 1, fields: 2, version: 3, has_ttl: false };
    let mut hash = Record::hash(&vec![b'k'; SHARED_BYTES_MIN], head, None);
    hash.set_head(Head { fields: 9, ..head });
    assert_eq!((hash.shared(), hash.head().map(|head| head.fields)), (None, Some(9)));
}

#[test]
fn overwrites_only_what_fits() {
    let mut record = Record::new(b"key", b"one", b"", Some(5));
    assert!(record.overwrite(b"two", Some(6)));
    assert_eq!((record.value(), record.deadline()), (&b"two"[..], Some(6)));
    assert!(!record.overwrite(b"four", Some(6)));
    assert!(!record.overwrite(b"two", None));
    assert_eq!(record, Record::new(b"key", b"two", b"", Some(6)));
}
