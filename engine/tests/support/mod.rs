//! What the tests of whole engines share.

#![allow(dead_code, reason = "each test program uses its part")]

use std::time::{Duration, Instant};

use engine::{NodeId, NodeSpec};
pub(crate) use test_support::ports::addresses;

/// Nodes at such addresses, numbered from 1; they serve no clients.
pub(crate) fn nodes(count: usize) -> Vec<NodeSpec> {
    let spec = |(id, peer_addr)| NodeSpec { id: NodeId(id), peer_addr, client_addr: None };
    (1..).zip(addresses(count)).map(spec).collect()
}

/// Waits until something holds; panics saying what did not.
pub(crate) fn wait_for(what: &str, patience: Duration, mut holds: impl FnMut() -> bool) {
    let until = Instant::now() + patience;
    while !holds() {
        assert!(Instant::now() < until, "not in time: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
