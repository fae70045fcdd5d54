//! Checks that a few seeds detect selected planted bugs through the expected invariant. `sim
//! plants` checks all of them.

use std::fmt::Debug;

use sim::{
    AUTOPILOT_PLANT_SEEDS, AutopilotPlant, BandwidthPlant, CORES_PLANT_SEEDS, CoresPlant, CutPlant,
    DegradedPlant, DiskPlant, MessagingPlant, Options, Plant, RESHARD_PLANT_SEEDS, RangePlant,
    RepairPlant, ReshardPlant, Scenario, SplitPlant, StallPlant, StrangerPlant,
    TRANSACTION_PLANT_SEEDS, TransactionPlant, run, run_elsewhere,
};

use crate::seeds;

/// Asserts that a seed below `budget` detects the `plant` of `scenario` through `invariant`.
#[track_caller]
fn assert_found(plant: impl Debug, scenario: Scenario, budget: u64, invariant: &str) {
    seeds::assert_any(&format!("{plant:?} violates {invariant}"), scenario, budget, |run| {
        run.report.failure.as_ref().is_some_and(|failure| failure.law() == invariant)
    });
}

fn assert_base_found(plant: Plant, invariant: &str) {
    let scenario = Scenario::from(Options { plant: Some(plant), ..Options::default() });
    assert_found(plant, scenario, 50, invariant);
}

#[test]
fn careless_hosts_are_found() {
    assert_base_found(Plant::AckBeforeDurable, "Committed Is Durable");
    assert_base_found(Plant::CountAckTwice, "Committed Is Durable");
    assert_base_found(Plant::ForgetHardState, "Sound Nodes Start");
    assert_base_found(Plant::AnswerTwice, "One Answer");
}

#[test]
fn careless_state_machines_are_found() {
    assert_base_found(Plant::ApplyTwice, "Equal States");
    assert_base_found(Plant::SkipApply, "Equal States");
    assert_base_found(Plant::LocalClock, "Equal States");
}

#[test]
fn careless_disks_are_found() {
    assert_base_found(Plant::CutTail, "Recovery Forgets Nothing");
    assert_base_found(Plant::FullDiskSaysYes, "Log Continuity");
}

#[test]
fn careless_clients_and_commands_are_found() {
    assert_base_found(Plant::HalfCommand, "Linearizability");
    assert_base_found(Plant::UnknownMeansAgain, "Linearizability");
    assert_base_found(Plant::WatchedNotCompared, "Linearizability");
    assert_base_found(Plant::OnceMeansAgain, "Linearizability");
}

#[test]
fn what_depends_on_addresses_is_found() {
    let planted = Options { plant: Some(Plant::HashOrder), ..Options::default() };
    let differs = |seed| run(seed, planted).hash != run_elsewhere(seed, planted).hash;
    // Not every seed has a crash that closes several connections.
    assert!([10, 5, 3].into_iter().any(differs));
}

#[test]
fn careless_readers_are_found() {
    assert_base_found(Plant::AnyReplicaReads, "Linearizability");
}

#[test]
fn messaging_bugs_are_found() {
    for (plant, invariant) in [
        (MessagingPlant::SendBeforeCommit, "Mail Committed"),
        (MessagingPlant::AcceptGap, "Mail Order"),
        (MessagingPlant::AcceptDuplicate, "Mail Order"),
        (MessagingPlant::TrimOnSend, "Mail Drains"),
        (MessagingPlant::MailboxNotInSnapshot, "Equal States"),
        (MessagingPlant::NewLeaderNoResend, "Mail Drains"),
        (MessagingPlant::WrongGeneration, "Mail Address"),
        (MessagingPlant::ResendLostWrite, "Write Once"),
        (MessagingPlant::PipelineNotFenced, "Pipeline Fence"),
        (MessagingPlant::ReplyAcrossReconnect, "True Outcome"),
        (MessagingPlant::FollowerReadSkipsWait, "Linearizability"),
        (MessagingPlant::FollowerReadJoinsRound, "Linearizability"),
        (MessagingPlant::TermReadTooEarly, "Linearizability"),
        (MessagingPlant::EarlierBeatReplyConfirms, "Linearizability"),
    ] {
        let mut scenario = Scenario::default();
        scenario.messaging_plant = Some(plant);
        assert_found(plant, scenario, plant.seeds(), invariant);
    }
}

