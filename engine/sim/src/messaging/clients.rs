//! Pipelining clients, and the closing of channels to destroyed groups.
//!
//! A client stands for a connection's `Protocol`, so it runs on its node. It sends a pipeline in
//! bursts and continues after a refusal, as a client does that has not read its replies yet.

use engine::internal::bare::RequestOptions;
use engine::{GroupId, Outcome, PipelineId, RequestError};

use super::Count;
use super::codec::{Command, Message};
use super::host::Caller;
use super::pipeline_check::Sequence;
use crate::cluster::Cluster;
use crate::degraded::Probe;
use crate::plant::Plant;
use crate::queue::Event;
use crate::{NANOS_PER_MS, Nanos};

const CLIENTS: usize = 4;
const CLOSE_INTERVAL: Nanos = 500 * NANOS_PER_MS;

/// A client and its current pipeline.
#[derive(Clone, Copy, Default)]
pub(super) struct PipelineClient {
    node: usize,
    /// The run of the node that has the connection.
    starts: u64,
    id: PipelineId,
    /// Unique within a run.
    pipeline: u64,
    groups: [GroupId; 2],
    forward: bool,
    fenced: bool,
    /// The pipeline started after the recovery time.
    recovered: bool,
    unsent: u64,
    in_flight: u64,
    /// The longest pause between two bursts.
    pause: Nanos,
}

impl Cluster {
    pub(crate) fn start_messaging(&mut self) {
        if self.plan.messaging.is_none() {
            return;
        }
        self.messaging.clients = vec![PipelineClient::default(); CLIENTS];
        for client in 0..CLIENTS {
            self.queue.push(NANOS_PER_MS, Event::Burst { client, repeat: true });
        }
        self.queue.push(CLOSE_INTERVAL, Event::CloseChannels);
    }

    /// Adds bursts around the time of a fault, so that it hits requests in flight.
    pub(crate) fn burst_around(&mut self, fault_at: Nanos) {
        for client in 0..self.messaging.clients.len() {
            for spread in [1, 2, 8] {
                let at = fault_at - NANOS_PER_MS + self.rng.below(spread * NANOS_PER_MS);
                self.queue.push(at, Event::Burst { client, repeat: false });
            }
        }
    }

    pub(crate) fn burst(&mut self, client: usize, repeat: bool) {
        if self.quiet || !self.may_forward() {
            return;
        }
        let c = self.messaging.clients[client];
        let node = &self.nodes[c.node];
        if node.host.is_none() || node.starts != c.starts || c.unsent + c.in_flight == 0 {
            self.begin_pipeline(client);
        }
        for _ in 0..self.rng.between(1, 4).min(self.messaging.clients[client].unsent) {
            self.send_pipelined(client);
        }
        if repeat {
            let c = self.messaging.clients[client];
            let idle_ms =
                if self.healed.is_some() || self.has_lasting_fault() { 2000 } else { 300 };
            let pause = if c.unsent > 0 { c.pause } else { idle_ms * NANOS_PER_MS };
            self.queue.push(self.now + self.rng.between(1, pause), Event::Burst { client, repeat });
        }
    }

    fn begin_pipeline(&mut self, client: usize) {
        let (groups, forward) = ([self.any_group(), self.any_group()], self.rng.one_in(2));
        let mut node = self.rng.index(self.plan.nodes);
        if !forward && !self.rng.one_in(4) {
            let host = self.nodes[self.plan.place_of(node, groups[0])].host.as_ref();
            let leader = host.and_then(|host| host.view.leader(groups[0]));
            node = leader.map_or(node, |leader| leader.0 as usize - 1);
        }
        let recovery = self.plan.recovery_ms * NANOS_PER_MS;
        let is_up = self.nodes[node].host.is_some();
        self.messaging.counts.add_if(is_up, if forward { Count::Forwarded } else { Count::Direct });
        self.messaging.clients[client] = PipelineClient {
            node,
            starts: self.nodes[node].starts,
            id: self.messaging.clients[client].id.next(),
            pipeline: self.next_request(),
            groups,
            forward,
            fenced: !forward || !self.rng.one_in(4),
            recovered: self.healed.is_some_and(|at| self.now > at + recovery),
            unsent: if is_up { self.rng.between(2, 24) } else { 0 },
            in_flight: 0,
            pause: [1, 10, 100, 400][self.rng.index(4)] * NANOS_PER_MS,
        };
    }

    /// Chooses a group. While its number is unused, that is the destroyed or the next generation.
    fn any_group(&mut self) -> GroupId {
        self.messaging.generations.extend(&self.lifecycle.active);
        let last = self.messaging.generations[&self.rng.between(1, self.plan.groups)];
        let next =
            last.next_generation().filter(|_| !self.lifecycle.has(last) && self.rng.one_in(2));
        next.unwrap_or(last)
    }

