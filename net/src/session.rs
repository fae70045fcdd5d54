//! The handshake that opens a peer connection.
//!
//! The node with the lower ID dials and sends its [`Hello`]. The acceptor validates it and replies
//! with its own, which the dialer validates. No other data is accepted until then. The caller does
//! the I/O and enforces the timeout with [`in_time`].
//!
//! A node accepts on one shard and passes the connection to the shard named in the hello, so the
//! acceptor's steps are separate functions: [`read_hello`], [`validate`] and [`encode_hello`].

use std::collections::BTreeMap;
use std::time::Duration;

use bytemuck::{Pod, Zeroable};
use bytes::{Buf, BytesMut};
use raft_core::NodeId;

use crate::error::Refusal;
use crate::pairing::{connection_count, shard_counts_fit};

/// The peer protocol version of this release.
pub const PROTOCOL_VERSION: u32 = 2;
/// The first eight bytes of a hello.
pub(crate) const HELLO_MAGIC: [u8; 8] = *b"FLRHELLO";
/// The size of a hello, in bytes.
pub const HELLO_BYTES: usize = 64;
/// The time limit for the handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Set in the hello of a node that dials a peer with a lower ID. It does so when it has not been
/// dialed for [`REVERSE_DIAL_WAIT`], because the peer may know only a former address.
pub const FEATURE_REVERSE_DIAL: u32 = 1 << 11;
/// How long the node with the higher ID waits to be dialed before each attempt of its own.
pub const REVERSE_DIAL_WAIT: Duration = Duration::from_secs(3);

/// The number of feature bits in the features word, and their mask.
const FEATURE_BITS: u32 = 24;
const FEATURE_MASK: u32 = (1 << FEATURE_BITS) - 1;

/// The handshake message that each side of a peer connection sends first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender's [`PROTOCOL_VERSION`].
    pub protocol_version: u32,
    /// The cluster ID, chosen at bootstrap.
    pub cluster_id: u128,
    /// The sender's node ID.
    pub node: NodeId,
    /// The sender's incarnation, which increases on every process start.
    pub incarnation: u64,
    /// The number of the connection, the same on both sides. Modulo a node's shard count, it is the
    /// shard that the connection serves there.
    pub shard: u32,
    /// How many shards the node runs.
    pub shards: u32,
    /// Feature bits such as [`FEATURE_NOTES`](crate::FEATURE_NOTES). Unknown bits are ignored.
    /// Only the low 24 bits are sent.
    pub features: u32,
    /// The highest command version that the sender's state machines support. Sent in the top byte
    /// of the features word; zero from nodes without command versioning.
    pub command_version: u8,
    /// The number of groups that keys are partitioned over; zero if unspecified.
    pub key_groups: u32,
}

/// The wire layout of a hello. Every field is little-endian.
#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct RawHello {
    magic: [u8; 8],
    version: u32,
    crc: u32,
    cluster_id: [u8; 16],
    node: u64,
    incarnation: u64,
    shard: u32,
    shards: u32,
    features: u32,
    key_groups: u32,
}

const _: () = assert!(size_of::<RawHello>() == HELLO_BYTES);

impl RawHello {
    /// The checksum of the hello with its own field zero.
    fn checksum(mut self) -> u32 {
        self.crc = 0;
        flaredb_checksum::crc32c(bytemuck::bytes_of(&self))
    }
}

/// Appends `hello` to `out`.
pub fn encode_hello(hello: &Hello, out: &mut Vec<u8>) {
    let mut raw = RawHello {
        magic: HELLO_MAGIC,
        version: hello.protocol_version.to_le(),
        crc: 0,
        cluster_id: hello.cluster_id.to_le_bytes(),
        node: hello.node.0.to_le(),
        incarnation: hello.incarnation.to_le(),
        shard: hello.shard.to_le(),
        shards: hello.shards.to_le(),
        features: (hello.features & FEATURE_MASK
            | u32::from(hello.command_version) << FEATURE_BITS)
            .to_le(),
        key_groups: hello.key_groups.to_le(),
    };
    raw.crc = raw.checksum().to_le();
    out.extend_from_slice(bytemuck::bytes_of(&raw));
}

/// Consumes the dialer's hello from `input`. Returns `None` if more bytes are needed.
///
/// # Errors
/// [`Refusal::NotOurs`] as soon as the bytes cannot be a hello, or if data follows it before the
/// reply. [`Refusal::Version`] on a version mismatch.
pub fn read_hello(input: &mut BytesMut) -> Result<Option<Hello>, Refusal> {
    if input.len() > HELLO_BYTES {
        return Err(Refusal::NotOurs);
    }
    take_hello(input)
}

