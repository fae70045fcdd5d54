//! A group splits while one of three nodes is down, and another loses its disk before that returns.
//!
//! The child then has a quorum only if the returning node gets its replica without a leader. Later
//! that node loses its disk too, after which its invitation must not give it another.

use engine::GroupId;

use super::{Count, Splits};
use crate::cluster::Cluster;
use crate::queue::Event;
use crate::{NANOS_PER_MS, Nanos};

/// The additional time for which such a run has faults.
pub(super) const DURATION: Nanos = 6000 * NANOS_PER_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    Planned,
    /// The node is kept down.
    Down {
        node: usize,
    },
    Splitting {
        node: usize,
        child: GroupId,
    },
    /// The groups recover from the loss.
    Returned {
        node: usize,
    },
    /// The node loses its disk as soon as the groups can bear that.
    Recovered {
        node: usize,
    },
}

impl Absence {
    pub(super) fn node_kept_down(self) -> Option<usize> {
        match self {
            Self::Down { node } | Self::Splitting { node, .. } => Some(node),
            _ => None,
        }
    }

    pub(super) fn tolerates_loss(self) -> bool {
        matches!(self, Self::Planned | Self::Recovered { .. })
    }
}

impl Splits {
    /// Whether random losses must wait, so that those of the absence get their turn.
    pub(crate) fn awaits_absence(&self) -> bool {
        self.absence.is_some()
    }
}

impl Cluster {
    /// Takes the next step, with a random group and node. Returns whether other operations wait.
    pub(super) fn advance_absence(&mut self, group: GroupId, random: usize) -> bool {
        let Some(absence) = self.splits.absence else { return false };
        match absence {
            Absence::Planned => {
                if self.is_ready_for_loss() && self.is_latest_run_witnessed(random) {
                    self.splits.absence = Some(Absence::Down { node: random });
                    self.kill(random, true);
                }
            }
            Absence::Down { node } => {
                self.begin_split(group);
                if let Some(&child) = self.splits.pending.keys().next() {
                    self.splits.absence = Some(Absence::Splitting { node, child });
                }
            }
            Absence::Splitting { node, child } => {
                let has_part = self.splits.pending.get(&child).is_none_or(|it| it.is_accepted());
                if has_part && random != node {
                    self.splits.count(Count::LossesBeforeReturn);
                    self.lose(random, false);
                    self.end_absence(Some(Absence::Returned { node }));
                }
            }
            Absence::Returned { node } => {
                if self.splits.pending.is_empty() && self.has_full_redundancy() {
                    self.splits.absence = Some(Absence::Recovered { node });
                }
            }
            Absence::Recovered { node } => {
                if self.is_ready_for_loss() {
                    self.splits.absence = None;
                    self.lose(node, true);
                }
                return false;
            }
        }
        true
    }

    /// Starts the node that is kept down, if there is one.
    pub(super) fn end_absence(&mut self, next: Option<Absence>) {
        let ended = std::mem::replace(&mut self.splits.absence, next);
        if let Some(node) = ended.and_then(Absence::node_kept_down) {
            self.queue.push(self.now, Event::Start { node });
        }
    }
}
