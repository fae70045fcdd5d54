//! Decides which peers belong to this node's cluster.

mod addresses;
mod founding;
mod introductions;
mod plaintext;
mod plant;
mod polls;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raft_core::NodeId;

use self::addresses::{Callers, OwnAddress};
use self::founding::Timers;
pub(super) use self::founding::{UNLISTED_WAIT, find_cluster};
pub(super) use self::introductions::lacks_founder;
use self::plaintext::Authentication;
pub use self::plant::IdentityPlant;
use super::agreement::Vote;
use super::authenticated::AuthenticatedPeers;
use super::credentials::{Credentials, Verdict};
use super::error::HandshakeError;
use super::state::IdentityState;
use super::{History, RunStatus, floor};
use crate::session::Hello;
use crate::tls::{Channel, PlaintextPolicy};

/// Above this many peers, those that are no members are forgotten.
const PEERS_MAX: usize = 4096;

/// The settings of a [`ClusterIdentity`](super::ClusterIdentity).
#[derive(Clone, Debug)]
pub struct Settings {
    own: Hello,
    oldest_command_version: u8,
    proposal: u128,
    founders: Vec<NodeId>,
    needs_all_founders: bool,
    has_initial_replicas: bool,
    accepts_rollback: bool,
    checks_addresses: bool,
    has_peer_port: bool,
    is_listening: bool,
    peer_addr: Option<SocketAddr>,
    plant: Option<IdentityPlant>,
    authentication: Option<Authentication>,
}

impl Settings {
    /// Returns the settings of the node that sends the hello `own`. It proposes the random number
    /// `proposal` as the UUID. `founders` are the voters of the initial groups.
    #[must_use]
    pub fn new(own: Hello, proposal: u128, founders: Vec<NodeId>) -> Self {
        Self {
            own,
            oldest_command_version: 0,
            proposal,
            founders,
            needs_all_founders: false,
            has_initial_replicas: false,
            accepts_rollback: false,
            checks_addresses: false,
            has_peer_port: true,
            is_listening: true,
            peer_addr: None,
            plant: None,
            authentication: None,
        }
    }

    /// Sets the command version that the host had in release 0.1.4. A peer with a lower one is
    /// refused.
    #[must_use]
    pub fn oldest_command_version(self, oldest_command_version: u8) -> Self {
        Self { oldest_command_version, ..self }
    }

    /// Sets whether a new cluster needs all of its founders, instead of a majority.
    #[must_use]
    pub fn needs_all_founders(self, needs_all_founders: bool) -> Self {
        Self { needs_all_founders, ..self }
    }

    /// Sets whether a founder has created replicas that it must discard if the cluster turns out to
    /// have other groups. See [`IdentityState::needs_restart`].
    #[must_use]
    pub fn has_initial_replicas(self, has_initial_replicas: bool) -> Self {
        Self { has_initial_replicas, ..self }
    }

    /// Sets whether the operator has declared the directory valid, whichever runs it lacks.
    #[must_use]
    pub fn accepts_rollback(self, accepts_rollback: bool) -> Self {
        Self { accepts_rollback, ..self }
    }

    /// Sets whether a new run of a peer must be found at its address, which keeps out copies of a
    /// node. The host must then also poll this node's own ID, at the address in its configuration,
    /// and call [`set_connected`](super::ClusterIdentity::set_connected).
    #[must_use]
    pub fn checks_addresses(self, checks_addresses: bool) -> Self {
        Self { checks_addresses, ..self }
    }

    /// Sets whether the node's configuration gives it an address for peers. Default: `true`.
    #[must_use]
    pub fn has_peer_port(self, has_peer_port: bool) -> Self {
        Self { has_peer_port, ..self }
    }

    /// Sets the address with which the node introduces itself to a member that has lost its disk.
    /// A wildcard is ignored. The host must then use
    /// [`introduced_members`](super::ClusterIdentity::introduced_members).
    #[must_use]
    pub fn peer_addr(self, addr: SocketAddr) -> Self {
        let can_be_dialed = addr.port() != 0 && !addr.ip().is_unspecified();
        Self { peer_addr: can_be_dialed.then_some(addr), ..self }
    }

