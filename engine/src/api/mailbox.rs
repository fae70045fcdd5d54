//! Ordered, exactly-once messages between groups.
//!
//! The messages from one group to another form a byte stream, each with a 4-byte length before it.
//! A packet is a command for the receiving group. It carries a part of that stream with its offset,
//! and acknowledges the opposite stream. The receiver accepts only the bytes that come next.
//!
//! A *datagram* is a packet with one message outside the stream. It may be lost, and has no order.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raft_core::{GroupId, LogId};

use super::codec::{consume, take_bool};
use super::error::RestoreError;

/// The first byte of a packet after the prefix, and of an encoded mailbox.
const FORMAT: u8 = 1;
/// The first byte of a datagram after the prefix. Sender, receiver and the framed message follow.
const DATAGRAM: u8 = 2;
/// The format byte, then sender, receiver, acknowledged offset and data offset.
const HEADER_BYTES: usize = 1 + 4 * 8;

/// Ordered, exactly-once messages between groups, as a part of a state machine's replicated state.
///
/// A state machine that embeds a mailbox must:
///
/// - return it from [`StateMachine::mailbox`](crate::StateMachine::mailbox);
/// - pass each command to [`Mailbox::receive`] first, and handle every message that it yields;
/// - change it only in `apply`, in the same way on every replica;
/// - include [`Mailbox::encode`] in its snapshots and [`Mailbox::digest`] in its digest.
///
/// The group's leader then transmits the messages until the receiving group has committed them. A
/// new leader resends whatever is not acknowledged. The receiver cannot refuse a message; it can
/// only send one back. `examples/move_state.rs` is a complete program.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mailbox {
    group: GroupId,
    prefix: &'static [u8],
    channels: BTreeMap<GroupId, Channel>,
    /// The total length of all outboxes.
    pending_bytes: usize,
    local: Local,
}

/// State that is not replicated, and so does not count in comparisons.
#[derive(Clone, Debug, Default, Eq)]
struct Local {
    /// On a leader: a proposed entry, and the packets to send for it.
    datagrams: Option<Box<(LogId, Packets)>>,
    is_pipelined: bool,
    /// By receiver: the offsets of the latest consecutive messages that were sent lazily.
    lazy: BTreeMap<GroupId, Range<u64>>,
}

type Packets = Vec<(GroupId, Bytes)>;

impl PartialEq for Local {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// The two streams between this group and one other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Channel {
    closed: bool,
    /// The offset of the first byte of `outbox`.
    acked: u64,
    outbox: BytesMut,
    /// The offset after the last byte of `inbox`.
    received: u64,
    /// The received part of an incomplete message.
    inbox: BytesMut,
}

impl Channel {
    /// The part of a packet's data that comes next in the stream.
    fn new_bytes<'a>(&self, offset: u64, data: &'a [u8]) -> &'a [u8] {
        let duplicate = self.received.checked_sub(offset).and_then(|n| usize::try_from(n).ok());
        duplicate.and_then(|bytes| data.get(bytes..)).unwrap_or_default()
    }
}

/// Why [`Mailbox::send`] failed. The message was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MailError {
    /// The message, of this many bytes, exceeds [`Mailbox::MESSAGE_BYTES_MAX`].
    #[error("message of {0} bytes exceeds the limit of 16 MiB; send it in parts")]
    TooLarge(usize),
    /// [`Mailbox::close`] was called for this group.
    #[error("the channel to group {0} is closed")]
    Closed(GroupId),
}

/// The messages that one packet completed, as pairs of sender and message, in send order.
#[derive(Debug, Default)]
#[must_use = "each message is delivered only once"]
#[non_exhaustive]
pub struct Messages {
    from: GroupId,
    framed: Bytes,
}

impl Iterator for Messages {
    type Item = (GroupId, Bytes);

    fn next(&mut self) -> Option<Self::Item> {
        let length = self.framed.try_get_u32_le().ok()?;
        Some((self.from, self.framed.split_to(length as usize)))
    }
}

impl Mailbox {
    /// The largest message. A message that exceeds one log entry is fragmented.
    pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

    /// Creates the empty mailbox of `group`.
    ///
    /// Every packet starts with `prefix`, which must be the same in all groups and must never
    /// change. No other command may start with it: a client that could would forge messages.
    ///
    /// # Panics
    /// If `prefix` is empty.
    #[must_use]
    pub fn new(group: GroupId, prefix: &'static [u8]) -> Self {
        assert!(!prefix.is_empty(), "a mailbox needs a prefix to recognize its packets");
        Self { group, prefix, channels: BTreeMap::new(), pending_bytes: 0, local: Local::default() }
    }

