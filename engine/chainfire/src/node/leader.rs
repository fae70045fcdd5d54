//! The leader's side of local and forwarded requests: appends proposals, confirms reads and reports
//! the outcome of membership changes.

use raft_core::{ConfChange, ConfChangeError, ConfState, ConfStep, LogId, NodeId};
use raft_core::{PeerState, ProposeError, ReadId, Role, Storage};

use super::error::ChangeRefusal;
use super::quorum_check::QuorumCheck;
use super::replica::{ReadOrigin, Replica};
use super::replica_io::ReplicaIo;
use super::rpc::{Proposal, Rejection, Rpc};
use super::state_machine::StateMachine;

impl<S: Storage, M: StateMachine> Replica<S, M> {
    /// Appends a proposal to the leader's log.
    pub(super) fn append(&mut self, proposal: &Proposal) -> Result<LogId, Rejection> {
        match proposal {
            Proposal::Command(command) => {
                self.core.handle_proposal(command.clone()).map_err(|error| match error {
                    ProposeError::TooLarge => Rejection::TooLarge,
                    _ => Rejection::Retry,
                })
            }
            Proposal::Change(step) => {
                if let Some(refusal) = self.check_promotion(*step) {
                    return Err(Rejection::Change(refusal));
                }
                if self.core.role() == Role::Leader {
                    QuorumCheck::decide(&mut self.quorum_check, &self.core, *step)?;
                }
                let change = ConfChange::new([*step]);
                self.core.handle_conf_change(&change).map_err(|error| match error {
                    ConfChangeError::Unchanged | ConfChangeError::Contradiction(_) => {
                        Rejection::Change(ChangeRefusal::Unchanged)
                    }
                    ConfChangeError::NoVoters => Rejection::Change(ChangeRefusal::LastVoter),
                    ConfChangeError::TooManyMembers => Rejection::Change(ChangeRefusal::TooMany),
                    _ => Rejection::Retry,
                })
            }
        }
    }

    /// Rejects promotion of a non-member or a lagging learner, which the core would allow.
    fn check_promotion(&self, step: ConfStep) -> Option<ChangeRefusal> {
        let ConfStep::AddVoter(id) = step else {
            return None;
        };
        if self.core.role() != Role::Leader || is_voter(self.core.conf(), id) {
            return None;
        }
        let last = self.core.status().last.index.0;
        match self.core.peers().find(|peer| peer.id == id) {
            None => Some(ChangeRefusal::NotAMember),
            Some(peer) => {
                let close = peer.matched.0 >= last / 10 * 9;
                let following = peer.active && peer.state == PeerState::Replicate;
                (!close || !following).then_some(ChangeRefusal::Behind)
            }
        }
    }

    /// Asks the core to confirm leadership for a read.
    pub(super) fn request_read_index(&mut self, origin: ReadOrigin<M>, io: &mut impl ReplicaIo) {
        let id = ReadId(self.next_request_id());
        match self.core.handle_read(id) {
            Ok(()) => drop(self.read_index_requests.insert(id, origin)),
            Err(_) => self.retry_read(origin, io),
        }
    }

    pub(super) fn retry_read(&mut self, origin: ReadOrigin<M>, io: &mut impl ReplicaIo) {
        match origin {
            ReadOrigin::Local(batch) => self.reads.park(batch),
            ReadOrigin::Peer(peer, request_id) => {
                io.send_rpc(peer, &Rpc::Rejected { request_id, reason: Rejection::Retry });
            }
        }
    }

    /// Reports the outcome of forwarded membership changes whose index has been applied.
    pub(super) fn reply_to_changes(&mut self, io: &mut impl ReplicaIo) {
        let (core, applied) = (&self.core, self.applied.index);
        self.changes.retain(|(id, peer, request_id)| {
            if id.index > applied {
                return true;
            }
            // If another entry has that index, the change can never be applied.
            let is_applied = core.term_at(id.index) == Some(id.term);
            let (request_id, reason) = (*request_id, Rejection::Retry);
            io.send_rpc(
                *peer,
                &if is_applied {
                    Rpc::Changed { request_id }
                } else {
                    Rpc::Rejected { request_id, reason }
                },
            );
            false
        });
    }
}

/// Returns whether `id` is a voter in either half of a joint configuration.
fn is_voter(conf: &ConfState, id: NodeId) -> bool {
    conf.voters.contains(&id) || conf.voters_outgoing.contains(&id)
}
