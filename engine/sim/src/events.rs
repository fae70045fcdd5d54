//! Event handlers for loop iterations, connections, disks and node starts.

use engine::internal::bare::SnapshotJob;

use crate::NANOS_PER_MS;
use engine::{GroupId, Outcome, shard_of};

use crate::bandwidth::Bandwidth;
use crate::boot::SharedNode;
use crate::cluster::Cluster;
use crate::disk::{PendingWrite, Stage};
use crate::faults::Step;
use crate::messaging::is_messaging;
use crate::node::Input;
use crate::operator::is_admin;
use crate::plant::Plant;
use crate::queue::Event;
use crate::reshard::is_reshard;
use crate::splits::is_of_splits;
use wal::SyncMethod;
use wal::record::BLOCK_BYTES;

impl Cluster {
    pub(crate) fn handle_event(&mut self, event: Event) {
        match event {
            Event::Turn { node } => self.turn_if_due(node),
            Event::Accept { conn } => self.accept_connection(conn),
            Event::Connected { conn } => self.deliver(conn, 0, Input::Connected { conn }),
            Event::Arrive { conn, to, bytes } => {
                let words = [1, conn, to as u64, crate::hash(&bytes)];
                self.trace.note(self.now, &words, || {
                    format!("connection {conn} side {to}: {} bytes", bytes.len())
                });
                self.deliver(conn, to, Input::Bytes { conn, bytes });
            }
            Event::Transmit { conn, side } => {
                self.network.resume(self.now, conn, side, &mut self.queue);
            }
            Event::Keepalive { conn } => self.probe(conn),
            Event::Closed { conn, side } => {
                self.deliver(conn, side, Input::Closed { conn });
                self.network.close(self.now, conn, side, true, &mut self.queue);
            }
            Event::DiskDone { node, starts, op } => match self.disk_hangs_until(node) {
                Some(end) => self.queue.push(end, event),
                None => self.disk_done(node, starts, op),
            },
            Event::Segment { node, starts } => self.create_segment(node, starts),
            Event::DiskTask { node, starts, group } => {
                self.watch_database(node);
                self.run_disk_task(node, starts, group);
                self.watch_database(node);
                self.follow_ledger();
            }
            Event::SnapshotJob { node, starts } => self.run_snapshot_job(node, starts),
            Event::Client(event) => self.client_event(event),
            Event::Burst { client, repeat } => self.burst(client, repeat),
            Event::LatePacket { node, group, command } => self.inject_packet(node, group, command),
            Event::CloseChannels => self.close_channels(),
            Event::Reshard(event) => self.reshard_event(event),
            Event::Splits(event) => self.split_event(event),
            Event::Service(event) => self.service_event(event),
            Event::ChangeMembers => self.change_members(),
            Event::Operate => self.operate(),
            Event::AdminRequest { node, ticket, group, op } => {
                self.push_input(node, Input::Admin { ticket, group, op });
            }
            Event::AdminReply { ticket, outcome } => self.receive_admin_reply(ticket, outcome),
            Event::Fault => self.inject_random_fault(),
            Event::CopyDisks => self.take_images(),
            Event::FailMajority => self.fail_majority(),
            Event::Lag => self.fall_behind(),
            Event::NewDisk { node } => self.replace_disk(node),
            Event::Repair(event) => self.repair_event(event),
            Event::Stranger(event) => self.stranger_event(event),
            Event::Lease(event) => self.lease_event(event),
            Event::Stall(event) => self.stall_event(event),
            Event::Bandwidth(event) => self.bandwidth_event(event),
            Event::MachineFaults => self.advance_machine_faults(),
            Event::LastingFault => self.begin_lasting_fault(),
            Event::ProbeRound => self.probe_round(),
            Event::EndFault(fault) => self.end_fault(fault),
            Event::Start { node }
                if self.reshard.keeps_down(node)
                    || self.splits.keeps_down(node)
                    || self.is_emptied(node)
                    || self.is_impersonated(node)
                    || self.is_absent(node) => {}
            Event::Start { node } => self.start(node),
            Event::Heal => self.heal(),
            Event::StopClients => self.quiet = true,
            Event::FinalChecks if self.postpone_final_checks() => {}
            Event::FinalChecks => {
                self.run_final_checks();
                self.check_quiescence();
            }
        }
    }