    /// Queues a message for exactly this generation of the group `to`, which may be this group.
    ///
    /// The outbox has no limit, so a message that finishes work is never refused. Check
    /// [`Mailbox::pending_bytes`] before starting work.
    ///
    /// # Errors
    /// See [`MailError`].
    pub fn send(&mut self, to: GroupId, message: &[u8]) -> Result<(), MailError> {
        if message.len() > Self::MESSAGE_BYTES_MAX {
            return Err(MailError::TooLarge(message.len()));
        }
        self.send_large(to, message)
    }

    /// Like [`Mailbox::send`], for a message of any size below 4 GiB. Later messages to the same
    /// group wait behind it.
    ///
    /// # Errors
    /// See [`MailError`].
    pub fn send_large(&mut self, to: GroupId, message: &[u8]) -> Result<(), MailError> {
        let length = u32::try_from(message.len()).or(Err(MailError::TooLarge(message.len())))?;
        let channel = self.channels.entry(to).or_default();
        if channel.closed {
            return Err(MailError::Closed(to));
        }
        channel.outbox.put_u32_le(length);
        channel.outbox.put_slice(message);
        self.pending_bytes += 4 + message.len();
        Ok(())
    }

    /// Queues a message that may wait for the next one to `to`, unless that channel is closed.
    pub(crate) fn send_lazily(&mut self, to: GroupId, message: &[u8]) {
        let start = self.urgent_end(to);
        if self.send(to, message).is_ok() {
            self.local.lazy.insert(to, start..self.unacknowledged(to).end);
        }
    }

    /// The offset from which the stream for `to` has only lazy messages.
    pub(crate) fn urgent_end(&self, to: GroupId) -> u64 {
        let end = self.unacknowledged(to).end;
        self.local.lazy.get(&to).filter(|lazy| lazy.end == end).map_or(end, |lazy| lazy.start)
    }

    /// Applies `command` if it is a packet, and returns the messages that it completes. Returns
    /// `None` for any other command. `reply` is the entry's reply; append nothing else to it.
    pub fn receive(&mut self, command: &[u8], reply: &mut Vec<u8>) -> Option<Messages> {
        let packet = command.strip_prefix(self.prefix)?;
        if let Some((from, framed)) = self.parse_datagram(packet) {
            return Some(Messages { from, framed: Bytes::copy_from_slice(framed) });
        }
        Some(self.accept(packet, reply).unwrap_or_default())
    }

    /// Returns the messages that [`Mailbox::receive`] would yield now, without any change.
    pub fn peek(&self, command: &Bytes) -> Option<Messages> {
        let packet = command.strip_prefix(self.prefix)?;
        if let Some((from, framed)) = self.parse_datagram(packet) {
            return Some(Messages { from, framed: command.slice_ref(framed) });
        }
        let ([from, _, offset], data) = self.parse(packet)?;
        let unused = Channel::default();
        let channel = self.channels.get(&GroupId(from)).unwrap_or(&unused);
        let new = channel.new_bytes(offset, data);
        let length = channel.inbox.first_chunk().map_or(0, |first| u32::from_le_bytes(*first));
        let mut framed = match channel.inbox.len() {
            0 => command.slice_ref(new),
            held if held + new.len() < 4 + length as usize => Bytes::new(),
            _ => [&channel.inbox[..], new].concat().into(),
        };
        framed.truncate(if channel.closed { 0 } else { complete_bytes(&framed) });
        Some(Messages { from: GroupId(from), framed })
    }

    /// Returns whether `command` is a packet whose data follows data that has not been received.
    /// If it is not, [`Mailbox::peek`] shows every message that it can yield, even after other
    /// packets.
    #[must_use]
    pub fn has_gap(&self, command: &[u8]) -> bool {
        let packet = command.strip_prefix(self.prefix).and_then(|packet| self.parse(packet));
        packet.is_some_and(|([from, _, offset], data)| {
            let received = self.channels.get(&GroupId(from)).map_or(0, |it| it.received);
            offset > received && !data.is_empty()
        })
    }

