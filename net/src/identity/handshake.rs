//! The exchange of credentials, which lies between the dialer's hello and the reply to it.
//!
//! 1. The acceptor sends its credentials.
//! 2. The dialer sends its own, with its verdict.
//! 3. If both accept, the acceptor replies with its hello. Otherwise it sends its credentials
//!    again, with its verdict, and closes the connection. In an inquiry it always sends them,
//!    before the reply.
//!
//! Each side checks the [floor](super::floor) when it has the other's hello.

use std::io;

use bytes::BytesMut;
use raft_core::NodeId;

use super::credentials::{Credentials, Verdict};
use super::error::HandshakeError;
use super::verifier::Direction;
use super::{ClusterIdentity, FEATURE_IDENTITY};
use crate::error::Refusal;
use crate::inquiry::read_reply;
use crate::session::{Hello, Session, SessionEvent, encode_hello};
use crate::tls::Channel;
use crate::versions::{FEATURE_VERSIONS, NodeVersions};

const NO_CREDENTIALS: &str = "it has no credentials, so it runs a release before 0.1.3";

impl ClusterIdentity {
    /// Takes the last credentials of an exchange, and returns the verdict of both sides.
    fn conclude(&self, theirs: &Credentials, direction: Direction) -> Result<(), HandshakeError> {
        let own = self.update(|verifier| verifier.conclude(theirs, direction));
        if own.is_err_and(|error| !error.is_pending()) {
            return own;
        }
        match theirs.verdict {
            Verdict::Accepted => own,
            Verdict::Pending => Err(HandshakeError::Pending),
            Verdict::Refused => Err(HandshakeError::RefusedByPeer),
            Verdict::Copy => Err(HandshakeError::Copy),
            Verdict::NotAtAddress => Err(HandshakeError::NotAtAddress),
        }
    }

    /// Takes the first credentials of an exchange, and appends the reply to `out`.
    fn answer(&self, theirs: &Credentials, direction: Direction, out: &mut Vec<u8>) {
        self.update(|verifier| {
            verifier.observe(theirs, direction);
            verifier.credentials(theirs.node, Some(theirs), direction).encode(out);
        });
    }
}

/// The dialing side of the handshake of a peer connection.
#[derive(Debug)]
pub struct Dialer {
    identity: ClusterIdentity,
    session: Session,
    peer: NodeId,
    channel: Channel,
    theirs: Option<Box<Credentials>>,
}

impl Dialer {
    /// Starts a handshake with `peer`, and appends the hello to `out`. `session` must dial that
    /// node with a hello that has [`FEATURE_IDENTITY`].
    pub fn new(
        identity: ClusterIdentity,
        mut session: Session,
        peer: NodeId,
        channel: Channel,
        out: &mut Vec<u8>,
    ) -> Self {
        // Cannot fail without input: the session only writes its hello.
        let _ = session.on_bytes(&mut BytesMut::new(), out);
        Self { identity, session, peer, channel, theirs: None }
    }

    /// Consumes handshake bytes from `input`, and appends bytes to send to `out`. Returns the
    /// peer's hello once the connection is established. Frames stay in `input`.
    ///
    /// # Errors
    /// Any [`HandshakeError`]; close the connection.
    pub fn on_bytes(
        &mut self,
        input: &mut BytesMut,
        out: &mut Vec<u8>,
    ) -> Result<Option<Hello>, HandshakeError> {
        while Credentials::may_start(input) {
            let Some(theirs) = take_from(self.peer, self.channel, input)? else { return Ok(None) };
            if self.theirs.is_some() {
                self.identity.conclude(&theirs, Direction::Outbound)?;
                return Err(HandshakeError::Pending);
            }
            self.identity.answer(&theirs, Direction::Outbound, out);
            self.theirs = Some(Box::new(theirs));
        }
        let SessionEvent::Established(hello) = self.session.on_bytes(input, out)? else {
            return Ok(None);
        };
        self.identity.lock().check_floor(&hello)?;
        let theirs = self.theirs.take().filter(|theirs| theirs.incarnation == hello.incarnation);
        let theirs = Credentials { verdict: Verdict::Accepted, ..*theirs.ok_or(Refusal::NotOurs)? };
        self.identity.conclude(&theirs, Direction::Outbound)?;
        Ok(Some(hello))
    }
}

/// Consumes credentials, which must be those of `node`.
fn take_from(
    node: NodeId,
    channel: Channel,
    input: &mut BytesMut,
) -> Result<Option<Credentials>, Refusal> {
    match Credentials::take(input)? {
        Some(theirs) if theirs.node != node => {
            Err(Refusal::WrongNode { expected: node, theirs: theirs.node })
        }
        taken => Ok(taken.map(|theirs| Credentials { channel, ..theirs })),
    }
}

/// The accepting side of the exchange. Run it after a hello has been [validated](crate::validate)
/// or found to be an inquiry from this cluster, and before the reply to that hello.
#[derive(Debug)]
pub struct Acceptor {
    identity: ClusterIdentity,
    hello: Hello,
    channel: Channel,
    has_begun: bool,
}

impl Acceptor {
    /// Creates the exchange that follows the dialer's `hello`. Call it for every kind of hello,
    /// before anything is sent.
    ///
    /// # Errors
    /// [`HandshakeError::Unauthenticated`]; close the connection.
    pub fn new(
        identity: ClusterIdentity,
        hello: Hello,
        channel: Channel,
    ) -> Result<Self, HandshakeError> {
        identity.lock().check_caller(&hello, channel)?;
        Ok(Self { identity, hello, channel, has_begun: false })
    }

