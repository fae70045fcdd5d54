//! What the transport knows about the versions of all members, connected or not.

use std::io;

use net::{Hello, NodeVersions};
use raft_core::ConfState;

use super::{Inbound, PeerConnection, Shared, Transport};
use crate::node::rpc::{Rpc, VERSION};
use crate::node::stream::PeerStream;

impl Shared {
    /// Records an accepted hello.
    pub(super) fn observe(&self, conn: &PeerConnection, theirs: &Hello, is_relayed: bool) {
        self.peers.borrow_mut().observe(theirs);
        conn.is_relayed.set(is_relayed);
        if self.versions.borrow_mut().observe(theirs) {
            self.versions_changed.set(true);
        }
    }

    /// If `theirs` is an inquiry or a busy notice, replies and fails, which closes the connection.
    pub(super) async fn end_inquiry(
        &self,
        theirs: &Hello,
        stream: &mut PeerStream,
    ) -> io::Result<()> {
        let reply = self.own.reply_to_inquiry(theirs, &self.versions.borrow());
        let Some(mut reply) = reply else { return Ok(()) };
        let is_known = self.peers.borrow().incarnation(theirs.node) == Some(theirs.incarnation);
        if theirs.is_busy_notice() && is_known {
            // With a full queue, the next notice follows soon.
            let _ = self.inbound.try_send(Inbound::Busy(theirs.node));
        }
        stream.write_all(&mut reply).await?;
        Err(io::Error::other(format!("node {} only sent an inquiry", theirs.node)))
    }
}

impl Transport {
    /// Sets the table at startup.
    pub(crate) fn set_versions(&self, table: NodeVersions) {
        self.0.versions.replace(table);
    }

    /// Returns the newest command version that all members are known to support.
    pub(crate) fn command_version(&self, members: &ConfState) -> u8 {
        let versions = self.0.versions.borrow();
        let ids = [&members.voters, &members.voters_outgoing, &members.learners];
        let others = ids.into_iter().flatten().filter(|id| **id != self.0.own.node);
        others.map(|id| versions.command_version(*id).unwrap_or(0)).min().unwrap_or(VERSION)
    }

    /// Sends the table to the connected peers.
    pub(crate) fn send_versions(&self) {
        let rpc = Rpc::Versions(self.0.versions.borrow().clone());
        let connections = self.0.connections.borrow();
        for conn in connections.values() {
            self.send_rpc(conn.peer, &rpc);
        }
    }

    /// Takes from a peer's table what it knows about the members that are not connected.
    pub(crate) fn merge_versions(&self, other: &NodeVersions) {
        let is_first_hand = |node| node == self.0.own.node || self.is_up(node);
        if self.0.versions.borrow_mut().merge(other, is_first_hand) {
            self.0.versions_changed.set(true);
        }
    }

    /// Returns the table if it has changed since the last call.
    pub(crate) fn take_changed_versions(&self) -> Option<NodeVersions> {
        self.0.versions_changed.take().then(|| self.0.versions.borrow().clone())
    }
}
