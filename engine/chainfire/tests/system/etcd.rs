//! Runs tests against a real etcd.

use crate::support::cluster::Kind;

/// Returns whether etcd and etcdctl are installed.
pub(crate) fn has_etcd() -> bool {
    ["etcd", "etcdctl"].into_iter().all(|name| test_support::find(name).is_some())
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
