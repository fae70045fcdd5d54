//! Bulk loads.

use std::{fs, io, iter};

use ranges::kv::{Get, KeyValue};
use ranges::{AdminError, Config, KEY_BYTES_MAX, KeyRange, Progress, TestCluster, VALUE_BYTES_MAX};
use test_support::settings::scaled;
use test_support::temp_dir;
use test_support::wait::wait_for;

fn small_ranges(config: &mut Config) {
    config.placement.split_bytes = scaled(1 << 20);
    config.placement.merge_bytes = 0;
}

/// Keys have zero bytes, which the database escapes.
fn key(number: u32) -> [u8; 4] {
    number.to_be_bytes()
}

fn value(number: u32) -> Vec<u8> {
    number.to_le_bytes().repeat(50)
}

#[test]
fn loaded_keys_are_served_and_survive_a_split_and_a_restart() {
    let (dir, count) = (temp_dir(), scaled(10_000));
    let mut cluster =
        TestCluster::with_config(dir.path().join("nodes"), 3, KeyValue, small_ranges).unwrap();
    let keys = || (0..count).map(|number| Ok((key(number), [("", value(number))])));
    let (files, mut reports) = (dir.path().join("load"), Vec::<Progress>::new());
    let totals = cluster.admin(2).load(&files, keys(), |it| reports.push(it)).unwrap();
    assert!(totals.ranges > 3 && totals.ranges_done == totals.ranges, "{totals}");
    assert_eq!((reports[0].ranges, reports[0].ranges_done), (1, 0));
    assert_eq!(reports.last(), Some(&totals));
    cluster.admin(1).verify_backup(&files).unwrap();

    cluster.client(1).put(key(count), value(count)).wait().unwrap();
    cluster.split_at(key(count / 2 + 1)).unwrap();
    cluster.stop(1);
    cluster.start(1).unwrap();
    let (mut rest, mut next) = (Some(KeyRange::all()), 0);
    while let Some(range) = rest {
        let page = cluster.client(1).scan(range, Get, 5000).wait().unwrap();
        for (found, reply) in page.items {
            assert_eq!((found, reply), (key(next).to_vec(), Some(value(next).into())));
            next += 1;
        }
        rest = page.rest;
    }
    assert_eq!(next, count + 1);
    wait_for("equal replicas", || cluster.admin(1).check().unwrap().iter().all(|it| it.is_ok()));

    let unread = keys().inspect(|_| panic!("the source was read"));
    let again = cluster.admin(1).load(dir.path().join("again"), unread, drop);
    assert!(matches!(again, Err(AdminError::NotEmpty)), "{again:?}");
}

#[test]
fn a_bad_source_loads_nothing_and_leaves_no_file() {
    type Item = io::Result<(Vec<u8>, Vec<(&'static str, Vec<u8>)>)>;
    let dir = temp_dir();
    let cluster =
        TestCluster::with_config(dir.path().join("nodes"), 1, KeyValue, small_ranges).unwrap();
    let (admin, files) = (cluster.admin(1), dir.path().join("load"));
    let item = |key: &str, names: &[&'static str], bytes: usize| -> Item {
        Ok((key.into(), names.iter().map(|name| (*name, vec![7; bytes])).collect()))
    };
    for (last, expected) in [
        (item("a", &[""], 1), "key \"a\" follows \"b\""),
        (item("b", &[""], 1), "key \"b\" follows \"b\""),
        (item("c", &["y", "x"], 1), "row \"x\" follows \"y\""),
        (item("c", &[""], VALUE_BYTES_MAX + 1), "a value has"),
        (item(&"c".repeat(KEY_BYTES_MAX + 1), &[""], 1), "a key has"),
        (Err(io::Error::other("bad sector")), "bad sector"),
    ] {
        let keys = [item("", &[""], VALUE_BYTES_MAX), item("b", &[], 0), last];
        let error = admin.load(&files, keys, drop).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(fs::read_dir(&files).unwrap().count(), 0);
    }
    let error = admin.load(&files, iter::empty::<Item>(), drop).unwrap_err().to_string();
    assert!(error.contains("no rows"), "{error}");
    assert_eq!(admin.load(&files, [item("a", &[""], 1)], drop).unwrap().ranges, 1);
    let unread = iter::repeat_with(|| -> Item { panic!("the source was read") });
    let again = admin.load(dir.path().join("again"), unread, drop);
    assert!(matches!(again, Err(AdminError::NotEmpty)), "{again:?}");
}
