//! The `--reshard` workload: slots move between groups while Redis clients run.
//!
//! Each node runs a real `flaredb::Server` (`host`), and each client connection a real
//! `flaredb::Connection` (`connection`). `clients` and `keyspace` send the commands, and `history`
//! checks their replies against `model`. `operator` starts handoffs, `machine` and `ownership`
//! observe them, and `crashes` interrupts them. Without the flag, nothing here draws a random
//! number or adds an event. `transactions` and `collections` replace the clients with others.

mod autopilot;
mod clients;
mod clocks;
mod collections;
mod connection;
mod counts;
mod crashes;
mod cuts;
mod final_checks;
mod history;
mod host;
mod keyspace;
mod machine;
mod manual;
mod model;
mod node_messages;
mod operator;
mod ownership;
mod requests;
mod socket;
mod transactions;
mod write_order;

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use engine::{EngineConfig, GroupId, Op, Outcome, Ticket};
use flaredb::kv::COMMAND_VERSION;

use self::clients::DataClient;
use self::clocks::Clocks;
pub use self::collections::CollectionCounts;
use self::collections::Collections;
use self::connection::{Connections, Peer};
use self::counts::Count;
pub use self::counts::ReshardCounts;
use self::crashes::Crashes;
use self::final_checks::Phase;
use self::history::History;
use self::host::Servers;
pub(crate) use self::host::{NodeContext, is_reshard};
use self::keyspace::KeyspaceClient;
pub use self::manual::ManualCluster;
use self::operator::SlotOperator;
use self::ownership::OwnershipCheck;
pub use self::transactions::TransactionCounts;
use self::transactions::{TransactionPlan, Transactions};
pub(crate) use self::{
    autopilot::INVARIANTS as AUTOPILOT_INVARIANTS,
    collections::INVARIANTS as COLLECTION_INVARIANTS, cuts::INVARIANTS as CUT_INVARIANTS,
    final_checks::INVARIANTS, transactions::INVARIANTS as TRANSACTION_INVARIANTS,
};
use crate::cluster::Cluster;
use crate::faults::{Fault, Plan};
use crate::messaging::Submission;
use crate::queue::Event;
use crate::rng::Rng;
use crate::{NANOS_PER_MS, Nanos};

/// When the clients start. Without faults, every group has a leader by then.
const STARTUP: Nanos = 2500 * NANOS_PER_MS;
/// The length of the burst that [`Cluster::hurry_clients`] starts, in commit times.
const HURRIED_COMMITS: u64 = 20;

/// The resharding settings of one seed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReshardPlan {
    /// The number of objects in use at a time.
    objects: usize,
    favourite_command: Option<u64>,
    /// The most requests that a connection may have in flight.
    requests_max: usize,
    /// The longest delay between a connection and a shard.
    hop: Nanos,
    /// The longest pause of the operator.
    operator_ms: u64,
    /// The staleness bound of READONLY reads.
    staleness_ms: u64,
    /// The initial difference between wall clocks, at most.
    skew_ms: u64,
    /// A wall clock is briefly more than a minute ahead.
    has_clock_leap: bool,
    has_flushes: bool,
    moves_replicas: bool,
    /// The entry size limit, which also limits a mail packet.
    entry_bytes: usize,
    /// Some values need more parts than a leader proposes at once.
    has_long_values: bool,
    transactions: Option<TransactionPlan>,
    has_collections: bool,
}

impl Plan {
    /// Replaces the clients and the cluster size with those of the workload.
    pub(crate) fn use_reshard(&mut self, rng: &mut Rng) {
        (self.nodes, self.replicas) = ([3, 4, 4, 5][rng.index(4)], 3);
        (self.shards, self.groups) = ([1, 1, 2][rng.index(3)], rng.between(1, 3));
        (self.clients, self.objects) = (0, Vec::new());
        let moves_replicas = self.member_change_ms.take().is_some();
        self.new_disk = false;
        self.leases |= rng.one_in(3);
        self.faults.extend([Fault::Transfer, Fault::Transfer, Fault::Reset]);
        // Most faults come from `crashes`.
        self.pause_ms = [1000, 2500, 6000][rng.index(3)];
        self.faults_for = rng.between(10, 16) * 1000 * NANOS_PER_MS;
        self.snapshot_log_bytes = [1000, 3000, 10_000, 50_000][rng.index(4)];
        if rng.one_in(10) {
            self.faults.clear();
            self.faults_for /= 3;
        }
        self.faults_for += STARTUP;
        let has_faults = !self.faults.is_empty();
        self.reshard = Some(ReshardPlan {
            objects: rng.between(16, 100) as usize,
            favourite_command: requests::FAVOURITES[rng.index(requests::FAVOURITES.len())],
            requests_max: [3, 1024, 1024][rng.index(3)],
            hop: [100_000, 400_000, 2_000_000][rng.index(3)],
            operator_ms: [500, 1000, 2000][rng.index(3)],
            staleness_ms: [50, 300][rng.index(2)],
            skew_ms: [2, 2, 100, 2000][rng.index(4)],
            has_clock_leap: has_faults && rng.one_in(5),
            has_flushes: rng.one_in(4),
            moves_replicas: has_faults && moves_replicas,
            entry_bytes: [1024, 8192][rng.index(2)],
            has_long_values: false,
            transactions: None,
            has_collections: false,
        });
    }

