//! Graceful shutdown: transfer leadership, redirect clients, finish their commands, drain
//! requests, close.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Host;
use super::effects::Outgoing;
use super::mesh::{Milestone, ShardMessage};
use crate::api::request::RequestError;
use crate::shard::Effects;
use crate::telemetry::metrics::ShardMetrics;

/// Time allowed for leadership transfers.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long clients are still redirected after leadership was transferred.
const REDIRECT_PERIOD: Duration = Duration::from_millis(300);
/// Time allowed for the commands that clients have sent, each of which may need many requests.
const FINISH_TIMEOUT: Duration = Duration::from_millis(1500);
/// Time allowed for requests in flight, and again for the replies of other shards.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// The phases of a shard's shutdown, in order. `deadline` ends a wait that does not end by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shutdown {
    /// No shutdown was requested.
    Running,
    /// Leadership is moving to other nodes. `redirect` is the length of the next phase.
    Transferring { deadline: Instant, redirect: Duration },
    /// Clients are learning the new leaders.
    Redirecting { deadline: Instant, until: Instant },
    /// Waiting for the other shards to finish their transfers.
    Transferred { deadline: Instant },
    /// New input of clients is discarded, and their earlier commands are served.
    Finishing { deadline: Instant },
    /// Waiting for the clients of the other shards, which may need the groups of this one.
    Finished { deadline: Instant },
    /// New requests are refused; requests in flight may finish.
    Draining { deadline: Instant },
    /// All replicas have stopped. Waiting for the replies that other shards owe to local clients.
    Drained { deadline: Instant },
}

impl Shutdown {
    /// Whether new requests and clients are refused.
    pub(super) fn refuses_requests(self) -> bool {
        matches!(self, Self::Draining { .. } | Self::Drained { .. })
    }
}

/// Sets the `failed` metric when a shard stops without a shutdown request, including by a panic.
pub(super) struct EndGuard {
    metrics: Arc<ShardMetrics>,
    as_asked: bool,
}

impl EndGuard {
    pub(super) fn new(metrics: Arc<ShardMetrics>) -> Self {
        Self { metrics, as_asked: false }
    }
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        self.metrics.failed.set(u64::from(!self.as_asked));
    }
}

impl Drop for Host {
    /// Cancels the tasks after a panic too. They hold the handle that holds them.
    fn drop(&mut self) {
        self.handle.tasks().close();
    }
}

impl Host {
    /// Starts the shutdown. Requests are served until every shard has transferred its leaders.
    pub(super) fn begin_shutdown(&mut self, now: Instant) {
        self.shard.stop_leases();
        self.shard.drain_leaders();
        let redirect =
            if self.shard.can_transfer_leaders() { REDIRECT_PERIOD } else { Duration::ZERO };
        self.shutdown = Shutdown::Transferring { deadline: now + TRANSFER_TIMEOUT, redirect };
    }

    /// Skips all phases of the shutdown, and the final sync of on-disk state machines.
    pub(super) fn abort(&mut self, now: Instant) {
        self.disk.iter_mut().for_each(|disk| disk.skip_final_sync());
        self.shutdown = Shutdown::Drained { deadline: now };
    }

