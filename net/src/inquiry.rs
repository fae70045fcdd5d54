//! Asks running nodes a question before this node starts, with blocking I/O.
//!
//! An inquiry is a hello with zero shards, which no peer sends. The other node replies with its own
//! hello and closes the connection, even if the asking node is not a member yet.
//!
//! A running node sends an inquiry as a *busy notice*, to say that it is alive although one of its
//! shards is stalled, and as a *join request*, to be added to the cluster.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_core::NodeId;

use crate::blocking::BlockingStream;
use crate::session::{
    HANDSHAKE_TIMEOUT, HELLO_BYTES, Hello, PROTOCOL_VERSION, encode_hello, in_time, read_hello,
};
use crate::tls::{Channel, Tls};
use crate::versions::{FEATURE_VERSIONS, NodeVersions};

/// The feature bit that makes an inquiry a busy notice.
const BUSY: u32 = 1 << 12;
/// The feature bit that makes an inquiry a join request. In other hellos, it marks a reverse dial.
const JOIN: u32 = 1 << 11;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long [`ask_all`] waits for the first reply, and then for the others.
const REPLY_TIMEOUTS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_millis(250));

impl Hello {
    /// Returns the inquiry of `node`.
    #[must_use]
    pub const fn inquiry(cluster_id: u128, node: NodeId) -> Self {
        Self {
            protocol_version: PROTOCOL_VERSION,
            cluster_id,
            node,
            incarnation: 0,
            shard: 0,
            shards: 0,
            features: 0,
            command_version: 0,
            key_groups: 0,
        }
    }

    /// Returns the busy notice of the process that sends this hello. Send it with [`inquire`].
    #[must_use]
    pub(crate) const fn busy_notice(&self) -> Self {
        let inquiry = Self::inquiry(self.cluster_id, self.node);
        Self { incarnation: self.incarnation, features: BUSY, ..inquiry }
    }

    /// Returns whether this hello is a busy notice.
    #[must_use]
    pub const fn is_busy_notice(&self) -> bool {
        self.shards == 0 && self.features & BUSY != 0
    }

    /// Returns the join request of the process that sends this hello.
    pub(crate) const fn join_request(&self) -> Self {
        Self {
            features: JOIN,
            command_version: self.command_version,
            key_groups: self.key_groups,
            ..Self::inquiry(self.cluster_id, self.node)
        }
    }

    /// Returns whether this hello was sent by [`request_join`].
    #[must_use]
    pub const fn is_join_request(&self) -> bool {
        self.shards == 0 && self.features & JOIN != 0
    }

    /// Returns this node's reply if `theirs` is an inquiry from its cluster. Send it and close the
    /// connection.
    #[must_use]
    pub fn reply_to_inquiry(&self, theirs: &Self, versions: &NodeVersions) -> Option<Vec<u8>> {
        (theirs.shards == 0 && theirs.cluster_id == self.cluster_id).then(|| {
            let mut reply = Vec::new();
            encode_hello(self, &mut reply);
            if theirs.features & FEATURE_VERSIONS != 0 {
                reply.append(&mut versions.encode());
            }
            reply
        })
    }
}

/// Asks all `peers` at once to add the node with the hello `own` to their cluster. Blocks for up to
/// about two seconds. A peer that agrees connects later.
pub fn request_join(own: &Hello, peers: impl IntoIterator<Item = (NodeId, SocketAddr)>, tls: &Tls) {
    let (request, tls) = (own.join_request(), tls.clone());
    ask_all(peers, move |peer, addr| inquire(&request, peer, addr, Some(&tls)), |_| true);
}

/// Calls `ask` for all `peers` at once, and returns the replies that arrive in time. After a reply
/// that `is_enough`, the others have only a short time left.
pub(crate) fn ask_all<T: Send + 'static>(
    peers: impl IntoIterator<Item = (NodeId, SocketAddr)>,
    ask: impl Fn(NodeId, SocketAddr) -> io::Result<T> + Clone + Send + 'static,
    is_enough: impl Fn(&T) -> bool,
) -> Vec<T> {
    let (sender, replies) = mpsc::channel();
    for (peer, addr) in peers {
        let (sender, ask) = (sender.clone(), ask.clone());
        let ask = move || match ask(peer, addr) {
            // Fails only if the reply is too late.
            Ok(reply) => drop(sender.send(reply)),
            Err(error) => tracing::debug!(%peer, %addr, %error, "inquiry failed"),
        };
        if let Err(error) = std::thread::Builder::new().name("inquiry".into()).spawn(ask) {
            tracing::warn!(%peer, %error, "failed to start a thread for an inquiry");
        }
    }
    drop(sender);
    let (mut all, mut until) = (Vec::new(), Instant::now() + REPLY_TIMEOUTS.0);
    while let Ok(reply) = replies.recv_timeout(until.saturating_duration_since(Instant::now())) {
        if is_enough(&reply) {
            until = until.min(Instant::now() + REPLY_TIMEOUTS.1);
        }
        all.push(reply);
    }
    all
}

/// Sends `inquiry` to `peer`, and returns its hello and the versions that it knows. Blocks for up
/// to a few seconds.
///
/// # Errors
/// Fails if the peer is unreachable, rejects the inquiry or is another node.
pub fn inquire(
    inquiry: &Hello,
    peer: NodeId,
    addr: SocketAddr,
    tls: Option<&Tls>,
) -> io::Result<(Hello, NodeVersions)> {
    let begin = |_, out: &mut Vec<u8>| encode_hello(inquiry, out);
    converse((peer, addr), tls, begin, |(), input, _| read_reply(inquiry, peer, input))
}