    /// Lowers the entry size limit below the size of many writes.
    pub(crate) fn use_staging(&mut self, rng: &mut Rng) {
        if let Some(plan) = &mut self.reshard {
            (plan.entry_bytes, plan.has_long_values) = ([128, 256][rng.index(2)], true);
        }
    }
}

impl ReshardPlan {
    pub(crate) fn configure(self, config: &mut EngineConfig) {
        config.command_version = COMMAND_VERSION;
        config.entry_bytes_max = self.entry_bytes;
        for node in &mut config.nodes {
            node.client_addr = Some(host::client_addr(node.id));
        }
    }
}

/// An event of the workload.
#[derive(Clone, Debug)]
pub(crate) enum ReshardEvent {
    /// A client sends its next pipeline.
    Send(Peer),
    /// Bytes of a client reach its connection.
    Input { connection: u64, bytes: Vec<u8> },
    /// A connection's request reaches its shard, unless the process has ended.
    Submit { place: usize, process: u64, submission: Submission },
    /// An outcome reaches its connection.
    Outcome { connection: u64, ticket: Ticket, outcome: Outcome },
    /// A connection handles its pending outcomes and input.
    Resume { connection: u64 },
    /// The timer of a connection expires, unless it was replaced.
    Timer { connection: u64 },
    /// A blocked client closes its connection, unless it has its reply.
    Abandon { connection: u64, pipeline: u64 },
    /// A best-effort message reaches a node.
    NodeMessage { from: usize, to: usize, message: Bytes },
    /// Replies reach the client.
    Output { connection: u64, bytes: Vec<u8> },
    /// A client stops waiting for the replies to a pipeline.
    Timeout { connection: u64, pipeline: u64 },
    /// A node polls its maintenance task.
    Maintain { node: usize, process: u64 },
    /// A node polls its autopilot.
    PollAutopilot { node: usize, process: u64 },
    /// The operator reverses the last handoff.
    MoveBack,
    /// A fault hits a node shortly after a protocol step.
    Crash { fault: Fault, node: usize },
    /// A node is asked for a consistent cut.
    TakeCut,
    /// A request of a cut's coordinator leaves its shard, unless the process has ended.
    SendCutRequest { place: usize, process: u64, ticket: u64, group: GroupId, request: Bytes },
    /// The transaction clients start a burst of requests.
    Burst,
    /// A wall clock leaps ahead.
    ClockLeap,
    /// The end of the run checks whether the cluster has settled.
    CheckSettled,
}

/// The servers, clients and checkers of the workload.
#[derive(Default)]
pub(crate) struct Reshard {
    counts: ReshardCounts,
    servers: Servers,
    connections: Connections,
    clients: Vec<DataClient>,
    keyspace: KeyspaceClient,
    transactions: Transactions,
    collections: Collections,
    operator: SlotOperator,
    autopilot: Option<autopilot::Workload>,
    crashes: Crashes,
    clocks: Clocks,
    history: History,
    /// Shared with the state machines.
    ownership: Rc<RefCell<OwnershipCheck>>,
    phase: Phase,
    /// How often the end of the run was postponed.
    postponements: u32,
    /// When a group last applied a protocol step.
    last_step_at: Nanos,
    last_id: u64,
}

impl Reshard {
    pub(crate) fn counts(&self) -> ReshardCounts {
        self.counts.clone()
    }

    pub(crate) fn transaction_counts(&self) -> TransactionCounts {
        self.transactions.counts()
    }

