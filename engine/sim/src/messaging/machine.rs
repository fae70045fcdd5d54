//! The replicated state of the workload: a real mailbox and an append-only list.

use std::cmp::Ordering;

use engine::{GroupId, Mailbox, RestoreError};

use super::codec::{Command, MAIL_PREFIX, Message, Packet, Position, encode_words, take_words};
use crate::plant::Plant;

/// Starts the snapshot chunk that holds this state.
const CHUNK_PREFIX: &[u8] = b"\xffsim snapshot";

/// An effect of an applied entry, or a packet that must have none.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    Appended {
        request: u64,
        position: Position,
    },
    Sent {
        to: GroupId,
        message: Message,
    },
    /// `message` is `None` if it is corrupt.
    Delivered {
        from: GroupId,
        message: Option<Message>,
        fragmented: bool,
    },
    Closed {
        peer: GroupId,
    },
    DuplicatePacket,
    PacketAfterGap,
    PacketForOtherGeneration,
}

/// The part of a state machine that the workload uses.
pub(crate) struct MessagingState {
    pub(crate) mailbox: Mailbox,
    /// The first chunk of the snapshot in progress, until it is taken.
    pub(crate) chunk: Option<Vec<u8>>,
    /// The end of the list. Only the checker keeps the elements.
    end: Position,
    /// A running checksum of all appends and deliveries.
    checksum: u32,
    plant: Option<Plant>,
}

impl MessagingState {
    pub(crate) fn new(group: GroupId, plant: Option<Plant>) -> Self {
        let (mailbox, end) = (Mailbox::new(group, MAIL_PREFIX), Position { group, length: 0 });
        Self { mailbox, chunk: None, end, checksum: 0, plant }
    }

    /// Returns `None` for a key-value command.
    pub(crate) fn apply(&mut self, command: &[u8], reply: &mut Vec<u8>) -> Option<Vec<Change>> {
        let mut changes = Vec::new();
        let packet = Packet::decode(command).map(|p| self.inspect(p, &mut changes).encode());
        if let Some(messages) = self.mailbox.receive(packet.as_deref().unwrap_or(command), reply) {
            for (from, bytes) in messages {
                self.checksum = crc32c::crc32c_append(self.checksum, &bytes);
                let (message, fragmented) = (Message::decode(&bytes), bytes.len() > command.len());
                changes.push(Change::Delivered { from, message, fragmented });
                if let Some(message) = message.filter(|message| message.hop < message.replies) {
                    changes.extend(self.send(from, Message { hop: message.hop + 1, ..message }));
                }
            }
            return Some(changes);
        }
        match Command::decode(command)? {
            Command::Append { request } => changes.push(self.append(request, reply)),
            Command::Send { to, message } => {
                changes.push(self.append(message.request, reply));
                changes.extend(self.send(to, message));
            }
            Command::Close { peer } => {
                self.mailbox.close(peer);
                changes.push(Change::Closed { peer });
            }
            Command::Read { .. } => unreachable!("a read was written to the log"),
        }
        Some(changes)
    }

    fn append(&mut self, request: u64, reply: &mut Vec<u8>) -> Change {
        self.end.length += 1;
        self.checksum = crc32c::crc32c_append(self.checksum, &request.to_le_bytes());
        reply.extend(self.end.reply_to(request));
        Change::Appended { request, position: self.end }
    }

    fn send(&mut self, to: GroupId, message: Message) -> Option<Change> {
        self.mailbox.send(to, &message.encode()).ok().map(|()| Change::Sent { to, message })
    }

    /// Records a packet that is not the expected one. A planted bug rewrites it to be accepted.
    fn inspect<'a>(&self, packet: Packet<'a>, changes: &mut Vec<Change>) -> Packet<'a> {
        let expected = Packet { to: self.end.group, acked: 0, ..packet };
        // The reply to an empty packet holds the next offset, unless the channel is closed.
        let (probe, mut reply) = (Packet { data: &[], ..expected }.encode(), Vec::new());
        self.mailbox.clone().receive(&probe, &mut reply);
        let next = reply.strip_prefix(MAIL_PREFIX).and_then(|mut rest| take_words(&mut rest));
        let Some([offset]) = next.filter(|_| !packet.data.is_empty()) else { return packet };
        let (change, plant) = match packet.offset.cmp(&offset) {
            _ if packet.to != expected.to => {
                (Change::PacketForOtherGeneration, Plant::WrongGeneration)
            }
            Ordering::Less => (Change::DuplicatePacket, Plant::AcceptDuplicate),
            Ordering::Greater => (Change::PacketAfterGap, Plant::AcceptGap),
            Ordering::Equal => return packet,
        };
        changes.push(change);
        if self.plant == Some(plant) { Packet { offset, ..expected } } else { packet }
    }

    /// Returns false for a key-value query.
    pub(crate) fn read(&self, query: &[u8], reply: &mut Vec<u8>) -> bool {
        let Some(Command::Read { request, padding }) = Command::decode(query) else { return false };
        reply.extend(self.end.reply_to(request));
        reply.resize(reply.len() + padding as usize, 0);
        true
    }

    pub(crate) fn digest(&self) -> u64 {
        u64::from(self.checksum) << 32 ^ self.end.length ^ self.mailbox.digest()
    }

    pub(crate) fn begin_snapshot(&mut self) {
        let mut chunk = encode_words(CHUNK_PREFIX, &[self.end.length, self.checksum.into()]);
        if self.plant == Some(Plant::MailboxNotInSnapshot) {
            Mailbox::new(self.end.group, MAIL_PREFIX).encode(&mut chunk);
        } else {
            self.mailbox.encode(&mut chunk);
        }
        self.chunk = Some(chunk);
    }

    /// Returns `None` for a key-value chunk.
    pub(crate) fn restore(&mut self, chunk: &[u8]) -> Option<Result<(), RestoreError>> {
        let mut rest = chunk.strip_prefix(CHUNK_PREFIX)?;
        let [length, checksum] = take_words(&mut rest)?;
        (self.end.length, self.checksum) = (length, checksum as u32);
        Some(self.mailbox.restore(rest).map(|_| ()))
    }
}
