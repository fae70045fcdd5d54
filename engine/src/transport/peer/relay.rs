//! Carries the connections of two other nodes that cannot reach each other.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use net::{Hello, Secure, SocketId, Sockets};
use raft_core::NodeId;

use super::receive_size::ReceiveSize;

/// A socket is not read while this many of its bytes wait to be sent on.
const UNSENT_BYTES_MAX: usize = 1 << 20;

/// The dialer, the target and the number of their connection.
type Route = (NodeId, NodeId, u32);

/// One of the two sockets of a relayed connection.
struct End {
    route: Route,
    other: SocketId,
    receive_size: ReceiveSize,
}

/// The connections that a shard relays.
#[derive(Default)]
pub(crate) struct Relays {
    ends: BTreeMap<SocketId, End>,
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
        for (id, other) in [(inbound, outbound), (outbound, inbound)] {
            sockets.set_recv_bytes(id, ReceiveSize::INITIAL.get());
            self.ends.insert(id, End { route, other, receive_size: ReceiveSize::INITIAL });
        }
        tracing::debug!(from = %request.node, %target, "relaying a peer connection");
    }

    /// Closes the relays from and to a node that this shard has lost.
    pub(crate) fn peer_lost(&mut self, node: NodeId, sockets: &mut Sockets) {
        self.close_where(|(from, to, _)| from == node || to == node, sockets);
    }

    fn close_where(&self, matches: impl Fn(Route) -> bool, sockets: &mut Sockets) {
        let matching = self.ends.iter().filter(|(_, end)| matches(end.route));
        matching.for_each(|(id, _)| sockets.close(*id, false));
    }

    /// Sends on the input of a socket. Returns false if the socket is not relayed.
    pub(crate) fn received(&mut self, id: SocketId, sockets: &mut Sockets) -> bool {
        let Some(&mut End { other, ref mut receive_size, .. }) = self.ends.get_mut(&id) else {
            return false;
        };
        let input = sockets.input(id).map(bytes::BytesMut::split).unwrap_or_default();
        if receive_size.adapt(input.len()) {
            sockets.set_recv_bytes(id, receive_size.get());
        }
        sockets.output(other).into_iter().for_each(|output| output.extend_from_slice(&input));
        sockets.pause(id, sockets.pending_output(other) > UNSENT_BYTES_MAX);
        true
    }

    pub(crate) fn sent(&self, id: SocketId, sockets: &mut Sockets) {
        self.ends.get(&id).into_iter().for_each(|end| sockets.pause(end.other, false));
    }

    /// Closes the other socket of a closed one. Returns false if the socket is not relayed.
    pub(crate) fn closed(&mut self, id: SocketId, sockets: &mut Sockets) -> bool {
        self.ends.remove(&id).map(|end| sockets.close(end.other, false)).is_some()
    }
}