#[test]
fn handoff_bugs_are_found() {
    for (plant, invariant) in [
        (ReshardPlant::OwnershipNotChecked, "Linearizability"),
        (ReshardPlant::ServeBeforeRelease, "One Owner"),
        (ReshardPlant::CancelAfterRelease, "One Owner"),
        (ReshardPlant::DeletionNotTracked, "Equal Contents"),
        (ReshardPlant::LaterPartitionsNotTracked, "Equal Contents"),
        (ReshardPlant::RenameNotTracked, "Copy Verified"),
        (ReshardPlant::SessionsDropped, "Once Replays"),
        (ReshardPlant::ClockDropped, "Equal Contents"),
        (ReshardPlant::HiddenPartitionExpires, "Equal Contents"),
        (ReshardPlant::FailedImportAcknowledged, "Equal Contents"),
        (ReshardPlant::LeftoversRevive, "Equal Contents"),
        (ReshardPlant::ReroutedWriteOvertaken, "Pipeline Order"),
        (ReshardPlant::NewGroupOwnsAllSlots, "One Owner"),
        (ReshardPlant::StaleTableDigest, "Tables Agree"),
    ] {
        let mut scenario = Scenario::default();
        scenario.reshard_plant = Some(plant);
        assert_found(plant, scenario, RESHARD_PLANT_SEEDS, invariant);
    }
}

#[test]
fn collection_bugs_are_found() {
    use sim::CollectionPlant;
    for (plant, invariant) in [
        (CollectionPlant::PageNotTracked, "Equal Contents"),
        (CollectionPlant::ProbedKeyNotLocked, "No Duplicates"),
        (CollectionPlant::CommitWakesNobody, "Prompt Wake-up"),
        (CollectionPlant::UncertainPopRetried, "No Loss"),
        (CollectionPlant::FailedProbeIgnored, "No Loss"),
        (CollectionPlant::ConsumersNotWoken, "Prompt Wake-up"),
    ] {
        let mut scenario = Scenario::default();
        scenario.collection_plant = Some(plant);
        assert_found(plant, scenario, sim::COLLECTION_PLANT_SEEDS, invariant);
    }
}

#[test]
fn cut_bugs_are_found() {
    for (plant, invariant) in [
        (CutPlant::CutWithoutPause, "Cut Instant"),
        (CutPlant::ExpiredPauseAccepted, "Cut Instant"),
        (CutPlant::UnsettledCutAccepted, "Cut Settled"),
    ] {
        let mut scenario = Scenario::default();
        scenario.cut_plant = Some(plant);
        assert_found(plant, scenario, RESHARD_PLANT_SEEDS, invariant);
    }
}

#[test]
fn partial_writes_are_found() {
    for (plant, invariant) in [
        (ReshardPlant::PartialCommandApplied, "Linearizability"),
        (ReshardPlant::PartsNotRestored, "Equal States"),
    ] {
        let mut scenario = Scenario::default();
        (scenario.reshard_plant, scenario.staging) = (Some(plant), true);
        assert_found(plant, scenario, RESHARD_PLANT_SEEDS, invariant);
    }
}