    fn any_command(&mut self, request: u64) -> Command {
        match self.rng.below(10) {
            0 => Command::Read { request, padding: self.rng.below(6000) },
            1..=3 => Command::Read { request, padding: 0 },
            4 => {
                let long = self.plan.messaging.filter(|_| self.rng.one_in(16));
                let padding = self.rng.below(long.map_or(64, |plan| 3 * plan.entry_bytes));
                let message = Message { request, hop: 0, replies: self.rng.below(3), padding };
                Command::Send { to: self.any_group(), message }
            }
            _ => Command::Append { request },
        }
    }

    fn send_pipelined(&mut self, client: usize) {
        let c = &mut self.messaging.clients[client];
        (c.unsent, c.in_flight) = (c.unsent - 1, c.in_flight + 1);
        let PipelineClient { node, id, pipeline, groups, forward, fenced, .. } = *c;
        let (group, request) = (groups[usize::from(self.rng.one_in(5))], self.next_request());
        let command = self.any_command(request);
        self.trace.note(self.now, &[30, request, group.0], || {
            let how = if forward { "forwarded" } else { "direct" };
            format!("pipeline {pipeline} at node {}, {how}, group {group}: {command:?}", node + 1)
        });
        let is_write = !matches!(command, Command::Read { .. });
        self.messaging.pipelines.submitted(
            Sequence { pipeline, group, fenced, forward },
            request,
            is_write,
        );
        if let Command::Send { to, message } = command {
            self.plant_early_send(node, group, to, message);
        }
        let id = (fenced && !self.has_planted(Plant::PipelineNotFenced)).then_some(id);
        let options = RequestOptions::default().forward(forward).connection(client as u64, id);
        let caller = Caller::Client { client, request, group, command };
        self.dispatch(node, group, command.op(), options, caller);
    }

    /// Forwards one append, as a pipeline of its own.
    pub(crate) fn send_probe(&mut self, probe @ Probe { node, group }: Probe) {
        let (pipeline, request) = (self.next_request(), self.next_request());
        let sequence = Sequence { pipeline, group, fenced: false, forward: true };
        self.messaging.pipelines.submitted(sequence, request, true);
        self.forward(
            node,
            group,
            Command::Append { request }.op(),
            Caller::Probe { probe, request },
        );
    }

    pub(super) fn pipelined_outcome(
        &mut self,
        client: usize,
        request: u64,
        group: GroupId,
        command: Command,
        outcome: &Outcome,
    ) {
        let c = self.messaging.clients[client];
        let is_write = !matches!(command, Command::Read { .. });
        let is_lost = c.forward && matches!(outcome, Err(RequestError::Uncertain { .. }));
        if is_write && is_lost && self.has_planted(Plant::ResendLostWrite) {
            self.forward(c.node, group, command.op(), Caller::Nobody);
        }
        self.messaging.clients[client].in_flight -= 1;
        self.trace.note(self.now, &[31, request, outcome.is_ok().into()], || {
            let outcome = outcome.as_ref().map(|_| ());
            format!("pipeline {}: request {request} -> {outcome:?}", c.pipeline)
        });
        let checked = self.messaging.pipelines.completed(request, outcome);
        self.require(checked);
        let has_replica = self.replica_at(c.node, group).is_some();
        let counts = &mut self.messaging.counts;
        match outcome {
            Ok(_) => {
                counts.add(if is_write { Count::Writes } else { Count::Reads });
                counts.add_if(c.forward && !has_replica, Count::WithoutReplica);
            }
            Err(RequestError::Uncertain { .. }) => counts.add(Count::Uncertain),
            Err(error) => {
                let is_busy = matches!(error, RequestError::Busy { .. });
                counts.add(Count::Refused);
                counts.add_if(is_busy, Count::Busy);
                counts
                    .add_if(self.messaging.pipelines.follows_success(request), Count::Interrupted);
                if c.forward && c.recovered && !is_busy {
                    self.fail(format!(
                        "Recovery: forwarded request {request} for group {group} was refused \
                         after healing: {error}"
                    ));
                }
            }
        }
    }

    /// Tells each group to close its channels to destroyed groups, until it has done so.
    pub(crate) fn close_channels(&mut self) {
        if self.quiet || !self.may_forward() {
            return;
        }
        self.queue.push(self.now + CLOSE_INTERVAL, Event::CloseChannels);
        if self.healed.is_none() && self.plan.messaging.is_some_and(|plan| plan.closes_late) {
            return;
        }
        for (group, peer) in Vec::from_iter(self.messaging.mail.open_streams()) {
            let is_replaced =
                self.lifecycle.active.get(&peer.number()).is_some_and(|new| *new > peer);
            if self.lifecycle.has(group)
                && (is_replaced || self.lifecycle.destroying.contains_key(&peer))
            {
                let node = self.rng.index(self.plan.nodes);
                self.forward(node, group, Command::Close { peer }.op(), Caller::Nobody);
            }
        }
    }
}
