//! Requests of the `Lock` and `Election` services that wait in the queue `q`.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;

use serde_json::{Value, json};
use test_support::http;
use test_support::wait::wait_for;

use super::cluster::{Cluster, base64, number};

/// A request whose response is still to come. Dropping it cancels the request.
pub(crate) struct Pending(BufReader<TcpStream>);

impl Pending {
    pub(crate) fn start(cluster: &Cluster, path: &str, request: &Value) -> Self {
        let stream = http::post(&format!("/v3/{path}"), &request.to_string())
            .open(cluster.clients[0])
            .unwrap();
        Self(BufReader::new(stream))
    }

    pub(crate) fn next(&mut self) -> Value {
        let mut lines = self.0.by_ref().lines().map(Result::unwrap);
        serde_json::from_str(&lines.find(|line| line.starts_with('{')).unwrap()).unwrap()
    }
}

pub(crate) fn wait_for_length(cluster: &Cluster, length: i128) {
    let queue = json!({ "key": base64("q/"), "range_end": base64("q0") });
    let count = || cluster.call(0, "kv/range", &queue).map(|found| number(&found["count"]));
    wait_for("the queue has its length", || count() == Ok(length));
}

/// Queues the leases 1 to `count`, in this order. Each one's value is its ID.
pub(crate) fn enqueue(cluster: &Cluster, path: &str, count: i128) -> Vec<Pending> {
    let join = |id: i128| {
        cluster.call(0, "lease/grant", &json!({ "ID": id, "TTL": 600 })).unwrap();
        let request = json!({ "name": base64("q"), "lease": id, "value": base64(&id.to_string()) });
        let pending = Pending::start(cluster, path, &request);
        wait_for_length(cluster, id);
        pending
    };
    (1..=count).map(join).collect()
}
