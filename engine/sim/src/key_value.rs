//! The default workload: sequential clients of FlareDB's key-value state machine.
//!
//! The `clients` draw their operations from `workload`. The `front_end` encodes them as `requests`,
//! and each replica applies them in its `machine`. At the end, `history` checks the replies against
//! `model`. In runs with leases, `probes` adds requests that do not wait for their replies.

mod clients;
mod front_end;
mod history;
mod machine;
mod model;
mod probes;
mod requests;
mod workload;

use std::collections::BTreeMap;

use engine::{GroupId, Op, Outcome};
pub(crate) use flaredb::kv::COMMAND_VERSION;
use flaredb::kv::session_number;

use self::clients::Clocks;
pub(crate) use self::front_end::Advance;
use self::model::Operation;
use self::probes::Probes;
use self::workload::{Action, Client};
use crate::cluster::Cluster;
use crate::faults::Plan;
use crate::node::WALL_START_MS;
use crate::queue::Event;
use crate::rng::Rng;
use crate::{NANOS_PER_MS, Nanos};

/// An event of this workload.
#[derive(Clone, Debug)]
pub(crate) enum ClientEvent {
    /// A client's request reaches a node.
    Request { node: usize, client: usize, ticket: u64, group: GroupId, action: Action },
    /// A reply reaches a client. `outcome` is `None` if the connection was closed.
    Reply { client: usize, ticket: u64, outcome: Option<Outcome> },
    /// A client's request times out.
    Timeout { client: usize, ticket: u64 },
    /// A client's think time ends, and it starts its next operation.
    Think { client: usize },
}

/// An input of this workload for a shard's next turn.
#[derive(Debug)]
pub(crate) enum ClientInput {
    /// A client's request, which has no timestamp yet.
    Request { ticket: u64, group: GroupId, action: Action },
    /// The next step of a read that found the group clock behind.
    ContinueRead { ticket: u64, group: GroupId, op: Op },
}

/// The clients and checkers of this workload. A run with another workload has no such clients.
pub(crate) struct KeyValue {
    clients: Vec<Client>,
    /// The finished operations, by object.
    history: BTreeMap<String, Vec<Operation>>,
    clocks: Clocks,
    probes: Probes,
}

impl KeyValue {
    pub(crate) fn new(plan: &Plan, rng: &mut Rng) -> Self {
        let hints = vec![0; plan.groups as usize + 1];
        let client = |number| {
            // Only a client that keeps reading from a cut-off node can expose a stale lease.
            let reads_at_home = rng.one_in(4) || plan.leases;
            let home = reads_at_home.then(|| rng.index(plan.nodes));
            let session = rng.one_in(2).then(|| session_number(WALL_START_MS, number as u64));
            Client { hints: hints.clone(), home, session, ..Client::default() }
        };
        let clients = (0..plan.clients).map(client).collect();
        Self {
            clients,
            history: BTreeMap::new(),
            clocks: Clocks::default(),
            probes: Probes::default(),
        }
    }

    /// Makes half of the clients keep reading from this node.
    pub(crate) fn attract_readers(&mut self, node: usize) {
        self.clients.iter_mut().step_by(2).for_each(|client| client.home = Some(node));
    }
}

impl Cluster {
    pub(crate) fn start_key_value(&mut self) {
        for client in 0..self.plan.clients {
            let at = self.rng.between(0, 50) * NANOS_PER_MS;
            self.schedule_client(at, ClientEvent::Think { client });
        }
    }

    fn schedule_client(&mut self, at: Nanos, event: ClientEvent) {
        self.queue.push(at, Event::Client(event));
    }

    pub(crate) fn client_event(&mut self, event: ClientEvent) {
        match event {
            ClientEvent::Request { node, client, ticket, group, action } => {
                self.request(node, client, ticket, group, action);
            }
            ClientEvent::Reply { client, ticket, outcome } => {
                self.receive_reply(client, ticket, outcome)
            }
            ClientEvent::Timeout { client, ticket } => self.time_out_request(client, ticket),
            ClientEvent::Think { client } => self.think(client),
        }
    }

    /// Tells the clients that wait for a crashed node that their connections have closed.
    pub(crate) fn disconnect_clients(&mut self, node: usize) {
        for (client, state) in self.kv.clients.iter().enumerate() {
            let (ticket, group) = (state.ticket, state.group.number() as usize);
            if ticket != 0 && state.hints[group] == node {
                let reply = ClientEvent::Reply { client, ticket, outcome: None };
                self.queue.push(self.now + NANOS_PER_MS, Event::Client(reply));
            }
        }
    }
}