/// Consumes a hello from the front of `input`, and leaves any bytes after it.
fn take_hello(input: &mut BytesMut) -> Result<Option<Hello>, Refusal> {
    let seen = input.len().min(HELLO_MAGIC.len());
    if input[..seen] != HELLO_MAGIC[..seen] {
        return Err(Refusal::NotOurs);
    }
    let Some(front) = input.get(..HELLO_BYTES) else {
        return Ok(None);
    };
    let raw: RawHello = bytemuck::pod_read_unaligned(front);
    // Check the version first: another version may use a different checksum.
    let version = u32::from_le(raw.version);
    if version != PROTOCOL_VERSION {
        return Err(Refusal::Version { theirs: version, ours: PROTOCOL_VERSION });
    }
    if u32::from_le(raw.crc) != raw.checksum() {
        return Err(Refusal::NotOurs);
    }
    input.advance(HELLO_BYTES);
    Ok(Some(Hello {
        protocol_version: version,
        cluster_id: u128::from_le_bytes(raw.cluster_id),
        node: NodeId(u64::from_le(raw.node)),
        incarnation: u64::from_le(raw.incarnation),
        shard: u32::from_le(raw.shard),
        shards: u32::from_le(raw.shards),
        features: u32::from_le(raw.features) & FEATURE_MASK,
        command_version: (u32::from_le(raw.features) >> FEATURE_BITS) as u8,
        key_groups: u32::from_le(raw.key_groups),
    }))
}

/// The nodes allowed to connect, with the highest incarnation seen for each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peers {
    incarnations: BTreeMap<NodeId, u64>,
}

impl Peers {
    /// Allows `nodes`, each with incarnation zero.
    pub fn new(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self { incarnations: nodes.into_iter().map(|node| (node, 0)).collect() }
    }

    /// Allows `node` to connect. Does nothing if it is already allowed.
    pub fn admit(&mut self, node: NodeId) {
        self.incarnations.entry(node).or_insert(0);
    }

    /// Removes `node` and its recorded incarnation.
    pub fn expel(&mut self, node: NodeId) {
        self.incarnations.remove(&node);
    }

    /// Returns the highest incarnation seen for `node` (0 if none), or `None` for an unknown node.
    #[must_use]
    pub fn incarnation(&self, node: NodeId) -> Option<u64> {
        self.incarnations.get(&node).copied()
    }

    /// Records the incarnation of an accepted hello, so that earlier ones are rejected.
    pub fn observe(&mut self, hello: &Hello) {
        if let Some(known) = self.incarnations.get_mut(&hello.node) {
            *known = hello.incarnation.max(*known);
        }
    }
}

/// Validates the dialer's hello against the acceptor's `own` hello and known `peers`. On success,
/// reply with [`Hello::answer_to`].
///
/// # Errors
/// Any [`Refusal`] except `NotOurs`, `Certificate`, `WrongNode` and `Timeout`.
pub fn validate(theirs: &Hello, own: &Hello, peers: &Peers) -> Result<(), Refusal> {
    check_compatible(theirs, own)?;
    let node = theirs.node;
    let known = peers.incarnation(node).ok_or(Refusal::UnknownNode { node })?;
    if node > own.node && theirs.features & FEATURE_REVERSE_DIAL == 0 {
        return Err(Refusal::Direction { node });
    }
    check_incarnation(theirs, known)
}

/// The checks that both the dialer and the acceptor make on the peer's hello.
fn check_compatible(theirs: &Hello, own: &Hello) -> Result<(), Refusal> {
    if theirs.protocol_version != own.protocol_version {
        return Err(Refusal::Version {
            theirs: theirs.protocol_version,
            ours: own.protocol_version,
        });
    }
    if theirs.cluster_id != own.cluster_id {
        return Err(Refusal::Cluster { theirs: theirs.cluster_id, ours: own.cluster_id });
    }
    if theirs.node == own.node {
        return Err(Refusal::SelfConnection { node: own.node });
    }
    let has_key_groups = |hello: &Hello| hello.key_groups > 0;
    if has_key_groups(theirs) && has_key_groups(own) && theirs.key_groups != own.key_groups {
        return Err(Refusal::KeyGroups { theirs: theirs.key_groups, ours: own.key_groups });
    }
    if theirs.shards != own.shards && !shard_counts_fit(own.shards, theirs.shards) {
        return Err(Refusal::ShardCount { theirs: theirs.shards, ours: own.shards });
    }
    if u64::from(theirs.shard) >= connection_count(own.shards, theirs.shards) {
        return Err(Refusal::Shard { theirs: theirs.shard, shards: theirs.shards });
    }
    Ok(())
}

