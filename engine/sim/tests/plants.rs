//! Checks that a few seeds detect selected planted bugs through the expected invariant. `sim
//! plants` checks all of them.

use sim::{
    CutPlant, MessagingPlant, Options, Plant, RESHARD_PLANT_SEEDS, ReshardPlant, Scenario,
    TRANSACTION_PLANT_SEEDS, TransactionPlant, run, run_elsewhere,
};

/// The seeds that are tried, the quickest first.
const SEEDS: [u64; 7] = [1, 4, 10, 13, 5, 3, 44];

fn assert_found(plant: Plant, law: &str) {
    let failure = |seed| run(seed, Options { plant: Some(plant), ..Options::default() }).failure;
    let found: Vec<String> =
        SEEDS.into_iter().filter_map(failure).take(1).map(|f| f.what).collect();
    assert!(found.iter().any(|what| what.contains(law)), "{plant:?} breaks {found:?}, not {law}");
}

#[test]
fn careless_hosts_are_found() {
    assert_found(Plant::AckBeforeDurable, "Committed Is Durable");
    assert_found(Plant::CountAckTwice, "Committed Is Durable");
    assert_found(Plant::ForgetHardState, "Sound Nodes Start");
    assert_found(Plant::AnswerTwice, "One Answer");
}

#[test]
fn careless_state_machines_are_found() {
    assert_found(Plant::ApplyTwice, "Equal States");
    assert_found(Plant::SkipApply, "Equal States");
    assert_found(Plant::LocalClock, "Equal States");
}

#[test]
fn careless_disks_are_found() {
    assert_found(Plant::CutTail, "Recovery Forgets Nothing");
    assert_found(Plant::FullDiskSaysYes, "Log Continuity");
}

#[test]
fn careless_clients_and_commands_are_found() {
    assert_found(Plant::HalfCommand, "Linearizability");
    assert_found(Plant::UnknownMeansAgain, "Linearizability");
    assert_found(Plant::WatchedNotCompared, "Linearizability");
    assert_found(Plant::OnceMeansAgain, "Linearizability");
}

#[test]
fn what_depends_on_addresses_is_found() {
    let planted = Options { plant: Some(Plant::HashOrder), ..Options::default() };
    let differs = |seed| run(seed, planted).hash != run_elsewhere(seed, planted).hash;
    // Connections that die together are not in every seed.
    assert!([10, 5, 3].into_iter().any(differs));
}

#[test]
fn careless_readers_are_found() {
    assert_found(Plant::AnyReplicaReads, "Linearizability");
}

#[test]
fn messaging_bugs_are_found() {
    // The first seed detects the bug quickly. The others allow for changes to the traces.
    for (plant, first, invariant) in [
        (MessagingPlant::SendBeforeCommit, 1, "Mail Committed"),
        (MessagingPlant::AcceptGap, 1, "Mail Order"),
        (MessagingPlant::AcceptDuplicate, 1, "Mail Order"),
        (MessagingPlant::TrimOnSend, 1, "Mail Drains"),
        (MessagingPlant::MailboxNotInSnapshot, 3, "Equal States"),
        (MessagingPlant::NewLeaderNoResend, 1, "Mail Drains"),
        (MessagingPlant::WrongGeneration, 4, "Mail Address"),
        (MessagingPlant::ResendLostWrite, 4, "Write Once"),
        (MessagingPlant::PipelineNotFenced, 4, "Pipeline Fence"),
        (MessagingPlant::ReplyAcrossReconnect, 8, "True Outcome"),
    ] {
        let mut scenario = Scenario::default();
        scenario.messaging_plant = Some(plant);
        let seeds = [first].into_iter().chain(0..plant.seeds());
        let mut failures = seeds.filter_map(|seed| scenario.run(seed).report.failure);
        assert!(failures.any(|f| f.law() == invariant), "{plant:?} never violates {invariant}");
    }
}

#[test]
fn handoff_bugs_are_found() {
    // The first seed detects the bug quickly. The others allow for changes to the traces.
    for (plant, first, invariant) in [
        (ReshardPlant::OwnershipNotChecked, 0, "Linearizability"),
        (ReshardPlant::ServeBeforeRelease, 3, "One Owner"),
        (ReshardPlant::CancelAfterRelease, 23, "One Owner"),
        (ReshardPlant::DeletionNotTracked, 11, "Equal Contents"),
        (ReshardPlant::RenameNotTracked, 4, "Copy Verified"),
        (ReshardPlant::SessionsDropped, 2, "Once Replays"),
        (ReshardPlant::ClockDropped, 7, "Equal Contents"),
        (ReshardPlant::HiddenPartitionExpires, 7, "Equal Contents"),
        (ReshardPlant::FailedImportAcknowledged, 3, "Equal Contents"),
        (ReshardPlant::LeftoversRevive, 1, "Equal Contents"),
        (ReshardPlant::ReroutedWriteOvertaken, 7, "Pipeline Order"),
        (ReshardPlant::NewGroupOwnsAllSlots, 4, "One Owner"),
    ] {
        let mut scenario = Scenario::default();
        scenario.reshard_plant = Some(plant);
        let seeds = [first].into_iter().chain(0..RESHARD_PLANT_SEEDS);
        let mut failures = seeds.filter_map(|seed| scenario.run(seed).report.failure);
        assert!(failures.any(|f| f.law() == invariant), "{plant:?} never violates {invariant}");
    }
}

