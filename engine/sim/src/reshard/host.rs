//! The FlareDB server of each node, its maintenance task, and the routing of outcomes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;

use engine::internal::bare::{MailPacket, RequestOptions};
use engine::{GroupId, NodeId, NodeView, Op, Outcome, Ticket};
use flaredb::autopilot::Autopilot;
use flaredb::server::maintenance::Maintenance;
use flaredb::{Server, Settings};

use super::machine::ObservedKv;
use super::ownership::OwnershipCheck;
use super::{Reshard, ReshardEvent};
use crate::boot::{CLUSTER, new_view};
use crate::cluster::Cluster;
use crate::machine::{AppliedList, MachineFactory};
use crate::messaging::Submission;
use crate::node::Input;
use crate::{NANOS_PER_MS, Nanos};

/// Set in the tickets of this workload.
const TICKET: u64 = 1 << 61;
const MAINTENANCE_INTERVAL: Nanos = Maintenance::INTERVAL_MS * NANOS_PER_MS;

pub(crate) fn is_reshard(ticket: u64) -> bool {
    ticket & TICKET != 0
}

/// The port is the node's ID.
pub(super) fn client_addr(node: NodeId) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, node.0 as u16))
}

/// The state that the shards of a running node share.
pub(crate) struct NodeContext {
    /// Identifies this run of the node.
    pub(super) process: u64,
    pub(super) server: Arc<Server>,
    pub(super) view: Arc<NodeView>,
    maintenance: Maintenance,
    pub(super) autopilot: Autopilot,
    ownership: Rc<RefCell<OwnershipCheck>>,
}

impl NodeContext {
    pub(crate) fn view(&self) -> Arc<NodeView> {
        Arc::clone(&self.view)
    }

    pub(crate) fn machines(&self, applied: &AppliedList) -> MachineFactory {
        let (server, applied) = (Arc::clone(&self.server), Rc::clone(applied));
        let ownership = Rc::clone(&self.ownership);
        Rc::new(move |group| {
            let kv = server.state_machine_with_scripts(group, CLUSTER);
            Box::new(ObservedKv::new(group, kv, Rc::clone(&applied), Rc::clone(&ownership)))
        })
    }
}

/// The receiver of an outcome.
#[derive(Clone, Copy, Debug)]
pub(super) enum Caller {
    Connection { connection: u64, group: GroupId, ticket: Ticket },
    Mail { place: usize, ticket: u64 },
    Maintenance { node: usize, ticket: u64 },
    Autopilot { node: usize, ticket: u64, reported_at: Option<Nanos> },
    Cut { node: usize, requested: u64, started: Nanos },
    Operator,
}

/// The running nodes and their requests in flight.
#[derive(Default)]
pub(super) struct Servers {
    running: BTreeMap<usize, NodeContext>,
    callers: BTreeMap<u64, Caller>,
}

impl Reshard {
    pub(crate) fn context(&self, node: usize) -> Option<&NodeContext> {
        self.servers.running.get(&node)
    }

    pub(super) fn context_mut(&mut self, node: usize) -> Option<&mut NodeContext> {
        self.servers.running.get_mut(&node)
    }

    /// Registers a request, so that its outcome reaches `caller`.
    pub(super) fn submission(
        &mut self,
        group: GroupId,
        op: Op,
        options: RequestOptions,
        caller: Caller,
    ) -> Submission {
        let ticket = TICKET | self.next_id();
        self.servers.callers.insert(ticket, caller);
        Submission { ticket, group, op, options }
    }
}

impl Cluster {
    /// Called before the shards of a node start.
    pub(crate) fn start_server(&mut self, node: usize) {
        let Some(plan) = self.plan.reshard else { return };
        let server = Server::new(Settings {
            password: None,
            value_bytes_max: 1 << 20,
            memory_bytes_max: None,
            clients_max: 100,
            groups: self.plan.groups as usize,
            replicas: self.plan.replicas,
            shards: self.plan.shards_of(node),
            tuning: [("readonly-staleness-max".to_owned(), plan.staleness_ms as i64)].into(),
        });
        server.disable_script_time_limits();
        // The workloads have only small values.
        if node.is_multiple_of(2) {
            server.disable_small_script_copies();
        }
        if self.seed.is_multiple_of(3) && node > 0 {
            server.disable_fast_transactions();
        }
        let view = new_view(self.nodes[node].id(), &self.plan.of_node(node));
        let process = self.reshard.next_id();
        let (maintenance, ownership) = (Maintenance::default(), Rc::clone(&self.reshard.ownership));
        if let Some(workload) = &self.reshard.autopilot {
            workload.zone(node).iter().for_each(|zone| server.set_zone(zone));
            let poll = ReshardEvent::PollAutopilot { node, process };
            self.schedule(self.now + MAINTENANCE_INTERVAL, poll);
        }
        let autopilot = Autopilot::new(process);
        let context = NodeContext { process, server, view, maintenance, autopilot, ownership };
        self.reshard.servers.running.insert(node, context);
        self.connect_messengers(node);
        self.start_sequencers(node);
        self.schedule(self.now + MAINTENANCE_INTERVAL, ReshardEvent::Maintain { node, process });
    }