fn check_incarnation(theirs: &Hello, known: u64) -> Result<(), Refusal> {
    if theirs.incarnation < known {
        return Err(Refusal::OldIncarnation {
            node: theirs.node,
            theirs: theirs.incarnation,
            known,
        });
    }
    Ok(())
}

/// Checks the handshake deadline, given the time since the connection was established.
///
/// # Errors
/// [`Refusal::Timeout`] once `elapsed` reaches [`HANDSHAKE_TIMEOUT`].
pub(crate) fn in_time(elapsed: Duration) -> Result<(), Refusal> {
    if elapsed < HANDSHAKE_TIMEOUT { Ok(()) } else { Err(Refusal::Timeout) }
}

impl Hello {
    /// Returns the reply to `dialer`: this hello with the dialer's shard.
    #[must_use]
    pub const fn answer_to(&self, dialer: &Self) -> Self {
        Self { shard: dialer.shard, ..*self }
    }
}

/// The result of [`Session::on_bytes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionEvent {
    /// More bytes from the peer are needed.
    Waiting,
    /// The handshake is complete. Holds the peer's hello; all further input is frames.
    Established(Hello),
}

/// The dialing side of one handshake.
///
/// The acceptor uses [`read_hello`], [`validate`] and [`encode_hello`].
#[derive(Clone, Debug)]
pub struct Session {
    own: Hello,
    state: State,
}

#[derive(Clone, Debug)]
enum State {
    Dialing { expect: NodeId, known: u64, hello_sent: bool },
    Established(Hello),
    Refused(Refusal),
}

impl Session {
    /// Creates the dialing side of a handshake with node `expect`.
    #[must_use]
    pub const fn dial(own: Hello, expect: NodeId) -> Self {
        Self { own, state: State::Dialing { expect, known: 0, hello_sent: false } }
    }

    /// Makes the dialer reject a peer older than `incarnation`.
    #[must_use]
    pub fn not_before(mut self, incarnation: u64) -> Self {
        if let State::Dialing { known, .. } = &mut self.state {
            *known = incarnation;
        }
        self
    }

    /// Consumes handshake bytes from `input` and appends bytes to send to `out`. Call it whenever
    /// data arrives. Call it first with empty input to produce the hello.
    ///
    /// # Errors
    /// Any [`Refusal`] except `Certificate` and `Timeout`. Later calls return the same error; close
    /// the connection.
    pub fn on_bytes(
        &mut self,
        input: &mut BytesMut,
        out: &mut Vec<u8>,
    ) -> Result<SessionEvent, Refusal> {
        let theirs = match self.advance(input, out) {
            Ok(Some(theirs)) => theirs,
            Ok(None) => return Ok(SessionEvent::Waiting),
            Err(refusal) => {
                self.state = State::Refused(refusal);
                return Err(refusal);
            }
        };
        self.state = State::Established(theirs);
        Ok(SessionEvent::Established(theirs))
    }

    fn advance(
        &mut self,
        input: &mut BytesMut,
        out: &mut Vec<u8>,
    ) -> Result<Option<Hello>, Refusal> {
        match &mut self.state {
            State::Dialing { expect, known, hello_sent } => {
                if !*hello_sent {
                    encode_hello(&self.own, out);
                    *hello_sent = true;
                }
                let Some(theirs) = take_hello(input)? else {
                    return Ok(None);
                };
                check_compatible(&theirs, &self.own)?;
                if theirs.node != *expect {
                    return Err(Refusal::WrongNode { expected: *expect, theirs: theirs.node });
                }
                if theirs.shard != self.own.shard {
                    return Err(Refusal::Shard { theirs: theirs.shard, shards: theirs.shards });
                }
                check_incarnation(&theirs, *known)?;
                Ok(Some(theirs))
            }
            State::Established(theirs) => Ok(Some(*theirs)),
            State::Refused(refusal) => Err(*refusal),
        }
    }
}

#[cfg(test)]
mod tests;
