//! Follows the engine's [rule](net::health): the leader belongs on a voter with the lowest penalty.

use std::cmp::Reverse;
use std::time::Duration;

use net::Impairment;
use raft_core::{PeerState, Receipt, Role, Storage, Tick};
use wal::uring::DriverError;

use super::Host;
use crate::node::state_machine::StateMachine;

/// The election timeouts between two transfers. Each holds up writes, even if it fails.
const TRANSFER_PAUSE_TIMEOUTS: u64 = 4;

impl<M: StateMachine> Host<M> {
    /// Polls the log and times its writes. The time from `worked_since` was not time of the disk.
    pub(super) fn poll_log(
        &mut self,
        worked_since: &mut Duration,
    ) -> Result<Option<Receipt>, DriverError> {
        let (mut monitor, before) = (self.io.transport.monitor(), self.started.elapsed());
        let (timer, durable) = (monitor.disk(), self.io.log.wal().durable());
        timer.worked(before - *worked_since);
        let receipt = self.io.log.poll()?;
        *worked_since = self.started.elapsed();
        if self.io.log.appended() > durable {
            timer.submitted(self.io.log.appended().0, before);
        }
        timer.durable(self.io.log.wal().durable().0, *worked_since);
        if self.io.log.wal().durable() > durable && !self.io.log.is_full() {
            self.replica.note_disk_progress();
        }
        Ok(receipt)
    }

    /// Runs a health check if one is due.
    pub(super) fn watch_impairment(&mut self) {
        let (transport, now) = (&self.io.transport, self.started.elapsed());
        if !transport.monitor().is_due(now) {
            return;
        }
        if self.io.log.wal().in_flight() == 0 || self.io.log.wal().awaits_space() {
            transport.monitor().disk().cancel();
        }
        transport.check_health(now, self.is_lagging());
        if transport.monitor().wants_disk_probe() {
            let stored = self.replica.core().storage().initial_state();
            stored.into_iter().for_each(|state| self.io.log.probe(state.hard));
        }
        self.transfer_to_healthier_voter();
    }

    fn transfer_to_healthier_voter(&mut self) {
        let (core, monitor) = (self.replica.core(), self.io.transport.monitor());
        if core.role() != Role::Leader || core.now() < self.next_transfer {
            return;
        }
        let voters = || core.peers().filter(|peer| peer.voter && peer.active);
        // With a stalled disk this node cannot vote, but still serves reads.
        let is_stalled = monitor.impairment() == Some(Impairment::StalledDisk);
        if is_stalled && voters().count() <= core.conf().voters.len() / 2 {
            return;
        }
        let current = voters().filter(|peer| peer.state == PeerState::Replicate);
        let best = current.map(|it| (monitor.penalty_of((it.id, 0)), Reverse(it.matched), it.id));
        if let Some((.., to)) = best.min().filter(|(penalty, ..)| *penalty < monitor.penalty()) {
            tracing::info!(%to, "transferring leadership to a healthier voter");
            let pause = TRANSFER_PAUSE_TIMEOUTS * self.config.election_timeout_ticks;
            self.next_transfer = Tick(core.now().0 + pause);
            // Cannot fail: this node leads, and the target is another voter.
            let _ = self.replica.transfer(to);
        }
    }
}