    /// Returns the dialer's hello.
    #[must_use]
    pub fn hello(&self) -> Hello {
        self.hello
    }

    /// Consumes handshake bytes from `input`, and appends bytes to send to `out`. Call it at once,
    /// and then whenever data arrives. Returns true if the dialer is accepted; reply then.
    ///
    /// # Errors
    /// Any [`HandshakeError`]; send `out` and close the connection.
    pub fn on_bytes(
        &mut self,
        input: &mut BytesMut,
        out: &mut Vec<u8>,
    ) -> Result<bool, HandshakeError> {
        let (identity, hello) = (&self.identity, self.hello);
        let (is_first_call, is_inquiry) = (!self.has_begun, hello.shards == 0);
        self.has_begun = true;
        if !is_inquiry {
            identity.lock().check_floor(&hello)?;
        } else if hello.features & FEATURE_IDENTITY == 0 {
            // Busy notices, join requests and relay requests have no credentials.
            return Ok(true);
        }
        if is_first_call {
            identity.lock().credentials(hello.node, None, Direction::Inbound).encode(out);
        }
        let Some(theirs) = take_from(hello.node, self.channel, input)? else { return Ok(false) };
        if theirs.incarnation != hello.incarnation || !input.is_empty() {
            return Err(Refusal::NotOurs.into());
        }
        let mut reply = Vec::new();
        identity.answer(&theirs, Direction::Inbound, &mut reply);
        let verdict = identity.conclude(&theirs, Direction::Inbound);
        if is_inquiry || verdict.is_err() {
            out.append(&mut reply);
        }
        if is_inquiry { Ok(true) } else { verdict.map(|()| true) }
    }
}

/// The reply to an [`Inquiry`].
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) hello: Hello,
    pub(super) versions: NodeVersions,
    pub(super) credentials: Credentials,
}

/// An inquiry in which two nodes exchange their credentials, whether or not they may connect.
#[derive(Debug)]
pub struct Inquiry {
    /// `None` before the node has started.
    identity: Option<ClusterIdentity>,
    hello: Hello,
    peer: NodeId,
    channel: Channel,
    /// The run that the peer is asked to look up, if `identity` is `None`; zero if none.
    run: u64,
    theirs: Option<Credentials>,
}

impl Inquiry {
    /// Starts a poll of `peer`, and appends the hello to `out`.
    pub fn new(
        identity: ClusterIdentity,
        peer: NodeId,
        channel: Channel,
        out: &mut Vec<u8>,
    ) -> Self {
        let own = identity.lock().own();
        let inquiry = Hello::inquiry(own.cluster_id, own.node);
        let hello = Hello { incarnation: own.incarnation, features: FEATURE_IDENTITY, ..inquiry };
        encode_hello(&hello, out);
        Self { identity: Some(identity), hello, peer, channel, run: 0, theirs: None }
    }

    /// Starts the inquiry of a node that is about to start, which also asks for the versions.
    pub(super) fn before_start(
        cluster_id: u128,
        node: NodeId,
        peer: NodeId,
        out: &mut Vec<u8>,
    ) -> Self {
        let features = FEATURE_IDENTITY | FEATURE_VERSIONS;
        let hello = Hello { features, ..Hello::inquiry(cluster_id, node) };
        encode_hello(&hello, out);
        // Without an identity, nothing looks at the channel.
        Self { identity: None, hello, peer, channel: Channel::Plaintext, run: 0, theirs: None }
    }

    /// Also asks whether `run` ran on the peer's data directory.
    pub(super) fn about_run(self, run: u64) -> Self {
        Self { run, ..self }
    }

    /// Consumes bytes from `input`, and appends bytes to send to `out`. Returns whether the reply
    /// is complete.
    ///
    /// # Errors
    /// Fails if the reply is malformed, from another node or without credentials.
    pub fn on_bytes(&mut self, input: &mut BytesMut, out: &mut Vec<u8>) -> io::Result<bool> {
        Ok(self.read(input, out)?.is_some())
    }

    pub(super) fn read(
        &mut self,
        input: &mut BytesMut,
        out: &mut Vec<u8>,
    ) -> io::Result<Option<Reply>> {
        while Credentials::may_start(input) {
            let Some(theirs) =
                take_from(self.peer, self.channel, input).map_err(io::Error::other)?
            else {
                return Ok(None);
            };
            match (&self.identity, &self.theirs) {
                (Some(identity), None) => identity.answer(&theirs, Direction::Outbound, out),
                (None, None) => {
                    Credentials { node: self.hello.node, seen: self.run, ..<_>::default() }
                        .encode(out)
                }
                // A poll only gathers evidence, so its verdict does not matter.
                (Some(identity), Some(_)) => drop(identity.conclude(&theirs, Direction::Outbound)),
                (None, Some(_)) => {}
            }
            self.theirs = Some(theirs);
        }
        let Some((hello, versions)) = read_reply(&self.hello, self.peer, input)? else {
            return Ok(None);
        };
        let credentials = self.theirs.take().ok_or_else(|| io::Error::other(NO_CREDENTIALS))?;
        Ok(Some(Reply { hello, versions, credentials }))
    }
}
