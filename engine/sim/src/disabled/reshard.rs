//! Replaces the resharding workload without the feature `scenarios`. Its plan and events have no
//! values, and each function behaves as it does in a run without that workload.

use std::convert::Infallible;
use std::sync::Arc;

use engine::internal::bare::MailPacket;
use engine::{EngineConfig, NodeView, Outcome};

use crate::cluster::Cluster;
use crate::machine::{AppliedList, MachineFactory};
use crate::oracle::CheckResult;

pub(crate) type ReshardEvent = Infallible;

#[derive(Clone, Copy, Debug)]
pub(crate) enum ReshardPlan {}

impl ReshardPlan {
    pub(crate) fn configure(self, _: &mut EngineConfig) {
        match self {}
    }
}

pub(crate) enum NodeContext {}

impl NodeContext {
    pub(crate) fn view(&self) -> Arc<NodeView> {
        match *self {}
    }

    pub(crate) fn machines(&self, _: &AppliedList) -> MachineFactory {
        match *self {}
    }
}

#[derive(Default)]
pub(crate) struct Reshard {}

impl Reshard {
    pub(crate) fn context(&self, _node: usize) -> Option<&NodeContext> {
        None
    }

    pub(crate) fn keeps_down(&self, _node: usize) -> bool {
        false
    }

    pub(crate) fn expect_short_slices(&self) {}
}

pub(crate) fn is_reshard(_ticket: u64) -> bool {
    false
}

impl Cluster {
    pub(crate) fn reshard_event(&mut self, event: ReshardEvent) {
        match event {}
    }

    pub(crate) fn reshard_outcome(&mut self, _ticket: u64, _: Outcome) {}

    pub(crate) fn start_server(&mut self, _node: usize) {}

    pub(crate) fn stop_server(&mut self, _node: usize) {}

    pub(crate) fn send_handoff_mail(&mut self, _place: usize, _: MailPacket) {}

    pub(crate) fn check_handoffs(&mut self, _place: usize) {}

    pub(crate) fn hurry_clients(&mut self) {}

    pub(crate) fn await_settled(&mut self) {}

    pub(crate) fn postpone_final_checks(&mut self) -> bool {
        false
    }

    pub(crate) fn check_reshard(&mut self) -> CheckResult {
        Ok(())
    }
}
