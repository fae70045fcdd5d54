//! A second stream for large replies, so that other outcomes do not wait behind them.
//!
//! While that stream is full, the receiver drops the reply to a read and *postpones* it. The origin
//! repeats the read later, and goes on with other requests meanwhile. The reply to a write is
//! dropped only above the shard's output limit, which makes the write uncertain.

use bytes::{Bytes, BytesMut};
use multi_raft::PeerShard;
use raft_core::{GroupId, Storage};

use super::origin::ATTEMPT_TIMEOUTS;
use super::wire::{Body, ForwardingError, Record};
use super::{CONGESTED_BYTES, Forwarding, Link};
use crate::api::busy::BusyCause;
use crate::api::codec::consume;
use crate::api::cut::{CutRequest, is_address};
use crate::api::limits::soft_output_limit;
use crate::api::reply::{Access, Forwarded};
use crate::api::request::{Op, Outcome, RequestError};
use crate::shard::{Context, Effects, Shard};

/// A reply of this size takes over a millisecond at 100 Mbit/s.
const LARGE_BYTES: usize = 16 << 10;
/// The largest part of the stream that is handed to a peer connection at once.
const CHUNK_BYTES: usize = 64 << 10;
/// A stream of up to this size is exempt from the shard's output limits, so that slow clients and
/// other links cannot starve it.
const EXEMPT_BYTES: usize = 1 << 20;
const BUSY: RequestError = BusyCause::Requests.error();

#[derive(Debug)]
pub(super) struct LargeReplies {
    /// The size from which a reply is large.
    reply_bytes_min: usize,
    /// Reads are postponed while `output` is longer.
    output_bytes_max: usize,
    input: BytesMut,
    output: BytesMut,
}

impl LargeReplies {
    /// Whether writes must be refused, so that their replies need not be dropped.
    pub(super) fn is_congested(&self) -> bool {
        self.output.len() > CONGESTED_BYTES
    }

    fn has_output(&self) -> bool {
        !self.output.is_empty()
    }
}

/// Whether a request asks for a part of a snapshot or log. The replies to other requests for a
/// shard address never wait in this stream: a cut pauses writes until they arrive.
#[inline]
pub(super) fn reads_cut_data(group: GroupId, op: &Op) -> bool {
    let Op::Read(request) = op else { return false };
    is_address(group)
        && matches!(
            CutRequest::decode(request),
            Some((_, CutRequest::Part { .. } | CutRequest::Entries { .. }))
        )
}

impl Link {
    /// Whether a reply belongs in the stream of large replies.
    #[inline]
    pub(super) fn is_large_reply(&self, to: &Forwarded, reply: &Bytes) -> bool {
        self.large_replies.as_ref().is_some_and(|stream| reply.len() >= stream.reply_bytes_min)
            && (matches!(to.access, Access::CutData) || !is_address(to.group))
    }
}

impl Forwarding {
    /// Queues a large reply, or tells the origin that there is no room for it.
    #[cold]
    pub(super) fn queue_large_reply(
        &mut self,
        ctx: &Context<impl Storage>,
        to: Forwarded,
        outcome: Outcome,
    ) {
        let unsent = self.large_reply_bytes() + self.client_output_bytes;
        let Some(Link { large_replies: Some(stream), output, .. }) = self.session(to.session)
        else {
            unreachable!("a reply is large only on a link with that stream");
        };
        let queued = stream.output.len();
        let exceeds = |limit: usize| queued > EXEMPT_BYTES && unsent > limit;
        let is_full = queued > stream.output_bytes_max
            || exceeds(soft_output_limit(ctx.limits.output_bytes_max));
        let substitute = match to.access {
            // Clients that keep the stream full must not make a backup fail.
            Access::CutData => stream.is_congested().then_some(Body::Outcome(Err(BUSY))),
            access if access.is_read() => is_full.then_some(Body::Postponed),
            // The write is applied, and any other error would deny that.
            _ => exceeds(ctx.limits.output_bytes_max)
                .then_some(Body::Outcome(Err(RequestError::LOST))),
        };
        let (body, output) = match substitute {
            Some(body) => (body, output),
            None => (Body::Outcome(outcome), &mut stream.output),
        };
        Record { group: to.group, id: to.id, body }.encode(output);
        self.has_large_replies = true;
    }

