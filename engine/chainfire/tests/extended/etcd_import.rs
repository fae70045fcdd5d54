//! `chainfire restore` of the users in a snapshot of etcd, and with a quota or a bumped revision.

use serde_json::json;
use test_support::process::run;

use crate::support::auth::{DENIED, PASSWORD};
use crate::support::cluster::Kind::{ChainFire, Etcd};
use crate::support::cluster::{Cluster, etcdctl, has_etcd};
use crate::support::restore::{BUMP, assert_quota_is_checked, assert_revision_is_bumped, save};

#[test]
fn users_are_imported_from_etcd() {
    if !has_etcd() {
        return;
    }
    let etcd = Cluster::start(Etcd, 1, "");
    // etcd 3.4 accepts a range that starts at the empty key, and lets it match no key.
    etcd.put(0, "other", "value");
    etcd.call_as(0, "", "auth/role/add", json!({ "name": "role" })).unwrap();
    let invalid = json!({ "name": "role", "perm": { "permType": "READ", "range_end": "AA==" } });
    let has_invalid = etcd.call_as(0, "", "auth/role/grant", invalid).is_ok();
    etcd.enable("app");
    assert_eq!(etcd.get_as(0, &etcd.login(0, "app"), "other"), Err(DENIED.to_owned()));
    let file = etcd.dir.path().join("etcd.db");
    let mut save = etcdctl(etcd.clients[0], "--dial-timeout=60s snapshot save");
    run(save.arg(format!("--user=root:{PASSWORD}")).arg(&file));

    let mut cluster = Cluster::prepare(ChainFire, 1, "");
    let output = cluster.restore(0, &file);
    let summary = "imported users: 2, roles: 1; authentication is enabled";
    assert!(String::from_utf8_lossy(&output.stdout).contains(summary), "{output:?}");
    cluster.boot_all();
    assert_eq!(cluster.get_as(0, &cluster.login(0, "app"), "other"), Err(DENIED.to_owned()));
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(text.contains("removed from role \"role\""), has_invalid, "{text}");
    cluster.assert_enabled();
}

#[test]
fn a_snapshot_of_etcd_is_checked_and_bumped_too() {
    if has_etcd() {
        let saved = save(Etcd);
        assert_quota_is_checked(&saved);
        assert_revision_is_bumped(&saved, &[BUMP; 2]);
    }
}