/// Connects to a peer, sends the output of `begin`, and passes the input to `read` until that has
/// a result. Both append the bytes to send to their last argument.
pub(crate) fn converse<S, T>(
    (peer, addr): (NodeId, SocketAddr),
    tls: Option<&Tls>,
    begin: impl Fn(Channel, &mut Vec<u8>) -> S,
    read: impl Fn(&mut S, &mut BytesMut, &mut Vec<u8>) -> io::Result<Option<T>>,
) -> io::Result<T> {
    let exchange = |socket: TcpStream, tls: Option<&Tls>| {
        let secure = tls.map(|tls| tls.dial(peer)).transpose().map_err(io::Error::other)?;
        socket.set_nodelay(true)?;
        let mut stream = BlockingStream::new(socket, secure, HANDSHAKE_TIMEOUT)?;
        let (started, mut output, mut input) = (Instant::now(), Vec::new(), BytesMut::new());
        let mut state = begin(Channel::of(tls), &mut output);
        loop {
            stream.send(&std::mem::take(&mut output))?;
            receive(&mut stream, &mut input)?;
            match read(&mut state, &mut input, &mut output)? {
                Some(reply) => return Ok(reply),
                None if input.len() > crate::NOTE_BYTES_MAX => {
                    return Err(io::Error::other("its reply is too long"));
                }
                None => in_time(started.elapsed()).map_err(io::Error::other)?,
            }
        }
    };
    let mut result = Err(rejected());
    for tls in Tls::ways_to_dial(tls, peer) {
        result = exchange(TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT)?, tls);
        if result.is_ok() {
            break;
        }
    }
    result
}

pub(crate) fn receive(stream: &mut BlockingStream, input: &mut BytesMut) -> io::Result<()> {
    match stream.receive(input, |error, _| io::Error::other(error)) {
        Ok(true) => Ok(()),
        Ok(false) => Err(rejected()),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(io::ErrorKind::TimedOut.into())
        }
        Err(error) => Err(error),
    }
}

/// Returns `None` if more bytes are needed.
pub(crate) fn read_reply(
    inquiry: &Hello,
    peer: NodeId,
    input: &[u8],
) -> io::Result<Option<(Hello, NodeVersions)>> {
    let (hello, rest) = input.split_at(input.len().min(HELLO_BYTES));
    let Some(hello) = read_hello(&mut hello.into()).map_err(io::Error::other)? else {
        return Ok(None);
    };
    if (hello.cluster_id, hello.node) != (inquiry.cluster_id, peer) {
        return Err(io::Error::other("another node listens at this address"));
    }
    let versions = match inquiry.features & FEATURE_VERSIONS {
        0 => Some(NodeVersions::default()),
        _ => NodeVersions::decode(rest),
    };
    Ok(versions.map(|mut versions| {
        versions.observe(&hello);
        (hello, versions)
    }))
}

fn rejected() -> io::Error {
    io::Error::other(
        "it closed the connection (its cluster, secret or TLS settings differ, or its version is \
         older)",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_versions_follow_the_reply_if_the_inquiry_asks_for_them() {
        let run = |node, incarnation, command_version| Hello {
            incarnation,
            command_version,
            shards: 1,
            ..Hello::inquiry(7, NodeId(node))
        };
        let mut known = NodeVersions::default();
        known.observe(&run(1, 41, 3));
        let nodes = [1, 2, 3].map(NodeId);
        for (features, incarnations, command_versions) in [
            (FEATURE_VERSIONS, [41, 5, 0], [Some(3), Some(4), None]),
            (0, [0, 5, 0], [None, Some(4), None]),
        ] {
            let inquiry = Hello { features, ..Hello::inquiry(7, NodeId(1)) };
            let reply = run(2, 5, 4).reply_to_inquiry(&inquiry, &known).unwrap();
            assert_eq!(read_reply(&inquiry, NodeId(2), &reply[..reply.len() - 1]).unwrap(), None);
            let (_, versions) = read_reply(&inquiry, NodeId(2), &reply).unwrap().unwrap();
            assert_eq!(nodes.map(|node| versions.incarnation(node)), incarnations);
            assert_eq!(nodes.map(|node| versions.command_version(node)), command_versions);
        }
    }

    #[test]
    fn a_join_request_has_these_bytes_and_is_answered_as_an_inquiry() {
        let own = Hello {
            incarnation: 9,
            shards: 2,
            features: crate::FEATURE_REVERSE_DIAL,
            command_version: 15,
            key_groups: 12,
            ..Hello::inquiry(7, NodeId(4))
        };
        let (request, mut bytes) = (own.join_request(), Vec::new());
        encode_hello(&request, &mut bytes);
        assert_eq!(bytes[32..40], [4, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(bytes[40..56], [0; 16]);
        assert_eq!(bytes[56..], [0, 8, 0, 15, 12, 0, 0, 0]);
        assert!(request.is_join_request());
        assert!(!own.is_join_request() && !own.busy_notice().is_join_request());
        assert!(own.reply_to_inquiry(&request, &NodeVersions::default()).is_some());
    }
}