    /// The sender, acknowledged offset, data offset and data of a packet for this group.
    fn parse<'a>(&self, mut packet: &'a [u8]) -> Option<([u64; 3], &'a [u8])> {
        if packet.len() < HEADER_BYTES || packet.get_u8() != FORMAT {
            return None;
        }
        let [from, to, acked, offset] = [(); 4].map(|()| packet.get_u64_le());
        (GroupId(to) == self.group).then_some(([from, acked, offset], packet))
    }

    /// The sender and the framed message of a datagram for this group, on an open channel.
    fn parse_datagram<'a>(&self, packet: &'a [u8]) -> Option<(GroupId, &'a [u8])> {
        let mut rest = packet.strip_prefix(&[DATAGRAM])?;
        let (from, to) = (GroupId(rest.try_get_u64_le().ok()?), rest.try_get_u64_le().ok()?);
        (to == self.group.0 && !self.is_closed(from)).then(|| (from, &rest[..complete_bytes(rest)]))
    }

    /// Replaces the datagrams with these messages. The shard takes them when it proposes `entry`.
    pub(crate) fn set_datagrams(
        &mut self,
        entry: LogId,
        messages: impl Iterator<Item = (GroupId, Vec<u8>)>,
    ) {
        let packets = messages.map(|(to, message)| {
            let groups = [self.group.0, to.0].map(u64::to_le_bytes);
            let length = (message.len() as u32).to_le_bytes();
            (
                to,
                [self.prefix, &[DATAGRAM], groups.as_flattened(), &length, &message]
                    .concat()
                    .into(),
            )
        });
        self.local.datagrams = Some(Box::new((entry, packets.collect())));
    }

    pub(crate) fn clear_datagrams(&mut self) {
        self.local.datagrams = None;
    }

    #[inline]
    pub(crate) fn datagrams_of(&self, entry: LogId) -> Option<&[(GroupId, Bytes)]> {
        self.local.datagrams.as_deref().filter(|(of, _)| *of == entry).map(|(_, all)| &all[..])
    }

    /// Allows several packets in flight per outbox. That saves round trips and costs log space.
    pub(crate) fn enable_pipelining(&mut self) {
        self.local.is_pipelined = true;
    }

    pub(crate) fn is_pipelined(&self) -> bool {
        self.local.is_pipelined
    }

    fn accept(&mut self, packet: &[u8], reply: &mut Vec<u8>) -> Option<Messages> {
        let ([from, acked, offset], data) = self.parse(packet)?;
        let channel =
            Some(self.channels.entry(GroupId(from)).or_default()).filter(|c| !c.closed)?;
        let trimmed = usize::try_from(acked.saturating_sub(channel.acked)).ok();
        let trimmed = trimmed.filter(|bytes| *bytes <= channel.outbox.len())?;
        consume(&mut channel.outbox, trimmed);
        channel.acked += trimmed as u64;
        self.pending_bytes -= trimmed;

        let new = channel.new_bytes(offset, data);
        channel.inbox.put_slice(new);
        channel.received += new.len() as u64;
        reply.put_slice(self.prefix);
        reply.put_u64_le(channel.received);

        let framed = channel.inbox.split_to(complete_bytes(&channel.inbox)).freeze();
        consume(&mut channel.inbox, 0);
        Some(Messages { from: GroupId(from), framed })
    }

    /// Permanently ends the exchange with `peer`, usually because that group was destroyed.
    ///
    /// Drops the unacknowledged messages, which may or may not be delivered, and ignores all later
    /// packets from `peer`. Until this call, the leader keeps retrying.
    pub fn close(&mut self, peer: GroupId) {
        self.local.lazy.remove(&peer);
        let old = self.channels.insert(peer, Channel { closed: true, ..Channel::default() });
        self.pending_bytes -= old.map_or(0, |channel| channel.outbox.len());
    }

    /// Whether [`Mailbox::close`] was called for `peer`.
    #[must_use]
    pub fn is_closed(&self, peer: GroupId) -> bool {
        self.channels.get(&peer).is_some_and(|channel| channel.closed)
    }

    /// The size of the messages that are not acknowledged yet. Equal on all replicas at the same
    /// log index. A group should not be destroyed until this is zero.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// Appends the whole state, for a snapshot. Copies the unacknowledged messages.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.visit(|bytes| out.put_slice(bytes));
    }

    /// Replaces the state with the output of [`Mailbox::encode`] at the start of `bytes`. Returns
    /// the bytes after it.
    ///
    /// # Errors
    /// If the encoding is malformed or truncated. The state is unchanged.
    pub fn restore<'a>(&mut self, mut bytes: &'a [u8]) -> Result<&'a [u8], RestoreError> {
        self.channels = take_channels(&mut bytes).ok_or(RestoreError("malformed mailbox"))?;
        self.pending_bytes = self.channels.values().map(|channel| channel.outbox.len()).sum();
        Ok(bytes)
    }

    /// A checksum of the whole state.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let mut crc = 0;
        self.visit(|bytes| crc = crc32c::crc32c_append(crc, bytes));
        crc.into()
    }

    fn visit(&self, mut put: impl FnMut(&[u8])) {
        put(&[FORMAT]);
        put(&(self.channels.len() as u64).to_le_bytes());
        for (peer, Channel { closed, acked, outbox, received, inbox }) in &self.channels {
            put(&peer.0.to_le_bytes());
            put(&[u8::from(*closed)]);
            for (offset, data) in [(acked, outbox), (received, inbox)] {
                put(&offset.to_le_bytes());
                put(&(data.len() as u64).to_le_bytes());
                put(data);
            }
        }
    }

    pub(crate) fn is_packet(&self, command: &[u8]) -> bool {
        command.starts_with(self.prefix)
    }

    /// The groups with unacknowledged messages.
    pub fn destinations(&self) -> impl Iterator<Item = GroupId> {
        self.channels.iter().filter(|(_, c)| !c.outbox.is_empty()).map(|(peer, _)| *peer)
    }

    /// The offsets of the unacknowledged bytes for `to`.
    pub(crate) fn unacknowledged(&self, to: GroupId) -> Range<u64> {
        self.channels.get(&to).map_or(0..0, |c| c.acked..c.acked + c.outbox.len() as u64)
    }

    /// The bytes that wait for `peer`, or those of its incomplete message if that is more.
    pub(crate) fn bytes_in_transit(&self, peer: GroupId) -> usize {
        self.channels.get(&peer).map_or(0, |c| c.outbox.len().max(c.inbox.len()))
    }

    /// The room for data in a packet of this size.
    pub(crate) fn data_bytes_max(&self, packet_bytes: usize) -> usize {
        packet_bytes.saturating_sub(self.prefix.len() + HEADER_BYTES).max(1)
    }

    /// A packet of at most `bytes_max` for `to`. `offset` must be unacknowledged.
    pub(crate) fn data_packet(&self, to: GroupId, offset: u64, bytes_max: usize) -> Bytes {
        let channel = &self.channels[&to];
        let data = &channel.outbox[(offset - channel.acked) as usize..];
        let room = self.data_bytes_max(bytes_max);
        self.packet([self.group.0, to.0, channel.received, offset], &data[..data.len().min(room)])
    }

    /// A packet for this group's own log, which records that `peer` has received up to `offset`.
    pub(crate) fn ack_packet(&self, peer: GroupId, offset: u64) -> Bytes {
        self.packet([peer.0, self.group.0, offset, 0], &[])
    }

    /// The offset that the reply to a packet acknowledges, or `None` if the packet was ignored.
    pub(crate) fn parse_reply(&self, reply: &[u8]) -> Option<u64> {
        Some(u64::from_le_bytes(reply.strip_prefix(self.prefix)?.try_into().ok()?))
    }

    fn packet(&self, header: [u64; 4], data: &[u8]) -> Bytes {
        [self.prefix, &[FORMAT], header.map(u64::to_le_bytes).as_flattened(), data].concat().into()
    }
}

