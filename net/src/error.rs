//! Error types, one exhaustive enum per operation.

use std::io;
use std::net::SocketAddr;

use raft_core::NodeId;

/// A record is malformed, which invalidates its frame; see [`FrameError::Record`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The record's length exceeds the rest of its frame. State unchanged.
    #[error("a record is longer than the rest of its frame")]
    Truncated,
    /// The record's length does not fit its kind. State unchanged.
    #[error("invalid length for a record of kind {kind}")]
    Length {
        /// The kind byte of the record.
        kind: u8,
    },
    /// The record kind is unknown. State unchanged.
    #[error("unknown record kind {kind}")]
    UnknownKind {
        /// The kind byte of the record.
        kind: u8,
    },
    /// A flag, a reserved byte or an entry kind has a value that this version does not know.
    /// State unchanged.
    #[error("unknown field value in a record of kind {kind}")]
    UnknownValue {
        /// The kind byte of the record.
        kind: u8,
    },
    /// An entry's index would overflow. State unchanged.
    #[error("entry index overflow in a record")]
    IndexOverflow,
    /// A snapshot's configuration is truncated, too long, invalid or not canonical. State
    /// unchanged.
    #[error("invalid membership configuration in a record")]
    Configuration,
}

/// A received frame is malformed. Close the connection, because the next frame boundary is unknown.
/// Messages delivered before the error remain valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The magic number is wrong.
    #[error("bad frame magic number")]
    BadMagic,
    /// The frame version is unsupported.
    #[error("unsupported frame version {theirs}; this node uses version {ours}")]
    BadVersion {
        /// The version the frame names.
        theirs: u16,
        /// The version of this node.
        ours: u16,
    },
    /// The header checksum does not match.
    #[error("frame header checksum mismatch")]
    HeaderChecksum,
    /// The body checksum does not match.
    #[error("frame body checksum mismatch")]
    BodyChecksum,
    /// The frame exceeds the limit of 8 MiB.
    #[error("frame of {bytes} bytes exceeds the 8 MiB limit")]
    TooLarge {
        /// Header and body together, in bytes.
        bytes: u64,
    },
    /// The frame kind or flags are unknown.
    #[error("unknown frame kind {kind} or flags {flags:#04x}")]
    UnknownKind {
        /// The kind byte of the header.
        kind: u8,
        /// The flags byte of the header.
        flags: u8,
    },
    /// The number of records differs from the count in the header.
    #[error("frame record count does not match its header")]
    RecordCount,
    /// A record cannot be decoded.
    #[error("malformed record in frame: {0}")]
    Record(#[from] RecordError),
}

/// A peer handshake failed. Close the connection; no data from it was accepted and no state
/// changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The bytes are not a valid hello.
    #[error("invalid peer handshake; check the peer address and port")]
    NotOurs,
    /// The peer uses a different protocol version.
    #[error("protocol version mismatch: the peer uses version {theirs}, this node {ours}")]
    Version {
        /// The peer's value.
        theirs: u32,
        /// This node's value.
        ours: u32,
    },
    /// The peer belongs to a different cluster.
    #[error("cluster ID mismatch: the peer is in cluster {theirs:032x}, this node in {ours:032x}")]
    Cluster {
        /// The peer's value.
        theirs: u128,
        /// This node's value.
        ours: u128,
    },
    /// The peer partitions keys over a different number of groups.
    #[error("key group count mismatch: the peer has {theirs} groups, this node {ours}")]
    KeyGroups {
        /// The peer's value.
        theirs: u32,
        /// This node's value.
        ours: u32,
    },
    /// The peer is not a known cluster member.
    #[error("node {node} is not a known member of this cluster")]
    UnknownNode {
        /// The node ID in the peer's hello.
        node: NodeId,
    },
    /// A different node replied at the dialed address.
    #[error("node ID mismatch: found node {theirs} at the address of node {expected}")]
    WrongNode {
        /// The node that was dialed.
        expected: NodeId,
        /// The node that replied.
        theirs: NodeId,
    },
    /// This node dialed itself, or another process uses its ID.
    #[error("node {node} dialed itself, or two processes share its node id")]
    SelfConnection {
        /// This node.
        node: NodeId,
    },
    /// The node with the higher ID dialed. Only the lower ID may dial.
    #[error("unexpected connection from node {node}: only the node with the lower ID dials")]
    Direction {
        /// The node that dialed.
        node: NodeId,
    },
    /// The peer's incarnation is older than one already seen.
    #[error(
        "node {node} has stale incarnation {theirs}; incarnation {known} was already seen. If a \
         newer process runs as that node, stop the old one; otherwise restart the node"
    )]
    OldIncarnation {
        /// The node.
        node: NodeId,
        /// The incarnation in the hello.
        theirs: u64,
        /// The newest incarnation known.
        known: u64,
    },
    /// The peer's certificate is not valid for the node ID it claims.
    #[error("the peer certificate is not valid for node {node}")]
    Certificate {
        /// The node ID in the peer's hello.
        node: NodeId,
    },
    /// The peer runs a different number of shards, and the nodes would need too many connections.
    #[error(
        "shard count mismatch: the peer runs {theirs} shards, this node {ours}; {}",
        crate::pairing::describe_mismatch(*theirs, *ours)
    )]
    ShardCount {
        /// The peer's value.
        theirs: u32,
        /// This node's value.
        ours: u32,
    },
    /// The hello names a shard that does not exist or was not requested.
    #[error("unexpected shard {theirs} (of {shards}) in the peer handshake")]
    Shard {
        /// The shard in the hello.
        theirs: u32,
        /// How many shards there are.
        shards: u32,
    },
    /// The handshake exceeded [`crate::HANDSHAKE_TIMEOUT`].
    #[error("peer handshake timed out")]
    Timeout,
}

/// A listening socket could not be created.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The address is already in use.
    #[error(
        "port {} on {} is already in use; stop the other process or choose another port",
        .addr.port(), .addr.ip()
    )]
    InUse {
        /// The requested address.
        addr: SocketAddr,
    },
    /// The process lacks permission to bind the port.
    #[error(
        "permission denied for port {} on {}; choose a port from 1024 up or grant \
         CAP_NET_BIND_SERVICE",
        .addr.port(), .addr.ip()
    )]
    NotPermitted {
        /// The requested address.
        addr: SocketAddr,
    },
    /// The address belongs to no local interface.
    #[error(
        "{} is not an address of this machine; use a local address or 0.0.0.0",
        .addr.ip()
    )]
    NotLocal {
        /// The requested address.
        addr: SocketAddr,
    },
    /// The open file limit was reached.
    #[error("cannot listen on {addr}: too many open files; raise the limit (ulimit -n)")]
    Descriptors {
        /// The requested address.
        addr: SocketAddr,
    },
    /// Another OS error occurred.
    #[error("cannot listen on {addr}: {source}; choose another address")]
    Other {
        /// The requested address.
        addr: SocketAddr,
        /// The OS error.
        source: io::Error,
    },
}