#[test]
fn collection_bugs_are_found() {
    use sim::CollectionPlant;
    for (plant, first, invariant) in [
        (CollectionPlant::PageNotTracked, 2, "Equal Contents"),
        (CollectionPlant::ProbedKeyNotLocked, 0, "No Duplicates"),
        (CollectionPlant::CommitWakesNobody, 5, "Prompt Wake-up"),
        (CollectionPlant::UncertainPopRetried, 64, "No Loss"),
    ] {
        let mut scenario = Scenario::default();
        scenario.collection_plant = Some(plant);
        let seeds = [first].into_iter().chain(0..sim::COLLECTION_PLANT_SEEDS);
        let mut failures = seeds.filter_map(|seed| scenario.run(seed).report.failure);
        assert!(failures.any(|f| f.law() == invariant), "{plant:?} never violates {invariant}");
    }
}

#[test]
fn cut_bugs_are_found() {
    for (plant, first, invariant) in [
        (CutPlant::CutWithoutPause, 0, "Cut Instant"),
        (CutPlant::ExpiredPauseAccepted, 0, "Cut Instant"),
        (CutPlant::UnsettledCutAccepted, 2, "Cut Settled"),
    ] {
        let mut scenario = Scenario::default();
        scenario.cut_plant = Some(plant);
        let seeds = [first].into_iter().chain(0..RESHARD_PLANT_SEEDS);
        let mut failures = seeds.filter_map(|seed| scenario.run(seed).report.failure);
        assert!(failures.any(|f| f.law() == invariant), "{plant:?} never violates {invariant}");
    }
}

#[test]
fn transaction_bugs_are_found() {
    // The first seed detects the bug quickly. The others allow for changes to the traces.
    for (plant, first, invariant) in [
        (ReshardPlant::ReadIgnoresLock, 1, "Complete Keyspace"),
        (ReshardPlant::AbsentKeyNotLocked, 10, "Linearizability"),
        (ReshardPlant::WatchedKeyNotLocked, 2, "Strict Serializability"),
        (ReshardPlant::ParticipantTimesOut, 1, "Complete Keyspace"),
        (ReshardPlant::AbortAfterCommit, 12, "Client Errors"),
        (ReshardPlant::LocksNotRestored, 2, "Equal States"),
        (ReshardPlant::LockedKeyExpires, 7, "Watched Expiry"),
        (ReshardPlant::WaitsWithLaterLocks, 0, "Client Errors"),
        (ReshardPlant::SecondReadSkipped, 1, "Linearizability"),
        (ReshardPlant::ReadComparesValues, 21, "Linearizability"),
        (ReshardPlant::ReleaseWithLockHeld, 4, "Once Replays"),
        (ReshardPlant::OnceRetryBeginsAgain, 57, "Strict Serializability"),
        (ReshardPlant::WaitingCommandOvertaken, 110, "Pipeline Order"),
        (ReshardPlant::CutIgnoresCommits, 0, "Cut Contents"),
    ] {
        let mut scenario = Scenario::default().with_transactions(true);
        scenario.reshard_plant = Some(plant);
        let seeds = [first].into_iter().chain(0..TRANSACTION_PLANT_SEEDS);
        let mut failures = seeds.filter_map(|seed| scenario.run(seed).report.failure);
        assert!(failures.any(|f| f.law() == invariant), "{plant:?} never violates {invariant}");
    }
}

#[test]
fn script_bugs_are_found() {
    for (plant, invariant) in [
        (sim::ScriptPlant::RollbackSkipped, "Equal States"),
        (sim::ScriptPlant::KeysNotWatched, "Strict Serializability"),
        (sim::ScriptPlant::ConflictCached, "Client Errors"),
        (sim::ScriptPlant::AbortKeepsWrites, "Linearizability"),
    ] {
        let mut scenario = Scenario::default();
        scenario.script_plant = Some(plant);
        let mut failures =
            (0..TRANSACTION_PLANT_SEEDS).filter_map(|seed| scenario.run(seed).report.failure);
        assert!(failures.any(|f| f.law() == invariant), "{plant:?} never violates {invariant}");
    }
}

#[test]
fn a_kept_origin_stamp_is_found() {
    let mut scenario = Scenario::default();
    scenario.transaction_plant = Some(TransactionPlant::OriginStampKept);
    let mut failures =
        (0..TRANSACTION_PLANT_SEEDS).filter_map(|seed| scenario.run(seed).report.failure);
    assert!(failures.any(|failure| failure.law() == "Leader Stamp"));
}
