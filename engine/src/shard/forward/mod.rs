//! Request forwarding: a request reaches its group's leader from any node.
//!
//! `origin` queues, sends and retries the requests of this node. This file moves records over the
//! peer connections and serves the requests of other nodes. A request makes one hop: a node that
//! does not lead refuses it, and the origin tries again.

mod origin;
mod relay;
mod wire;

use std::collections::BTreeMap;
use std::mem::discriminant;

use bytes::BytesMut;
use multi_raft::PeerShard;
use raft_core::{GroupId, NodeId, Storage};

use self::origin::Origin;
use self::relay::Relays;
pub use self::wire::ForwardingError;
use self::wire::{Body, PAYLOAD_BYTES_MAX, Record};
use super::replica::Replica;
use super::{Effects, Shard};
use crate::api::codec::consume;
use crate::api::cut::is_address;
use crate::api::reply::{Forwarded, LOCAL_SESSION, ReplyTo, Request};
use crate::api::request::{Op, Outcome, RequestError};

/// The largest part of the stream that is handed to a peer connection at once.
const CHUNK_BYTES: usize = 128 << 10;
/// A reply up to this size is sent even on a congested link, so that its write is not uncertain.
const SMALL_REPLY_BYTES: usize = 1 << 10;
/// With more unsent bytes, the peer's next request closes the connection. Large records fill at
/// most two thirds of it, so the rest is small replies that the peer does not read. Dropping single
/// replies instead would let the origin repeat a read after a later write of the same caller.
const OUTPUT_BYTES_MAX: usize = 3 * PAYLOAD_BYTES_MAX;

/// The forwarding streams of one peer connection. Neither loses or reorders bytes.
#[derive(Debug)]
struct Link {
    /// Distinguishes this connection from earlier ones, whose request IDs a restarted peer reuses.
    session: u32,
    input: BytesMut,
    output: BytesMut,
}

impl Link {
    fn is_congested(&self) -> bool {
        self.output.len() > PAYLOAD_BYTES_MAX
    }
}

/// The forwarding state of a shard.
#[derive(Debug, Default)]
pub(super) struct Forwarding {
    /// The connected peers. A peer whose version cannot forward has no link.
    links: BTreeMap<PeerShard, Option<Link>>,
    sessions: u32,
    /// The node is shutting down, and refuses the requests of other nodes.
    refusing: bool,
    origin: Origin,
    relays: Relays,
}

impl Forwarding {
    fn session(&mut self, session: u32) -> Option<&mut Link> {
        self.links.values_mut().flatten().find(|link| link.session == session)
    }

    fn link(&mut self, peer: PeerShard) -> Option<&mut Link> {
        self.links.get_mut(&peer)?.as_mut()
    }

    /// The link that carries the requests of `group` to `node`.
    fn link_to(&mut self, node: NodeId, group: GroupId) -> Option<&mut Link> {
        let mut from_node = self.links.range_mut(PeerShard::from(node)..);
        from_node.find(|(peer, _)| peer.serves(node, group))?.1.as_mut()
    }

    /// The nodes that are connected for `group`, and whether each can forward.
    fn peers_for(&self, group: GroupId) -> impl Iterator<Item = (NodeId, bool)> + Clone {
        let holders = self.links.iter().filter(move |(peer, _)| peer.holds(group));
        holders.map(|(peer, link)| (peer.node(), link.is_some()))
    }
}

impl<S: Storage> Shard<S> {
    /// A new connection to `node` is up. `supported` says whether the peer can forward.
    pub(crate) fn open_forwarding(&mut self, node: impl Into<PeerShard>, supported: bool) {
        let node = node.into();
        self.close_forwarding(node);
        let session = self.forwarding.sessions.checked_add(1).unwrap_or(LOCAL_SESSION + 1);
        self.forwarding.sessions = session;
        let link = Link { session, input: BytesMut::new(), output: BytesMut::new() };
        self.forwarding.links.insert(node, supported.then_some(link));
    }

    pub(super) fn close_forwarding(&mut self, node: PeerShard) {
        if let Some(link) = self.forwarding.links.remove(&node).flatten() {
            self.forwarding.origin.peer_lost(node);
            self.forwarding.relays.peer_lost(node);
            self.pipelines.forget_session(link.session);
        }
    }

    /// Offers the pending bytes for each peer to `send`, until it returns false.
    pub(crate) fn flush_forwarding(&mut self, mut send: impl FnMut(PeerShard, &[u8]) -> bool) {
        for (node, link) in &mut self.forwarding.links {
            let Some(Link { output, .. }) = link else { continue };
            let chunks = output.chunks(CHUNK_BYTES).take_while(|chunk| send(*node, chunk));
            let sent = chunks.map(<[u8]>::len).sum();
            consume(output, sent);
        }
    }

