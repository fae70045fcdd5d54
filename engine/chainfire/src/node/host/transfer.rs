//! Leadership transfer, on request or during shutdown.

use std::time::Duration;

use raft_core::{NodeId, Role, Tick};
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::Host;
use crate::node::error::TransferError;
use crate::node::state_machine::StateMachine;

/// How long a caller waits for the target to become leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stopping leader looks for a successor, in election timeouts. An offer to a voter that
/// does not reply takes a whole one.
const HANDOVER_TIMEOUTS: u64 = 2;
/// How long a stopping node runs after it has handed over, in heartbeat intervals.
const LINGER_HEARTBEATS: u64 = 3;

impl<M: StateMachine> Host<M> {
    /// Starts a transfer and reports its outcome on `reply_tx`.
    pub(super) fn transfer(
        &mut self,
        to: NodeId,
        reply_tx: oneshot::Sender<Result<(), TransferError>>,
    ) {
        let before = self.replica.core().term();
        if let Err(error) = self.replica.transfer(to) {
            // The caller may have dropped its future.
            let _ = reply_tx.send(Err(error.into()));
            return;
        }
        let mut status = self.status.0.subscribe();
        spawn_local(async move {
            let taken_over = status.wait_for(|now| now.term > before && now.leader.is_some());
            let outcome = match timeout(TRANSFER_TIMEOUT, taken_over).await {
                Ok(Ok(now)) if now.leader == Some(to) => Ok(()),
                Ok(Err(_)) => Err(TransferError::Stopped),
                Ok(Ok(_)) | Err(_) => Err(TransferError::Aborted(to)),
            };
            let _ = reply_tx.send(outcome);
        });
    }

    pub(super) fn begin_shutdown(&mut self) {
        if self.stop_deadline.is_none() {
            let timeout = HANDOVER_TIMEOUTS * self.config.election_timeout_ticks;
            self.stop_deadline = Some(Tick(self.now().0 + timeout));
            self.replica.begin_shutdown();
        }
    }

    /// A former leader stays until it knows its successor, which may need its vote. It then stays
    /// for a moment, to reject the proposals that are still on their way. Their outcome would
    /// otherwise be unknown.
    pub(super) fn is_ready_to_stop(&mut self) -> bool {
        let (core, now) = (self.replica.core(), self.now());
        let is_overdue = self.stop_deadline.is_some_and(|deadline| deadline <= now);
        if core.role() == Role::Leader {
            self.handover_at = Some(now);
            return is_overdue || core.peers().all(|peer| !peer.voter || !peer.active);
        }
        let Some(handover_at) = &mut self.handover_at else { return true };
        if core.leader().is_none() && !is_overdue {
            *handover_at = now;
        }
        now.0 >= handover_at.0 + LINGER_HEARTBEATS * self.config.heartbeat_interval_ticks
    }
}
