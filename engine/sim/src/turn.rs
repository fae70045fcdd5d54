//! One loop iteration of a node, in the real host's order: completions, input, timers, the shard,
//! WAL writes, then sends.

use std::rc::Rc;
use std::time::Duration;

use multi_raft::PeerShard;
use raft_core::{Index, Message, NodeId, Tick};
use wal::uring::BEACON_AFTER;

use engine::Op;
use engine::internal::bare::{SnapshotEvent, SnapshotJob, ticks_asleep, ticks_per_turn};
use net::flow::{Class, LARGE_REPLIES_TAG};
use net::{Answer, Bulk, FORWARDING_TAG};

use crate::bandwidth::{Bandwidth, FILLER_TAG};
use crate::boot::learn_versions;
use crate::cluster::Cluster;
use crate::disk::{PendingWrite, Stage};
use crate::faults::Step;
use crate::links::Wire;
use crate::messaging::Submission;
use crate::node::{Host, Input, TICK};
use crate::plant::Plant;
use crate::queue::Event;
use crate::snapshots::UPLOADER;
use crate::{NANOS_PER_MS, Nanos};

/// The length of a read lease: a third of an election timeout.
const LEASE_TICKS: u64 = 26;
/// After a turn this long, half an election timeout, a shard extends the timeouts of its peers.
const STALL_TICKS: u64 = 40;

impl Cluster {
    /// Runs one turn of a shard that is not paused. Does nothing if its node is down.
    pub(crate) fn turn(&mut self, place: usize) {
        let Some(mut host) = self.nodes[place].host.take() else { return };
        let clock = self.nodes[place].clock(self.now);
        host.clock_ms.set(self.nodes[place].wall_ms(self.now));
        host.shard.set_unix_ms(host.clock_ms.get());
        let of_log = |input: &Input| matches!(input, Input::Done { .. } | Input::Segment { .. });
        let has_wal_completion = host.inputs.iter().any(of_log);
        // With leases, time advances before the input is parsed, because short turns serve reads.
        let uses_leases = self.plan.uses_leases(host.view.node());
        if uses_leases && !self.has_outdated_clock(place) {
            self.move_time(&mut host, clock, self.nodes[place].suspended);
        }
        let poisoned = self.process_inputs(place, &mut host, clock);
        if !uses_leases {
            self.move_time(&mut host, clock, self.nodes[place].suspended);
        }
        let down = host.links.advance_to(clock, &mut self.wire());
        for peer in down {
            host.link_down(peer);
        }
        host.check_snapshot_timeouts(clock);
        self.watch_health(&mut host, clock);
        let busy = host.with_shard(|shard, io| {
            if poisoned {
                shard.fail(io);
            }
            shard.turn(io)
        });
        if self.has_planted(Plant::EarlierBeatReplyConfirms) {
            let replies = host.links.repeated_replies();
            replies.for_each(|(peer, reply)| host.shard.step_peer_shard(peer, reply));
        }
        self.broadcast_node_changes(&mut host);
        host.flush_repair();
        let stopped = host.shard.has_failed();
        let output = std::mem::take(&mut host.output);
        self.nodes[place].host = Some(host);
        self.finish_turn(place, output);
        self.flush_messaging(place);
        self.start_disk_tasks(place);
        if self.crashes_at(place, Step::BeforeSubmit) {
            return;
        }
        let began = self.submit(place, clock);
        if self.crashes_at(place, Step::BeforeSend) || began && self.crashes_at_wal_op(place) {
            return;
        }
        let wire = &mut Wire { now: self.now, network: &mut self.network, queue: &mut self.queue };
        if let Some(host) = &mut self.nodes[place].host {
            host.links.flush(clock, wire);
        }
        if self.crashes_at(place, Step::AfterSend)
            || has_wal_completion && self.crashes_at_wal_op(place)
        {
            return;
        }
        if stopped {
            return self.kill(place, false);
        }
        self.charge_slice(place);
        self.sleep(place, busy);
    }