    /// Handles the next bytes of a peer's stream. `unix_ms` is this node's wall clock.
    pub(crate) fn receive_forwarding(
        &mut self,
        node: impl Into<PeerShard>,
        bytes: &[u8],
        unix_ms: u64,
        io: &mut impl Effects,
    ) -> Result<(), ForwardingError> {
        let node = node.into();
        self.receive_records(node, bytes, unix_ms, io).inspect_err(|_| self.close_forwarding(node))
    }

    fn receive_records(
        &mut self,
        node: PeerShard,
        bytes: &[u8],
        unix_ms: u64,
        io: &mut impl Effects,
    ) -> Result<(), ForwardingError> {
        let Some(link) = self.forwarding.link(node) else { return Ok(()) };
        let (session, mut input) = (link.session, std::mem::take(&mut link.input));
        input.extend_from_slice(bytes);
        while let Some(record) = Record::take(&mut input)? {
            let Record { group, id, body } = record;
            match body {
                Body::Outcome(outcome) if is_address(group) => self.finish_relay(id, outcome, io),
                Body::Outcome(outcome) => self.forwarding.origin.record_outcome(group, id, outcome),
                Body::Deferred => self.forwarding.origin.record_deferral(group, id),
                Body::Request { op, pipeline, follows } => {
                    let unsent = self.forwarding.link(node).map_or(0, |link| link.output.len());
                    if unsent > OUTPUT_BYTES_MAX {
                        return Err(ForwardingError::UnreadReplies);
                    }
                    self.metrics.messaging().forwarded_served.add(1);
                    let is_read = matches!(op, Op::Read(_));
                    let from = Forwarded { session, group, id, pipeline, is_read, follows };
                    self.serve_forwarded(from, op, unix_ms, io);
                }
            }
        }
        if let Some(link) = self.forwarding.link(node).filter(|_| !input.is_empty()) {
            link.input = input;
        }
        Ok(())
    }

    fn serve_forwarded(
        &mut self,
        from: Forwarded,
        mut op: Op,
        unix_ms: u64,
        io: &mut impl Effects,
    ) {
        if self.forwarding.refusing {
            return self.reply_forwarded(from, Err(RequestError::Stopped));
        }
        if let Some(Replica { machine, .. }) = self.replica(self.resolve(from.group)) {
            if !matches!((&op, machine.mailbox()), (Op::Write(c), Some(m)) if m.is_packet(c)) {
                let kind = discriminant(&op);
                op = machine.restamp(op, unix_ms);
                assert!(discriminant(&op) == kind, "restamp must keep the kind of the request");
            }
        }
        self.request(Request::new(from.group, op, ReplyTo::Forwarded(from)), io);
    }

    /// Refuses all further requests of other nodes. Called at shutdown.
    pub(crate) fn refuse_forwarded(&mut self) {
        self.forwarding.refusing = true;
    }

    /// Whether any bytes wait for [`Shard::flush_forwarding`].
    pub(crate) fn has_forwarding_output(&self) -> bool {
        self.forwarding.links.values().flatten().any(|link| !link.output.is_empty())
    }

    /// Fills the output for `node` until `room` bytes are left below the limit.
    #[cfg(test)]
    pub(super) fn fill_forwarding_output(&mut self, node: NodeId, room: usize) {
        let link = self.forwarding.link(node.into()).unwrap();
        link.output = BytesMut::zeroed(OUTPUT_BYTES_MAX - room);
    }

    /// Whether the connection that carried a request still exists.
    pub(super) fn is_origin_connected(&mut self, from: &Forwarded) -> bool {
        from.session == LOCAL_SESSION || self.forwarding.session(from.session).is_some()
    }

    /// Tells the origin of a request not to wait for it before it sends the next round. That round
    /// may carry the mail that completes the request.
    pub(super) fn announce_deferral(&mut self, Forwarded { session, group, id, .. }: Forwarded) {
        if session == LOCAL_SESSION {
            self.forwarding.origin.record_deferral(group, id);
        } else if let Some(link) = self.forwarding.session(session) {
            Record { group, id, body: Body::Deferred }.encode(&mut link.output);
        }
    }

    /// Returns the outcome of a forwarded request to its origin.
    pub(super) fn reply_forwarded(&mut self, to: Forwarded, mut outcome: Outcome) {
        let Forwarded { session, group, id, .. } = to;
        if session == LOCAL_SESSION {
            return self.forwarding.origin.record_outcome(group, id, outcome);
        }
        // Without the link, the origin has already counted the request as lost.
        let Some(link) = self.forwarding.session(session) else {
            return;
        };
        let bytes = outcome.as_ref().map_or(0, |reply| reply.len());
        if bytes > PAYLOAD_BYTES_MAX && to.is_read {
            outcome = Err(RequestError::TooLarge);
        } else if bytes > PAYLOAD_BYTES_MAX || bytes > SMALL_REPLY_BYTES && link.is_congested() {
            outcome = Err(RequestError::LOST);
        }
        Record { group, id, body: Body::Outcome(outcome) }.encode(&mut link.output);
    }
}
