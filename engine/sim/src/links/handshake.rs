//! Both sides of the handshake, with or without an exchange of credentials.

use bytes::BytesMut;
use multi_raft::PeerShard;
use net::identity::{Acceptor, ClusterIdentity, Dialer, HandshakeError};
use net::{Channel, Hello, Session, SessionEvent};
use raft_core::NodeId;

use super::{PeerLink, PeerLinks, Secrets, Wire};
use crate::Nanos;
use crate::network::Side;

/// The dialing side.
pub(super) enum Outbound {
    Plain(Session),
    WithCredentials(Dialer),
}

impl Outbound {
    /// Appends the hello to `out`.
    pub(super) fn new(
        identity: Option<&ClusterIdentity>,
        mut session: Session,
        peer: NodeId,
        channel: Channel,
        out: &mut Vec<u8>,
    ) -> Self {
        if let Some(identity) = identity {
            let dialer = Dialer::new(identity.clone(), session, peer, channel, out);
            return Self::WithCredentials(dialer);
        }
        // Cannot fail without input: the session only writes its hello.
        let _ = session.on_bytes(&mut BytesMut::new(), out);
        Self::Plain(session)
    }

    pub(super) fn on_bytes(
        &mut self,
        input: &mut BytesMut,
        out: &mut Vec<u8>,
    ) -> Result<Option<Hello>, HandshakeError> {
        match self {
            Self::WithCredentials(dialer) => dialer.on_bytes(input, out),
            Self::Plain(session) => Ok(match session.on_bytes(input, out)? {
                SessionEvent::Waiting => None,
                SessionEvent::Established(hello) => Some(hello),
            }),
        }
    }
}

/// An accepted connection that is not established yet.
pub(super) struct Inbound {
    pub(super) conn: u64,
    input: BytesMut,
    channel: Option<Channel>,
    acceptor: Option<Acceptor>,
}

impl PeerLinks {
    pub(crate) fn own(&self) -> Hello {
        self.own
    }

    /// Takes the incarnation and the features of `hello`. With an `identity`, the handshakes check
    /// credentials.
    pub(crate) fn identify(&mut self, hello: &Hello, identity: Option<ClusterIdentity>) {
        (self.own.incarnation, self.identity) = (hello.incarnation, identity);
        self.own.features = hello.features;
    }

    pub(crate) fn set_secrets(&mut self, secrets: Secrets) {
        self.secrets = secrets;
    }

    /// Returns the channel of the established connection to `peer`, and the peer's incarnation.
    pub(crate) fn channel_to(&self, peer: PeerShard) -> Option<(Channel, u64)> {
        let link = self.links.iter().find(|link| link.peer == peer && link.is_up())?;
        Some((link.channel, self.peers.incarnation(peer.node())?))
    }

    /// Returns the open connections.
    pub(crate) fn connections(&self) -> impl Iterator<Item = (u64, Side)> {
        let inbound = self.inbound.iter().map(|inbound| (inbound.conn, 1));
        self.links.iter().filter_map(PeerLink::conn).chain(inbound)
    }

    /// Starts the handshake of an accepted connection.
    pub(crate) fn accepted(&mut self, conn: u64) {
        self.inbound.push(Inbound { conn, input: BytesMut::new(), channel: None, acceptor: None });
    }

    /// Returns the dialer's hello once it is accepted.
    fn check_dialer(
        &mut self,
        place: usize,
        out: &mut Vec<u8>,
    ) -> Result<Option<Hello>, HandshakeError> {
        let Inbound { input, channel, acceptor, .. } = &mut self.inbound[place];
        if channel.is_none() {
            *channel = self.secrets.accept(input)?;
        }
        let Some(channel) = *channel else { return Ok(None) };
        let acceptor = match acceptor {
            Some(acceptor) => acceptor,
            None => {
                let Some(hello) = net::read_hello(input)? else { return Ok(None) };
                net::validate(&hello, &self.own, &self.peers)?;
                let Some(identity) = &self.identity else { return Ok(Some(hello)) };
                acceptor.insert(Acceptor::new(identity.clone(), hello, channel)?)
            }
        };
        Ok(acceptor.on_bytes(input, out)?.then(|| acceptor.hello()))
    }

    /// Processes the bytes of an inbound handshake. Returns the peer once it is established.
    pub(super) fn accept(
        &mut self,
        place: usize,
        bytes: &[u8],
        now: Nanos,
        wire: &mut Wire<'_>,
    ) -> Option<PeerShard> {
        let (conn, own, mut out) = (self.inbound[place].conn, self.own, Vec::new());
        self.inbound[place].input.extend_from_slice(bytes);
        let checked = self.check_dialer(place, &mut out);
        if !out.is_empty() {
            wire.send(conn, 1, &out);
        }
        let hello = checked.transpose()?.ok();
        let channel = self.inbound.remove(place).channel;
        // The network chose this shard when the peer dialed, possibly before a change of the count.
        let Some(hello) = hello.filter(|hello| hello.shard % own.shards == own.shard) else {
            wire.close(conn, 1);
            return None;
        };
        let link = self.establish(&hello, (conn, 1), now, wire)?;
        link.channel = channel.unwrap_or_default();
        let mut answer = Vec::new();
        net::encode_hello(&own.answer_to(&hello), &mut answer);
        wire.send(conn, 1, &answer);
        Some(link.peer)
    }
}
