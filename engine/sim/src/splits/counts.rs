//! The statistics of the split workload.

crate::counts::counts! {
    /// How often each part of [`Scenario::splits`](crate::Scenario::splits) took effect.
    SplitCounts
    "splits" {
        InMemory "in memory",
        OnDisk "on disk",
        AcrossShards "across shards",
        WithAbsentVoter "with an absent voter",
        RefusedForVoters "refused after a membership change",
        RefusedForTransaction "refused for a transaction",
        Cancelled "cancelled by the child",
    }
    "meanwhile" {
        CrashesDuringSplits "crashes",
        LossesDuringSplits "lost disks",
        LossesBeforeReturn "disks lost before an absent voter returns",
        CutsDuringSplits "cuts requested",
        RepairsDuringSplits "splits during a repair",
        OutagesDuringSplits "databases reopened",
    }
    "parts" {
        Replayed "detached again",
        Skipped "skipped by a snapshot",
        Adopted "adopted on disk",
        Discarded "discarded on disk",
    }
    "ranges" {
        Writes "writes",
        RepeatedElsewhere "repeated at a later owner",
        Reads "reads",
        Cuts "cuts checked",
        Outages "full databases reopened",
        Recoveries "groups recovered and restored",
    }
}
