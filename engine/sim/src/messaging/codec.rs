//! The commands, replies and messages of the workload, and the engine's mail packets.

use bytes::{Buf, Bytes};
use engine::{GroupId, Op};

/// No key-value command or query starts with either prefix.
pub(super) const MAIL_PREFIX: &[u8] = b"\xffsim mail";
const PREFIX: &[u8] = b"\xffsim list";
/// The mailbox format of `engine/docs/internals/FORMATS.md`.
const PACKET_FORMAT: &[u8] = &[1];

pub(super) fn encode_words(prefix: &[u8], words: &[u64]) -> Vec<u8> {
    prefix.iter().copied().chain(words.iter().flat_map(|word| word.to_le_bytes())).collect()
}

pub(super) fn take_words<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    (bytes.len() >= 8 * N).then(|| [(); N].map(|()| bytes.get_u64_le()))
}

/// A request to a group. `request` is unique within a run.
#[derive(Clone, Copy, Debug)]
pub(super) enum Command {
    /// Returns the length of the group's list, followed by `padding` bytes.
    Read { request: u64, padding: u64 },
    /// Appends `request` to the group's list and returns the new length.
    Append { request: u64 },
    /// Appends `message.request` and sends the message.
    Send { to: GroupId, message: Message },
    /// Closes the channel to a destroyed group.
    Close { peer: GroupId },
}

impl Command {
    pub(super) fn op(self) -> Op {
        let encode = |words: [u64; 5]| encode_words(PREFIX, &words).into();
        match self {
            Self::Read { request, padding } => Op::Read(encode([0, request, padding, 0, 0])),
            Self::Append { request } => Op::Write(encode([1, request, 0, 0, 0])),
            Self::Send { to, message: Message { request, replies, padding, .. } } => {
                Op::Write(encode([2, request, padding, replies, to.0]))
            }
            Self::Close { peer } => Op::Write(encode([3, peer.0, 0, 0, 0])),
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        Some(match take_words::<5>(&mut bytes.strip_prefix(PREFIX)?)? {
            [0, request, padding, ..] => Self::Read { request, padding },
            [1, request, ..] => Self::Append { request },
            [2, request, padding, replies, to] => {
                let message = Message { request, hop: 0, replies, padding };
                Self::Send { to: GroupId(to), message }
            }
            [3, peer, ..] => Self::Close { peer: GroupId(peer) },
            _ => return None,
        })
    }
}

/// A state of a group's list. It names the generation, because a request for generation 0 reaches
/// the current one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(super) group: GroupId,
    pub(super) length: u64,
}

impl Position {
    pub(super) fn reply_to(self, request: u64) -> Vec<u8> {
        encode_words(PREFIX, &[request, self.group.0, self.length])
    }

    /// Returns `None` unless `reply` is a reply to `request`.
    pub(super) fn from_reply(reply: &[u8], request: u64) -> Option<Self> {
        let [replied_to, group, length] = take_words(&mut reply.strip_prefix(PREFIX)?)?;
        (replied_to == request).then_some(Self { group: GroupId(group), length })
    }
}

/// A message between groups, unique within a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Message {
    /// The request that started the exchange.
    pub(super) request: u64,
    /// The number of earlier messages in the exchange.
    pub(super) hop: u64,
    /// The receiver replies while `hop` is below this.
    pub(super) replies: u64,
    pub(super) padding: u64,
}

impl Message {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut bytes = encode_words(&[], &[self.request, self.hop, self.replies, self.padding]);
        bytes.extend((0..self.padding).map(|n| (self.request.wrapping_add(n) % 251) as u8));
        bytes
    }

    /// Returns `None` if the length or the padding is wrong.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes;
        let [request, hop, replies, padding] = take_words(&mut rest)?;
        let message = Self { request, hop, replies, padding };
        (rest.len() as u64 == padding && message.encode() == bytes).then_some(message)
    }

    /// The message as it appears in a mailbox's stream.
    pub(super) fn framed(self) -> Vec<u8> {
        let bytes = self.encode();
        [&(bytes.len() as u32).to_le_bytes(), &bytes[..]].concat()
    }
}

/// A mail packet, decoded to inject faults and plant bugs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Packet<'a> {
    pub(super) from: GroupId,
    pub(super) to: GroupId,
    pub(super) acked: u64,
    pub(super) offset: u64,
    pub(super) data: &'a [u8],
}

impl<'a> Packet<'a> {
    pub(super) fn decode(command: &'a [u8]) -> Option<Self> {
        let mut data = command.strip_prefix(MAIL_PREFIX)?.strip_prefix(PACKET_FORMAT)?;
        let [from, to, acked, offset] = take_words(&mut data)?;
        Some(Self { from: GroupId(from), to: GroupId(to), acked, offset, data })
    }

    pub(super) fn encode(self) -> Bytes {
        let words = [self.from.0, self.to.0, self.acked, self.offset];
        [MAIL_PREFIX, &encode_words(PACKET_FORMAT, &words), self.data].concat().into()
    }
}
