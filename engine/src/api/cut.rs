//! The requests and replies of the consistent cut protocol. `docs/internals/FORMATS.md` has the
//! layout.
//!
//! They travel as ordinary requests to a *shard address*: a group ID that no group can have, and
//! that maps to the wanted shard.

use bytes::{Buf, BufMut, Bytes};
use raft_core::{GroupId, Index, LogId, NodeId, Term};

use super::protocol::TIMER;
use super::request::Op;
use super::view::{NodeView, shard_of};

/// The lowest group number that is a shard address.
const ADDRESSES: u64 = 1 << 39;

/// The largest common multiple of shard counts that a cut can carry.
pub(crate) const MODULUS_MAX: usize = u32::MAX as usize;

/// The address of the shard with this index.
pub(crate) fn address(shard: usize, shards: usize) -> GroupId {
    GroupId(ADDRESSES.next_multiple_of(shards as u64) + shard as u64)
}

/// The address that maps to the shard of `group`, both on this node and on `node`.
pub(crate) fn address_on(node: NodeId, group: GroupId, view: &NodeView) -> GroupId {
    let modulus = view.shards().len() * view.shards_of(node);
    address(shard_of(group, modulus), modulus)
}

/// The kind of a follower read, which never leaves its node.
pub(super) const FOLLOWER_READ: u64 = 14;

/// Returns the request that serves a linearizable query on this node's replica of `group`.
#[must_use]
pub fn follower_read(group: GroupId, query: &[u8], view: &NodeView) -> (GroupId, Op) {
    let request = encode_follower_read(group, query);
    (address(view.shard_of(group), view.shards().len()), Op::Read(request))
}

#[inline]
pub(super) fn encode_follower_read(group: GroupId, query: &[u8]) -> Bytes {
    let mut request = Vec::with_capacity(3 * 8 + query.len());
    put_words(&mut request, [0, FOLLOWER_READ, group.0]);
    request.put_slice(query);
    request.into()
}

/// Returns the group and the query of a [`follower_read`].
pub(crate) fn decode_follower_read(request: &Bytes) -> Option<(GroupId, Bytes)> {
    let mut query = &request[..];
    let [0, FOLLOWER_READ, group] = take_words(&mut query)? else { return None };
    Some((GroupId(group), request.slice_ref(query))).filter(|(group, _)| !is_address(*group))
}

pub(crate) fn is_address(group: GroupId) -> bool {
    (ADDRESSES..TIMER.number()).contains(&group.number())
}

/// The reason no cut was taken, or a group's state could not be read from it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CutError {
    /// No leader of this group was confirmed by a quorum.
    #[error("group {0} has no leader with a quorum")]
    NoLeader(GroupId),
    /// [`StateMachine::is_settled`](crate::StateMachine::is_settled) was false for this group.
    #[error("group {0} is in the middle of an operation that spans groups")]
    Unsettled(GroupId),
    /// This node did not finish its writes in time, or resumed by itself.
    #[error("node {0} did not pause in time; it is overloaded or has lost a quorum")]
    TimedOut(NodeId),
    /// No reachable replica has this group's state at the cut any more. Take another cut.
    #[error("the state of group {0} at the cut is not available from any replica")]
    Unavailable(GroupId),
    /// The node that coordinates the cut did not reply as expected, or the reader's own state
    /// machine has failed.
    #[error("the request for a cut failed: {0}")]
    Request(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TakeOptions {
    /// Later attempts allow a longer pause.
    pub(crate) attempt: u64,
    /// Leave out the groups without a leader.
    pub(crate) partial: bool,
}

impl TakeOptions {
    pub(crate) fn request(self) -> (GroupId, Bytes) {
        (address(0, 1), CutRequest::Take(self).encode(NodeId(0)))
    }
}

/// The largest reply that a reader may ask for.
pub(crate) const REPLY_BYTES_MAX: usize = 4 << 20;

/// A request to one shard of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CutRequest {
    /// Coordinate one attempt.
    Take(TakeOptions),
    /// Send `Pin` to every shard of every node.
    PinAll { cut: u64, keep: bool },
    /// Report the replicas.
    Probe,
    /// Report the health of the replicas. Not a part of any cut.
    Health,
    /// Pin the logs and hold back writes for at most `ticks`. Replies once no write is in flight.
    Pause { cut: u64, ticks: u64 },
    /// End the pause, and report the replicas if it was still in force.
    Resume { cut: u64 },
    /// Renew or release a pin.
    Pin { cut: u64, keep: bool },
    /// Name the snapshot from which the log leads to `last`; 0 if the log is complete.
    Base { group: GroupId, last: Index },
    /// Read a part of a snapshot file. `bytes` replaces the default size of the reply.
    Part { group: GroupId, snapshot: Index, offset: u64, bytes: Option<usize> },
    /// Read some commands of the log range `first..=last`.
    Entries { group: GroupId, first: Index, last: Index, bytes: Option<usize> },
    /// Confirm leadership, and name the index that a follower must apply before it reads.
    ReadIndex { group: GroupId },
    /// Compute a replica's digest when it has applied `index`, or report the result.
    Digest { group: GroupId, index: Index },
}