    pub(crate) fn wire(&mut self) -> Wire<'_> {
        Wire { now: self.now, network: &mut self.network, queue: &mut self.queue }
    }

    /// Processes the queued inputs. Returns whether the WAL has failed.
    fn process_inputs(&mut self, place: usize, host: &mut Host, clock: Nanos) -> bool {
        for input in std::mem::take(&mut host.inputs) {
            match input {
                Input::Done { op, failed } => {
                    let log = Rc::clone(&host.log);
                    let failed = failed && self.plant != Some(Plant::FailedWriteIgnored);
                    log.done(&mut host.writes, op, failed);
                }
                Input::Segment { id, recycled } => {
                    host.ordered -= 1;
                    let (salt, mut log) = (self.rng.next(), host.log.log.borrow_mut());
                    if recycled {
                        log.offer_recycled(id, salt, 0);
                    } else {
                        log.offer(id, salt, 0);
                    }
                }
                Input::Accepted { conn } => host.links.accepted(conn),
                Input::Connected { conn } => host.links.connected(conn, clock, &mut self.wire()),
                Input::Closed { conn } => {
                    if let Some(peer) = host.links.closed(conn, clock) {
                        host.link_down(peer);
                    }
                }
                Input::Bytes { conn, bytes } => {
                    self.receive_bytes(host, conn, &bytes, clock);
                }
                Input::Snapshot(SnapshotEvent::Kept { from, group, last, next })
                    if from != UPLOADER =>
                {
                    let answer = Bulk::Answer(Answer { group, last, next });
                    host.links.push_in_class(
                        |peer| peer.serves(from, group),
                        Class::Urgent,
                        &answer,
                    );
                }
                Input::Snapshot(event) => {
                    host.with_shard(|shard, io| shard.snapshot_news(event, io));
                }
                Input::DiskReport(report) => {
                    host.with_shard(|shard, io| shard.finish_disk_task(report, io));
                }
                Input::PeerBusy(node) => host.mark_peers_busy(node, host.shard.now(), clock),
                Input::Client(input) => self.receive_client_input(place, host, input),
                Input::Admin { ticket, group, op } => {
                    host.pending.insert(ticket, false);
                    host.with_shard(|shard, io| {
                        shard.request(group, Op::Admin(Box::new(op)), ticket, io)
                    });
                }
                Input::Submit(Submission { ticket, group, op, options }) => {
                    host.pending.insert(ticket, false);
                    host.with_shard(|shard, io| shard.submit(group, op, ticket, options, io));
                }
                Input::MailOutcome { ticket, outcome } => host.shard.mail_outcome(ticket, &outcome),
            }
        }
        let log = host.log.log.borrow();
        let writer = log.writer();
        let early = self.plant == Some(Plant::AckBeforeDurable);
        let mark = if early { writer.appended() } else { writer.durable() };
        let is_poisoned = writer.poisoned().is_some();
        drop(log);
        while self.has_short_turns && host.shard.durable_in_part(mark.0, 1) {
            self.maybe_short_turn(host);
        }
        host.shard.durable(mark.0);
        is_poisoned
    }

    fn maybe_short_turn(&mut self, host: &mut Host) {
        if self.has_short_turns
            && host.log.log.borrow().writer().poisoned().is_none()
            && self.rng.below(2) == 0
        {
            host.with_shard(|shard, io| shard.short_turn(io));
        }
    }

    fn receive_bytes(&mut self, host: &mut Host, conn: u64, bytes: &[u8], clock: Nanos) {
        let Some((peer, came_up)) = host.links.received(conn, bytes, clock, &mut self.wire())
        else {
            return;
        };
        if came_up {
            let own = host.view.node();
            self.check_connection(own.0 as usize - 1, conn);
            self.check_channel(own.0 as usize - 1, peer.node(), host.links.channel_to(peer));
            for former in host.links.take_replaced() {
                host.link_down(former);
            }
            host.report_lost_messages(peer);
            host.note_connected(peer, true);
            learn_versions(&host.view, &self.plan);
            host.shard.peer_shard_up(peer, self.plan.has_streams());
            if let Some(bandwidth) = &self.bandwidth {
                bandwidth.enable_large_replies(host, peer);
            }
            if self.degraded.is_some() {
                let is_relayed = self.network.is_relayed(conn);
                host.shard.monitor().connected((peer.node(), peer.shard()), is_relayed);
            }
            let links = &host.links;
            host.shard.campaign_where_preferred(|node| node == own || links.is_up(node));
            if peer.shard() == 0 {
                host.shard.send_node_updates(peer.node());
            }
            host.shard.greet_peer_shard(peer);
            host.shard.open_repair(peer.node());
        }
        loop {
            match host.links.next_message(peer) {
                Ok(Some((group, message))) => {
                    let envelope = (peer.node(), group, message);
                    for (from, group, message) in
                        host.shuffle.pass(self.now, envelope, &mut self.rng)
                    {
                        self.step(host, from, group, message);
                        self.maybe_short_turn(host);
                    }
                }
                Ok(None) => break,
                Err(error) => {
                    host.output.fail(format!("Whole Frames: corrupt peer stream: {error}"));
                    return;
                }
            }
        }
        while let Some(message) = host.links.next_node_message(peer) {
            let is_planted = self.has_cores_plant(Plant::BeatOnOtherConnection);
            let from = if is_planted { host.links.first_of(peer) } else { peer };
            host.shard.step_peer_shard(from, message);
        }
        while let Some(bulk) = host.links.next_bulk(peer) {
            match bulk {
                // Drop the chunks of a group that has no replica here.
                Bulk::Piece(piece) if host.shard.machine(piece.group).is_none() => {}
                Bulk::Piece(piece) => {
                    host.jobs.push(SnapshotJob::Keep { from: peer.node(), piece })
                }
                Bulk::Note(bytes) => match &bytes[..] {
                    [FORWARDING_TAG, rest @ ..] => self.receive_forwarding(host, peer, rest),
                    [LARGE_REPLIES_TAG, rest @ ..] => self.receive_large_replies(host, peer, rest),
                    [FILLER_TAG, ..] => self.bandwidth.iter_mut().for_each(Bandwidth::count_filler),
                    [engine::internal::bare::REPAIR_TAG, ..] => {
                        self.receive_repair(host, peer.node(), &bytes);
                    }
                    [net::health::HEALTH_TAG, ..] => {
                        let (from, now) =
                            ((peer.node(), peer.shard()), Duration::from_nanos(clock));
                        assert!(host.shard.monitor().receive(from, &bytes, now), "a valid report");
                    }
                    message => host.receive_control(peer, message),
                },
                Bulk::Answer(answer) => {
                    self.bandwidth.iter_mut().for_each(Bandwidth::count_chunk);
                    if host.links.acknowledge_chunk(peer, answer, clock) {
                        host.extend_transfer(peer.node(), answer.group, clock);
                    }
                }
            }
        }
    }

    fn step(
        &mut self,
        host: &mut Host,
        from: NodeId,
        group: raft_core::GroupId,
        mut message: Message,
    ) {
        if self.outage().down == Some(group) {
            return;
        }
        self.check_calm(from, &message);
        self.check_saturated(from, &message);
        let own = host.view.node();
        let others = (1..=self.plan.nodes as u64).map(NodeId);
        let other = others.clone().find(|n| *n != own && *n != from);
        let again = match (&message, self.plant) {
            (Message::RequestVoteReply(m), Some(Plant::CountVoteTwice)) => m.granted,
            (Message::PreVoteReply(m), Some(Plant::CountVoteTwice)) => m.granted,
            (Message::AppendEntriesReply(_), Some(Plant::CountAckTwice)) => true,
            _ => false,
        };
        if let (Message::AppendEntries(m), Some(Plant::IgnorePrevTerm)) = (&mut message, self.plant)
        {
            let replica = host.shard.raft().replica(group);
            let here = replica.and_then(|r| r.term_at(m.prev.index));
            m.prev.term = here.filter(|_| m.prev.index > Index(0)).unwrap_or(m.prev.term);
        }
        if let (Message::AppendEntriesReply(_), Some(Plant::LearnerCounts)) = (&message, self.plant)
        {
            let conf = host.shard.raft().replica(group).map(|replica| replica.conf());
            let conf = conf.filter(|conf| !conf.is_voter(from));
            let voter = conf.and_then(|conf| conf.voters.iter().find(|id| **id != own)).copied();
            if let Some(voter) = voter {
                host.shard.step(group, voter, message.clone());
            }
        }
        if let Some(other) = other.filter(|_| again) {
            host.shard.step(group, other, message.clone());
        }
        let is_transfer = matches!(message, Message::TimeoutNow(_))
            && host.shard.raft().replica(group).is_some_and(|core| core.leader() == Some(from));
        host.shard.step(group, from, message);
        if is_transfer {
            self.check_transfer_target(host, group);
        }
    }

    /// Submits WAL writes and snapshot jobs, and requests spare segments. Returns whether it
    /// submitted a write or a flush.
    fn submit(&mut self, place: usize, clock: Nanos) -> bool {
        let node = &mut self.nodes[place];
        let (starts, slowness) = (node.starts, node.disk_slowness);
        let Some(host) = &mut node.host else { return false };
        let (shared, mut began) = (Rc::clone(&host.log), false);
        let mut log = shared.log.borrow_mut();
        while let Some(freed) = log.take_freed() {
            if freed.reusable {
                host.freed.push_back(freed.segment);
            } else {
                shared.disk.borrow_mut().remove(freed.segment);
            }
        }
        let mut relocations = Vec::new();
        log.relocations(&mut relocations);
        for what in relocations {
            if let Ok(entry) = shared.entry(&log, what.group, what.id.index) {
                log.relocate(&what, &entry);
            }
        }
        let target = if log.writer().has_segment() { 3 } else { 1 };
        for _ in log.writer().spares() + host.ordered..target {
            host.ordered += 1;
            let at = self.now + self.rng.between(1, 20) * NANOS_PER_MS * slowness;
            self.queue.push(at, Event::Segment { node: place, starts });
        }
        if !log.writer().wants_beacon() {
            host.beacon_at = None;
        } else {
            let due = *host.beacon_at.get_or_insert(clock + BEACON_AFTER.as_nanos() as u64);
            if clock >= due {
                log.writer_mut().beacon();
                host.beacon_at = None;
            }
        }
        if self.degraded.is_some() && log.writer().appended() > log.writer().durable() {
            let timer = host.shard.monitor().disk();
            timer.submitted(log.writer().appended().0, Duration::from_nanos(clock));
        }
        let (now, rng) = (self.now, &mut self.rng);
        for job in host.jobs.drain(..) {
            // One thread runs the snapshot jobs, so they complete in order.
            let at = host.worker.free_at.max(now) + rng.between(20, 5_000) * 1000 * slowness;
            host.worker.free_at = at;
            host.worker.queued.push_back(job);
            self.queue.push(at, Event::SnapshotJob { node: place, starts });
        }
        while let Some(op) = log.next_op() {
            let bytes = log.writer().op_bytes(&op).to_vec();
            let words = [4, place as u64, op.segment.0, op.offset, crate::hash(&bytes)];
            self.trace.note(self.now, &words, || {
                let name = self.plan.name(place);
                format!("node {name} writes {} bytes at {}", bytes.len(), op.offset)
            });
            host.writes.push(PendingWrite { op, bytes, stage: Stage::Submitted });
            began = true;
            let nanos = self.plan.write_nanos * slowness;
            let at = self.now + nanos / 2 + self.rng.below(nanos);
            self.queue.push(at, Event::DiskDone { node: place, starts, op: op.id });
        }
        if let Some(sync) = log.next_sync() {
            for write in host.writes.iter_mut().filter(|write| write.stage == Stage::Cached) {
                write.stage = Stage::Flushing;
            }
            let nanos = self.plan.write_nanos * slowness;
            let at = self.now + nanos / 2 + self.rng.below(nanos);
            self.queue.push(at, Event::DiskDone { node: place, starts, op: sync.id });
            began = true;
        }
        began
    }

    /// Advances Raft's time with the node's clock, by a limited number of ticks after a stall.
    fn move_time(&self, host: &mut Host, clock: Nanos, slept: Nanos) {
        let lease_ticks = self.lease_ticks(host.view.node());
        // A suspension stops the clock, but leases count it. The total falls if one ends early.
        let suspended = slept.saturating_sub(std::mem::replace(&mut host.slept, slept));
        let elapsed =
            clock.saturating_sub(host.ticked) + if lease_ticks > 0 { suspended } else { 0 };
        let passed = elapsed / TICK;
        let step = passed.min(ticks_per_turn(lease_ticks));
        let has_stalled = passed > step;
        host.ticked =
            if has_stalled { clock } else { clock.max(host.ticked).saturating_sub(elapsed % TICK) };
        let is_planted = has_stalled && self.has_stall_plant(Plant::StallTakesNoTime);
        let now = Tick(host.shard.now().0 + if is_planted { 0 } else { step });
        if passed >= STALL_TICKS && self.stalls.is_some() {
            host.mark_peers_busy(None, now, clock);
        }
        host.shard.advance_to(now);
    }

    fn lease_ticks(&self, node: NodeId) -> u64 {
        if self.plan.uses_leases(node) { LEASE_TICKS } else { 0 }
    }

    /// Schedules the shard's next turn for its earliest deadline, or at once if it has work left.
    fn sleep(&mut self, place: usize, busy: bool) {
        let asleep = ticks_asleep(self.lease_ticks(self.nodes[place].id()));
        let node = &mut self.nodes[place];
        let Some(host) = &mut node.host else { return };
        let check = host.shard.monitor().next_deadline().map(|at| at.as_nanos() as Nanos);
        let log = host.log.log.borrow();
        let busy = busy || log.is_relocating() && log.writer().is_idle();
        drop(log);
        if busy {
            let at = self.now + 20_000;
            return self.wake(place, at);
        }
        let ticks = |at: Tick| at.0.saturating_sub(host.shard.now().0).min(asleep);
        let raft = host.shard.next_deadline().map(|at| host.ticked + TICK * ticks(at));
        let due =
            [raft, host.links.next_deadline(), host.beacon_at, check].into_iter().flatten().min();
        if let Some(due) = due {
            let at = node.when(due).max(self.now + 1000);
            self.wake(place, at);
        }
    }
}

impl Host {
    fn receive_control(&mut self, from: PeerShard, bytes: &[u8]) {
        match engine::internal::bare::ControlMessage::decode(bytes) {
            Some(message) => self.with_shard(|shard, io| shard.receive_control(from, message, io)),
            None => self.output.fail("Whole Frames: malformed control message"),
        }
    }
}
