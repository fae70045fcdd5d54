//! Large transactions, within and past the limits.

use test_support::resp::Reply;

use crate::support::cluster::Cluster;
use crate::support::transactions::assert_no_locks;
use crate::support::transactions::client::{Client, Request, keys, ok};

const KEYS_MAX: u64 = 100_000;
/// Five values of this size exceed a log entry.
const VALUE_BYTES: usize = 900 << 10;

#[test]
fn mset_and_mget_of_1000_keys_work_on_every_port() {
    let cluster = Cluster::start_standalone("many-keys");
    let keys = keys("key", 1000);
    let ports = [&cluster.layout.standalone[..], &cluster.layout.clients].concat();
    for (at, &port) in ports.iter().enumerate() {
        let value = |key: &String| format!("{key} through {port}");
        let pairs = keys.iter().flat_map(|key| [key.clone(), value(key)]);
        let mset = Request::command(["MSET".to_owned()].into_iter().chain(pairs));
        // These clients fail on MOVED, which a cross-slot command must not get on either port.
        assert_eq!(Client::standalone(&[port], 0).retry(&mset), ok());
        let mut reader = Client::standalone(&[ports[(at + 1) % ports.len()]], 0);
        let expected: Vec<_> = keys.iter().map(|key| Reply::Text(value(key))).collect();
        assert_eq!(reader.retry(&Request::on_keys("MGET", &keys)).list(), expected);
    }
    assert_no_locks(&cluster);
}

#[test]
fn a_transaction_past_a_limit_is_refused_and_changes_nothing() {
    let mut cluster = Cluster::prepare("transaction-limits");
    cluster.layout.snapshot_log_bytes = 64 << 20;
    let cluster = cluster.with_standalone().started();
    let mut client = Client::standalone(&cluster.layout.standalone, 0);
    let (many, long) = (keys("key", KEYS_MAX + 1), "v".repeat(VALUE_BYTES));
    let few = &many[..5];
    assert_eq!(client.retry(&Request::set_all("MSET", few, "old")), ok());

    let set = |key: &String, value: &str| Request::command(["SET", key, value]);
    let requests = [
        ("MSET of too many keys", Request::set_all("MSET", &many, "new")),
        ("DEL of too many keys", Request::on_keys("DEL", &many)),
        ("MULTI of too many keys", Request::multi(many.iter().map(|key| set(key, "new")))),
    ];
    for (name, request) in requests {
        let reply = client.retry(&request);
        assert!(matches!(&reply, Reply::Error(e) if e.starts_with("ERR ")), "{name}: {reply:?}");
        // The server may close a connection after an oversized command.
        client.disconnect();
        let values = client.retry(&Request::on_keys("MGET", few));
        assert!(values.list().iter().all(|value| value.text() == "old"), "{name} wrote a key");
        assert_eq!(client.retry(&Request::command(["DBSIZE"])).integer(), 5, "{name}");
    }

    assert_eq!(client.retry(&Request::set_all("MSET", few, &long)), ok());
    assert_eq!(client.retry(&Request::set_all("MSET", &many[1..], "new")), ok());
    assert_eq!(client.retry(&Request::on_keys("EXISTS", &many[1..])).integer(), KEYS_MAX as i64);
    assert_no_locks(&cluster);
}