impl CutRequest {
    /// `node` is the receiver. Node 0 stands for the node that gets the request.
    pub(crate) fn encode(self, node: NodeId) -> Bytes {
        let words = match self {
            Self::Take(TakeOptions { attempt, partial }) => [1, attempt, partial.into(), 0],
            Self::PinAll { cut, keep } => [2, cut, keep.into(), 0],
            Self::Probe => [3, 0, 0, 0],
            // Release 0.1.4 omits the details of its reply without the 1.
            Self::Health => [10, 1, 0, 0],
            Self::Pause { cut, ticks } => [4, cut, ticks, 0],
            Self::Resume { cut } => [5, cut, 0, 0],
            Self::Pin { cut, keep } => [6, cut, keep.into(), 0],
            Self::Base { group, last } => [7, group.0, last.0, 0],
            Self::Part { group, snapshot, offset, .. } => [8, group.0, snapshot.0, offset],
            Self::Entries { group, first, last, .. } => [9, group.0, first.0, last.0],
            Self::ReadIndex { group } => [12, group.0, 0, 0],
            Self::Digest { group, index } => [13, group.0, index.0, 0],
        };
        let bytes = match self {
            Self::Part { bytes, .. } | Self::Entries { bytes, .. } => bytes,
            _ => None,
        };
        encode([node.0].into_iter().chain(words).chain(bytes.map(|bytes| bytes as u64)))
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<(NodeId, Self)> {
        let [node, kind, a, b, c] = take_words(&mut bytes)?;
        let mut size =
            || take_words(&mut bytes).map(|[it]| it.min(REPLY_BYTES_MAX as u64) as usize);
        let request = match kind {
            1 => Self::Take(TakeOptions { attempt: a, partial: b != 0 }),
            2 => Self::PinAll { cut: a, keep: b != 0 },
            3 => Self::Probe,
            10 => Self::Health,
            4 => Self::Pause { cut: a, ticks: b },
            5 => Self::Resume { cut: a },
            6 => Self::Pin { cut: a, keep: b != 0 },
            7 => Self::Base { group: GroupId(a), last: Index(b) },
            8 => Self::Part { group: GroupId(a), snapshot: Index(b), offset: c, bytes: size() },
            9 => {
                Self::Entries { group: GroupId(a), first: Index(b), last: Index(c), bytes: size() }
            }
            12 => Self::ReadIndex { group: GroupId(a) },
            13 => Self::Digest { group: GroupId(a), index: Index(b) },
            _ => return None,
        };
        bytes.is_empty().then_some((NodeId(node), request))
    }
}

/// What a shard reports about one running replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaReport {
    pub(crate) group: GroupId,
    pub(crate) term: Term,
    pub(crate) leader: Option<LeaderReport>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeaderReport {
    /// The last applied index.
    pub(crate) index: Index,
    pub(crate) is_settled: bool,
    /// The voters, and the outgoing voters of a joint configuration.
    pub(crate) voters: [Vec<NodeId>; 2],
}

impl ReplicaReport {
    pub(crate) fn encode_all(reports: impl Iterator<Item = Self>) -> Bytes {
        let mut out = Vec::new();
        for Self { group, term, leader } in reports {
            put_words(&mut out, [group.0, term.0, leader.is_some().into()]);
            if let Some(LeaderReport { index, is_settled, voters }) = leader {
                put_words(&mut out, [index.0, is_settled.into()]);
                voters.iter().for_each(|nodes| put_nodes(&mut out, nodes));
            }
        }
        out.into()
    }

    pub(crate) fn decode_all(mut bytes: &[u8]) -> Option<Vec<Self>> {
        let mut reports = Vec::new();
        while !bytes.is_empty() {
            let [group, term, leads] = take_words(&mut bytes)?;
            let mut leader = None;
            if leads != 0 {
                let [index, is_settled] = take_words(&mut bytes)?;
                let voters = [take_nodes(&mut bytes)?, take_nodes(&mut bytes)?];
                let (index, is_settled) = (Index(index), is_settled != 0);
                leader = Some(LeaderReport { index, is_settled, voters });
            }
            reports.push(Self { group: GroupId(group), term: Term(term), leader });
        }
        Some(reports)
    }
}

/// One group's position in a [`Cut`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CutGroup {
    /// The group.
    pub group: GroupId,
    /// The last entry that belongs to the cut.
    pub last: LogId,
    /// The nodes that have pinned their replica, starting with the leader.
    pub replicas: Vec<NodeId>,
}

/// A consistent cut: one log index per group, all of which were current at one instant.
///
/// It contains every write that was acknowledged before [`Cut::take`] began. If it contains a
/// write, it also contains every write that was acknowledged before that one was sent, to any
/// group, and the sending of every message that it shows as received.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cut {
    id: u64,
    /// A common multiple of the shard counts of all nodes.
    shards: usize,
    groups: Vec<CutGroup>,
}

impl Cut {
    pub(crate) fn new(id: u64, shards: usize, groups: Vec<CutGroup>) -> Self {
        Self { id, shards, groups }
    }

