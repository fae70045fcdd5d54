//! Checks that a run is the one at its node's address.
//!
//! A copy of a data directory has the credentials of its original, and an empty directory can learn
//! them. Only the address tells them apart. A run that dials this node is a *caller*, and is
//! accepted in two cases:
//!
//! - This node has found it at an address that it knows for the node.
//! - It has moved: no other run of the node has answered at those addresses since its first call,
//!   and it has found itself at the address in its own configuration. The configuration of a copy
//!   names the original, so a copy fails that check even while the original is down.

use std::collections::VecDeque;

use raft_core::NodeId;

use super::{Direction, Verifier};
use crate::identity::RunStatus;
use crate::identity::credentials::{Credentials, Verdict};
use crate::identity::error::HandshakeError;

/// The callers of one node ID that are remembered.
const CALLERS_MAX: usize = 4;

/// The result of looking for a caller at the known addresses of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lookup {
    /// No poll has started since its first call. An earlier one may have found its predecessor.
    Requested,
    Polling,
    Found,
    /// No run of this cluster has answered.
    Vacant,
    /// Another run has answered. That still counts after the other run has stopped.
    Occupied,
}

/// The latest callers with one node ID, newest first.
#[derive(Debug, Default)]
pub(super) struct Callers(VecDeque<(u64, Lookup)>);

impl Callers {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, incarnation: u64) -> bool {
        self.lookup(incarnation).is_some()
    }

    /// Whether a poll has looked for this caller, and has not found it.
    pub(super) fn is_elsewhere(&self, incarnation: u64) -> bool {
        matches!(self.lookup(incarnation), Some(Lookup::Vacant | Lookup::Occupied))
    }

    fn lookup(&self, incarnation: u64) -> Option<Lookup> {
        self.0.iter().find(|(caller, _)| *caller == incarnation).map(|(_, lookup)| *lookup)
    }

    pub(super) fn add(&mut self, incarnation: u64) {
        if !self.contains(incarnation) {
            self.0.push_front((incarnation, Lookup::Requested));
            self.0.truncate(CALLERS_MAX);
        }
    }

    fn replace(&mut self, from: Lookup, to: Lookup) {
        self.0.iter_mut().filter(|(_, lookup)| *lookup == from).for_each(|caller| caller.1 = to);
    }

    pub(super) fn poll_started(&mut self) {
        self.replace(Lookup::Requested, Lookup::Polling);
    }

    pub(super) fn poll_ended(&mut self) {
        self.replace(Lookup::Polling, Lookup::Vacant);
    }

    /// Records the run that has answered at the node's address, and whether it is of this cluster.
    fn answered(&mut self, incarnation: u64, is_member: bool) {
        for (caller, lookup) in &mut self.0 {
            if *caller == incarnation {
                *lookup = Lookup::Found;
            } else if is_member && matches!(lookup, Lookup::Polling | Lookup::Vacant) {
                *lookup = Lookup::Occupied;
            }
        }
    }
}

/// The result of polling the address in this node's own configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum OwnLookup {
    #[default]
    Unchecked,
    /// Nothing has answered. That is normal behind some kinds of NAT.
    Vacant,
    Found,
    /// Another run with this node's ID has answered, with this cluster UUID.
    Occupied(Option<u128>),
}

/// The evidence about this node's own address.
#[derive(Debug, Default)]
pub(super) struct OwnAddress {
    lookup: OwnLookup,
    /// A peer has found another run of this node. From then on, this run cannot claim a move.
    is_duplicate: bool,
}

impl OwnAddress {
    pub(super) fn is_unchecked(&self) -> bool {
        self.lookup == OwnLookup::Unchecked
    }

    pub(super) fn poll_ended(&mut self) {
        if self.is_unchecked() {
            self.lookup = OwnLookup::Vacant;
        }
    }

    /// Records that a member has dialed this run, which may be unable to dial itself.
    pub(super) fn found_by_peer(&mut self) {
        if self.lookup == OwnLookup::Vacant {
            self.lookup = OwnLookup::Found;
        }
    }
}

impl Verifier {
    pub(super) fn checks_own_address(&self) -> bool {
        self.settings.checks_addresses && self.settings.has_peer_port
    }

    /// Whether this run is at the address in its configuration, or cannot check that.
    pub(super) fn is_at_own_address(&self) -> bool {
        !self.checks_own_address() || self.own_address.lookup == OwnLookup::Found
    }