    /// Whether the last flush left large replies, or any were queued since.
    pub(crate) fn has_large_replies(&self) -> bool {
        self.has_large_replies
    }

    /// Returns the bytes of the unsent large replies over all links.
    pub(crate) fn large_reply_bytes(&self) -> usize {
        let streams = self.links.iter().flat_map(|(_, link)| &link.large_replies);
        streams.map(|stream| stream.output.len()).sum()
    }

    /// Sets the bytes of the clients' unsent replies. Call it after each flush of large replies.
    pub(crate) fn note_client_output(&mut self, bytes: usize) {
        // Without a further flush, the number would become stale.
        self.client_output_bytes = if self.has_large_replies() { bytes } else { 0 };
    }

    /// Adds the stream of large replies to a new connection.
    pub(crate) fn enable_large_replies(&mut self, peer: PeerShard) {
        self.enable_large_replies_with(peer, LARGE_BYTES, CONGESTED_BYTES / 2);
    }

    pub(in crate::shard) fn enable_large_replies_with(
        &mut self,
        peer: PeerShard,
        reply_bytes_min: usize,
        output_bytes_max: usize,
    ) {
        if let Some(link) = self.link(peer) {
            let (input, output) = (BytesMut::new(), BytesMut::new());
            link.large_replies =
                Some(LargeReplies { reply_bytes_min, output_bytes_max, input, output });
        }
    }

    /// Offers the pending large replies for each peer to `send`, until it returns false.
    #[inline]
    pub(crate) fn flush_large_replies(&mut self, mut send: impl FnMut(PeerShard, &[u8]) -> bool) {
        if !std::mem::take(&mut self.has_large_replies) {
            return;
        }
        for (peer, link) in &mut self.links {
            let Some(stream) = &mut link.large_replies else {
                continue;
            };
            let chunks = stream.output.chunks(CHUNK_BYTES).take_while(|chunk| send(*peer, chunk));
            let sent = chunks.map(<[u8]>::len).sum();
            consume(&mut stream.output, sent);
            self.has_large_replies |= stream.has_output();
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Handles the next bytes of a peer's stream of large replies.
    pub(crate) fn receive_large_replies(
        &mut self,
        peer: PeerShard,
        bytes: &[u8],
        io: &mut impl Effects,
    ) -> Result<(), ForwardingError> {
        self.decode_large_replies(peer, bytes, io).inspect_err(|_| self.close_forwarding(peer))
    }

    fn decode_large_replies(
        &mut self,
        peer: PeerShard,
        bytes: &[u8],
        io: &mut impl Effects,
    ) -> Result<(), ForwardingError> {
        let backlog_until = self.ctx.after_timeouts(ATTEMPT_TIMEOUTS);
        let Ok(place) = self.forwarding.place_of(peer) else { return Ok(()) };
        let (_, link) = &mut self.forwarding.links[place];
        let input = &mut link.large_replies.as_mut().ok_or(ForwardingError::Malformed)?.input;
        input.extend_from_slice(bytes);
        let mut relayed = Vec::new();
        while let Some(Record { group, id, body }) = Record::take(input)? {
            let Body::Outcome(outcome) = body else { return Err(ForwardingError::Malformed) };
            match is_address(group) {
                true => relayed.push((id, outcome)),
                false => self.forwarding.origin.record_outcome(group, id, outcome),
            }
        }
        consume(input, 0);
        if bytes.len() >= CHUNK_BYTES {
            link.backlog_until = backlog_until;
        }
        relayed.into_iter().for_each(|(id, outcome)| self.finish_relay(id, outcome, io));
        Ok(())
    }
}