/// The length of the complete messages at the start of `stream`.
fn complete_bytes(stream: &[u8]) -> usize {
    let mut rest = stream;
    while let Some((length, body)) = rest.split_first_chunk() {
        let Some(after) = body.get(u32::from_le_bytes(*length) as usize..) else { break };
        rest = after;
    }
    stream.len() - rest.len()
}

fn take_channels(rest: &mut &[u8]) -> Option<BTreeMap<GroupId, Channel>> {
    rest.try_get_u8().ok().filter(|format| *format == FORMAT)?;
    let channels = (0..rest.try_get_u64_le().ok()?).map(|_| {
        let (peer, closed) = (GroupId(rest.try_get_u64_le().ok()?), take_bool(rest)?);
        let ((acked, outbox), (received, inbox)) = (take_stream(rest)?, take_stream(rest)?);
        Some((peer, Channel { closed, acked, outbox, received, inbox }))
    });
    channels.collect()
}

fn take_stream(rest: &mut &[u8]) -> Option<(u64, BytesMut)> {
    let offset = rest.try_get_u64_le().ok().filter(|offset| *offset < 1 << 63)?;
    let length = usize::try_from(rest.try_get_u64_le().ok()?).ok()?;
    let (data, after) = rest.split_at_checked(length)?;
    *rest = after;
    Some((offset, data.into()))
}

#[cfg(test)]
mod tests;
