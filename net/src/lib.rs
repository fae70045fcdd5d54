//! The transport between shards: framing, handshake, TLS and io_uring sockets.
//!
//! The protocol layer has no socket or clock. [`codec`] encodes messages, [`Outbox`] and [`Inbox`]
//! carry them in checksummed frames between the two ends of a peer connection, [`Session`] runs the
//! handshake and [`Backoff`] paces reconnects. `PROTOCOL.md` specifies the wire format.
//!
//! [`Sockets`] provides TCP for peers and clients on an io_uring shared with the rest of the shard;
//! start at [`Sockets::submit`] and [`Sockets::complete`]. The caller runs the event loop and
//! decides which peers to connect to. Group IDs are opaque to this crate.
//!
//! # Example
//!
//! ```
//! use net::{Inbox, Outbox, OutboxLimits};
//! use raft_core::{GroupId, Message, Term, TimeoutNow};
//!
//! let message = Message::TimeoutNow(TimeoutNow { term: Term(3) });
//! let mut outbox = Outbox::new(OutboxLimits::default());
//! assert!(outbox.push(GroupId(7), &message));
//! let mut wire = Vec::new();
//! outbox.seal_into(&mut wire);
//!
//! // Bytes can arrive in chunks of any size.
//! let mut inbox = Inbox::new();
//! inbox.feed(&wire[..10]);
//! assert_eq!(inbox.next()?, None);
//! inbox.feed(&wire[10..]);
//! assert_eq!(inbox.next()?, Some((GroupId(7), message)));
//! # Ok::<(), net::FrameError>(())
//! ```
//!
//! # Invariants
//!
//! - Peer input never causes a panic, or an allocation out of proportion to its verified length.
//! - An error closes the connection: nothing after a corrupt frame is delivered.
//! - A submitted buffer is neither moved nor modified until its operation completes.

pub mod codec;
#[doc(hidden)]
pub mod flow;
#[doc(hidden)]
pub mod health;
#[doc(hidden)]
pub mod identity;
#[doc(hidden)]
pub mod log_limiter;
#[doc(hidden)]
pub mod prometheus;
#[doc(hidden)]
pub mod relay;
#[doc(hidden)]
pub mod transfers;

mod backoff;
mod beats;
mod blocking;
mod bulk;
mod error;
mod frame;
mod inbox;
mod inquiry;
mod outbox;
mod pairing;
mod security;
mod session;
mod tcp_info;
mod tls;
mod uring;
mod versions;
mod watchdog;

pub use backoff::Backoff;
pub use beats::seal_node_message;
pub use blocking::BlockingStream;
pub use bulk::{
    Answer, Bulk, FEATURE_NODE_MESSAGES, FEATURE_NOTES, FORWARDING_TAG, NODE_MESSAGES_TAG,
    NOTE_BYTES_MAX, PIECE_BYTES_MAX, Piece,
};
pub use error::{BindError, FrameError, RecordError, Refusal};
#[doc(inline)]
pub use health::{Impairment, NodeCondition};
pub use inbox::Inbox;
pub use inquiry::{inquire, request_join};
pub use outbox::{Outbox, OutboxLimits};
pub use pairing::shard_counts_fit;
pub use security::{OpenPeerPort, PortSecurity, expiry_warning};
pub use session::{
    FEATURE_REVERSE_DIAL, HANDSHAKE_TIMEOUT, HELLO_BYTES, Hello, PROTOCOL_VERSION, Peers,
    REVERSE_DIAL_WAIT, Session, SessionEvent, encode_hello, read_hello, validate,
};
pub use tcp_info::is_closed_by_peer;
#[doc(hidden)]
pub use tls::{Channel, PlaintextPolicy};
pub use tls::{
    ClientTls, ClientTlsFiles, ClusterSecret, NodeTls, SecretError, Secure, Tls, TlsError, TlsFiles,
};
#[doc(inline)]
pub use transfers::{SnapshotTransfer, TransferPhase};
pub use uring::{
    DIALED_KEEPALIVE, DIALED_SILENCE_MAX, OpenSocket, SocketEvent, SocketId, SocketLimits, Sockets,
    bind_listener,
};
pub use versions::{NodeVersions, is_marked, mark_incarnation, next_incarnation};
pub use watchdog::{BUSY_GRACE_TIMEOUTS, BusyNotifier, LoopProgress, Watchdog};
