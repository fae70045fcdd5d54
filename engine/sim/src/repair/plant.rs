//! Planted bugs in repair.

use engine::plant::Plant as InEngine;

/// A deliberate bug in rollback detection or in the rebuilding of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "scenarios", derive(clap::ValueEnum))]
#[non_exhaustive]
pub enum RepairPlant {
    /// A lost replica is recreated in place, in the term of a leader that still counts on it.
    RebuildInSameTerm,
    /// The replicas of a rolled-back directory keep voting.
    RolledBackReplicaVotes,
    /// An empty directory takes its groups for new ones without asking its peers.
    EmptyDirectoryFounds,
    /// A quarantined shard creates the configured groups again, so a majority restarts empty.
    QuarantineRestartsEmpty,
    /// A peer's incarnation is remembered only in memory.
    PeerIncarnationNotStored,
    /// A rollback goes undetected if the restored node restarts again.
    IncarnationsComparedByOrder,
    /// A rebuilt replica is not listed in the node's view, so its group's slots are skipped.
    RebuildNotPublished,
}

impl RepairPlant {
    /// The seed budget: a seed in `0..SEEDS` must detect each bug.
    pub const SEEDS: u64 = 200;

    /// The same bug in the engine, unless it is one of the simulated host.
    pub(crate) fn in_engine(self) -> Option<InEngine> {
        Some(match self {
            Self::RebuildInSameTerm => InEngine::RebuildInSameTerm,
            Self::RolledBackReplicaVotes => InEngine::RolledBackReplicaVotes,
            Self::EmptyDirectoryFounds => InEngine::EmptyDirectoryFounds,
            Self::PeerIncarnationNotStored => InEngine::PeerIncarnationNotStored,
            Self::IncarnationsComparedByOrder => InEngine::IncarnationsComparedByOrder,
            Self::RebuildNotPublished => InEngine::RebuildNotPublished,
            Self::QuarantineRestartsEmpty => return None,
        })
    }
}
