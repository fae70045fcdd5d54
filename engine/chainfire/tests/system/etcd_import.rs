//! `chainfire restore` of a snapshot saved from etcd.

use std::fs;

use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use test_support::wait::wait_for;

use crate::support::cluster::Kind::{ChainFire, Etcd};
use crate::support::cluster::{Cluster, base64, has_etcd, number};

/// Returns all keys at a revision, with the store's current revision.
fn keys_at(cluster: &Cluster, revision: i128) -> Result<[Value; 2], String> {
    let all = json!({ "key": "AA==", "range_end": "AA==", "revision": revision.to_string() });
    let found = cluster.call(0, "kv/range", &all)?;
    Ok([found["kvs"].clone(), found["header"]["revision"].clone()])
}

#[test]
fn etcd_snapshot_is_restored_with_revisions_and_leases() {
    if !has_etcd() {
        return;
    }
    let etcd = Cluster::start(Etcd, 1, "");
    let call = |path, request| etcd.call(0, path, &request).unwrap();
    call("lease/grant", json!({ "ID": 7, "TTL": 600 }));
    // Enough for branch pages, and a value that needs overflow pages.
    for round in 0..3 {
        let put = |n| {
            let (key, value) = (base64(&format!("k{n}")), base64(&round.to_string().repeat(n)));
            json!({ "request_put": { "key": key, "value": value } })
        };
        call("kv/txn", json!({ "success": (round..100).map(put).collect::<Vec<_>>() }));
    }
    etcd.put(0, "large", &"x".repeat(20_000));
    call("kv/deleterange", json!({ "key": base64("k1"), "range_end": base64("k3") }));
    call("kv/put", json!({ "key": base64("leased"), "lease": 7 }));
    etcd.put(0, "k10", "again");
    call("kv/compaction", json!({ "revision": 3, "physical": true }));
    let last =
        number(&call("kv/deleterange", json!({ "key": base64("k5") }))["header"]["revision"]);
    let file = etcd.save_backup();

    let mut cluster = Cluster::prepare(ChainFire, 1, "");
    let restore = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        cluster.restore(0, &file)
    };
    let good = fs::read(&file).unwrap();
    let database = &good[..good.len() - 32];
    let sealed = |bytes: &[u8]| [bytes, digest(&SHA256, bytes).as_ref()].concat();
    let changed = |at: usize| {
        let mut bytes = database.to_vec();
        bytes[at] ^= 0x40;
        bytes
    };
    let page_bytes = u32::from_le_bytes(good[24..28].try_into().unwrap()) as usize;
    let root = u64::from_le_bytes(good[32..40].try_into().unwrap()) as usize * page_bytes;
    for (bytes, cause) in [
        (good[..good.len() / 2].to_vec(), "it is truncated"),
        ([&changed(20_000), &good[database.len()..]].concat(), "SHA-256 does not match"),
        (sealed(&database[..4 * page_bytes]), "shorter than its page count"),
        (sealed(&changed(40)), "wrong checksum"),
        (sealed(&changed(root + 8)), "unknown type"),
        (sealed(&changed(root + 15)), "length is invalid"),
        (sealed(&changed(root + 23)), "outside its page"),
    ] {
        let output = restore(&bytes);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && error.contains(cause), "{cause}: {error}");
        assert!(!cluster.data(0).exists());
    }
    let output = restore(&good);
    assert!(output.status.success(), "{output:?}");
    println!("{}", String::from_utf8_lossy(&output.stdout));

    cluster.boot_all();
    for revision in 0..=last + 1 {
        assert_eq!(keys_at(&cluster, revision), keys_at(&etcd, revision), "revision {revision}");
    }
    let lease = cluster.call(0, "lease/timetolive", &json!({ "ID": 7, "keys": true })).unwrap();
    assert_eq!((&lease["grantedTTL"], &lease["keys"]), (&json!("600"), &json!([base64("leased")])));
    for cluster in [&cluster, &etcd] {
        cluster.call(0, "lease/revoke", &json!({ "ID": 7 })).unwrap();
        assert_eq!(cluster.put(0, "k10", "next"), last + 2);
    }
    wait_for("both hold the same keys", || keys_at(&cluster, 0) == keys_at(&etcd, 0));
}
