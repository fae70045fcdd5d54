//! Carries the connections of two other nodes that cannot reach each other.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use net::{Hello, Secure, SocketId, Sockets};
use raft_core::NodeId;

/// A socket is not read while this many of its bytes wait to be sent on.
const UNSENT_BYTES_MAX: usize = 1 << 20;

/// The dialer, the target and the number of their connection.
type Route = (NodeId, NodeId, u32);

/// The connections that a shard relays.
#[derive(Default)]
pub(crate) struct Relays {
    /// The route and the other socket of each socket.
    pairs: BTreeMap<SocketId, (Route, SocketId)>,
}

impl Relays {
    /// Accepts a relay request on `fd`, and replaces an earlier relay of the same connection. The
    /// reply is the last use of the request's TLS session.
    pub(crate) fn open(
        &mut self,
        (fd, secure): (OwnedFd, Option<Box<Secure>>),
        request: &Hello,
        (target, addr): (NodeId, SocketAddr),
        own: &Hello,
        sockets: &mut Sockets,
    ) {
        let mut reply = Vec::new();
        net::encode_hello(own, &mut reply);
        if secure.is_some_and(|mut tls| tls.seal(&std::mem::take(&mut reply), &mut reply).is_err())
        {
            return;
        }
        let route = (request.node, target, request.shard);
        self.close_where(|other| other == route, sockets);
        let (inbound, outbound) = (sockets.adopt(fd), sockets.connect(addr));
        sockets.output(inbound).into_iter().for_each(|output| output.append(&mut reply));
        self.pairs.extend([(inbound, (route, outbound)), (outbound, (route, inbound))]);
        tracing::debug!(from = %request.node, %target, "relaying a peer connection");
    }

    /// Closes the relays from and to a node that this shard has lost.
    pub(crate) fn peer_lost(&mut self, node: NodeId, sockets: &mut Sockets) {
        self.close_where(|(from, to, _)| from == node || to == node, sockets);
    }

    fn close_where(&self, matches: impl Fn(Route) -> bool, sockets: &mut Sockets) {
        let matching = self.pairs.iter().filter(|(_, (route, _))| matches(*route));
        matching.for_each(|(id, _)| sockets.close(*id, false));
    }

    /// Sends on the input of a socket. Returns false if the socket is not relayed.
    pub(crate) fn received(&self, id: SocketId, sockets: &mut Sockets) -> bool {
        let Some(&(_, other)) = self.pairs.get(&id) else { return false };
        let input = sockets.input(id).map(bytes::BytesMut::split).unwrap_or_default();
        sockets.output(other).into_iter().for_each(|output| output.extend_from_slice(&input));
        sockets.pause(id, sockets.pending_output(other) > UNSENT_BYTES_MAX);
        true
    }

    pub(crate) fn sent(&self, id: SocketId, sockets: &mut Sockets) {
        self.pairs.get(&id).into_iter().for_each(|(_, other)| sockets.pause(*other, false));
    }

    /// Closes the other socket of a closed one. Returns false if the socket is not relayed.
    pub(crate) fn closed(&mut self, id: SocketId, sockets: &mut Sockets) -> bool {
        self.pairs.remove(&id).map(|(_, other)| sockets.close(other, false)).is_some()
    }
}
