//! The traits through which a server adapts the autopilot.
//!
//! The planner needs [`Keys`], the coordinator a [`Resharder`], and each node's agent a [`Host`].

use std::fmt::Debug;

use engine::{GroupId, NodeId, NodeView, Op, Outcome};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::coordinator::Context;
use crate::message::Usage;
use crate::planner::{Observation, Plan};
use crate::register::{Exchange, HeartbeatReply, Register};

/// The keys of a group, as its leader reports them. The default is no keys.
pub trait Keys: Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned {
    /// Whether a split copies nothing. Splits are then planned in [`Plan::splits`].
    const SPLITS_IN_PLACE: bool;
    /// Whether the last group of a core is exempt from merges.
    const KEEPS_CORES_BUSY: bool;
    /// Whether a group's entries count as operations, in addition to its lookups.
    const COUNTS_ENTRIES: bool;
    /// The command that moves the replicas off a node, for warnings.
    const DRAIN_COMMAND: &str;

    /// Whether a group's number is reserved for the record.
    fn may_be_home(group: GroupId) -> bool;

    /// Whether the group owns no keys.
    fn is_empty(&self) -> bool;

    /// Whether a split may be possible.
    fn is_divisible(&self) -> bool;

    /// Identifies the *edges*: the places at which the group can take a neighbour's keys.
    fn edges(&self) -> impl Iterator<Item = u64>;

    /// Returns the edges of other groups that these keys, which belong to `group`, can join.
    fn adjacent_edges(&self, group: GroupId) -> impl Iterator<Item = u64>;
}

/// The coordinator's part in splits and merges. Each new coordinator starts from the default.
pub trait Resharder: Debug + Default {
    /// The keys of a group.
    type Keys: Keys;
    /// An order for [`Host::execute`]. It must be safe to repeat.
    type Step: Clone + Debug + PartialEq + Serialize + DeserializeOwned;
    /// Identifies a request of the resharder itself.
    type Request: Copy + Debug + PartialEq;

    /// Advances the recorded splits and merges. Called in every round.
    fn conduct(&mut self, context: &mut Context<'_, Self>, all_accounted_for: bool);

    /// Marks the groups that the next plan must not split or merge.
    fn restrict(&mut self, _observation: &mut Observation<Self::Keys>, _now_ms: u64) {}

    /// Prepares or records the splits and merges of a plan.
    fn propose(
        &mut self,
        context: &mut Context<'_, Self>,
        plan: &Plan,
        observation: &Observation<Self::Keys>,
    );

    /// Returns the requests whose outcomes it needs. One that is in flight is not sent again.
    fn requests(&self, view: &NodeView) -> Vec<(Self::Request, GroupId, Op)>;

    /// Takes an outcome. The request may be that of an earlier coordinator on this node.
    fn outcome(&mut self, request: Self::Request, outcome: Outcome);
}

/// The facts about a cluster that the reports do not contain.
#[derive(Debug)]
pub struct Cluster {
    /// The group that holds the record, if this node knows it.
    pub home: Option<GroupId>,
    /// A split takes a higher group number than this.
    pub initial_groups: usize,
    /// The voters that a group should have, as far as there are nodes.
    pub replicas: usize,
}

/// A node during one poll of its agent, and the requests that the home group understands.
pub trait Host<R: Resharder> {
    /// Returns the link to this node's replica of the home group.
    fn exchange(&self) -> &Exchange;

    /// Returns the group to send heartbeats to.
    fn home(&self) -> GroupId;

    /// Returns the facts that the coordinator needs besides the reports.
    fn cluster(&self) -> Cluster;

    /// Returns this node's resources, and the use of the groups that it leads.
    fn usage(&self) -> Usage<R::Keys>;

    /// Whether this node would miss that the autopilot is turned on, unless it asks `home`.
    fn must_ask_for_record(&self, home: GroupId) -> bool;

    /// Starts an ordered step, or returns the request to `group` that does.
    fn execute(&mut self, group: GroupId, step: &R::Step) -> Option<Op>;

    /// Returns the linearizable read that calls [`Exchange::heartbeat`].
    fn heartbeat(node: NodeId, report: &[u8]) -> Op;

    /// Decodes the reply to that read.
    fn parse_heartbeat(reply: &[u8]) -> Option<HeartbeatReply>;

    /// Returns the write that calls [`Register::apply`].
    fn compare_and_set(write: &Register) -> Op;

    /// Whether the reply to that write reports success.
    fn is_stored(reply: &[u8]) -> bool;
}
