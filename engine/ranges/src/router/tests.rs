//! A router whose ranges are scripted.

use std::net::Ipv4Addr;
use std::time::Duration;

use engine::{NodeId, NodeSpec, NodeView, Op};

use super::Router;
use crate::client::Client;
use crate::kv::{Command, KeyValue};
use crate::wire::{self, BatchReply, Conflict, Response};

const TIMEOUT: Duration = Duration::from_secs(8);
const UNIX_MS: u64 = 1_700_000_000_000;

/// Returns how often a waiting command is logged, if its first attempt gets `response`.
fn attempts(response: Response, is_dropped: bool) -> usize {
    let peer_addr = (Ipv4Addr::LOCALHOST, 7).into();
    let spec = NodeSpec { id: NodeId(1), peer_addr, client_addr: None };
    let view = NodeView::new(NodeId(1), 9, vec![spec], Vec::new(), 1, None);
    let ((client, inbox), mut router) =
        (Client::<KeyValue>::detached(TIMEOUT), Router::new(1, TIMEOUT));
    let mut pending = Some(client.write_when_ready("a", Command::Delete, TIMEOUT));
    inbox.deliver(&mut router);

    let (mut response, mut attempts) = (Some(response), 0);
    for now_ms in 0..20 {
        for (ticket, _, op) in router.poll(&view, now_ms, UNIX_MS + now_ms) {
            let Op::Write(_) = op else { continue };
            attempts += 1;
            let Some(response) = response.take() else { continue };
            pending.take_if(|_| is_dropped);
            let reply = BatchReply::Served { responses: vec![response], bounds: None };
            router.outcome(ticket, Ok(wire::encode(&reply).into()));
        }
    }
    attempts
}

#[test]
fn a_dropped_waiting_command_is_not_repeated_after_a_lock_or_a_redirect() {
    let locked = || {
        let conflict = Some(Conflict { holder: None, is_next: true });
        Response::Locked { replies: Vec::new(), conflict }
    };
    assert_eq!([attempts(locked(), false), attempts(Response::Moved, false)], [2, 2]);
    assert_eq!([attempts(locked(), true), attempts(Response::Moved, true)], [1, 1]);
}
