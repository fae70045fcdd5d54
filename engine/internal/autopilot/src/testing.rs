//! A key space for unit tests.

use std::ops::Range;

use engine::{GroupId, NodeView, Op, Outcome};
use serde::{Deserialize, Serialize};

use crate::coordinator::Context;
use crate::host::{Keys, Resharder};
use crate::planner::{Observation, Plan};

/// Consecutive keys, which can merge in both directions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Interval<const IN_PLACE: bool = false>(pub(crate) Range<u64>);

impl<const IN_PLACE: bool> Keys for Interval<IN_PLACE> {
    const SPLITS_IN_PLACE: bool = IN_PLACE;
    const KEEPS_CORES_BUSY: bool = true;
    const COUNTS_ENTRIES: bool = true;
    const DRAIN_COMMAND: &str = "drain";

    fn may_be_home(group: GroupId) -> bool {
        group.number() == 1
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn is_divisible(&self) -> bool {
        self.0.end > self.0.start + 1
    }

    fn edges(&self) -> impl Iterator<Item = u64> {
        self.0.clone().min().into_iter().chain(self.0.clone().max())
    }

    fn adjacent_edges(&self, _: GroupId) -> impl Iterator<Item = u64> {
        [self.0.start.wrapping_sub(1), self.0.end].into_iter()
    }
}

/// Ignores all planned splits and merges.
#[derive(Debug, Default)]
pub(crate) struct MovesOnly;

impl Resharder for MovesOnly {
    type Keys = Interval;
    type Step = ();
    type Request = ();

    fn conduct(&mut self, _: &mut Context<'_, Self>, _: bool) {}

    fn propose(&mut self, _: &mut Context<'_, Self>, _: &Plan, _: &Observation<Interval>) {}

    fn requests(&self, _: &NodeView) -> Vec<((), GroupId, Op)> {
        Vec::new()
    }

    fn outcome(&mut self, (): (), _: Outcome) {}
}
