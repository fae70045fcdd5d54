//! The messages between a remote client and a node; see `docs/internals/FORMATS.md`.
//!
//! A client begins with [`PREFACE`] and a [`Hello`], and the node answers with its [`Status`].
//! Each message is a *frame*: its length in four bytes, and its value in postcard.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::bounds::KeyRange;
use crate::error::Error;
use crate::request_id::RequestId;
use crate::router::{EncodedPage, FailedItem, Span};
use crate::wire::{self, Action, Claim, Draft};

pub(super) const PREFACE: &[u8] = b"ranges\r\n";
/// The newest version of the protocol. Both ends use the lower of theirs.
pub(super) const VERSION: u8 = 4;
/// The version that has added [`Failure::Forbidden`](crate::Failure::Forbidden).
pub(super) const FORBIDDEN_VERSION: u8 = 2;
/// The version that has added [`Body::CommitAt`].
pub(super) const COMMIT_AT_VERSION: u8 = 3;
/// The version that has added named values. A node announces it only if all its peers have it.
pub(super) const NAMED_VERSION: u8 = 4;
pub(super) const HELLO_BYTES_MAX: usize = 20 << 10;
/// It exceeds the limit of a request, because a commit also names the keys that it has scanned.
pub(super) const CALL_BYTES_MAX: usize = 16 << 20;
pub(super) const REPLY_BYTES_MAX: usize = 64 << 20;
const LENGTH_BYTES: usize = size_of::<u32>();

/// Later versions may append fields.
#[derive(Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) version: u8,
    pub(super) token: String,
    /// The name of the client's service. Versions before 4 end without it.
    #[serde(deserialize_with = "unless_missing")]
    pub(super) service: Option<String>,
}

fn unless_missing<'de, D: Deserializer<'de>>(rest: D) -> Result<Option<String>, D::Error> {
    Ok(Option::deserialize(rest).unwrap_or_default())
}

/// `B` is a [`Body`], or a reference to one.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ToNode<B = Body> {
    Call(Header, B),
    /// Cancels the calls, and ends the closures and snapshots, that have these tickets.
    Release(Vec<u64>),
    /// Asks for a status.
    Ping,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Header {
    /// A client uses each number once, for a call or a closure.
    pub(super) ticket: u64,
    pub(super) timeout_ms: u64,
    pub(super) id: Option<RequestId>,
    pub(super) context: Context,
}

/// State of the connection that a call uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Context {
    None,
    /// The locks of a closure. The first call with a new ticket creates it.
    Closure(u64),
    /// The ticket of the call that has taken the snapshot.
    Snapshot(u64),
}

/// A key, and an encoded command or query.
pub(super) type Input = (Bytes, Bytes);

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Body {
    Write(Vec<Input>),
    Read(Vec<Input>),
    /// A closure's query, after its commands for the same key.
    ReadAfter(Bytes, Vec<Action>),
    Scan {
        range: KeyRange,
        query: Bytes,
        limit: usize,
        is_streamed: bool,
        is_descending: bool,
    },
    Clear(KeyRange),
    Hold(Footprint),
    /// With the verdict to store for the header's ID, if any.
    Commit(Footprint, Option<Draft>),
    Snapshot {
        life_ms: u64,
    },
    /// Waits until the digest of the reply differs from `last`.
    Watch {
        input: Input,
        last: Option<u128>,
        step_timeout_ms: u64,
    },
    WriteWhenReady {
        input: Input,
        limit_ms: u64,
        step_timeout_ms: u64,
    },
    Failures(KeyRange),
    /// The key and the name of a failed command.
    Discard(Bytes, Bytes),
    /// Like [`Body::Commit`], but the ID has its receipt under this key, and not under one that the
    /// ID chooses.
    CommitAt(Footprint, Option<Draft>, Bytes),
}

/// The claims of a closure.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Footprint {
    pub(super) keys: Vec<Claim>,
    pub(super) spans: Vec<Span>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ToClient {
    /// The node closes the connection after it.
    Refused(Refusal),
    Status(Status),
    Reply(u64, Result<Reply, Error<Bytes>>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Refusal {
    pub(super) cause: String,
    /// Another attempt with the same settings would be refused too.
    pub(super) is_permanent: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Status {
    pub(super) version: u8,
    pub(super) node: u64,
    pub(super) cluster: Cluster,
    /// The time for request IDs, so that the client's clock does not matter.
    pub(super) unix_ms: u64,
    pub(super) retention_ms: u64,
    /// The node reaches no majority of the nodes.
    pub(super) is_isolated: bool,
    /// Omitted while they are unchanged.
    pub(super) routes: Option<Arc<Routes>>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Cluster {
    /// The hash of its name.
    pub(super) id: u128,
    /// Unknown until the cluster has formed.
    pub(super) uuid: Option<u128>,
}

impl Cluster {
    pub(super) fn may_be(self, other: Self) -> bool {
        self.id == other.id && self.uuid.zip(other.uuid).is_none_or(|(own, other)| own == other)
    }
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Routes {
    pub(super) members: Vec<Member>,
    /// The ranges that the node leads.
    pub(super) led: Vec<KeyRange>,
}

/// A node that accepts remote clients.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Member {
    pub(super) node: u64,
    pub(super) address: SocketAddr,
    /// Its host name, which its certificate may have instead of the address.
    pub(super) host: Option<String>,
}

impl Member {
    /// Takes the address for clients.
    #[must_use]
    pub fn new(node: u64, address: SocketAddr, host: Option<String>) -> Self {
        Self { node, address, host }
    }

    /// Returns the node's ID.
    #[must_use]
    pub fn node(&self) -> u64 {
        self.node
    }
}

/// See [`Output`](crate::router::Output).
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    Replies(Vec<Bytes>),
    Page(Box<EncodedPage>),
    Recorded(Vec<Bytes>),
    Stale(Bytes),
    Snapshot,
    Failures(Vec<FailedItem>),
}

/// Appends a frame, unless it has over `bytes_max`. The error is its size.
pub(super) fn try_append(
    out: &mut Vec<u8>,
    message: &impl Serialize,
    bytes_max: usize,
) -> Result<(), usize> {
    let start = out.len();
    out.extend([0; LENGTH_BYTES]);
    wire::append(out, message);
    let bytes = out.len() - start - LENGTH_BYTES;
    if bytes > bytes_max {
        out.truncate(start);
        return Err(bytes);
    }
    out[start..][..LENGTH_BYTES].copy_from_slice(&(bytes as u32).to_le_bytes());
    Ok(())
}

/// Appends a frame that is known to be small.
pub(super) fn append(out: &mut Vec<u8>, message: &impl Serialize) {
    let appended = try_append(out, message, REPLY_BYTES_MAX);
    assert!(appended.is_ok(), "only calls and replies can be too large");
}

/// Takes the next frame, unless it is incomplete. Bytes after its value are ignored.
pub(super) fn take<T: DeserializeOwned>(
    input: &mut BytesMut,
    bytes_max: usize,
) -> Result<Option<T>, String> {
    let Some((length, rest)) = input.split_first_chunk() else { return Ok(None) };
    let bytes = u32::from_le_bytes(*length) as usize;
    if bytes > bytes_max {
        return Err(format!("a message has {bytes} bytes, and the limit is {bytes_max}"));
    }
    let Some(mut frame) = rest.get(..bytes) else { return Ok(None) };
    let message = wire::take(&mut frame).ok_or("a message is malformed")?;
    input.advance(LENGTH_BYTES + bytes);
    Ok(Some(message))
}
