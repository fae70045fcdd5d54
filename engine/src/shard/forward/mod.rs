//! Request forwarding: a request reaches its group's leader from any node.
//!
//! `origin` queues, sends and retries the requests of this node. This file moves records over the
//! peer connections and serves the requests of other nodes. A request makes one hop: a node that
//! does not lead refuses it, and the origin tries again.

mod detached;
mod large_replies;
mod origin;
mod relay;
mod stream;
mod wire;

use std::mem::discriminant;

use bytes::{Buf, BytesMut};
use multi_raft::PeerShard;
use raft_core::{GroupId, NodeId, Storage, Tick};

use self::large_replies::{LargeReplies, reads_cut_data};
use self::origin::{ATTEMPT_TIMEOUTS, Origin};
use self::relay::Relays;
pub(super) use self::relay::Requester;
pub use self::wire::ForwardingError;
use self::wire::{Body, CHUNK_BYTES, PAYLOAD_BYTES_MAX, Record};
use super::reads::leases::LeaseMessage;
use super::replicas::replica::Replica;
use super::{Context, Effects, Part, Shard, earliest};
use crate::api::busy::BusyCause;
use crate::api::codec::consume;
use crate::api::cut::is_address;
use crate::api::reply::{Access, Forwarded, LOCAL_SESSION, ReplyTo, Request};
use crate::api::request::{Op, Outcome, RequestError};

/// A link with more unsent bytes is congested.
const CONGESTED_BYTES: usize = 64 << 20;
/// On a congested link, a longer reply to a read is dropped, and the origin repeats the read.
const SMALL_REPLY_BYTES: usize = 1 << 10;
/// A request closes the connection if the requests before it have added more bytes of replies to a
/// congested link that has sent nothing since. Dropping single replies instead would let the origin
/// repeat a read after a later write of the same caller.
const UNREAD_BYTES_MAX: usize = 2 * CONGESTED_BYTES;
/// The largest empty output buffer that a link of a busy shard keeps.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// The forwarding streams of one peer connection. Neither loses or reorders bytes.
#[derive(Debug)]
struct Link {
    /// Distinguishes this connection from earlier ones, whose request IDs a restarted peer reuses.
    session: u32,
    input: BytesMut,
    output: BytesMut,
    /// `None` if the host does not carry that stream.
    large_replies: Option<LargeReplies>,
    /// The small replies that were added to a congested `output` since it last sent anything.
    unread_bytes: usize,
    /// A backlog is moving in either direction, so no request times out before this time.
    backlog_until: Tick,
    /// The replica and the request ID of the last [`Body::Term`] that has confirmed a leader.
    confirmed: Option<(GroupId, u64)>,
}

impl Link {
    fn is_congested(&self) -> bool {
        self.output.len() > CONGESTED_BYTES
    }

    /// Removes the start of `output`. An empty buffer is kept for reuse, unless it is large.
    fn remove_sent(&mut self, bytes: usize) {
        if bytes < self.output.len() {
            return self.output.advance(bytes);
        }
        self.output.clear();
        // Unlike `capacity`, this also counts the memory of the bytes that were removed earlier.
        if self.output.try_reclaim(KEPT_BYTES_MAX + 1) {
            self.output = BytesMut::new();
        }
    }
}

/// The forwarding state of a shard.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// The connected peers, sorted.
    links: Vec<(PeerShard, Link)>,
    sessions: u32,
    /// The node is shutting down, and refuses the requests of other nodes.
    refusing: bool,
    /// A link may have unsent large replies.
    has_large_replies: bool,
    /// The unsent replies of this shard's clients, in bytes. 0 unless large replies wait.
    client_output_bytes: usize,
    origin: Origin,
    relays: Relays,
}

impl Forwarding {
    /// For a planted bug: whether a peer has confirmed an earlier read.
    pub(super) fn has_confirmed(&self) -> bool {
        self.links.iter().any(|(_, link)| link.confirmed.is_some())
    }

    /// Sends a message about a read lease, unless the link is down or congested.
    pub(super) fn send_lease(
        &mut self,
        to: PeerShard,
        group: GroupId,
        id: u64,
        message: LeaseMessage,
    ) {
        if let Some(link) = self.link(to).filter(|link| !link.is_congested()) {
            Record { group, id, body: Body::Lease(message) }.encode(&mut link.output);
        }
    }

