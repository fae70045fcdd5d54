//! Describes a node's ranges and the home group's requests to the autopilot.

use autopilot::host::{Cluster, Host};
use autopilot::message::{GroupUsage, Usage};
use autopilot::register::{Exchange, HeartbeatReply, Register};
use engine::{AdminStep, GroupId, NodeId, NodeView, Op};

use super::resharder::{RangeResharder, Span, Step};
use crate::bounds::{FIRST_RANGE, HOME};
use crate::home;
use crate::registry::Registry;

/// A node during one poll of its agent.
pub(super) struct LocalNode<'a> {
    view: &'a NodeView,
    registry: &'a Registry,
    zone: Option<&'a str>,
    replicas: usize,
    ordered_merge: Option<GroupId>,
}

impl<'a> LocalNode<'a> {
    pub(super) fn new(
        view: &'a NodeView,
        registry: &'a Registry,
        zone: Option<&'a str>,
        replicas: usize,
    ) -> Self {
        Self { view, registry, zone, replicas, ordered_merge: None }
    }

    /// Returns the range that this node was ordered to merge away.
    pub(super) fn ordered_merge(&self) -> Option<GroupId> {
        self.ordered_merge
    }
}

impl Host<RangeResharder> for LocalNode<'_> {
    fn exchange(&self) -> &Exchange {
        self.registry.home().exchange()
    }

    fn home(&self) -> GroupId {
        HOME
    }

    fn cluster(&self) -> Cluster {
        // The record has not issued the numbers of restored ranges.
        let groups = self.view.groups();
        let highest = groups.iter().map(|it| it.id.number()).fold(FIRST_RANGE.number(), u64::max);
        Cluster { home: Some(HOME), initial_groups: highest as usize, replicas: self.replicas }
    }

    fn usage(&self) -> Usage<Span> {
        let ranges = self.registry.ranges().into_iter().map(|(group, info)| {
            let keys = match info.bounds.as_ref().map(|bounds| bounds.next()) {
                None => Span::Empty,
                Some(None) => Span::Last,
                Some(Some(next)) => Span::Before(next.number()),
            };
            let usage = GroupUsage {
                bytes: info.bytes,
                lookups: info.operations,
                keys,
                is_sending: info.is_merging,
                is_busy: info.is_merging || info.is_retired,
            };
            (group, usage)
        });
        let all = ranges.chain([(HOME, GroupUsage::default())]);
        let led = all.filter(|(group, _)| leads(self.view, *group));
        Usage {
            zone: self.zone.map(str::to_owned),
            cores: self.view.shards().len() as u64,
            memory_limit: 0,
            groups: led.map(|(group, usage)| (group.number(), usage)).collect(),
        }
    }

    /// Even a replica of the home group must ask: it applies no entry that its state already has.
    fn must_ask_for_record(&self, _: GroupId) -> bool {
        true
    }

    fn execute(&mut self, group: GroupId, step: &Step) -> Option<Op> {
        match step {
            Step::Merge => {
                self.ordered_merge = Some(group);
                None
            }
            Step::Destroy => Some(destroy()),
        }
    }

    fn heartbeat(node: NodeId, report: &[u8]) -> Op {
        home::heartbeat(node, report)
    }

    fn parse_heartbeat(reply: &[u8]) -> Option<HeartbeatReply> {
        home::parse_heartbeat(reply)
    }

    fn compare_and_set(write: &Register) -> Op {
        home::compare_and_set(write)
    }

    fn is_stored(reply: &[u8]) -> bool {
        super::is_stored(reply)
    }
}

pub(super) fn leads(view: &NodeView, group: GroupId) -> bool {
    view.leader(group) == Some(view.node())
}

/// Returns the request that destroys a group. The engine tells absent nodes when they connect.
pub(super) fn destroy() -> Op {
    Op::Admin(Box::new(AdminStep::destroy_group().op().clone()))
}
