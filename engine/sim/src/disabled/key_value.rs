//! Replaces the key-value workload without the feature `scenarios`. Each item behaves as it does in
//! the simulation of a service, which has no such clients.

use std::cell::Cell;
use std::convert::Infallible;
use std::rc::Rc;

use engine::{GroupId, Outcome};

use crate::boot::placeholders;
use crate::cluster::Cluster;
use crate::faults::Plan;
use crate::machine::{AppliedList, MachineFactory};
use crate::node::{Host, Node};
use crate::plant::Plant;
use crate::rng::Rng;

/// The command version of a run without a service, which has no commands here.
pub(crate) const COMMAND_VERSION: u8 = 0;

pub(crate) type Advance = Infallible;
pub(crate) type ClientEvent = Infallible;
pub(crate) type ClientInput = Infallible;

pub(crate) struct KeyValue;

impl KeyValue {
    pub(crate) fn new(_: &Plan, _: &mut Rng) -> Self {
        Self
    }

    pub(crate) fn attract_readers(&mut self, _node: usize) {}
}

impl Node {
    pub(crate) fn key_value_machines(
        &self,
        _: &AppliedList,
        _clock_ms: &Rc<Cell<u64>>,
        _: &Plan,
        _: Option<Plant>,
    ) -> MachineFactory {
        placeholders()
    }
}

impl Cluster {
    pub(crate) fn client_event(&mut self, event: ClientEvent) {
        match event {}
    }

    pub(crate) fn receive_client_input(&mut self, _: usize, _: &mut Host, input: ClientInput) {
        match input {}
    }

    pub(crate) fn key_value_outcome(&mut self, _place: usize, _ticket: u64, _: Outcome) {}

    pub(crate) fn disconnect_clients(&mut self, _node: usize) {}

    pub(crate) fn abandon(&mut self, _: GroupId) {}

    pub(crate) fn history_violations(&mut self) -> Vec<String> {
        Vec::new()
    }

    pub(crate) fn has_lease_probes(&self) -> bool {
        false
    }

    pub(crate) fn increment_counter(&mut self, _: GroupId, _holder: usize) {}

    pub(crate) fn read_counter(&mut self, _: GroupId, _node: usize) {}
}