    fn session(&mut self, session: u32) -> Option<&mut Link> {
        self.links.iter_mut().map(|(_, link)| link).find(|link| link.session == session)
    }

    fn link(&mut self, peer: PeerShard) -> Option<&mut Link> {
        let place = self.place_of(peer).ok()?;
        Some(&mut self.links[place].1)
    }

    /// Where a peer is in `links`, or where it belongs.
    fn place_of(&self, peer: PeerShard) -> Result<usize, usize> {
        self.links.binary_search_by_key(&peer, |(peer, _)| *peer)
    }

    /// The link that carries the requests of `group` to `node`.
    fn link_to(&mut self, node: NodeId, group: GroupId) -> Option<&mut Link> {
        let first = self.links.partition_point(|(peer, _)| peer.node() < node);
        let mut of_node = self.links[first..].iter_mut().take_while(|(it, _)| it.node() == node);
        of_node.find(|(peer, _)| peer.holds(group)).map(|(_, link)| link)
    }

    /// The nodes that are connected for `group`.
    fn peers_for(&self, group: GroupId) -> impl Iterator<Item = NodeId> + Clone {
        let holders = self.links.iter().filter(move |(peer, _)| peer.holds(group));
        holders.map(|(peer, _)| peer.node())
    }

    /// Offers the pending bytes for each peer to `send`, until it returns false.
    fn flush(
        &mut self,
        ctx: &Context<impl Storage>,
        mut send: impl FnMut(PeerShard, &[u8]) -> bool,
    ) {
        let backlog_until = ctx.after_timeouts(ATTEMPT_TIMEOUTS);
        for (node, link) in self.links.iter_mut().filter(|(_, link)| !link.output.is_empty()) {
            let chunks = link.output.chunks(CHUNK_BYTES).take_while(|chunk| send(*node, chunk));
            let sent = chunks.map(<[u8]>::len).sum();
            link.remove_sent(sent);
            if sent >= CHUNK_BYTES {
                (link.unread_bytes, link.backlog_until) = (0, backlog_until);
            }
        }
    }

    /// Frees the output buffers that are empty.
    pub(super) fn shrink_to_fit(&mut self) {
        for (_, link) in &mut self.links {
            consume(&mut link.output, 0);
        }
    }

    /// Until when a late outcome from `node` may merely be behind other records.
    fn backlog_until(&mut self, node: NodeId, group: GroupId) -> Tick {
        self.link_to(node, group).map_or(Tick(0), |link| link.backlog_until)
    }

    /// Tells `leader` that the local replica still follows it, before the read with this ID.
    fn send_term(&mut self, ctx: &Context<impl Storage>, leader: NodeId, group: GroupId, id: u64) {
        let group = ctx.resolve(group);
        let Some(link) = self.link_to(leader, group) else {
            return;
        };
        let runs = ctx.replicas.get(group).is_some_and(|replica| !replica.stopped);
        let Some(core) = ctx.raft.replica(group).filter(|_| runs) else { return };
        if let Some(term) = core.term_following(leader) {
            Record { group, id, body: Body::Term(term) }.encode(&mut link.output);
        }
    }

    /// Refuses all further requests of other nodes. Called at shutdown.
    pub(crate) fn refuse_forwarded(&mut self) {
        self.refusing = true;
    }

    /// Whether any bytes wait for [`Self::flush`] or [`Self::flush_large_replies`].
    pub(crate) fn has_output(&self) -> bool {
        self.has_large_replies || self.links.iter().any(|(_, link)| !link.output.is_empty())
    }

    /// Congests the link to `node`, and leaves `room` bytes for unread replies.
    #[cfg(test)]
    pub(super) fn fill_output(&mut self, node: NodeId, room: usize) {
        let link = self.link(node.into()).unwrap();
        link.output = BytesMut::zeroed(CONGESTED_BYTES + 1);
        link.unread_bytes = UNREAD_BYTES_MAX - room;
    }