    /// Passes through every phase that is complete. Returns true when the loop must exit: the
    /// shutdown has finished or the WAL has failed.
    pub(super) fn advance_shutdown(&mut self, now: Instant) -> bool {
        use Shutdown::{
            Drained, Draining, Finished, Finishing, Redirecting, Transferred, Transferring,
        };

        if self.shard.has_failed() {
            return true;
        }
        loop {
            self.shutdown = match self.shutdown {
                // The shard may win an election, or find a successor, in any of these phases.
                Transferring { deadline, .. }
                | Redirecting { deadline, .. }
                | Transferred { deadline }
                    if now < deadline && self.shard.can_transfer_leaders() =>
                {
                    return false;
                }
                Transferring { deadline, redirect } => {
                    Redirecting { deadline, until: now + redirect }
                }
                Redirecting { deadline, until } if now >= until => {
                    self.mesh.note_passed(Milestone::Transferred);
                    Transferred { deadline }
                }
                Redirecting { deadline, .. } | Transferred { deadline }
                    if self.mesh.all_passed(Milestone::Transferred)
                        || now >= deadline + REDIRECT_PERIOD =>
                {
                    self.connections.stop_input();
                    Finishing { deadline: now + FINISH_TIMEOUT }
                }
                Finishing { deadline } => {
                    if !self.connections.close_finished(now) && now < deadline {
                        return false;
                    }
                    self.mesh.note_passed(Milestone::Finished);
                    Finished { deadline }
                }
                Finished { deadline }
                    if self.mesh.all_passed(Milestone::Finished) || now >= deadline =>
                {
                    self.shard.forwarding_mut().refuse_forwarded();
                    Draining { deadline: now + DRAIN_TIMEOUT }
                }
                Draining { deadline } if self.is_quiet() || now >= deadline => {
                    self.with_shard(|shard, io| shard.end(io));
                    self.deliver();
                    self.mesh.note_passed(Milestone::Drained);
                    Drained { deadline: deadline + DRAIN_TIMEOUT }
                }
                Drained { deadline } => {
                    return self.is_quiet() && self.mesh.all_passed(Milestone::Drained)
                        || now >= deadline;
                }
                _ => return false,
            };
        }
    }

    /// Whether no request, reply or WAL write is in flight on this shard.
    fn is_quiet(&self) -> bool {
        let answered = self.connections.outstanding() == 0 && self.handle.outstanding() == 0;
        let sent = self.work.outgoing.iter().all(Outgoing::is_empty)
            && self.work.outcomes.is_empty()
            && !self.shard.forwarding().has_output()
            && !self.peers.has_unsent_replies();
        let done =
            self.shard.pending_requests() == 0 && answered && sent && self.wal.in_flight() == 0;
        done && !self.connections.is_sending_replies(self.work.now)
    }

    /// Fails pending requests, cancels the tasks, closes the WAL and all sockets, and waits for
    /// their I/O to complete.
    pub(super) fn close(&mut self) {
        self.with_shard(|shard, io| shard.end(io));
        self.deliver();
        // Lets every task see the outcome that it was waiting for: the current sweep, and one more.
        let mut budget = DRAIN_TIMEOUT;
        for _ in 0..2 {
            self.run_tasks(&mut budget);
        }
        self.handle.tasks().close();
        self.flush_task_sockets();
        if !self.shutdown.refuses_requests() {
            self.fail_requests();
        }
        self.flush_mesh();
        self.flush_peers(self.work.now);
        self.close_sockets(true);
        self.wal.close();
        self.finish();
        self.end.as_asked = self.shutdown.refuses_requests();
    }

    /// Fails the requests of a shard that stops alone. The other shards would wait for ever.
    pub(super) fn fail_requests(&mut self) {
        self.receiver.close();
        self.with_shard(|shard, io| shard.end(io));
        let mut requests = std::mem::take(&mut self.work.requests);
        while let Some(message) = self.receiver.take_late() {
            if let ShardMessage::Requests(more, _) = message {
                requests.extend(more);
            }
        }
        for request in requests {
            self.with_shard(|_, io| io.reply(request.reply_to, Err(RequestError::Stopped)));
        }
        while self.flush_mesh() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn close_sockets(&mut self, flush: bool) {
        for id in self.sockets.ids() {
            self.sockets.hold(id, false);
            self.sockets.close(id, flush);
        }
    }

    /// Drives the ring until the WAL and the sockets are closed, for at most two seconds.
    fn finish(&mut self) {
        let started = Instant::now();
        let mut flushing = true;
        while started.elapsed() < Duration::from_secs(2) {
            // Stop waiting for clients that do not read their last replies.
            if flushing && started.elapsed() > Duration::from_millis(500) {
                flushing = false;
                self.close_sockets(false);
            }
            self.submit(Instant::now());
            if self.wal.is_closed() && self.sockets.in_flight() == 0 {
                break;
            }
            if self.ring.enter(Some(Duration::from_millis(20))).is_err() {
                break;
            }
            self.digest_completions();
        }
    }
}