    /// Routes an outcome to the sender of its request.
    pub(crate) fn route_outcome(&mut self, place: usize, ticket: u64, outcome: Outcome) {
        if is_messaging(ticket) {
            self.messaging_outcome(ticket, outcome);
        } else if is_reshard(ticket) {
            self.reshard_outcome(ticket, outcome);
        } else if is_of_splits(ticket) {
            self.split_outcome(ticket, outcome);
        } else if is_admin(ticket) {
            let at = self.client_delay();
            self.queue.push(at, Event::AdminReply { ticket, outcome });
        } else {
            self.key_value_outcome(place, ticket, outcome);
        }
    }

    fn turn_if_due(&mut self, place: usize) {
        let node = &mut self.nodes[place];
        if node.turn_at != Some(self.now) {
            return;
        }
        node.turn_at = None;
        if node.paused_until > self.now {
            let at = node.paused_until;
            return self.wake(place, at);
        }
        self.trace
            .note(self.now, &[0, place as u64], || format!("node {} turns", self.plan.name(place)));
        self.turn(place);
    }

    /// Whether a process has the address of the node at `place`.
    fn listens(&self, place: usize) -> bool {
        self.nodes[place].host.is_some() || self.is_occupied(place)
    }

    fn accept_connection(&mut self, conn: u64) {
        let Some((nodes, via)) = self.network.conns.get(&conn).map(|c| (c.nodes, c.via)) else {
            return;
        };
        if via.is_none_or(|place| self.nodes[place].host.is_some()) && self.listens(nodes[1]) {
            self.network.accepted(self.now, conn, &mut self.queue);
            self.push_input(nodes[1], Input::Accepted { conn });
        } else {
            self.network.close(self.now, conn, 1, false, &mut self.queue);
        }
    }

    fn probe(&mut self, conn: u64) {
        let Some(nodes) = self.network.conns.get(&conn).map(|c| c.nodes) else { return };
        let runs = self.listens(nodes[1]);
        self.network.probe(self.now, conn, runs, &mut self.queue);
    }

    fn deliver(&mut self, conn: u64, side: usize, input: Input) {
        let Some(nodes) = self.network.conns.get(&conn).map(|c| c.nodes) else { return };
        let place = nodes[side];
        if self.network.is_open(conn, side) {
            self.push_input(place, input);
        } else if self.listens(place) {
            // A restarted node does not know this connection, and resets it.
            self.network.close(self.now, conn, side, false, &mut self.queue);
        }
    }

    fn disk_done(&mut self, place: usize, starts: u64, op: wal::op::OpId) {
        let node = &mut self.nodes[place];
        if node.starts != starts || node.host.is_none() {
            return;
        }
        let failed = std::mem::take(&mut node.write_fails);
        let lies = self.plant == Some(Plant::LyingDisk) && op.0 % 8 == 5;
        if let Some(host) = &node.host {
            let mut disk = node.disk.borrow_mut();
            let of_flush = |write: &&PendingWrite| write.stage == Stage::Flushing;
            match host.writes.iter().find(|f| f.op.id == op) {
                // After a failed write, the contents of its sectors are undefined.
                Some(write) if failed => disk.tear(write, &mut self.rng),
                None if failed => {
                    let flushed = host.writes.iter().filter(of_flush);
                    flushed.for_each(|write| disk.tear(write, &mut self.rng));
                }
                _ if lies => {}
                Some(write) if self.plan.sync == SyncMethod::Dsync => disk.write(write),
                Some(_) => {}
                None => disk.flush(&host.writes),
            }
        }
        if !self.crashes_at(place, Step::WriteDone) && !self.crashes_at_wal_op(place) {
            self.push_input(place, Input::Done { op, failed });
        }
    }

