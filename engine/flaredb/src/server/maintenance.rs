//! The periodic work that slot handoffs need from a node.
//!
//! - A node that lacks a replica of some group asks other nodes for their slot tables.
//! - A group that has a handoff, mail or a transaction with a destroyed group is told so.
//! - A group that has been merged away is destroyed, even if the command that started the merge is
//!   gone.
//! - Handoffs use a wide window while the node has little other work.

use std::collections::{BTreeMap, BTreeSet};

use engine::{AdminOp, AdminStep, GroupId, Index, NodeId, NodeView, Op, Outcome};

use crate::kv::handoff::{Control, Inspect, Ownership};
use crate::state::Server;
use crate::state::topology::{has_unknown_owner, remote_leader};

/// The interval between two requests for a slot table.
const GOSSIP_INTERVAL_MS: u64 = 1000;
/// How long a retired group keeps redirecting, while the other nodes learn where its slots went.
const RETIRED_GRACE_MS: u64 = 3000;
/// After this time, and once all groups have leaders, a slot without a known owner has none.
const STARTUP_MS: u64 = 5000;
/// Between two polls, an idle node gets at most this many bytes from clients, as from monitoring.
const IDLE_CLIENT_BYTES_MAX: u64 = 2 << 10;
/// The same for its entries and reads, which include those of handoffs and of other nodes' clients.
const IDLE_OPERATIONS_MAX: u64 = 250;

/// What to do with the outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Gossip,
    /// Asks whether `peer` of the local replica `group` still exists.
    CheckPeer {
        group: GroupId,
        peer: GroupId,
    },
    /// The next poll sees the effect, or tries again.
    Change(GroupId),
}

/// The state of a node's periodic work. It performs no I/O, so the simulator runs it too.
#[derive(Debug, Default)]
pub struct Maintenance {
    in_flight: BTreeMap<u64, Purpose>,
    last_ticket: u64,
    /// The node that was last asked for its slot table, and when.
    gossiped: (NodeId, u64),
    /// The time of the first poll.
    started: Option<u64>,
    /// Some node has sent its slot table.
    has_gossiped: bool,
    /// When each local replica was first seen retired.
    retired: BTreeMap<GroupId, u64>,
    /// Groups and their peers that are known to be destroyed.
    destroyed: BTreeSet<(GroupId, GroupId)>,
    /// The node's totals at the last poll.
    client_bytes: u64,
    operations: u64,
}

impl Maintenance {
    /// How often to call [`Maintenance::poll`], in milliseconds.
    pub const INTERVAL_MS: u64 = 250;

    /// Returns the requests to submit with forwarding, each with a ticket for
    /// [`Maintenance::outcome`]. `now_ms` is a monotonic time.
    pub fn poll(
        &mut self,
        server: &Server,
        view: &NodeView,
        now_ms: u64,
    ) -> Vec<(u64, GroupId, Op)> {
        if server.is_starting() {
            let has_leaders = view.groups().iter().all(|group| view.leader(group.id).is_some());
            let since = *self.started.get_or_insert(now_ms);
            if has_leaders && now_ms.saturating_sub(since) >= STARTUP_MS {
                server.end_startup();
            }
        }
        server.repeat_event_classes();
        server.measure_handoff_rates(now_ms);
        server.set_idle(self.measure_idleness(view), view);
        let mut wanted = Vec::new();
        if let Some(group) = self.next_gossip(server, view, now_ms) {
            let query = Inspect::slot_table_unless(server.slot_table());
            wanted.push((Purpose::Gossip, group, Op::Read(query)));
        }
        for (group, peer) in std::mem::take(&mut self.destroyed) {
            let op = Op::Write(Control::PeerDestroyed(peer).encode());
            wanted.push((Purpose::Change(group), group, op));
        }
        let earlier = std::mem::take(&mut self.retired);
        for state in server.active_handoffs() {
            let group = GroupId(state.group);
            // A node may not have heard of a group, so only its tombstone proves that it is gone.
            let is_known = |peer: &GroupId| view.with_group(*peer, |s| s.id == *peer) == Some(true);
            for peer in peers(&state).filter(|peer| !is_known(peer)) {
                let op = Op::Admin(Box::new(AdminOp::Life));
                wanted.push((Purpose::CheckPeer { group, peer }, GroupId(peer.number()), op));
            }
            if state.is_retired() {
                let since = earlier.get(&group).copied().unwrap_or(now_ms);
                self.retired.insert(group, since);
                if now_ms.saturating_sub(since) >= RETIRED_GRACE_MS {
                    let op = Op::Admin(Box::new(AdminOp::Drop { epoch: Index(0), gone: true }));
                    wanted.push((Purpose::Change(group), group, op));
                }
            }
        }
        let mut requests = Vec::new();
        for (purpose, group, op) in wanted {
            if purpose == Purpose::Gossip || self.in_flight.values().all(|sent| *sent != purpose) {
                self.last_ticket += 1;
                self.in_flight.insert(self.last_ticket, purpose);
                requests.push((self.last_ticket, group, op));
            }
        }
        requests
    }