#[test]
fn transaction_bugs_are_found() {
    for (plant, invariant) in [
        (ReshardPlant::ReadIgnoresLock, "Complete Keyspace"),
        (ReshardPlant::AbsentKeyNotLocked, "Linearizability"),
        (ReshardPlant::WatchedKeyNotLocked, "Strict Serializability"),
        (ReshardPlant::WatchComparesValues, "Linearizability"),
        (ReshardPlant::ParticipantTimesOut, "Complete Keyspace"),
        (ReshardPlant::AbortAfterCommit, "Strict Serializability"),
        (ReshardPlant::LocksNotRestored, "Equal States"),
        (ReshardPlant::LockedKeyExpires, "Watched Expiry"),
        (ReshardPlant::WaitsWithLaterLocks, "Client Errors"),
        (ReshardPlant::SecondReadSkipped, "Linearizability"),
        (ReshardPlant::ReadComparesValues, "Linearizability"),
        (ReshardPlant::ReleaseWithLockHeld, "Once Replays"),
        (ReshardPlant::OnceRetryBeginsAgain, "Strict Serializability"),
        (ReshardPlant::WaitingCommandOvertaken, "Pipeline Order"),
        (ReshardPlant::CutIgnoresCommits, "Cut Contents"),
        (ReshardPlant::ResentWithoutFence, "Strict Serializability"),
        (ReshardPlant::BatchRepliesSwapped, "Strict Serializability"),
        (ReshardPlant::OrphanedBatchRestarted, "Strict Serializability"),
        (ReshardPlant::FencedDelegateRuns, "Strict Serializability"),
        (ReshardPlant::VoteDiffersFromCommit, "Strict Serializability"),
        (ReshardPlant::LateLockKept, "Transactions End"),
    ] {
        let mut scenario = Scenario::default().with_transactions(true);
        scenario.reshard_plant = Some(plant);
        // Without scripts, few batches have several members.
        scenario.scripts = plant == ReshardPlant::BatchRepliesSwapped;
        assert_found(plant, scenario, TRANSACTION_PLANT_SEEDS, invariant);
    }
}

#[test]
fn script_bugs_are_found() {
    for (plant, invariant) in [
        (sim::ScriptPlant::RollbackSkipped, "Equal States"),
        (sim::ScriptPlant::KeysNotWatched, "Strict Serializability"),
        (sim::ScriptPlant::ConflictCached, "Client Errors"),
        (sim::ScriptPlant::AbortKeepsWrites, "Linearizability"),
        (sim::ScriptPlant::MissingPartIgnored, "Strict Serializability"),
        (sim::ScriptPlant::AnswersNotCompared, "Strict Serializability"),
        (sim::ScriptPlant::AlwaysInPlace, "Linearizability"),
    ] {
        let mut scenario = Scenario::default();
        scenario.script_plant = Some(plant);
        assert_found(plant, scenario, TRANSACTION_PLANT_SEEDS, invariant);
    }
}

#[test]
fn a_kept_origin_stamp_is_found() {
    let mut scenario = Scenario::default();
    let plant = TransactionPlant::OriginStampKept;
    scenario.transaction_plant = Some(plant);
    assert_found(plant, scenario, TRANSACTION_PLANT_SEEDS, "Leader Stamp");
}

fn assert_found_in_autopilot(plant: AutopilotPlant, invariant: &str) {
    let mut scenario = Scenario::default();
    scenario.autopilot_plant = Some(plant);
    assert_found(plant, scenario, AUTOPILOT_PLANT_SEEDS, invariant);
}

#[test]
fn unsafe_changes_are_found() {
    assert_found_in_autopilot(AutopilotPlant::RemoveBeforeAdd, "Voters Kept");
    assert_found_in_autopilot(AutopilotPlant::StalePlannerUnfenced, "Record Fenced");
    assert_found_in_autopilot(AutopilotPlant::GroupNumberIssuedTwice, "Numbers Unique");
    assert_found_in_autopilot(AutopilotPlant::GraceIgnored, "Grace Period");
}

#[test]
fn endless_rebalancing_is_found() {
    assert_found_in_autopilot(AutopilotPlant::EndlessRebalancing, "Autopilot Settles");
}

#[test]
fn a_misread_compact_report_is_found() {
    assert_found_in_autopilot(AutopilotPlant::MemberListsSwapped, "Dead Node Replaced");
}

#[test]
fn core_count_bugs_are_found() {
    for (plant, invariant) in [
        (CoresPlant::RewriteLosesVote, "Core Change Keeps State"),
        (CoresPlant::RewriteLosesTombstone, "Core Change Keeps State"),
        (CoresPlant::RewriteLosesMark, "Core Change Keeps State"),
        (CoresPlant::CommitBeforeSync, "Core Change Keeps State"),
        (CoresPlant::BeatOnOtherConnection, "Idle Groups Quiesce"),
        (CoresPlant::FormerCountKept, "Equal States"),
    ] {
        let mut planted = Scenario::default().with_cores(true);
        planted.cores_plant = Some(plant);
        assert_found(plant, planted, CORES_PLANT_SEEDS, invariant);
    }
}