    pub(crate) fn collection_counts(&self) -> CollectionCounts {
        self.collections.counts.clone()
    }

    /// Whether a node is down for good, so that it must not start.
    pub(crate) fn keeps_down(&self, node: usize) -> bool {
        self.autopilot.as_ref().is_some_and(|workload| workload.keeps_down(node))
    }

    /// Returns a number that is unique within the run.
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

impl Cluster {
    fn reshard_plan(&self) -> ReshardPlan {
        self.plan.reshard.unwrap_or_else(|| unreachable!("the resharding workload is off"))
    }

    fn schedule(&mut self, at: Nanos, event: ReshardEvent) {
        self.queue.push(at, Event::Reshard(event));
    }

    /// Returns a time up to `ms` milliseconds from now.
    fn within_ms(&mut self, ms: u64) -> Nanos {
        self.now + self.rng.between(1000, ms * NANOS_PER_MS)
    }

    /// About the time in which a group commits one entry.
    fn commit_time(&self) -> Nanos {
        2 * self.plan.write_nanos + NANOS_PER_MS
    }

    /// Makes the clients send several requests each, starting now.
    pub(crate) fn hurry_clients(&mut self) {
        if self.has_transactions() {
            self.focus_clients(HURRIED_COMMITS);
        } else if !self.has_collections() {
            self.wake_clients();
        }
    }

    pub(crate) fn start_reshard(&mut self) {
        if self.plan.reshard.is_none() {
            return;
        }
        self.start_clocks();
        if self.has_transactions() {
            self.start_transactions();
        } else if self.has_collections() {
            self.start_collections();
        } else {
            self.start_clients();
            self.schedule(STARTUP + 100 * NANOS_PER_MS, ReshardEvent::Send(Peer::Keyspace));
        }
        self.schedule_cut();
        self.schedule(STARTUP + 50 * NANOS_PER_MS, ReshardEvent::Send(Peer::Operator));
        self.queue.push(STARTUP, Event::Operate);
    }

    pub(crate) fn reshard_event(&mut self, event: ReshardEvent) {
        self.note_clocks();
        match event {
            ReshardEvent::Send(Peer::Data(client)) => self.send_requests(client),
            ReshardEvent::Send(Peer::Transactions(client)) => self.send_transactions(client),
            ReshardEvent::Send(Peer::Collections(client)) => self.send_collection_request(client),
            ReshardEvent::Send(Peer::Keyspace) => self.send_keyspace_command(),
            ReshardEvent::Send(Peer::Operator) => self.operate_slots(),
            ReshardEvent::Send(Peer::Sequencer) => unreachable!("a sequencer has no client"),
            ReshardEvent::Input { connection, bytes } => self.receive_input(connection, &bytes),
            ReshardEvent::Submit { place, process, submission } => {
                self.reach_shard(place, process, submission);
            }
            ReshardEvent::Outcome { connection, ticket, outcome } => {
                self.receive_outcome(connection, ticket, outcome);
            }
            ReshardEvent::Resume { connection } => self.resume(connection),
            ReshardEvent::Timer { connection } => self.expire_timer(connection),
            ReshardEvent::Abandon { connection, pipeline } => {
                self.abandon_wait(connection, pipeline)
            }
            ReshardEvent::NodeMessage { from, to, message } => {
                self.receive_node_message(from, to, &message);
            }
            ReshardEvent::Output { connection, bytes } => self.receive_output(connection, &bytes),
            ReshardEvent::Timeout { connection, pipeline } => self.time_out(connection, pipeline),
            ReshardEvent::Maintain { node, process } => self.maintain(node, process),
            ReshardEvent::PollAutopilot { node, process } => self.poll_autopilot(node, process),
            ReshardEvent::MoveBack => self.move_back(),
            ReshardEvent::Crash { fault, node } => self.crash(fault, node),
            ReshardEvent::TakeCut => self.take_cut(),
            ReshardEvent::SendCutRequest { place, process, ticket, group, request } => {
                let node = place % self.plan.nodes;
                if self.runs(node, process) {
                    let caller = host::Caller::Mail { place, ticket };
                    self.forward_from(node, group, Op::Write(request), caller);
                }
            }
            ReshardEvent::Burst => self.start_burst(),
            ReshardEvent::ClockLeap => self.leap_clock(),
            ReshardEvent::CheckSettled => self.await_settled(),
        }
        self.carry_node_messages();
    }
}