    /// Returns the position of each group, in ascending order of number.
    #[must_use]
    pub fn groups(&self) -> &[CutGroup] {
        &self.groups
    }

    /// Returns the request for one attempt at a cut, for callers that cannot block in
    /// [`Cut::take`]. Submit it to any node as a read, and pass the reply to [`Cut::parse`].
    #[must_use]
    pub fn request(attempt: u64) -> (GroupId, Bytes) {
        TakeOptions { attempt, partial: false }.request()
    }

    /// Decodes the reply to [`Cut::request`].
    ///
    /// # Errors
    /// The reason the attempt failed.
    pub fn parse(mut reply: &[u8]) -> Result<Self, CutError> {
        let malformed = || CutError::Request("malformed reply".to_owned());
        let [status, argument] = take_words(&mut reply).ok_or_else(malformed)?;
        Err(match status {
            0 => return Self::decode(argument, reply).ok_or_else(malformed),
            2 => CutError::NoLeader(GroupId(argument)),
            3 => CutError::Unsettled(GroupId(argument)),
            4 => CutError::TimedOut(NodeId(argument)),
            _ => malformed(),
        })
    }

    fn decode(id: u64, mut bytes: &[u8]) -> Option<Self> {
        let [shards] = take_words(&mut bytes)?;
        let mut groups = Vec::new();
        while !bytes.is_empty() {
            let [group, term, index] = take_words(&mut bytes)?;
            let (last, replicas) = (LogId::new(Term(term), Index(index)), take_nodes(&mut bytes)?);
            groups.push(CutGroup { group: GroupId(group), last, replicas });
        }
        Some(Self {
            id,
            shards: usize::try_from(shards).ok().filter(|n| *n <= MODULUS_MAX)?.max(1),
            groups,
        })
    }

    /// Encodes the reply to [`Cut::request`].
    pub(crate) fn encode(result: &Result<Self, CutError>) -> Bytes {
        let cut = match result {
            Ok(cut) => cut,
            Err(CutError::NoLeader(group)) => return encode([2, group.0]),
            Err(CutError::Unsettled(group)) => return encode([3, group.0]),
            Err(CutError::TimedOut(node)) => return encode([4, node.0]),
            Err(CutError::Unavailable(_) | CutError::Request(_)) => {
                unreachable!("only the caller of a cut makes these errors")
            }
        };
        let mut out = Vec::new();
        put_words(&mut out, [0, cut.id, cut.shards as u64]);
        for CutGroup { group, last, replicas } in &cut.groups {
            put_words(&mut out, [group.0, last.term.0, last.index.0]);
            put_nodes(&mut out, replicas);
        }
        out.into()
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// The address of the shard that owns `group`.
    pub(crate) fn address_of(&self, group: GroupId) -> GroupId {
        address(shard_of(group, self.shards), self.shards)
    }
}

pub(crate) fn encode(words: impl IntoIterator<Item = u64>) -> Bytes {
    let mut out = Vec::new();
    put_words(&mut out, words);
    out.into()
}

pub(crate) fn put_words(out: &mut Vec<u8>, words: impl IntoIterator<Item = u64>) {
    words.into_iter().for_each(|word| out.put_u64_le(word));
}

pub(crate) fn take_words<const N: usize>(bytes: &mut impl Buf) -> Option<[u64; N]> {
    (bytes.remaining() >= 8 * N).then(|| [(); N].map(|()| bytes.get_u64_le()))
}

fn put_nodes(out: &mut Vec<u8>, nodes: &[NodeId]) {
    put_words(out, [nodes.len() as u64].into_iter().chain(nodes.iter().map(|node| node.0)));
}

fn take_nodes(bytes: &mut &[u8]) -> Option<Vec<NodeId>> {
    let [count] = take_words(bytes)?;
    (0..count).map(|_| take_words(bytes).map(|[node]| NodeId(node))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PART: &[u8] = b"\x02\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\
                          \x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\0\0\x10\0\0\0\0\0";
    const ENTRIES: &[u8] = b"\x02\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\
                             \x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\0\0\x10\0\0\0\0\0";

    fn check_format(fixture: &[u8], request: impl Fn(Option<usize>) -> CutRequest) {
        let (node, five_words) = (NodeId(2), &fixture[..40]);
        for (bytes, size) in [(fixture, Some(1 << 20)), (five_words, None)] {
            assert_eq!(request(size).encode(node), bytes);
            assert_eq!(CutRequest::decode(bytes), Some((node, request(size))));
        }
        let too_large = [five_words, &[0xff; 8][..]].concat();
        assert_eq!(CutRequest::decode(&too_large), Some((node, request(Some(4 << 20)))));
        assert_eq!(CutRequest::decode(&fixture[..47]), None);
        assert_eq!(CutRequest::decode(&[fixture, &[0; 8][..]].concat()), None);
    }

    #[test]
    fn read_requests_are_stable_with_and_without_a_reply_size() {
        let (group, first, last) = (GroupId(3), Index(4), Index(5));
        check_format(PART, |bytes| CutRequest::Part { group, snapshot: first, offset: 5, bytes });
        check_format(ENTRIES, |bytes| CutRequest::Entries { group, first, last, bytes });
    }
}
