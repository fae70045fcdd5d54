//! Keeps replicas away from a node that has failed as the target of a move.
//!
//! Otherwise a node whose disk fills during a transfer would get the same replica again as soon as
//! the reversed move has freed the space.

use std::collections::BTreeMap;

use crate::planner::{Observation, Status};
use crate::record::Record;

const BACKOFF_MIN_MS: u64 = 5000;
const BACKOFF_MAX_MS: u64 = 600_000;

/// The end and the length of each node's latest backoff.
#[derive(Debug, Default)]
pub(crate) struct Backoffs(BTreeMap<u64, (u64, u64)>);

impl Backoffs {
    /// Notes the failed targets of `record`, and shows the nodes that must wait as draining.
    pub(crate) fn apply<K>(
        &mut self,
        observation: &mut Observation<K>,
        record: &Record,
        now_ms: u64,
    ) {
        self.0.retain(|_, (until, _)| now_ms < *until + BACKOFF_MAX_MS);
        for node in &mut observation.nodes {
            let (until, length) = self.0.get(&node.id).copied().unwrap_or_default();
            let is_target = || record.moves.values().any(|change| change.add == Some(node.id));
            if node.status == Status::Up && now_ms < until {
                node.status = Status::Draining;
            } else if node.status != Status::Up && now_ms >= until && is_target() {
                let length = (2 * length).clamp(BACKOFF_MIN_MS, BACKOFF_MAX_MS);
                self.0.insert(node.id, (now_ms + length, length));
            }
        }
    }
}
