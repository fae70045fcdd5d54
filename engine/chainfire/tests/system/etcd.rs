//! Runs tests against a real etcd.

use std::process::Command;

use crate::support::cluster::Kind;

/// Returns whether etcd and etcdctl are installed.
pub(crate) fn has_etcd() -> bool {
    let found =
        ["etcd", "etcdctl"].iter().all(|name| Command::new(name).arg("-h").output().is_ok());
    if !found {
        test_support::skip("etcd or etcdctl is not installed");
    }
    found
}

/// Runs `scenario` against ChainFire and, at the same time, against etcd.
pub(crate) fn on_both(scenario: fn(Kind)) {
    std::thread::scope(|scope| {
        if has_etcd() {
            let thread = std::thread::Builder::new().name("etcd".to_owned());
            thread.spawn_scoped(scope, || scenario(Kind::Etcd)).unwrap();
        }
        scenario(Kind::ChainFire);
    });
}