    /// Declares that the node has a cluster secret or a certificate. `stored` is its durable record
    /// of peers; keep it current with [`unstored_peers`](super::ClusterIdentity::unstored_peers).
    #[must_use]
    pub fn authenticates(self, policy: PlaintextPolicy, stored: AuthenticatedPeers) -> Self {
        Self { authentication: Some(Authentication::new(policy, stored)), ..self }
    }

    /// Sets whether the node has bound that address. Default: `true`.
    #[must_use]
    pub fn is_listening(self, is_listening: bool) -> Self {
        Self { is_listening, ..self }
    }
}

/// Which side has dialed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// The peer has found this node at its address.
    Inbound,
    /// This node has found the peer at its address.
    Outbound,
}

/// The evidence about one node ID, which runs of several clusters may use.
#[derive(Debug, Default)]
struct Peer {
    callers: Callers,
    /// The run that has last answered at the node's address.
    answered: u64,
    /// The credentials of that run, which may be of another cluster.
    answer: Option<Credentials>,
    /// The latest credentials of a run that belongs to this cluster.
    verified: Option<Credentials>,
    /// The number of key groups of the run that has last answered, unless it is new.
    key_groups: Option<u32>,
    /// The node has connected since this one started, and has not reported a rollback.
    has_confirmed: bool,
    /// The run that the node has reported last, if the data directory cannot confirm it.
    disputed: Option<u64>,
    /// A run that is past its first start has called, and has met this node before.
    remembers: bool,
    /// The address with which the node has last introduced itself.
    introduced_at: Option<SocketAddr>,
    is_connected: bool,
    /// The run that was last verified while none was connected. It may open further connections.
    admitted: u64,
    /// The node is polled until it has connected.
    is_lost: bool,
    /// A poll is due at once.
    wants_poll: bool,
    /// A poll is due after the usual interval.
    wants_retry: bool,
    is_polling: bool,
    has_been_polled: bool,
    polled_at: Option<Duration>,
}

impl Peer {
    /// Whether each of the two nodes has found the other at the address that it knows. A node of
    /// another cluster that has taken over an address does not dial this cluster's addresses.
    fn is_mutual(&self, incarnation: u64) -> bool {
        self.answered == incarnation && self.callers.contains(incarnation)
    }
}

pub(super) struct Verifier {
    settings: Settings,
    history: Arc<dyn History>,
    /// Only a durable state is shown to peers.
    state: IdentityState,
    /// An accepted peer has reported a rollback in this run.
    is_rolled_back: bool,
    members: Vec<NodeId>,
    /// The entry of this node only schedules the polls of its own address.
    peers: BTreeMap<NodeId, Peer>,
    own_address: OwnAddress,
    /// `None` if the node has neither a cluster secret nor a certificate.
    authentication: Option<Authentication>,
    timers: Timers,
}

impl Verifier {
    pub(super) fn new(settings: Settings, state: IdentityState, history: Arc<dyn History>) -> Self {
        let mut verifier = Self {
            state: state.in_run(settings.own.incarnation),
            authentication: settings.authentication.clone(),
            settings,
            history,
            is_rolled_back: false,
            members: Vec::new(),
            peers: BTreeMap::new(),
            own_address: OwnAddress::default(),
            timers: Timers::default(),
        };
        if verifier.checks_own_address() {
            verifier.peer(verifier.settings.own.node).wants_poll = true;
        }
        verifier
    }

    pub(super) fn own(&self) -> Hello {
        self.settings.own
    }

    pub(super) fn state(&self) -> IdentityState {
        self.state
    }

    /// Refuses the hello of a peer connection if it is that of a release before 0.1.4.
    pub(super) fn check_floor(&self, theirs: &Hello) -> Result<(), HandshakeError> {
        floor::check(theirs, &self.settings.own, self.settings.oldest_command_version)
    }

    pub(super) fn set_members(&mut self, members: Vec<NodeId>) {
        self.members = members;
        self.update_lost_members();
    }

    fn peer(&mut self, node: NodeId) -> &mut Peer {
        if self.peers.len() >= PEERS_MAX && !self.peers.contains_key(&node) {
            let own = self.settings.own.node;
            self.peers.retain(|node, _| *node == own || self.members.contains(node));
        }
        self.peers.entry(node).or_default()
    }

