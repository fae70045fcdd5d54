//! The host's part in messaging: it carries the forwarding streams over the peer connections, and
//! mail packets and their outcomes between the shards of a node.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::internal::bare::{MailPacket, RequestOptions};
use engine::{GroupId, NodeId, Op, Outcome, RequestError};
use multi_raft::PeerShard;
use net::flow::{Class, LARGE_REPLIES_TAG};
use net::{Bulk, FORWARDING_TAG, NOTE_BYTES_MAX};
use raft_core::RaftCore;

use super::Count;
use super::codec::{Command, MAIL_PREFIX, Message, Packet, encode_words};
use crate::NANOS_PER_MS;
use crate::bandwidth::Bandwidth;
use crate::cluster::Cluster;
use crate::node::{Host, Input};
use crate::plant::Plant;
use crate::queue::Event;

/// Set in the tickets of this workload.
const TICKET: u64 = 1 << 62;
/// The layout of a forwarding record, as in `net/PROTOCOL.md`.
const RECORD_HEADER_BYTES: usize = 24;
const KIND_OFFSET: usize = 4;
const GROUP_OFFSET: usize = 8;
const KIND_REPLY: u8 = 3;
const KIND_ERROR: u8 = 4;
const KIND_POSTPONED: u8 = 7;

pub(crate) fn is_messaging(ticket: u64) -> bool {
    ticket & TICKET != 0
}

/// The receiver of an outcome.
#[derive(Clone, Copy)]
pub(super) enum Caller {
    Client { client: usize, request: u64, group: GroupId, command: Command },
    Mail { place: usize, ticket: u64 },
    Probe { probe: crate::degraded::Probe, request: u64 },
    Nobody,
}

/// A request in the input queue of its group's shard.
#[derive(Clone, Debug)]
pub(crate) struct Submission {
    pub(crate) ticket: u64,
    pub(crate) group: GroupId,
    pub(crate) op: Op,
    pub(crate) options: RequestOptions,
}

/// For [`Plant::ReplyAcrossReconnect`]: reply records by peer, group and request ID.
pub(crate) type StaleReplies = BTreeMap<(NodeId, Vec<u8>), Vec<u8>>;

impl Host {
    fn push_forwarding(&mut self, peer: PeerShard, bytes: &[u8]) {
        for chunk in bytes.chunks(NOTE_BYTES_MAX - 1) {
            self.links.push_bulk(
                |to| to == peer,
                &Bulk::Note([&[FORWARDING_TAG], chunk].concat().into()),
            );
        }
    }
}

fn records(mut stream: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let payload = u32::from_le_bytes(*stream.first_chunk()?) as usize;
        let (record, rest) = stream.split_at(RECORD_HEADER_BYTES + payload);
        stream = rest;
        Some(record)
    })
}

impl Cluster {
    pub(super) fn next_request(&mut self) -> u64 {
        self.messaging.last_ticket += 1;
        self.messaging.last_ticket
    }

    /// Queues a request for the shard of `group` on `node`.
    pub(super) fn dispatch(
        &mut self,
        node: usize,
        group: GroupId,
        op: Op,
        options: RequestOptions,
        caller: Caller,
    ) {
        let ticket = TICKET | self.next_request();
        self.messaging.callers.insert(ticket, caller);
        let submission = Submission { ticket, group, op, options };
        self.push_input(self.plan.place_of(node, group), Input::Submit(submission));
    }

    pub(super) fn forward(&mut self, node: usize, group: GroupId, op: Op, caller: Caller) {
        self.dispatch(node, group, op, RequestOptions::default().forward(true), caller);
    }

    pub(crate) fn messaging_outcome(&mut self, ticket: u64, outcome: Outcome) {
        match self.messaging.callers.remove(&ticket) {
            Some(Caller::Client { client, request, group, command }) => {
                self.pipelined_outcome(client, request, group, command, &outcome);
            }
            Some(Caller::Mail { place, ticket }) => {
                self.messaging.counts.add_if(outcome.is_err(), Count::Failed);
                self.trace.note(self.now, &[34, ticket, outcome.is_ok().into()], || {
                    format!("node {} packet {ticket} -> {outcome:?}", self.plan.name(place))
                });
                self.push_input(place, Input::MailOutcome { ticket, outcome });
            }
            Some(Caller::Probe { probe, request }) => {
                let checked = self.messaging.pipelines.completed(request, &outcome);
                self.require(checked);
                self.finish_probe(probe, &outcome);
            }
            // `Effects::reply` reports a second outcome.
            Some(Caller::Nobody) | None => {}
        }
    }

    pub(crate) fn receive_forwarding(&mut self, host: &mut Host, from: PeerShard, bytes: &[u8]) {
        let unix_ms = host.clock_ms.get();
        let received = host.with_shard(|shard, io| shard.receive_stream(from, bytes, unix_ms, io));
        let from = from.node();
        self.require(received.map_err(|error| format!("Whole Frames: {error} from node {from}")));
    }

    pub(crate) fn receive_large_replies(&mut self, host: &mut Host, from: PeerShard, bytes: &[u8]) {
        self.bandwidth.iter_mut().for_each(Bandwidth::count_large_replies);
        let received = host.with_shard(|shard, io| shard.receive_large_replies(from, bytes, io));
        let from = from.node();
        self.require(received.map_err(|error| format!("Whole Frames: {error} from node {from}")));
    }

