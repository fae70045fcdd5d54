//! Makes the cancellation of a waiting command take effect before the client's later writes, which
//! could otherwise make that command succeed.
//!
//! A node handles the messages of one connection in order. A write for another connection waits
//! until the node has answered a *probe*: an empty read that follows the cancellation.

use std::collections::BTreeMap;

use super::connections::Connections;
use super::contexts::Place;
use crate::remote::messages::{Body, Context, Header, ToNode};

/// A node that does not answer delays the writes for other nodes only this long.
const PROBE_TIMEOUT_MS: u64 = 500;

/// The connection and the deadline of each unanswered probe, by its ticket.
#[derive(Debug, Default)]
pub(super) struct Cancellations(BTreeMap<u64, (u64, u64)>);

impl Cancellations {
    /// Cancels a call. `probe` is a new ticket.
    pub(super) fn send(
        &mut self,
        (connection, ticket): Place,
        probe: u64,
        connections: &mut Connections,
        now_ms: u64,
    ) {
        let header = Header {
            ticket: probe,
            timeout_ms: PROBE_TIMEOUT_MS,
            id: None,
            context: Context::None,
        };
        connections.send(connection, &ToNode::Release(vec![ticket]));
        connections.send(connection, &ToNode::Call(header, Body::Read(Vec::new())));
        self.0.insert(probe, (connection, now_ms + PROBE_TIMEOUT_MS));
    }

    /// Takes the ticket of any reply, and returns whether it is that of a probe.
    pub(super) fn confirm(&mut self, ticket: u64) -> bool {
        self.0.remove(&ticket).is_some()
    }

    /// Forgets the probes that are overdue, or whose connections have closed.
    pub(super) fn expire(&mut self, connections: &Connections, now_ms: u64) {
        self.0.retain(|_, (on, deadline_ms)| now_ms < *deadline_ms && connections.contains(*on));
    }

    /// Returns whether a write for `connection` must wait. It was made after `last_ticket`.
    pub(super) fn delays(&self, connection: u64, last_ticket: u64) -> bool {
        self.0.range(..=last_ticket).any(|(_, (on, _))| *on != connection)
    }
}
