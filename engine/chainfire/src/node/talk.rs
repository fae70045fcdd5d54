//! What members ask each other beside Raft: to take a command, or to confirm a read.
//!
//! It travels as a stream of items in notes (see PROTOCOL.md of `net`), ahead of the messages of a
//! turn: so the answer that says where a command lies in the log is there before the command is.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raft_core::{ConfStep, Index, LogId, NodeId, Term};

use super::error::ChangeRefusal;

/// What is to be put into the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Proposal {
    /// For the state machine.
    Command(Bytes),
    /// For the group.
    Change(ConfStep),
}

impl Proposal {
    /// Its payload, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Command(command) => command.len(),
            Self::Change(_) => 0,
        }
    }
}

/// Why a leader did not take a proposal. It is certainly in no log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// Not now, or not here: to be asked again.
    Later,
    /// It never will.
    TooLarge,
    /// The group does not want this change.
    Change(ChangeRefusal),
}

/// One item. `ask` is the asking side's number for its question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Talk {
    Propose {
        ask: u64,
        proposal: Proposal,
    },
    /// The command lies there; what is applied there decides.
    Placed {
        ask: u64,
        id: LogId,
    },
    /// The change of members is committed. Who is removed by it hears of it in no other way.
    Changed {
        ask: u64,
    },
    Refused {
        ask: u64,
        why: Refusal,
    },
    Read {
        ask: u64,
    },
    Readable {
        ask: u64,
        index: Index,
    },
    /// Am I a member still? The last I know of members lies there in the log.
    Belongs {
        conf: Index,
    },
    /// No: the members are those of this entry, which is committed.
    Removed {
        conf: Index,
    },
}

/// The newest version of what members say to each other.
pub(crate) const VERSION: u8 = 1;
/// Length, kind and number of an item.
const HEAD_BYTES: usize = 13;
/// Longer than any item: an entry is at most 4 MiB.
const ITEM_BYTES_MAX: usize = 8 << 20;

/// A stream of items that nobody sends who keeps to the rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a peer says what no peer says")]
pub(crate) struct Nonsense;

impl Talk {
    /// The first version that knows this: who speaks an earlier one closes the connection.
    pub(crate) const fn version(&self) -> u8 {
        match self {
            Self::Belongs { .. } | Self::Removed { .. } => 1,
            _ => 0,
        }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.put_u32_le(0);
        match self {
            Self::Propose { ask, proposal: Proposal::Command(command) } => {
                put_head(out, 1, *ask);
                out.extend_from_slice(command);
            }
            Self::Propose { ask, proposal: Proposal::Change(step) } => {
                put_head(out, 2, *ask);
                let (kind, node) = match step {
                    ConfStep::AddVoter(node) => (1, node),
                    ConfStep::AddLearner(node) => (2, node),
                    ConfStep::Remove(node) => (3, node),
                };
                out.put_u8(kind);
                out.put_u64_le(node.0);
            }
            Self::Placed { ask, id } => {
                put_head(out, 3, *ask);
                out.put_u64_le(id.term.0);
                out.put_u64_le(id.index.0);
            }
            Self::Refused { ask, why } => {
                put_head(out, 4, *ask);
                out.put_u8(match why {
                    Refusal::Later => 0,
                    Refusal::TooLarge => u8::MAX,
                    Refusal::Change(refusal) => *refusal as u8,
                });
            }
            Self::Read { ask } => put_head(out, 5, *ask),
            Self::Changed { ask } => put_head(out, 7, *ask),
            Self::Readable { ask, index } => {
                put_head(out, 6, *ask);
                out.put_u64_le(index.0);
            }
            Self::Belongs { conf } => put_head(out, 8, conf.0),
            Self::Removed { conf } => put_head(out, 9, conf.0),
        }
        let length = (out.len() - start) as u32;
        out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    }

    /// Takes the next item from the front of the stream; `None` until it is whole.
    pub(crate) fn take(stream: &mut BytesMut) -> Result<Option<Self>, Nonsense> {
        let Some(length) = stream.first_chunk().map(|word| u32::from_le_bytes(*word) as usize)
        else {
            return Ok(None);
        };
        if !(HEAD_BYTES..=ITEM_BYTES_MAX).contains(&length) {
            return Err(Nonsense);
        }
        if stream.len() < length {
            stream.reserve(length - stream.len());
            return Ok(None);
        }
        let mut item = stream.split_to(length).freeze();
        item.advance(4);
        Self::read(item).map(Some).ok_or(Nonsense)
    }