    fn status_of(&self, seen: u64) -> RunStatus {
        if seen == 0 { RunStatus::Unrecorded } else { self.history.status(seen) }
    }

    /// Returns this node's credentials for `node`, with its answer to `theirs` if they are known.
    pub(super) fn credentials(
        &self,
        node: NodeId,
        theirs: Option<&Credentials>,
        direction: Direction,
    ) -> Credentials {
        // Release 0.1.3 would take the UUID of a restored cluster despite the refusal.
        let hides_vote = self.state.restored_at.is_some()
            && theirs.is_some_and(|it| self.is_across_restore(it) && self.verify(it).is_err());
        Credentials {
            node: self.settings.own.node,
            incarnation: self.settings.own.incarnation,
            is_new: self.state.is_new,
            may_have_voted: self.state.may_have_voted || self.is_rolled_back,
            may_have_moved: self.may_have_moved(),
            lacks_peer_port: !(self.settings.has_peer_port && self.settings.is_listening),
            authenticates: self.authentication.is_some(),
            channel: Channel::Plaintext,
            restored_at: self.state.restored_at,
            seen: self.history.seen(node),
            status: self.status_of(theirs.map_or(0, |theirs| theirs.seen)),
            verdict: match theirs.map(|theirs| self.admit(theirs, direction)) {
                None | Some(Err(HandshakeError::Pending)) => Verdict::Pending,
                Some(Ok(())) => Verdict::Accepted,
                Some(Err(HandshakeError::PeerIsCopy)) => Verdict::Copy,
                Some(Err(HandshakeError::PeerNotAtAddress)) => Verdict::NotAtAddress,
                Some(Err(_)) => Verdict::Refused,
            },
            members: self.electors().len() as u64,
            key_groups: self.settings.own.key_groups,
            groups: self.state.groups,
            vote: if hides_vote { Vote::default() } else { self.state.vote },
            peer_addr: self.settings.peer_addr,
        }
    }

    /// Records the first credentials of an exchange, which may not have a `status` yet.
    pub(super) fn observe(&mut self, theirs: &Credentials, direction: Direction) {
        if theirs.incarnation == 0 {
            return;
        }
        self.look_for_plaintext(theirs, direction);
        if self.check_channel(theirs).is_err() {
            return;
        }
        if theirs.node == self.settings.own.node {
            if direction == Direction::Outbound {
                self.observe_own_address(theirs.incarnation, theirs.uuid());
            }
            return;
        }
        let run = (theirs.node, theirs.incarnation);
        let (own_uuid, status) = (self.state.uuid(), self.status_of(theirs.seen));
        let introduced_at = self.introduction(theirs);
        let peer = self.peer(theirs.node);
        peer.remembers |= theirs.remembers();
        peer.introduced_at = introduced_at.or(peer.introduced_at);
        match direction {
            Direction::Inbound => peer.callers.add(theirs.incarnation),
            Direction::Outbound => {
                (peer.answered, peer.answer) = (theirs.incarnation, Some(theirs.clone()));
                peer.key_groups = (!theirs.is_new).then_some(theirs.key_groups);
                self.observe_address(theirs);
            }
        }
        let is_located = self.locate(run, theirs.may_have_moved).is_ok();
        let peer = self.peer(theirs.node);
        match own_uuid.zip(theirs.uuid()) {
            Some((own, uuid)) if own != uuid => return,
            Some(_) if is_located => {
                peer.disputed = (status == RunStatus::Missing).then_some(theirs.seen);
            }
            Some(_) => {}
            // A call in the other direction completes the evidence for both nodes.
            None => peer.wants_poll |= peer.answered != theirs.incarnation,
        }
        self.look_again(run, theirs.may_have_moved);
    }

