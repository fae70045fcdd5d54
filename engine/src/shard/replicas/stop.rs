//! Stops one replica or the whole shard, and fails the requests that were pending.

use raft_core::{GroupId, LogId, Storage, Tick};

use crate::api::request::RequestError;
use crate::shard::apply::defragment::Defragmentation;
use crate::shard::membership::Ack;
use crate::shard::reads::leader::LeaderReads;
use crate::shard::requests::parking::Parking;
use crate::shard::writes::outcomes::OutcomeDeadlines;
use crate::shard::{Effects, Shard};
use crate::telemetry::events::Event;

impl<S: Storage> Shard<S> {
    /// Stops all replicas after a permanent WAL failure, and fails their pending requests.
    pub(crate) fn fail(&mut self, io: &mut impl Effects) {
        self.ctx.failed = true;
        tracing::error!("WAL failed; stopping all replicas of this shard");
        self.end(io);
    }

    /// Stops all replicas and fails their pending requests.
    pub(crate) fn end(&mut self, io: &mut impl Effects) {
        let groups: Vec<GroupId> = self.ctx.replicas.iter().map(|r| r.id).collect();
        for group in groups {
            self.stop_replica(group, io);
        }
        // A record that is not durable yet may or may not survive the restart.
        let unknown = LogId::default();
        let acks = self.persistence.take_acks();
        for ack in acks.chain(self.membership.take_acked()).collect::<Vec<_>>() {
            if let Ack::Reply(to, _) = ack {
                self.reply(to, Err(RequestError::Uncertain { id: unknown }), io);
            }
        }
        self.defragmentation = Defragmentation::default();
        self.end_cuts(io);
        self.end_follower_reads(io);
        self.end_forwarding(io);
        self.wake_sleepers(Tick(u64::MAX), io);
        self.parking = Parking::default();
        self.outcome_deadlines = OutcomeDeadlines::default();
        self.leader_reads = LeaderReads::default();
    }

    /// Stops a replica and its Raft core, and reports the fault.
    pub(in crate::shard) fn stop_faulted(
        &mut self,
        group: GroupId,
        cause: &str,
        io: &mut impl Effects,
    ) {
        self.ctx.note_fault(group, cause);
        self.stop_replica(group, io);
        // Fails only if the group has been removed since.
        let _ = self.ctx.raft.stop(group);
    }

    /// Stops one replica. Proposed writes are [abandoned](Self::abandon_write), and other requests
    /// fail with `Stopped`.
    pub(in crate::shard) fn stop_replica(&mut self, group: GroupId, io: &mut impl Effects) {
        self.staged.cancel(&mut self.ctx, &mut self.parking, group);
        let Some(replica) = self.ctx.replicas.get_mut(group) else {
            return;
        };
        replica.stopped = true;
        replica.leader = None;
        let (led, term) = (std::mem::take(&mut replica.leading), replica.newest.term);
        let asked = std::mem::take(&mut replica.reads_asked).into_iter().flat_map(|b| b.reads);
        let open = std::mem::take(&mut replica.reads_open);
        let parked = std::mem::take(&mut replica.parked);
        let transfer_waiters =
            std::mem::take(&mut replica.transfer_waiters).into_iter().map(|(_, reply_to)| reply_to);
        parked.iter().for_each(|request| self.parking.release(&request.op));
        self.stop_disk_machine(group, io);
        let reads = self
            .pipelines
            .hold_reads(&self.ctx, group, asked.chain(open))
            .into_iter()
            .map(|r| r.reply_to);
        let writes =
            self.ctx.replicas.get_mut(group).map(|replica| std::mem::take(&mut replica.writes));
        for write in writes.unwrap_or_default() {
            self.abandon_write(group, write, io);
        }
        self.drop_backlog(group, io);
        self.fail_deferred(group, io);
        self.fail_read_indexes(group, io);
        self.digests.cancel(group);
        for reply_to in reads.chain(parked.into_iter().map(|p| p.reply_to)) {
            self.reject(group, reply_to, RequestError::Stopped, io);
        }
        for reply_to in transfer_waiters {
            self.reply(reply_to, Err(RequestError::Stopped), io);
        }
        self.ctx.view.note_leader(group, None);
        if led {
            self.ctx.view.events().publish(Event::Leader { group, leader: None, term });
        }
        self.ctx.count_led(led, false);
        self.replays.end(&self.ctx, group);
    }
}