    /// The capacity of the output buffer of the link to `node`.
    #[cfg(test)]
    pub(super) fn output_capacity(&mut self, node: NodeId) -> usize {
        self.link(node.into()).unwrap().output.capacity()
    }

    /// Whether the connection that carried a request still exists.
    pub(super) fn is_origin_connected(&mut self, from: &Forwarded) -> bool {
        from.session == LOCAL_SESSION || self.session(from.session).is_some()
    }

    /// Tells the origin of a request not to wait for it before it sends the next round. That round
    /// may carry the mail that completes the request. A repetition restarts the origin's timeout.
    pub(super) fn announce_deferral(&mut self, Forwarded { session, group, id, .. }: Forwarded) {
        if session == LOCAL_SESSION {
            self.origin.record_deferral(group, id);
        } else if let Some(link) = self.session(session) {
            Record { group, id, body: Body::Deferred }.encode(&mut link.output);
        }
    }

    /// Returns the outcome of a forwarded request to its origin.
    pub(super) fn reply_forwarded(
        &mut self,
        ctx: &Context<impl Storage>,
        to: Forwarded,
        mut outcome: Outcome,
    ) {
        let Forwarded { session, group, id, .. } = to;
        if session == LOCAL_SESSION {
            return self.origin.record_outcome(group, id, outcome);
        }
        // Without the link, the origin has already counted the request as lost.
        let Some(link) = self.session(session) else {
            return;
        };
        let bytes = outcome.as_ref().map_or(0, |reply| reply.len());
        if bytes > PAYLOAD_BYTES_MAX && to.access.is_read() {
            outcome = Err(RequestError::TooLarge);
        } else if bytes > PAYLOAD_BYTES_MAX
            || bytes > SMALL_REPLY_BYTES
                && link.is_congested()
                && (to.access.is_read() || link.output.len() > ctx.limits.output_bytes_max)
        {
            outcome = Err(RequestError::LOST);
        } else if outcome.as_ref().is_ok_and(|reply| link.is_large_reply(&to, reply)) {
            return self.queue_large_reply(ctx, to, outcome);
        }
        let (was_congested, before) = (link.is_congested(), link.output.len());
        Record { group, id, body: Body::Outcome(outcome) }.encode(&mut link.output);
        if was_congested {
            link.unread_bytes += (link.output.len() - before).min(SMALL_REPLY_BYTES);
        }
    }
}

impl Part for Forwarding {
    const IS_URGENT: bool = true;

    #[inline(always)]
    fn next_deadline(&self, ctx: &Context<impl Storage>) -> Option<Tick> {
        earliest([self.origin.next_deadline(ctx.now), self.relays.next_deadline()])
    }

    fn forget(&mut self, group: GroupId, _: bool) {
        for (_, link) in &mut self.links {
            link.confirmed.take_if(|(confirmed, _)| *confirmed == group);
        }
    }
}

impl<S: Storage> Shard<S> {
    /// A new connection to `node` is up.
    pub(crate) fn open_forwarding(&mut self, node: impl Into<PeerShard>) {
        let node = node.into();
        self.close_forwarding(node);
        let session = self.forwarding.sessions.checked_add(1).unwrap_or(LOCAL_SESSION + 1);
        self.forwarding.sessions = session;
        let (input, output) = (BytesMut::new(), BytesMut::new());
        let link = Link {
            session,
            input,
            output,
            large_replies: None,
            unread_bytes: 0,
            backlog_until: Tick(0),
            confirmed: None,
        };
        let (Ok(place) | Err(place)) = self.forwarding.place_of(node);
        self.forwarding.links.insert(place, (node, link));
        self.add_lease_peer(node);
    }

    pub(super) fn close_forwarding(&mut self, node: PeerShard) {
        let Ok(place) = self.forwarding.place_of(node) else { return };
        self.leases.remove_peer(&self.ctx, &self.monitor, node);
        let (_, link) = self.forwarding.links.remove(place);
        self.forwarding.origin.peer_lost(node);
        self.forwarding.relays.peer_lost(node);
        self.pipelines.forget_session(link.session);
    }

