//! What can go wrong, one closed enum per operation.

use std::io;
use std::net::SocketAddr;

use raft_core::NodeId;

/// Why a record cannot be decoded. The frame it came in is lost: see [`FrameError::Record`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The record says it is longer than what is left of its frame. State unchanged.
    #[error("a record is longer than the rest of its frame")]
    Truncated,
    /// The record's length does not fit its kind. State unchanged.
    #[error("invalid length for a record of kind {kind}")]
    Length {
        /// The kind byte of the record.
        kind: u8,
    },
    /// No message has this kind. State unchanged.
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
    /// The entries would go beyond the last index that exists. State unchanged.
    #[error("entry index overflow in a record")]
    IndexOverflow,
    /// The configuration of a snapshot is cut short, too long, contradicts itself or is not written
    /// the one way it can be. State unchanged.
    #[error("invalid membership configuration in a record")]
    Configuration,
}

/// Why bytes received on a lane are not frames. The lane must be closed: where the next frame
/// begins is unknown. Messages handed out before the error were whole and stay valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The bytes do not begin with a frame. The lane must be closed.
    #[error("bad frame magic number")]
    BadMagic,
    /// The frame is of another version of the protocol. The lane must be closed.
    #[error("unsupported frame version {theirs}; this node uses version {ours}")]
    BadVersion {
        /// The version the frame names.
        theirs: u16,
        /// The version of this node.
        ours: u16,
    },
    /// The header's checksum does not match. The lane must be closed.
    #[error("frame header checksum mismatch")]
    HeaderChecksum,
    /// The body's checksum does not match. The lane must be closed.
    #[error("frame body checksum mismatch")]
    BodyChecksum,
    /// The frame is larger than [`crate::FRAME_BYTES_MAX`]. The lane must be closed.
    #[error("frame of {bytes} bytes exceeds the 8 MiB limit")]
    TooLarge {
        /// Header and body together, in bytes.
        bytes: u64,
    },
    /// The frame's kind or flags are not of this version. The lane must be closed.
    #[error("unknown frame kind {kind} or flags {flags:#04x}")]
    UnknownKind {
        /// The kind byte of the header.
        kind: u8,
        /// The flags byte of the header.
        flags: u8,
    },
    /// The body holds more or fewer records than the header says. The lane must be closed.
    #[error("frame record count does not match its header")]
    RecordCount,
    /// A record of the frame cannot be decoded. The lane must be closed.
    #[error("malformed record in frame: {0}")]
    Record(#[from] RecordError),
}

/// Why a connection between two shards was refused. The connection must be closed; nothing was
/// accepted from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The bytes are not a hello. State unchanged.
    #[error("invalid peer handshake; check the peer address and port")]
    NotOurs,
    /// The other side speaks another version of the protocol. State unchanged.
    #[error("protocol version mismatch: the peer uses version {theirs}, this node {ours}")]
    Version {
        /// The version of the other side.
        theirs: u32,
        /// The version of this node.
        ours: u32,
    },
    /// The other side belongs to another cluster. State unchanged.
    #[error("cluster ID mismatch: the peer is in cluster {theirs:032x}, this node in {ours:032x}")]
    Cluster {
        /// The cluster of the other side.
        theirs: u128,
        /// The cluster of this node.
        ours: u128,
    },
    /// The other side would look for keys in other groups. State unchanged.
    #[error("key group count mismatch: the peer has {theirs} groups, this node {ours}")]
    KeyGroups {
        /// How many the other side says.
        theirs: u32,
        /// How many this node says.
        ours: u32,
    },
    /// The other side is not a member this node knows. State unchanged.
    #[error("node {node} is not a known member of this cluster")]
    UnknownNode {
        /// Who the other side says it is.
        node: NodeId,
    },
    /// Another node than the dialed one answered. State unchanged.
    #[error("node ID mismatch: found node {theirs} at the address of node {expected}")]
    WrongNode {
        /// Who was dialed.
        expected: NodeId,
        /// Who answered.
        theirs: NodeId,
    },
    /// This node dialed itself, or another node runs under its id. State unchanged.
    #[error("node {node} dialed itself, or two processes share its node id")]
    SelfConnection {
        /// This node.
        node: NodeId,
    },
    /// The higher node id dialed; only the lower one of two nodes dials. State unchanged.
    #[error("unexpected connection from node {node}: only the node with the lower ID dials")]
    Direction {
        /// The node that dialed.
        node: NodeId,
    },
    /// An earlier life of the node than one already met. State unchanged.
    #[error("node {node} has stale incarnation {theirs}; incarnation {known} was already seen")]
    OldIncarnation {
        /// The node.
        node: NodeId,
        /// The incarnation in the hello.
        theirs: u64,
        /// The newest incarnation known.
        known: u64,
    },
    /// The other side's certificate is another node's. State unchanged.
    #[error("the peer certificate is not valid for node {node}")]
    Certificate {
        /// Who the other side says it is.
        node: NodeId,
    },
    /// The other node runs another number of shards. State unchanged.
    #[error(
        "shard count mismatch: the peer runs {theirs} shards, this node {ours}; use the same \
         count on both. To change it on a node that has no data yet, restart it with an empty \
         data directory"
    )]
    ShardCount {
        /// The shards of the other side.
        theirs: u32,
        /// The shards of this node.
        ours: u32,
    },
    /// The hello names a shard that does not exist or was not asked for. State unchanged.
    #[error("unexpected shard {theirs} (of {shards}) in the peer handshake")]
    Shard {
        /// The shard in the hello.
        theirs: u32,
        /// How many shards there are.
        shards: u32,
    },
    /// The hellos were not exchanged in time. State unchanged.
    #[error("peer handshake timed out")]
    Timeout,
}

/// Why an address cannot be listened on. Nothing listens.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another socket listens there. Nothing listens.
    #[error(
        "port {} on {} is already in use; stop the other process or choose another port",
        .addr.port(), .addr.ip()
    )]
    InUse {
        /// The address asked for.
        addr: SocketAddr,
    },
    /// The process may not use this port. Nothing listens.
    #[error(
        "permission denied for port {} on {}; choose a port from 1024 up or grant \
         CAP_NET_BIND_SERVICE",
        .addr.port(), .addr.ip()
    )]
    NotPermitted {
        /// The address asked for.
        addr: SocketAddr,
    },
    /// No interface of this machine has the address. Nothing listens.
    #[error(
        "{} is not an address of this machine; use a local address or 0.0.0.0",
        .addr.ip()
    )]
    NotLocal {
        /// The address asked for.
        addr: SocketAddr,
    },
    /// The process has no descriptor left. Nothing listens.
    #[error("cannot listen on {addr}: too many open files; raise the limit (ulimit -n)")]
    Descriptors {
        /// The address asked for.
        addr: SocketAddr,
    },
    /// Anything else. Nothing listens.
    #[error("cannot listen on {addr}: {source}; choose another address")]
    Other {
        /// The address asked for.
        addr: SocketAddr,
        /// What the kernel said.
        source: io::Error,
    },
}
