//! Leadership transfer, on request or during shutdown.

use std::time::Duration;

use raft_core::{NodeId, Role};
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::Host;
use crate::node::error::TransferError;
use crate::node::state_machine::StateMachine;

/// How long a caller waits for the target to become leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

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

    pub(super) fn is_ready_to_stop(&self) -> bool {
        let core = self.replica.core();
        let no_target = core.peers().all(|peer| !peer.voter || !peer.active);
        let timed_out = self.stop_deadline.is_some_and(|deadline| deadline <= self.now());
        core.role() != Role::Leader || no_target || timed_out
    }
}