    /// Whether this node has no UUID, and takes no part in choosing one because of its address.
    pub(in crate::identity) fn abstains(&self) -> bool {
        self.is_searching() && self.electors().len() > 1 && !self.is_at_own_address()
    }

    /// Whether a peer that cannot find this run may take it for a node that has moved.
    pub(super) fn may_have_moved(&self) -> bool {
        self.is_at_own_address() && !self.own_address.is_duplicate
    }

    /// Whether another run of this node answers at the address in this node's configuration.
    pub(in crate::identity) fn is_copy(&self) -> bool {
        let OwnLookup::Occupied(uuid) = self.own_address.lookup else { return false };
        uuid.zip(self.state.uuid()).is_none_or(|(theirs, ours)| theirs == ours)
    }

    /// Records the run that has answered at this node's own address.
    pub(super) fn observe_own_address(&mut self, incarnation: u64, uuid: Option<u128>) {
        if incarnation == self.settings.own.incarnation {
            self.own_address.lookup = OwnLookup::Found;
        } else if self.own_address.lookup != OwnLookup::Found {
            self.own_address.lookup = OwnLookup::Occupied(uuid);
        }
    }

    /// Records the run that has answered at the address of a peer.
    pub(super) fn observe_address(&mut self, theirs: &Credentials) {
        let Credentials { node, incarnation, seen, .. } = *theirs;
        let is_member = match self.state.uuid().zip(theirs.uuid()) {
            Some((ours, theirs)) => ours == theirs,
            None => self.status_of(seen) == RunStatus::Listed || self.is_known(node, incarnation),
        };
        self.peer(node).callers.answered(incarnation, is_member);
    }

    /// Checks that a run of a peer is at its node's address, or has moved.
    pub(super) fn locate(
        &self,
        (node, incarnation): (NodeId, u64),
        may_have_moved: bool,
    ) -> Result<(), HandshakeError> {
        let Some(peer) = self.peers.get(&node) else { return Err(HandshakeError::Pending) };
        if !self.settings.checks_addresses
            || peer.answered == incarnation
            || self.is_known(node, incarnation)
        {
            return Ok(());
        }
        match peer.callers.lookup(incarnation) {
            None | Some(Lookup::Requested | Lookup::Polling) => Err(HandshakeError::Pending),
            Some(Lookup::Found) => Ok(()),
            // Another run is alive, or its connection is about to time out.
            Some(Lookup::Vacant) if peer.is_connected && peer.admitted != incarnation => {
                Err(HandshakeError::Pending)
            }
            Some(Lookup::Vacant) if may_have_moved => Ok(()),
            Some(Lookup::Vacant) => Err(HandshakeError::PeerNotAtAddress),
            Some(Lookup::Occupied) => Err(HandshakeError::PeerIsCopy),
        }
    }

    /// Checks this node's own address. A peer of release 0.1.3 would accept a copy.
    pub(super) fn locate_self(&self, direction: Direction) -> Result<(), HandshakeError> {
        let is_unchecked = self.checks_own_address() && self.own_address.is_unchecked();
        if self.is_copy() {
            Err(HandshakeError::Copy)
        } else if is_unchecked && direction == Direction::Outbound {
            Err(HandshakeError::Pending)
        } else {
            Ok(())
        }
    }

    /// Asks for the polls that may change the result of an exchange with a run of a peer, because
    /// host names and routes change.
    pub(super) fn look_again(&mut self, (node, incarnation): (NodeId, u64), may_have_moved: bool) {
        let result = self.locate((node, incarnation), may_have_moved);
        let peer = self.peer(node);
        match result {
            Ok(()) => {}
            Err(HandshakeError::Pending) => {
                let lookup = peer.callers.lookup(incarnation);
                peer.wants_poll |= lookup == Some(Lookup::Requested);
                peer.wants_retry |= lookup == Some(Lookup::Vacant);
            }
            Err(_) => peer.wants_retry = true,
        }
        if self.is_copy() {
            self.peer(self.settings.own.node).wants_retry = true;
        }
    }

    /// Records a peer's verdict on this run.
    pub(super) fn observe_verdict(&mut self, verdict: Verdict) {
        self.own_address.is_duplicate |= verdict == Verdict::Copy;
        if verdict == Verdict::NotAtAddress && self.checks_own_address() && !self.may_have_moved() {
            self.peer(self.settings.own.node).wants_retry = true;
        }
    }
}