    pub(crate) fn stop_server(&mut self, node: usize) {
        if self.reshard.servers.running.remove(&node).is_some() {
            self.break_connections(node);
        }
    }

    pub(super) fn runs(&self, node: usize, process: u64) -> bool {
        self.reshard.context(node).is_some_and(|context| context.process == process)
    }

    pub(super) fn reach_shard(&mut self, place: usize, process: u64, submission: Submission) {
        if self.runs(place % self.plan.nodes, process) {
            self.push_input(place, Input::Submit(submission));
        }
    }

    /// Submits a forwarded request that belongs to no connection.
    pub(super) fn forward_from(&mut self, node: usize, group: GroupId, op: Op, caller: Caller) {
        let options = RequestOptions::default().forward(true);
        let submission = self.reshard.submission(group, op, options, caller);
        self.push_input(self.plan.place_of(node, group), Input::Submit(submission));
    }

    pub(crate) fn send_handoff_mail(&mut self, place: usize, packet: MailPacket) {
        let MailPacket { ticket, group, command, .. } = packet;
        self.trace.note(self.now, &[41, ticket, crate::hash(&command)], || {
            let (name, bytes) = (self.plan.name(place), command.len());
            format!("node {name} packet {ticket}: {bytes} bytes for group {group}")
        });
        if group.number() > engine::GROUP_NUMBER_MAX {
            return self.delay_cut_request(place, ticket, group, &command);
        }
        let caller = Caller::Mail { place, ticket };
        self.forward_from(place % self.plan.nodes, group, Op::Write(command), caller);
    }

    pub(super) fn maintain(&mut self, node: usize, process: u64) {
        if self.quiet || !self.runs(node, process) {
            return;
        }
        let (next, paused_until) =
            (ReshardEvent::Maintain { node, process }, self.nodes[node].paused_until);
        if paused_until > self.now {
            return self.schedule(paused_until, next);
        }
        self.schedule(self.now + MAINTENANCE_INTERVAL, next);
        let now_ms = self.nodes[node].clock(self.now) / NANOS_PER_MS;
        let Some(context) = self.reshard.servers.running.get_mut(&node) else { return };
        for (ticket, group, op) in context.maintenance.poll(&context.server, &context.view, now_ms)
        {
            self.trace.note(self.now, &[42, node as u64, ticket, group.0], || {
                format!("node {} maintenance {ticket}: group {group} {op:?}", node + 1)
            });
            self.forward_from(node, group, op, Caller::Maintenance { node, ticket });
        }
    }

    pub(crate) fn reshard_outcome(&mut self, ticket: u64, outcome: Outcome) {
        // `Effects::reply` reports a second outcome.
        let Some(caller) = self.reshard.servers.callers.remove(&ticket) else { return };
        self.trace.note(self.now, &[43, ticket, outcome.is_ok().into()], || {
            format!("{caller:?} <- {outcome:?}")
        });
        match caller {
            Caller::Connection { connection, group, ticket } => {
                self.return_outcome(connection, group, ticket, outcome);
            }
            Caller::Mail { place, ticket } => {
                self.push_input(place, Input::MailOutcome { ticket, outcome });
            }
            Caller::Maintenance { node, ticket } => {
                if let Some(context) = self.reshard.servers.running.get_mut(&node) {
                    context.maintenance.outcome(&context.server, ticket, outcome);
                }
            }
            Caller::Autopilot { node, ticket, reported_at } => {
                self.autopilot_outcome(node, ticket, reported_at, outcome);
            }
            Caller::Cut { node, requested, started } => {
                self.cut_taken(node, requested, started, outcome)
            }
            Caller::Operator => {}
        }
    }
}
