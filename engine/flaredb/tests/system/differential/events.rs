//! Compares the keyspace notifications of both servers.

use std::net::SocketAddr;

use test_support::resp::{Connection, Value, connect};

/// A subscriber to all notifications of each server.
pub(super) struct Subscribers {
    ours: Connection,
    theirs: Connection,
}

impl Subscribers {
    pub(super) fn new(addresses: [SocketAddr; 2], protocol: &str) -> Self {
        let [ours, theirs] = addresses.map(|address| {
            let mut connection = connect(address);
            connection.call_exact(&[b"HELLO", protocol.as_bytes()]);
            connection.call_exact(&[b"PSUBSCRIBE", b"__key*"]);
            connection
        });
        Self { ours, theirs }
    }

    /// Returns Redis's messages since the last call, and as many of ours. A surplus of ours shows
    /// in the next call.
    pub(super) fn take(&mut self) -> [Value; 2] {
        let mut next = self.theirs.call_exact(&[b"PING"]);
        let mut theirs = Vec::new();
        while next.items().len() == 4 {
            theirs.push(std::mem::replace(&mut next, self.theirs.receive_exact().unwrap()));
        }
        let ours = theirs.iter().map_while(|_| self.ours.receive_exact().ok()).collect();
        // Only the events of one group keep their order.
        let has_tag = |message: &Value| message.items().iter().any(|it| it.bytes().contains(&b'{'));
        let is_ordered = theirs.iter().all(has_tag);
        [ours, theirs].map(|mut all| {
            if !is_ordered {
                all.sort();
            }
            Value::Aggregate(b'*', all)
        })
    }
}