#[test]
fn on_disk_bugs_are_found() {
    for (plant, invariant) in [
        (DiskPlant::EarlyCompaction, "Sound Nodes Start"),
        (DiskPlant::CheckpointWithoutSync, "Sound Nodes Start"),
        (DiskPlant::AppliedIndexIgnored, "Sound Nodes Serve"),
        (DiskPlant::DestroyWithoutReplacement, "Sound Nodes Start"),
        (DiskPlant::CheckpointWithoutIndex, "Equal States"),
        (DiskPlant::QueryFailureStops, "Sound Nodes Serve"),
        (DiskPlant::UnfitLeaderStays, "Healthy Majority Serves"),
        (DiskPlant::OnlyLeaderRepairs, "Healthy Majority Serves"),
        (DiskPlant::RolledBackStateUsed, "Equal States"),
    ] {
        let mut scenario = Scenario::default();
        scenario.disk_plant = Some(plant);
        assert_found(plant, scenario, DiskPlant::SEEDS, invariant);
    }
}

#[test]
fn repair_bugs_are_found() {
    let silent = "Lost Replicas Are Silent";
    for (plant, invariant) in [
        (RepairPlant::RebuildInSameTerm, "Sound Nodes Serve"),
        (RepairPlant::RolledBackReplicaVotes, silent),
        (RepairPlant::EmptyDirectoryFounds, silent),
        (RepairPlant::QuarantineRestartsEmpty, silent),
        (RepairPlant::PeerIncarnationNotStored, silent),
        (RepairPlant::IncarnationsComparedByOrder, silent),
    ] {
        let mut scenario = Scenario::default();
        scenario.repair_plant = Some(plant);
        assert_found(plant, scenario, RepairPlant::SEEDS, invariant);
    }
}

#[test]
fn a_rebuilt_replica_that_the_view_lacks_is_found() {
    let mut scenario = Scenario::default().combined();
    scenario.repair_plant = Some(RepairPlant::RebuildNotPublished);
    seeds::assert_any("RebuildNotPublished hides a group", scenario, 50, |run| {
        let failure = run.report.failure.as_ref();
        failure.is_some_and(|f| f.law() == "View Lists Replicas" && f.what.ends_with("has None"))
    });
}

#[test]
fn bugs_in_the_cluster_identity_are_found() {
    for (plant, invariant) in [
        (StrangerPlant::CredentialsNotChecked, "Strangers Are Refused"),
        (StrangerPlant::UuidNotStored, "One UUID"),
        (StrangerPlant::AddressNotChecked, "Copies Are Refused"),
        (StrangerPlant::OwnAddressNotChecked, "Copies Are Refused"),
        (StrangerPlant::LostPeerNotPolled, "No Second Cluster"),
        (StrangerPlant::PlaintextWithoutMemory, "Impostors Are Refused"),
        (StrangerPlant::PlaintextFromElsewhere, "Impostors Are Refused"),
        (StrangerPlant::PlaintextDespiteSecret, "Secrets Are Used"),
        (StrangerPlant::PlaintextAfterSecret, "No Way Back"),
        (StrangerPlant::AuthenticatedNotStored, "No Way Back"),
        (StrangerPlant::AuthenticatedNotReported, "Rollout Ends"),
        (StrangerPlant::IntroductionInPlaintext, "Strangers Are Refused"),
        (StrangerPlant::InitialReplicasKept, "No Second Cluster"),
    ] {
        let mut scenario = Scenario::default();
        scenario.stranger_plant = Some(plant);
        assert_found(plant, scenario, StrangerPlant::SEEDS, invariant);
    }
}

#[test]
fn missing_flow_control_is_found() {
    let (plant, mut scenario) = (BandwidthPlant::NoFlowControl, Scenario::default());
    scenario.bandwidth_plant = Some(plant);
    assert_found(plant, scenario, BandwidthPlant::SEEDS, "Bulk Keeps Leaders");
}