    /// Records the last credentials of an exchange. Returns whether the nodes may connect.
    pub(super) fn conclude(
        &mut self,
        theirs: &Credentials,
        direction: Direction,
    ) -> Result<(), HandshakeError> {
        self.check_channel(theirs)?;
        if self.state.uuid() == theirs.uuid() && theirs.node != self.settings.own.node {
            self.observe_verdict(theirs.verdict);
        }
        self.verify(theirs)?;
        self.note_channel(theirs);
        let confirms = self.status_of(theirs.seen) != RunStatus::Missing;
        self.is_rolled_back |= !confirms;
        let peer = self.peer(theirs.node);
        peer.verified = Some(theirs.clone());
        if !peer.is_connected {
            peer.admitted = theirs.incarnation;
        }
        peer.has_confirmed |= confirms;
        peer.disputed.take_if(|_| confirms);
        if direction == Direction::Inbound && peer.is_mutual(theirs.incarnation) {
            self.own_address.found_by_peer();
        }
        self.admit(theirs, direction)
    }

    fn admit(&self, theirs: &Credentials, direction: Direction) -> Result<(), HandshakeError> {
        self.check_channel(theirs)?;
        self.verify(theirs)?;
        self.locate_self(direction)?;
        self.admit_channel(theirs)?;
        if self.state.is_new || theirs.is_new { Err(HandshakeError::Pending) } else { Ok(()) }
    }

    /// Checks that a run with credentials belongs to this cluster, and that neither it nor this run
    /// is a copy.
    fn verify(&self, theirs: &Credentials) -> Result<(), HandshakeError> {
        let is_peer = theirs.incarnation > 0 && theirs.node != self.settings.own.node;
        let Some(peer) = self.peers.get(&theirs.node).filter(|_| is_peer) else {
            return Err(HandshakeError::Pending);
        };
        if self.is_copy() {
            return Err(HandshakeError::Copy);
        }
        self.check_history(theirs, peer)?;
        self.locate((theirs.node, theirs.incarnation), theirs.may_have_moved)
    }

    /// Checks that a run shares this node's history.
    fn check_history(&self, theirs: &Credentials, peer: &Peer) -> Result<(), HandshakeError> {
        // A node that joins has no other way to check a member that it cannot dial.
        let is_invited = theirs.lacks_peer_port && self.state.is_new && self.state.groups.is_none();
        let status = self.status_of(theirs.seen);
        let reports_rollback = status == RunStatus::Missing;
        let is_unrelated = status.is_unconfirmed() && theirs.status.is_unconfirmed();
        match self.state.uuid().zip(theirs.uuid()) {
            Some((ours, theirs)) if ours != theirs => {
                Err(HandshakeError::OtherCluster { theirs, ours })
            }
            // Of two old copies, the later one contains every run that the earlier one has met.
            Some(_) if reports_rollback && theirs.status == RunStatus::Missing => {
                Err(HandshakeError::Diverged)
            }
            // A directory is not rolled back under a running process.
            Some(_)
                if reports_rollback && peer.has_confirmed && self.witnesses(theirs.seen) < 2 =>
            {
                Err(HandshakeError::Contradiction)
            }
            Some(_) => Ok(()),
            // Its record of this node would count as a rollback, and keep this node from voting.
            None if theirs.uuid().is_some() && self.has_other_backup(theirs) => {
                Err(HandshakeError::Pending)
            }
            None if is_unrelated && !self.settings.accepts_rollback => {
                Err(HandshakeError::Diverged)
            }
            None if status == RunStatus::Listed
                || self.is_known(theirs.node, theirs.incarnation) =>
            {
                Ok(())
            }
            None if self.is_across_restore(theirs) => Err(HandshakeError::BeforeRestore),
            None if peer.is_mutual(theirs.incarnation) || is_invited => Ok(()),
            None if self.state.is_new || status == RunStatus::Unrecorded => {
                Err(HandshakeError::Pending)
            }
            None => Err(HandshakeError::Unverified),
        }
    }

    /// Whether this node has accepted this very run before.
    fn is_known(&self, node: NodeId, incarnation: u64) -> bool {
        incarnation > 0 && self.history.seen(node) == incarnation
    }

    /// Returns the number of peers that report this run, which the data directory cannot confirm.
    fn witnesses(&self, incarnation: u64) -> usize {
        self.peers.values().filter(|peer| peer.disputed == Some(incarnation)).count()
    }
}