    /// Returns whether the node has had little work since the last call.
    fn measure_idleness(&mut self, view: &NodeView) -> bool {
        let (client_bytes, operations) = (self.client_bytes, self.operations);
        let shards = view.shards().iter();
        self.client_bytes = shards.clone().map(|it| it.client_bytes_in.read()).sum();
        self.operations = shards.map(|it| it.entries_applied.read() + it.reads.read()).sum();
        self.client_bytes <= client_bytes + IDLE_CLIENT_BYTES_MAX
            && self.operations <= operations + IDLE_OPERATIONS_MAX
    }

    /// Reports the outcome of a request from [`Maintenance::poll`].
    pub fn outcome(&mut self, server: &Server, ticket: u64, outcome: Outcome) {
        match (self.in_flight.remove(&ticket), outcome) {
            (Some(Purpose::Gossip), Ok(reply)) => {
                // An old version replies with an error. No slot has moved then.
                Inspect::merge_reply(&reply, server.slot_table());
                self.has_gossiped = true;
            }
            (Some(Purpose::CheckPeer { group, peer }), outcome) => {
                let current = AdminStep::generation().decode(outcome);
                if current.is_ok_and(|current| current > peer) {
                    self.destroyed.insert((group, peer));
                }
            }
            _ => {}
        }
    }

    /// A group through which to ask the next node, if it is time for that. A node with a replica of
    /// every group learns everything from those replicas.
    fn next_gossip(&mut self, server: &Server, view: &NodeView, now_ms: u64) -> Option<GroupId> {
        let (last, at) = self.gossiped;
        let table = server.slot_table();
        let is_urgent = !self.has_gossiped || !table.is_initial() && has_unknown_owner(view, table);
        if !is_urgent && now_ms.saturating_sub(at) < GOSSIP_INTERVAL_MS {
            return None;
        }
        let groups = view.groups();
        if groups.iter().all(|group| group.replicas.contains(&view.node())) {
            (self.has_gossiped, self.gossiped.1) = (true, now_ms);
            return None;
        }
        let led =
            groups.iter().filter_map(|group| Some((remote_leader(view, group.id)?, group.id)));
        let (node, group) = led.min_by_key(|(node, _)| (*node <= last, *node))?;
        self.gossiped = (node, now_ms);
        Some(group)
    }
}

/// The other groups that a group is waiting for.
fn peers(state: &Ownership) -> impl Iterator<Item = GroupId> {
    let sources = state.incoming.iter().map(|incoming| incoming.from);
    let targets = state.outgoing.iter().map(|outgoing| outgoing.to);
    let all = sources.chain(targets).chain(state.mail_to.iter().chain(&state.blocked_by).copied());
    all.filter(|peer| *peer != state.group).map(GroupId)
}

#[cfg(test)]
mod tests {
    use engine::StateMachine;

    use super::*;
    use crate::config::settings::Settings;
    use crate::slots::{Assignment, SlotMap, SlotRange, SlotTable};

    #[test]
    fn a_slot_table_is_sent_only_while_it_differs() {
        let peer = Server::new(Settings { groups: 10_000, ..Settings::for_tests() });
        let (own, mut kv) = (SlotTable::new(peer.slots()), peer.state_machine(GroupId(1), 1));
        peer.slot_table().merge(&[Assignment::new(SlotRange { first: 5, last: 9 }, 1, 1)]);
        let [first, second] = [Vec::new(), Vec::new()].map(|mut reply| {
            kv.read(&Inspect::slot_table_unless(&own), &mut reply);
            assert!(Inspect::merge_reply(&reply, &own));
            reply.len()
        });
        assert!(first > 750_000 && second < 10, "{first} and {second} bytes");
        assert_eq!(own.assignments(), peer.slot_table().assignments());
    }

    #[test]
    fn the_bytes_of_a_request_for_a_slot_table_do_not_change() {
        let query = Inspect::slot_table_unless(&SlotTable::new(SlotMap::new(1)));
        assert_eq!(hex::encode(&query[1..]), "19000000000000000001a8286cb70dc2b50b");
    }
}