    fn create_segment(&mut self, place: usize, starts: u64) {
        let node = &mut self.nodes[place];
        let never = self.plant == Some(Plant::NoRoomForEver) && node.was_full;
        if node.starts != starts || node.host.is_none() {
            return;
        }
        if node.disk_full || never {
            let at = self.now + 50 * NANOS_PER_MS;
            return self.queue.push(at, Event::Segment { node: place, starts });
        }
        let Some(host) = &mut node.host else { return };
        let id = wal::op::SegmentId(host.next_segment);
        host.next_segment += 1;
        let old = host.freed.pop_front();
        let mut disk = node.disk.borrow_mut();
        let file = old.and_then(|old| disk.remove(old));
        let recycled = file.is_some();
        let mut file = file.unwrap_or_else(|| vec![0; self.plan.segment_bytes as usize]);
        // A recycled segment keeps its old contents, except for the header.
        file[..BLOCK_BYTES].fill(0);
        disk.files.insert(id, file);
        drop(disk);
        if !self.crashes_at(place, Step::SegmentCreated) && !self.crashes_at_wal_op(place) {
            self.push_input(place, Input::Segment { id, recycled });
        }
    }

    /// Completes the oldest snapshot job, unless the node has crashed since it was queued.
    fn run_snapshot_job(&mut self, place: usize, starts: u64) {
        let node = &mut self.nodes[place];
        let Some(host) = node.host.as_mut().filter(|_| node.starts == starts) else { return };
        let Some(job) = host.worker.queued.pop_front() else { return };
        let publishes = matches!(job, SnapshotJob::End | SnapshotJob::Keep { .. });
        let events = host.worker.work(job, &mut host.store.borrow_mut(), self.plant);
        if publishes && self.crashes_at(place, Step::SnapshotStored) {
            return;
        }
        events.into_iter().for_each(|event| self.push_input(place, Input::Snapshot(event)));
    }

    /// Starts all shards of a node. If one fails, the whole node stays down.
    fn start(&mut self, node: usize) {
        if self.listens(node) || self.waits_for_disk(node) || !self.configure_leases(node) {
            return;
        }
        self.trace.note(self.now, &[2, node as u64], || format!("node {} starts", node + 1));
        self.change_cores(node);
        self.start_server(node);
        self.start_split_node(node);
        self.start_service(node);
        for place in self.plan.places(node) {
            match self.start_shard(place) {
                Ok(()) => self.wake(place, self.now),
                Err(what) => {
                    for place in self.plan.places(node) {
                        self.nodes[place].host = None;
                    }
                    self.stop_server(node);
                    let excused = self.plan.places(node).any(|place| self.nodes[place].is_corrupt);
                    if !excused {
                        return self.fail(what);
                    }
                    self.stats.refusals += 1;
                    let words = [8, node as u64];
                    return self.trace.note(self.now, &words, || format!("start refused: {what}"));
                }
            }
        }
    }

    fn start_shard(&mut self, place: usize) -> Result<(), String> {
        let (now, plan, plant) = (self.now, self.plan.of_node(place), self.plant);
        let keeps_counts = self.has_cores_plant(Plant::FormerCountKept);
        let node = &mut self.nodes[place];
        let ours = |group: &GroupId| shard_of(*group, plan.shards) == node.shard;
        self.oracle.record_restart(node.node, |group| ours(&group), &node.store.borrow());
        let before = node.log.clone();
        let shared = match &self.service {
            Some(service) => service.shared_node(node.node),
            None => self.splits.node(node.node).map(|it| it as &dyn SharedNode),
        };
        node.boot(now, &plan, plant, self.reshard.context(node.node), shared, self.is_on_disk)?;
        let checked = node.check_recovery(before.as_deref());
        let healed = self.healed.is_some();
        if let Some(host) = &mut node.host {
            host.links.never_redials = plant == Some(Plant::NeverRedial) && healed;
            if self.bandwidth.as_ref().is_some_and(Bandwidth::has_flow_control) {
                host.links.enable_flow_control();
                host.worker.acknowledge_chunks();
            }
            host.links.keeps_counts = keeps_counts;
        }
        self.require(checked);
        self.enable_repair(place);
        self.enable_identity(place);
        self.limit_slices(place);
        Ok(())
    }
}