    /// Takes the mail packets and forwarding bytes that a turn produced.
    pub(crate) fn flush_messaging(&mut self, place: usize) {
        while let Some(packet) = self.nodes[place].host.as_mut().and_then(|h| h.shard.take_mail()) {
            match self.plan.reshard {
                Some(_) => self.send_handoff_mail(place, packet),
                None if self.plan.splits_groups() => self.send_split_mail(place, packet),
                None => self.send_packet(place, &packet),
            }
        }
        let keeps_replies = self.has_planted(Plant::ReplyAcrossReconnect);
        let Some(host) = &mut self.nodes[place].host else { return };
        let mut streams = BTreeMap::<PeerShard, Vec<u8>>::new();
        host.shard.flush_streams(|peer, bytes| {
            let has_room = host.links.has_room(peer, Class::Requests, &self.network);
            if has_room {
                streams.entry(peer).or_default().extend_from_slice(bytes);
            }
            has_room
        });
        for (peer, stream) in streams {
            for record in records(&stream) {
                match record[KIND_OFFSET] {
                    KIND_REPLY if keeps_replies => {
                        // Only a restarted origin reuses an ID.
                        let key = (peer.node(), record[GROUP_OFFSET..RECORD_HEADER_BYTES].to_vec());
                        if let Some(stale) = host.stale_replies.insert(key, record.to_vec()) {
                            host.push_forwarding(peer, &stale);
                        }
                    }
                    KIND_REPLY => {}
                    KIND_POSTPONED => {
                        self.bandwidth.iter_mut().for_each(Bandwidth::count_postponed);
                    }
                    _ if self.plan.messaging.is_none() => {}
                    KIND_ERROR => self.messaging.counts.add(Count::WireErrors),
                    _ => self.messaging.counts.add(Count::WireRequests),
                }
            }
            // A frame may end anywhere in a record.
            let (first, second) = stream.split_at(self.rng.index(stream.len()));
            host.push_forwarding(peer, first);
            host.push_forwarding(peer, second);
        }
        host.shard.flush_large_replies(|peer, bytes| {
            let has_room = host.links.has_room(peer, Class::LargeReplies, &self.network);
            if has_room {
                let (first, second) = bytes.split_at(self.rng.index(bytes.len()));
                for part in [first, second] {
                    let note = Bulk::Note([&[LARGE_REPLIES_TAG], part].concat().into());
                    host.links.push_in_class(|to| to == peer, Class::LargeReplies, &note);
                }
            }
            has_room
        });
    }

    fn send_packet(&mut self, place: usize, mail: &MailPacket) {
        let (node, ticket, group) = (place % self.plan.nodes, mail.ticket, mail.group);
        let Some(packet @ Packet { from, to, offset, data, .. }) = Packet::decode(&mail.command)
        else {
            return self.fail(format!("Whole Frames: malformed mail packet for group {group}"));
        };
        let end = offset + data.len() as u64;
        self.trace.note(self.now, &[33, ticket, crate::hash(&mail.command)], || {
            let (name, acked) = (self.plan.name(place), packet.acked);
            format!("node {name} packet {ticket}: {from} to {to}, {offset}..{end}, ack {acked}")
        });
        self.messaging.counts.add(Count::Packets);
        self.messaging.counts.add_if(self.plan.place_of(node, group) != place, Count::AcrossShards);
        let term = self.replica_at(node, from).map(RaftCore::term).unwrap_or_default();
        let is_withheld = self.has_planted(Plant::NewLeaderNoResend)
            && !data.is_empty()
            && offset < self.messaging.mail.length_before((from, to), term);
        if is_withheld || !self.may_forward() {
            let outcome = Err(RequestError::NoLeader);
            return self.push_input(place, Input::MailOutcome { ticket, outcome });
        }
        let mut caller = Caller::Mail { place, ticket };
        if self.has_planted(Plant::TrimOnSend) && !data.is_empty() {
            let outcome = Ok(encode_words(MAIL_PREFIX, &[end]).into());
            self.push_input(place, Input::MailOutcome { ticket, outcome });
            caller = Caller::Nobody;
        }
        if self.healed.is_none() {
            self.disturb_packet(node, packet);
        }
        self.forward(node, group, Op::Write(mail.command.clone()), caller);
    }

    /// Occasionally sends a part of a packet ahead of it, or a late copy. The format allows both,
    /// but a sender with one packet in flight never leaves a gap.
    fn disturb_packet(&mut self, node: usize, packet: Packet<'_>) {
        let cut = self.rng.index(packet.data.len());
        let (head, tail) = packet.data.split_at(cut);
        let part = match self.rng.below(32) {
            0 => Packet { data: head, ..packet },
            1 => Packet { data: tail, offset: packet.offset + cut as u64, ..packet },
            2 => {
                let at = self.now + self.rng.below(2000 * NANOS_PER_MS);
                let (group, command) = (packet.to, packet.encode());
                return self.queue.push(at, Event::LatePacket { node, group, command });
            }
            _ => return,
        };
        self.inject_packet(node, part.to, part.encode());
    }

    pub(crate) fn inject_packet(&mut self, node: usize, group: GroupId, command: Bytes) {
        self.forward(node, group, Op::Write(command), Caller::Nobody);
    }

    /// For [`Plant::SendBeforeCommit`]: transmits a message that is only being proposed.
    pub(super) fn plant_early_send(
        &mut self,
        node: usize,
        from: GroupId,
        to: GroupId,
        message: Message,
    ) {
        let leads = self.leads(node, from);
        if leads && from != to && self.has_planted(Plant::SendBeforeCommit) {
            let (offset, data) = (self.messaging.mail.length((from, to)), &message.framed());
            self.inject_packet(node, to, Packet { from, to, acked: 0, offset, data }.encode());
        }
    }
}