#[test]
fn stall_bugs_are_found() {
    for (plant, invariant) in [
        (StallPlant::StallTakesNoTime, "Linearizability"),
        (StallPlant::NoBusyNotices, "Stalls Keep Leaders"),
        (StallPlant::UnreadNoticesIgnored, "Stalls Keep Leaders"),
        (StallPlant::UnboundedGrace, "Hung Shards Lose Leaders"),
        (StallPlant::LaggingReplicaAccepts, "Lagging Replicas Decline"),
    ] {
        let mut scenario = Scenario::from(Options { leases: true, ..Options::default() });
        scenario.stall_plant = Some(plant);
        scenario.messaging = plant == StallPlant::LaggingReplicaAccepts;
        assert_found(plant, scenario, StallPlant::SEEDS, invariant);
    }
}

#[test]
fn bugs_under_lasting_faults_are_found() {
    for (plant, invariant) in [
        (DegradedPlant::FlappingBalancer, "Stable Leaders"),
        (DegradedPlant::NoRelays, "Reachable Leaders Serve"),
        (DegradedPlant::LossNotMeasured, "Impaired Nodes Do Not Lead"),
        (DegradedPlant::RelayBitmapShifted, "Reachable Leaders Serve"),
        (DegradedPlant::RefusedNodeChangeLost, "Node Tables Agree"),
    ] {
        let mut scenario = Scenario::default();
        scenario.degraded_plant = Some(plant);
        assert_found(plant, scenario, DegradedPlant::SEEDS, invariant);
    }
}

#[test]
fn split_bugs_are_found() {
    for (plant, invariant) in [
        (SplitPlant::LatePartReplacesChild, "Equal States"),
        (SplitPlant::SkippedSplitStartsEmpty, "Equal States"),
        (SplitPlant::SnapshotBeforeHandover, "Recovery"),
        (SplitPlant::HandoverNotResumed, "Recovery"),
        (SplitPlant::SplitIgnoresVoters, "Split Is Reserved"),
        (SplitPlant::CutOmitsWaitingChild, "Cut Covers Keys"),
        (SplitPlant::CutOmitsSilentChild, "Cut Covers Keys"),
        (SplitPlant::SplitIgnoresTransaction, "One Owner"),
        (SplitPlant::PartDeletedByParent, "Recovery"),
        (SplitPlant::RestoreReusesNamespace, "One Owner"),
        (SplitPlant::DestroyIgnoresBounds, "Writes Kept"),
        (SplitPlant::ChildForgetsWrites, "Write Once"),
        (SplitPlant::OutageSkipsReplay, "Writes Kept"),
        (SplitPlant::SeededReplicaStartsEmpty, "Recovery"),
        (SplitPlant::SealCommitsNothing, "Recovery"),
        (SplitPlant::LateStartAfterLoss, "Lost Replicas Are Silent"),
        (SplitPlant::SplitSkipsQuery, "Recovery"),
        (SplitPlant::ExportNotSynced, "Writes Kept"),
    ] {
        let mut scenario = Scenario::default();
        scenario.split_plant = Some(plant);
        assert_found(plant, scenario, SplitPlant::SEEDS, invariant);
    }
}

#[test]
fn range_bugs_are_found() {
    for &plant in <RangePlant as clap::ValueEnum>::value_variants() {
        let invariant = match plant {
            RangePlant::ServiceKeepsState => "Deterministic Service",
            // A replica finds the foreign items by their sums, and stops.
            RangePlant::EndIgnored => "Sound Nodes Serve",
            RangePlant::MergeSharesNamespace => "One Owner",
            RangePlant::BackupFileNotSynced => "Backup Is Durable",
            RangePlant::RestoreNotRecorded | RangePlant::ReadersStarveWriter => "Recovery",
            RangePlant::StopNotConfirmed => "Repair Keeps Quorum",
            RangePlant::MergeNotConfirmed => "Damage Is Contained",
            RangePlant::NoScrub | RangePlant::NoComparison => "Damage Is Repaired",
            _ => "Workload",
        };
        let mut scenario = Scenario::default();
        scenario.range_plant = Some(plant);
        assert_found(plant, scenario, RangePlant::SEEDS, invariant);
    }
}