    fn read(mut item: Bytes) -> Option<Self> {
        let (kind, ask) = (item.get_u8(), item.get_u64_le());
        let talk = match kind {
            1 => {
                // In memory of its own: what is kept of it is to keep nothing else.
                let command = Bytes::copy_from_slice(&item);
                return Some(Self::Propose { ask, proposal: Proposal::Command(command) });
            }
            2 => {
                let (kind, node) = (item.try_get_u8().ok()?, NodeId(item.try_get_u64_le().ok()?));
                let step = match kind {
                    1 => ConfStep::AddVoter(node),
                    2 => ConfStep::AddLearner(node),
                    3 => ConfStep::Remove(node),
                    _ => return None,
                };
                Self::Propose { ask, proposal: Proposal::Change(step) }
            }
            3 => {
                let term = Term(item.try_get_u64_le().ok()?);
                let id = LogId::new(term, Index(item.try_get_u64_le().ok()?));
                Self::Placed { ask, id }
            }
            4 => {
                let why = match item.try_get_u8().ok()? {
                    0 => Refusal::Later,
                    u8::MAX => Refusal::TooLarge,
                    change => Refusal::Change(ChangeRefusal::from_u8(change)?),
                };
                Self::Refused { ask, why }
            }
            5 => Self::Read { ask },
            6 => Self::Readable { ask, index: Index(item.try_get_u64_le().ok()?) },
            7 => Self::Changed { ask },
            8 => Self::Belongs { conf: Index(ask) },
            9 => Self::Removed { conf: Index(ask) },
            _ => return None,
        };
        item.is_empty().then_some(talk)
    }
}

fn put_head(out: &mut Vec<u8>, kind: u8, ask: u64) {
    out.put_u8(kind);
    out.put_u64_le(ask);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_come_out_of_a_torn_stream_as_they_went_in() {
        let propose = |proposal| Talk::Propose { ask: 7, proposal };
        let items = [
            propose(Proposal::Command(Bytes::from_static(b"set x"))),
            propose(Proposal::Command(Bytes::new())),
            propose(Proposal::Change(ConfStep::AddVoter(NodeId(1)))),
            propose(Proposal::Change(ConfStep::AddLearner(NodeId(2)))),
            propose(Proposal::Change(ConfStep::Remove(NodeId(3)))),
            Talk::Placed { ask: 8, id: LogId::new(Term(2), Index(9)) },
            Talk::Changed { ask: 9 },
            Talk::Refused { ask: 9, why: Refusal::Later },
            Talk::Refused { ask: 9, why: Refusal::TooLarge },
            Talk::Refused { ask: 9, why: Refusal::Change(ChangeRefusal::Behind) },
            Talk::Read { ask: 10 },
            Talk::Readable { ask: 11, index: Index(12) },
            Talk::Belongs { conf: Index(13) },
            Talk::Removed { conf: Index(14) },
        ];
        let mut wire = Vec::new();
        items.iter().for_each(|item| item.put(&mut wire));
        let (mut stream, mut found) = (BytesMut::new(), Vec::new());
        for part in wire.chunks(3) {
            stream.extend_from_slice(part);
            while let Some(item) = Talk::take(&mut stream).unwrap() {
                found.push(item);
            }
        }
        assert_eq!(found, items);
    }

    #[test]
    fn nonsense_is_refused_and_takes_no_memory() {
        for bytes in [&[0u8; 4][..], &[255; 4], &[13, 0, 0, 0, 99, 0, 0, 0, 0, 0, 0, 0, 0]] {
            assert_eq!(Talk::take(&mut BytesMut::from(bytes)), Err(Nonsense));
        }
        let mut long = Vec::new();
        Talk::Read { ask: 1 }.put(&mut long);
        long.push(0);
        long[0] += 1;
        assert_eq!(Talk::take(&mut BytesMut::from(&long[..])), Err(Nonsense));
    }
}
