//! Describes slots, a node and the home group's requests to the autopilot.

use std::collections::BTreeMap;

use autopilot::host::{Cluster, Host, Keys};
use autopilot::message::GroupUsage;
use autopilot::register::{Exchange, HeartbeatReply, Register};
use engine::{GroupId, NodeId, NodeView, Op};
use serde::de::DeserializeOwned;

use super::reshard::{Handoffs, Step};
use crate::kv::Answer;
use crate::kv::handoff::{Control, heartbeat_query, register_entry};
use crate::register::{FIRST_HOME, home, may_be_home};
use crate::slots::SlotSet;
use crate::state::Server;

pub(crate) type Usage = autopilot::message::Usage<SlotSet>;

impl Keys for SlotSet {
    const SPLITS_IN_PLACE: bool = false;
    const KEEPS_CORES_BUSY: bool = true;
    const COUNTS_ENTRIES: bool = true;
    const DRAIN_COMMAND: &str = "flaredb admin node drain";

    fn may_be_home(group: GroupId) -> bool {
        may_be_home(group)
    }

    fn is_empty(&self) -> bool {
        self.ranges().is_empty()
    }

    fn is_divisible(&self) -> bool {
        self.len() > 1
    }

    fn edges(&self) -> impl Iterator<Item = u64> {
        self.ranges().iter().flat_map(|range| [range.first, range.last]).map(u64::from)
    }

    fn adjacent_edges(&self, _: GroupId) -> impl Iterator<Item = u64> {
        self.ranges().iter().flat_map(|it| [it.first.wrapping_sub(1), it.last + 1]).map(u64::from)
    }
}

pub(super) struct Node<'a> {
    server: &'a Server,
    view: &'a NodeView,
}

impl<'a> Node<'a> {
    pub(super) fn new(server: &'a Server, view: &'a NodeView) -> Self {
        Self { server, view }
    }
}

impl Host<Handoffs> for Node<'_> {
    fn exchange(&self) -> &Exchange {
        &self.server.exchange().agent
    }

    fn home(&self) -> GroupId {
        home(self.view).unwrap_or(FIRST_HOME)
    }

    fn cluster(&self) -> Cluster {
        Cluster {
            home: home(self.view),
            initial_groups: self.server.slots().groups(),
            replicas: self.server.wanted_voters(),
        }
    }

    fn usage(&self) -> Usage {
        usage(self.server, self.view)
    }

    fn must_ask_for_record(&self, home: GroupId) -> bool {
        let Self { server, view } = self;
        let votes = view.with_group(home, |group| group.replicas.contains(&view.node()));
        let may_have_stopped = view.shards().iter().any(|shard| shard.groups_faulted.read() > 0);
        let applies =
            votes == Some(true) && server.exchange().has_replica(home) && !may_have_stopped;
        !applies && votes.is_some()
    }

    fn execute(&mut self, _: GroupId, step: &Step) -> Option<Op> {
        let Step::Handoff { to, range, retire } = *step;
        let (to, batch_bytes) = (GroupId(to), Control::BATCH_BYTES);
        let start = Control::Start { to, range, retire, batch_bytes };
        Some(Op::Write(start.encode()))
    }

    fn heartbeat(node: NodeId, report: &[u8]) -> Op {
        Op::Read(heartbeat_query(node, report))
    }

    fn parse_heartbeat(reply: &[u8]) -> Option<HeartbeatReply> {
        from_json(reply)
    }

    fn compare_and_set(write: &Register) -> Op {
        Op::Write(register_entry(write))
    }

    fn is_stored(reply: &[u8]) -> bool {
        matches!(Answer::decode(reply), Some(Answer::Status(_)))
    }
}

/// Returns the resources of this node, and the state of the groups that it leads.
pub(crate) fn usage(server: &Server, view: &NodeView) -> Usage {
    let mut groups: BTreeMap<u64, GroupUsage<SlotSet>> = BTreeMap::new();
    for (group, gauges) in server.led(view).filter_map(|id| Some((id, server.gauges(id)?))) {
        let (bytes, lookups) = (gauges.bytes.read(), gauges.hits.read() + gauges.misses.read());
        groups.insert(group.number(), GroupUsage { bytes, lookups, ..GroupUsage::default() });
    }
    // Before the slots, so that a job that has ended is never shown with its slots unmoved.
    for state in server.active_handoffs() {
        let Some(usage) = groups.get_mut(&GroupId(state.group).number()) else { continue };
        usage.is_sending = state.outgoing.is_some();
        usage.is_busy =
            usage.is_sending || !state.incoming.is_empty() || state.sweeping || state.retiring;
    }
    for assignment in server.slot_table().assignments().iter() {
        let Some(usage) = groups.get_mut(&assignment.group) else { continue };
        usage.keys = usage.keys.union(&assignment.slots.into());
    }
    Usage {
        zone: server.exchange().zone.get().cloned(),
        cores: view.shards().len() as u64,
        memory_limit: server.memory_limit().unwrap_or(0),
        groups,
    }
}

pub(super) fn from_json<T: DeserializeOwned>(reply: &[u8]) -> Option<T> {
    let Answer::Bulk(json) = Answer::decode(reply)? else { return None };
    serde_json::from_slice(json).ok()
}
