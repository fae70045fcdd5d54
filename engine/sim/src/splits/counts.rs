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
    "split calls" {
        SplitsDropped "dropped",
        SplitsCrashed "ended by a crash",
        SplitsCompleted "completed",
        SplitsResumed "completed after an interruption",
    }
    "recoveries" {
        RecoveriesDropped "dropped",
        RecoveriesCrashed "ended by a crash",
        RecoveriesAfterDestruction "interrupted after the destruction",
        RecoveriesCompleted "completed",
        RecoveriesResumed "completed after an interruption",
    }
    "exports" {
        ExportsDropped "dropped",
        ExportsCrashed "ended by a crash",
        ExportsCompleted "completed",
        ExportsResumed "completed after an interruption",
    }
    "stopped at" {
        AtInspect "inspect",
        AtCheck "check",
        AtQuery "query",
        AtClaim "claim",
        AtReserve "reserve",
        AtInvite "invite",
        AtPropose "propose",
        AtStatus "status",
        AtReadIndex "readindex",
        AtSeal "seal",
        AtSnapshot "snapshot",
        AtPart "part",
        AtDestroy "destroy",
        AtCreate "create",
        AtUpload "upload",
        AtCampaign "campaign",
        AtSleep "sleeping",
    }
}

impl Count {
    /// Returns the count of the calls that were interrupted at this step.
    pub(super) fn of_step(step: &str) -> Option<Self> {
        use Count::*;

        let steps = [
            AtInspect,
            AtCheck,
            AtQuery,
            AtClaim,
            AtReserve,
            AtInvite,
            AtPropose,
            AtStatus,
            AtReadIndex,
            AtSeal,
            AtSnapshot,
            AtPart,
            AtDestroy,
            AtCreate,
            AtUpload,
            AtCampaign,
            AtSleep,
        ];
        steps.into_iter().find(|count| LABELS[*count as usize].1.eq_ignore_ascii_case(step))
    }
}
