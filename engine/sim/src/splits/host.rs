//! The host's part in splits: what the shards of a node share, and the routes of requests.

use std::rc::Rc;
use std::sync::Arc;

use engine::internal::bare::{MailPacket, RequestOptions};
use engine::internal::procedure::RequestSummary;
use engine::{GroupId, NodeView, Op, Outcome, RequestError};

use super::database::{Database, Name};
use super::range::{Applier, FIRST_GROUP, MemoryRange, Range};
use super::store::RangeRunners;
use super::{Count, SplitEvent, Splits};
use crate::boot::{SharedNode, new_view};
use crate::cluster::Cluster;
use crate::machine::MachineFactory;
use crate::messaging::Submission;
use crate::node::Input;
use crate::on_disk::SharedRunners;
use crate::service::Recipient;
use crate::{NANOS_PER_MS, Nanos};

/// Set in the tickets of this workload.
const TICKET: u64 = 1 << 60;
/// Set in the tickets of the engine's packets for a cut.
const CUT_PACKET: u64 = 1 << 63;

pub(crate) fn is_of_splits(ticket: u64) -> bool {
    ticket & TICKET != 0
}

/// The receiver of an outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Caller {
    Client { client: usize, group: GroupId, sent: Nanos },
    Call { id: u64, ticket: u64, request: RequestSummary },
    Mail { place: usize, ticket: u64 },
    Cut { node: usize, started: Nanos },
    Service(Recipient),
    Nobody,
}

/// The state that the shards of one process share.
pub(crate) struct SplitNode {
    /// It carries the parts in memory.
    view: Arc<NodeView>,
    database: Rc<Database>,
    applier: Applier,
}

impl SharedNode for SplitNode {
    fn view(&self) -> Arc<NodeView> {
        Arc::clone(&self.view)
    }

    fn machines(&self) -> Option<MachineFactory> {
        let applier = self.applier.clone();
        Some(Rc::new(move |group| Box::new(MemoryRange::new(applier.of(group), Range::new(group)))))
    }

    fn runners(&self) -> Box<dyn SharedRunners> {
        Box::new(RangeRunners::new(Rc::clone(&self.database), self.applier.clone()))
    }

    fn stored_groups(&self) -> Vec<GroupId> {
        let group = |name| match name {
            Name::State(group) => Some(group),
            Name::Part(_) => None,
        };
        self.database.tables().names().into_iter().filter_map(group).collect()
    }
}

impl Splits {
    pub(crate) fn node(&self, node: usize) -> Option<&SplitNode> {
        self.nodes.get(&node)
    }

    pub(crate) fn note_crash(&mut self, node: usize) {
        self.nodes.remove(&node);
        self.count_during_split(Count::CrashesDuringSplits);
    }
}

impl Cluster {
    pub(crate) fn start_split_node(&mut self, node: usize) {
        self.splits.calls.note_start(node, self.now);
        if !self.plan.has_splits {
            return;
        }
        let (ledger, plant) = (self.splits.ledger.clone(), self.splits.plant);
        let shared = SplitNode {
            view: new_view(self.nodes[node].id(), &self.plan),
            database: Rc::new(Database::open(&self.nodes[node].store)),
            applier: Applier { node, group: FIRST_GROUP, ledger, plant },
        };
        self.splits.nodes.insert(node, shared);
    }

    pub(super) fn fill_database(&mut self, node: usize) {
        if self.splits.has_outages {
            self.trace.note(self.now, &[91, node as u64], || {
                format!("FAULT the database of node {} is full", node + 1)
            });
            let until = self.now + self.rng.below(1500 * NANOS_PER_MS);
            self.splits.full_until.insert(node, until.min(self.plan.faults_for));
        }
    }

    /// Updates the state of a shard's database, and tells all shards of its node. Call it before
    /// and after each task.
    pub(crate) fn watch_database(&mut self, place: usize) {
        let node = place % self.plan.nodes;
        let Some(SplitNode { database, .. }) = self.splits.node(node) else { return };
        database.set_full(self.splits.full_until.get(&node).is_some_and(|end| self.now < *end));
        if database.try_reopen() {
            self.splits.count(Count::Outages);
            self.splits.count_during_split(Count::OutagesDuringSplits);
        }
        let must_reopen = database.must_reopen();
        for place in self.plan.places(node) {
            let Some(host) = &mut self.nodes[place].host else { continue };
            host.shard.set_must_reopen(must_reopen);
            if must_reopen {
                self.wake(place, self.now);
            }
        }
    }

    /// Submits a request on a node. It gets no outcome if the node crashes.
    pub(crate) fn call(&mut self, node: usize, (group, op): (GroupId, Op), caller: Caller) {
        self.splits.last_ticket += 1;
        let ticket = TICKET | self.splits.last_ticket;
        self.splits.callers.insert(ticket, caller);
        if self.nodes[node].host.is_none() {
            return self.split_outcome(ticket, Err(RequestError::Stopped));
        }
        // Unlike the `Admin` of a service, `ClusterAdmin` needs no forwarding.
        let is_forwarded = self.service.is_some() || !matches!(caller, Caller::Call { .. });
        let options = RequestOptions::default().forward(is_forwarded);
        // A read that follows writes is never served under a follower's lease.
        let is_client =
            matches!(caller, Caller::Client { .. } | Caller::Service(_) | Caller::Call { .. });
        let may_be_local = self.plan.leases && is_client && matches!(op, Op::Read(_));
        let options = options.follows_writes(!may_be_local);
        let submission = Submission { ticket, group, op, options };
        self.push_input(self.plan.place_of(node, group), Input::Submit(submission));
    }

    pub(crate) fn split_outcome(&mut self, ticket: u64, outcome: Outcome) {
        let Some(caller) = self.splits.callers.remove(&ticket) else { return };
        self.trace.note(self.now, &[92, ticket, outcome.is_ok().into()], || {
            format!("{caller:?} gets {outcome:?}")
        });
        match caller {
            Caller::Client { client, group, sent } => {
                self.finish_range_request(client, (group, sent), outcome);
            }
            Caller::Call { id, ticket, request } => {
                if outcome.is_ok() {
                    self.note_destruction(request);
                }
                self.call_outcome(id, ticket, outcome);
            }
            Caller::Mail { place, ticket } => {
                self.push_input(place, Input::MailOutcome { ticket, outcome });
            }
            Caller::Cut { node, started } => self.finish_cut(node, started, outcome),
            Caller::Service(recipient) => self.service_outcome(recipient, outcome),
            Caller::Nobody => {}
        }
    }

    /// Delays the offer of a part, or a request of a cut.
    pub(crate) fn send_split_mail(&mut self, place: usize, packet: MailPacket) {
        let delay_ms = if packet.ticket & CUT_PACKET == 0 { self.splits.mail_delay_ms } else { 1 };
        let event = SplitEvent::Mail { place, starts: self.nodes[place].starts, packet };
        self.splits_within(delay_ms, event);
    }

    pub(super) fn deliver_mail(&mut self, place: usize, starts: u64, packet: MailPacket) {
        if self.nodes[place].starts == starts {
            let caller = Caller::Mail { place, ticket: packet.ticket };
            self.call(place % self.plan.nodes, (packet.group, Op::Write(packet.command)), caller);
        }
    }
}