    /// Offers the pending bytes for each peer to `send`, until it returns false.
    pub(crate) fn flush_forwarding(&mut self, send: impl FnMut(PeerShard, &[u8]) -> bool) {
        self.forwarding.flush(&self.ctx, send);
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
        let backlog_until = self.ctx.after_timeouts(ATTEMPT_TIMEOUTS);
        let Some(link) = self.forwarding.link(node) else { return Ok(()) };
        if bytes.len() >= CHUNK_BYTES {
            link.backlog_until = backlog_until;
        }
        let (session, mut input) = (link.session, std::mem::take(&mut link.input));
        let mut confirmed = link.confirmed;
        if input.is_empty() {
            input = bytes.into();
        } else {
            input.extend_from_slice(bytes);
        }
        while let Some(record) = Record::take(&mut input)? {
            let Record { group, id, body } = record;
            match body {
                Body::Outcome(outcome) if is_address(group) => self.finish_relay(id, outcome, io),
                Body::Outcome(outcome) => self.forwarding.origin.record_outcome(group, id, outcome),
                Body::Deferred => self.forwarding.origin.record_deferral(group, id),
                Body::Postponed => self.forwarding.origin.postpone(group, id, self.ctx.now),
                Body::Lease(message) => self.leases.receive(&self.ctx, node, group, id, message),
                Body::Term(term) => {
                    let core = self.ctx.raft.replica(group);
                    let confirms = core.is_some_and(|it| it.is_confirmed_by(node.node(), term));
                    confirmed = confirms.then_some((group, id));
                }
                Body::Request { op, pipeline, follows } => {
                    let unread = self.forwarding.link(node).map_or(0, |link| link.unread_bytes);
                    if unread > UNREAD_BYTES_MAX {
                        return Err(ForwardingError::UnreadReplies);
                    }
                    self.ctx.metrics.forwarded_served.add(1);
                    let access = match (Access::of(&op), confirmed) {
                        _ if reads_cut_data(group, &op) => Access::CutData,
                        (Access::Read, Some(it)) if it == (self.ctx.resolve(group), id) => {
                            Access::ConfirmedRead
                        }
                        (access, _) => access,
                    };
                    let from = Forwarded { session, group, id, pipeline, access, follows };
                    self.serve_forwarded(from, op, unix_ms, io);
                }
            }
        }
        if let Some(link) = self.forwarding.link(node) {
            link.confirmed = confirmed;
            if !input.is_empty() {
                link.input = input;
            }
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
            return self.forwarding.reply_forwarded(&self.ctx, from, Err(RequestError::Stopped));
        }
        let is_congested = self.forwarding.session(from.session).is_some_and(|link| {
            link.is_congested()
                || link.large_replies.as_ref().is_some_and(LargeReplies::is_congested)
        });
        let replica = self.ctx.replicas.get(self.ctx.resolve(from.group));
        if let Some(Replica { id, machine, stopped: false, .. }) = replica {
            let is_packet = match &op {
                Op::Write(command) => self.ctx.panics.query(*id, || {
                    machine.mailbox().is_some_and(|mailbox| mailbox.is_packet(command))
                }),
                _ => Some(false),
            };
            if is_packet != Some(true) {
                // A write cannot be repeated for its reply, so the limit applies before it.
                // After a panic it may be a packet, which `restamp` must not get.
                if is_congested && !from.access.is_read() || is_packet.is_none() {
                    self.ctx.requests += 1;
                    return self.refuse(
                        from.group,
                        ReplyTo::Forwarded(from),
                        BusyCause::Requests,
                        io,
                    );
                }
                let kind = discriminant(&op);
                let Some(restamped) = self.ctx.panics.query(*id, || machine.restamp(op, unix_ms))
                else {
                    self.ctx.requests += 1;
                    return self.reject_after_panic(*id, ReplyTo::Forwarded(from), io);
                };
                op = restamped;
                assert!(discriminant(&op) == kind, "restamp must keep the kind of the request");
            }
        }
        self.request(Request::new(from.group, op, ReplyTo::Forwarded(from)), io);
    }

    pub(crate) fn forwarding(&self) -> &Forwarding {
        &self.forwarding
    }

    pub(crate) fn forwarding_mut(&mut self) -> &mut Forwarding {
        &mut self.forwarding
    }
}
