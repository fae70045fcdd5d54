//! Where each planted bug is searched for.

use crate::Scenario;

/// The runs that must detect a bug.
#[derive(Clone, Copy)]
pub(super) struct Search {
    /// The seed budget, or 0 if no scenario detects the bug.
    pub(super) seeds: u64,
    /// Turns on the settings that the bug needs.
    pub(super) workload: fn(&mut Scenario),
    /// See [`Bug::invariant`](super::Bug::invariant).
    pub(super) invariant: Option<&'static str>,
}

impl Search {
    const fn new(seeds: u64, workload: fn(&mut Scenario)) -> Self {
        Self { seeds, workload, invariant: None }
    }

    fn within(self, seeds: u64) -> Self {
        Self { seeds, ..self }
    }

    fn violates(self, invariant: &'static str) -> Self {
        Self { invariant: Some(invariant), ..self }
    }
}

/// No scenario detects the bug, so it has a test of its own.
const OWN_TEST: Search = Search::new(0, |_| {});
/// The bug needs no flag, and so combines with every workload.
const ANY: Search = Search::new(20, |_| {});

const LEASES: Search = Search::new(300, |it| it.options.leases = true);
const LEASED_TRANSACTIONS: Search =
    Search::new(300, |it| (it.options.leases, it.transactions) = (true, true));
const CORES: Search = Search::new(20, |it| it.cores = true);
const REPAIR: Search = Search::new(200, |it| it.repair = true);
const COMBINED: Search = Search::new(200, |it| *it = it.combined());
const MESSAGING: Search = Search::new(20, |it| it.messaging = true);
const FOLLOWER_READS: Search =
    Search::new(200, |it| (it.messaging, it.follower_reads) = (true, true));
const RESHARD: Search = Search::new(60, |it| it.reshard = true);
const STAGING: Search = Search::new(60, |it| (it.reshard, it.staging) = (true, true));
const CUTS: Search = Search::new(60, |it| (it.reshard, it.cuts) = (true, true));
const COLLECTIONS: Search = Search::new(100, |it| (it.reshard, it.collections) = (true, true));
const TRANSACTIONS: Search = Search::new(200, |it| it.transactions = true);
const SCRIPTS: Search = Search::new(200, |it| (it.transactions, it.scripts) = (true, true));
const AUTOPILOT: Search = Search::new(40, |it| it.autopilot = true);
const STALLS: Search = Search::new(400, |it| (it.stalls, it.options.leases) = (true, true));
const FORWARDING_STALLS: Search =
    Search::new(400, |it| (it.stalls, it.options.leases, it.messaging) = (true, true, true));
const ON_DISK: Search = Search::new(100, |it| it.on_disk = true);
const MACHINE_FAULTS: Search =
    Search::new(100, |it| (it.on_disk, it.machine_faults) = (true, true));
const DEGRADED: Search = Search::new(100, |it| it.degraded = true);
const STRANGERS: Search = Search::new(50, |it| it.strangers = true);
const BANDWIDTH: Search = Search::new(10, |it| it.bandwidth = true);
const SPLITS: Search = Search::new(2000, |it| it.splits = true);
const RANGES: Search = Search::new(200, |it| it.ranges = true);
const LEASED_RANGES: Search = Search::new(200, |it| (it.ranges, it.options.leases) = (true, true));
const DAMAGE: Search = Search::new(200, |it| (it.ranges, it.damage) = (true, true));
const CLOSURES: Search = Search::new(200, |it| (it.ranges, it.closures) = (true, true));
const REMOTE: Search =
    Search::new(200, |it| (it.ranges, it.closures, it.remote) = (true, true, true));
const ROUND_TRIPS: Search = Search::new(200, |it| (it.ranges, it.round_trips) = (true, true));
const OUTBOXES: Search = Search::new(200, |it| (it.ranges, it.outboxes) = (true, true));
const LATENESS: Search = Search::new(200, |it| (it.ranges, it.lateness) = (true, true));

pub(super) fn simulator(plant: crate::Plant) -> Search {
    use crate::Plant as P;
    match plant {
        P::AckBeforeDurable | P::CountAckTwice => ANY.violates("Committed Is Durable"),
        P::ForgetVote | P::IgnorePrevTerm | P::AnswersNotKept => ANY.within(400),
        P::ForgetHardState => ANY.violates("Sound Nodes Start"),
        P::SplitUnit
        | P::LeaderReadsAtOnce
        | P::EarlyAnswer
        | P::UncertainMeansNo
        | P::CountVoteTwice
        | P::DamageBelieved
        | P::NewestSnapshotOnly
        | P::CutAtDamage
        | P::StartEmpty
        | P::FailedWriteIgnored
        | P::RemovedVotes
        | P::EmptyDiskVotes => ANY.within(100),
        P::SkipVoteWrite
        | P::LyingDisk
        | P::LoseAnswer
        | P::LoneVoter
        | P::NeverRedial
        | P::NoRoomForEver
        | P::SnapshotNotKept
        | P::RepeatAfterSnapshot
        | P::CutTooFar
        | P::HashOrder
        | P::UnknownMeansNo
        | P::LearnerCounts
        | P::TombstoneForgotten
        | P::CatalogueForgotten
        | P::DropTooEarly => ANY,
        P::CutTail => ANY.violates("Recovery Forgets Nothing"),
        P::ApplyTwice | P::SkipApply | P::LocalClock => ANY.violates("Equal States"),
        P::AnyReplicaReads | P::HalfCommand | P::OnceMeansAgain | P::WatchedNotCompared => {
            ANY.violates("Linearizability")
        }
        P::AnswerTwice => ANY.violates("One Answer"),
        P::FullDiskSaysYes => ANY.violates("Log Continuity"),
        P::UnknownMeansAgain => ANY.within(100).violates("Linearizability"),
        P::ClockLeftBehind => ANY.within(800),
        P::LeaseOutlivesStall => LEASES.within(400),
        P::ClockBeforeSocket => LEASES,
        P::RewriteLosesVote
        | P::RewriteLosesTombstone
        | P::RewriteLosesMark
        | P::CommitBeforeSync => CORES.violates("Core Change Keeps State"),
        P::BeatOnOtherConnection => CORES.violates("Idle Groups Quiesce"),
        P::FormerCountKept => CORES.violates("Equal States"),
        P::QuarantineRestartsEmpty => REPAIR.violates("Lost Replicas Are Silent"),
        P::SendBeforeCommit => MESSAGING.violates("Mail Committed"),
        P::AcceptGap | P::AcceptDuplicate => MESSAGING.violates("Mail Order"),
        P::TrimOnSend | P::NewLeaderNoResend => MESSAGING.violates("Mail Drains"),
        P::MailboxNotInSnapshot => MESSAGING.violates("Equal States"),
        P::WrongGeneration => MESSAGING.violates("Mail Address"),
        P::ResendLostWrite => MESSAGING.violates("Write Once"),
        P::PipelineNotFenced => MESSAGING.violates("Pipeline Fence"),
        P::ReplyAcrossReconnect => MESSAGING.violates("True Outcome"),
        P::EarlierBeatReplyConfirms => MESSAGING.within(200).violates("Linearizability"),
        P::CutWithoutPause | P::ExpiredPauseAccepted => CUTS.violates("Cut Instant"),
        P::UnsettledCutAccepted => CUTS.violates("Cut Settled"),
        P::OriginStampKept => TRANSACTIONS.violates("Leader Stamp"),
        P::StallTakesNoTime => STALLS.violates("Linearizability"),
        P::NoBusyNotices | P::UnreadNoticesIgnored => STALLS.violates("Stalls Keep Leaders"),
        P::NoRelays | P::RelayBitmapShifted => DEGRADED.violates("Reachable Leaders Serve"),
        P::LossNotMeasured => DEGRADED.violates("Impaired Nodes Do Not Lead"),
        P::CredentialsNotChecked => STRANGERS.violates("Strangers Are Refused"),
        P::UuidNotStored => STRANGERS.violates("One UUID"),
        P::AddressNotChecked | P::OwnAddressNotChecked => STRANGERS.violates("Copies Are Refused"),
        P::LostPeerNotPolled => STRANGERS.violates("No Second Cluster"),
        P::AuthenticatedNotStored => STRANGERS.violates("No Way Back"),
        P::AuthenticatedNotReported => STRANGERS.violates("Rollout Ends"),
        P::NoFlowControl => BANDWIDTH.violates("Bulk Keeps Leaders"),
        P::SplitIgnoresTransaction | P::RestoreReusesNamespace => SPLITS.violates("One Owner"),
        P::DestroyIgnoresBounds => SPLITS.violates("Writes Kept"),
        P::VoteReleasedEarly => LEASED_TRANSACTIONS,
    }
}

pub(super) fn identity(plant: net::identity::IdentityPlant) -> Search {
    use net::identity::IdentityPlant as P;
    match plant {
        P::PlaintextWithoutMemory | P::PlaintextFromElsewhere => {
            STRANGERS.violates("Impostors Are Refused")
        }
        P::PlaintextDespiteSecret => STRANGERS.violates("Secrets Are Used"),
        P::PlaintextAfterSecret => STRANGERS.violates("No Way Back"),
        P::IntroductionInPlaintext => STRANGERS.violates("Strangers Are Refused"),
        P::InitialReplicasKept => STRANGERS.violates("No Second Cluster"),
    }
}

pub(super) fn engine(plant: engine::plant::Plant) -> Search {
    use engine::plant::Plant as P;
    match plant {
        P::EvaluationOvertakesEntries => RANGES,
        P::ReplyBeforeCommit => RANGES.violates("Workload"),
        P::EvaluatesBesideOldPeers => DAMAGE.violates("Old Peers Get Commands"),
        P::OutdatedResultLogged | P::ResultsOutliveRefusal => RANGES.violates("Results In Place"),
        P::ParticipantTimesOut => TRANSACTIONS.violates("Complete Keyspace"),
        P::AbortAfterCommit => TRANSACTIONS.violates("Strict Serializability"),
        P::WaitsWithLaterLocks => TRANSACTIONS.violates("Client Errors"),
        P::LocksNotRestored => TRANSACTIONS.violates("Equal States"),
        P::LateLockKept => TRANSACTIONS.violates("Transactions End"),
        P::RebuildInSameTerm => REPAIR.violates("Sound Nodes Serve"),
        P::RolledBackReplicaVotes
        | P::EmptyDirectoryFounds
        | P::PeerIncarnationNotStored
        | P::IncarnationsComparedByOrder => REPAIR.violates("Lost Replicas Are Silent"),
        // It needs a group that the configuration does not list.
        P::RebuildNotPublished => COMBINED,
        P::UnboundedGrace => STALLS.violates("Hung Shards Lose Leaders"),
        P::LaggingReplicaAccepts => FORWARDING_STALLS.violates("Lagging Replicas Decline"),
        P::EarlyCompaction | P::CheckpointWithoutSync | P::DestroyWithoutReplacement => {
            ON_DISK.violates("Sound Nodes Start")
        }
        P::AppliedIndexIgnored => ON_DISK.violates("Sound Nodes Serve"),
        P::CheckpointWithoutIndex => ON_DISK.violates("Equal States"),
        P::FollowerReadSkipsWait | P::FollowerReadJoinsRound | P::TermReadTooEarly => {
            FOLLOWER_READS.violates("Linearizability")
        }
        P::EvictedSessionResumes | P::OldSessionWriteRuns | P::WriteRepeatedInNewSession => {
            OWN_TEST
        }
        P::QueryFailureStops => MACHINE_FAULTS.violates("Sound Nodes Serve"),
        P::UnfitLeaderStays | P::OnlyLeaderRepairs => {
            MACHINE_FAULTS.violates("Healthy Majority Serves")
        }
        P::RolledBackStateUsed => MACHINE_FAULTS.violates("Equal States"),
        P::FlappingBalancer => DEGRADED.violates("Stable Leaders"),
        P::RefusedNodeChangeLost => DEGRADED.violates("Node Tables Agree"),
        P::PartialCommandApplied => STAGING.violates("Linearizability"),
        P::PartsNotRestored => STAGING.violates("Equal States"),
        P::LatePartReplacesChild | P::SkippedSplitStartsEmpty => SPLITS.violates("Equal States"),
        P::SnapshotBeforeHandover
        | P::HandoverNotResumed
        | P::PartDeletedByParent
        | P::SeededReplicaStartsEmpty
        | P::SealCommitsNothing
        | P::SplitSkipsQuery => SPLITS.violates("Recovery"),
        P::SplitIgnoresVoters => SPLITS.violates("Split Is Reserved"),
        P::CutOmitsWaitingChild | P::CutOmitsSilentChild => SPLITS.violates("Cut Covers Keys"),
        P::ChildForgetsWrites => SPLITS.violates("Write Once"),
        P::OutageSkipsReplay | P::ExportNotSynced => SPLITS.violates("Writes Kept"),
        P::LateStartAfterLoss => SPLITS.violates("Lost Replicas Are Silent"),
        P::VoteIgnoresPromise
        | P::LeaseCountsFromGrant
        | P::LeaseSkipsCatchUp
        | P::MissedConflict
        | P::CommitIgnoresHolder
        | P::RestartForgetsPromises => LEASES,
        P::ImmediateReadOvertakes => RANGES.violates("Workload"),
    }
}

pub(super) fn autopilot(plant: autopilot::plant::AutopilotPlant) -> Search {
    use autopilot::plant::AutopilotPlant as P;
    match plant {
        P::RemoveBeforeAdd => AUTOPILOT.violates("Voters Kept"),
        P::StalePlannerUnfenced => AUTOPILOT.violates("Record Fenced"),
        P::GroupNumberIssuedTwice => AUTOPILOT.violates("Numbers Unique"),
        P::EndlessRebalancing => AUTOPILOT.violates("Autopilot Settles"),
        P::GraceIgnored => AUTOPILOT.violates("Grace Period"),
        P::MemberListsSwapped => AUTOPILOT.violates("Dead Node Replaced"),
    }
}

pub(super) fn ranges(plant: ranges::plant::Plant) -> Search {
    use ranges::plant::Plant as P;
    match plant {
        P::InFlightIgnored | P::PartsKept => RANGES,
        P::WriteSetHasNoFootprint => LEASED_RANGES.violates("Workload"),
        P::WriteSetNotAnnounced => OUTBOXES.violates("Workload"),
        P::BatchReceiptIgnored
        | P::RedirectEndsDoubt
        | P::HorizonIgnored
        | P::ReadIgnoresLocks
        | P::CommitAfterAbort
        | P::StaleLockDropped
        | P::MergeDropsLocks
        | P::MergeDropsReceipts
        | P::OwnClockTrusted
        | P::ReverseScanSkipsRanges => RANGES.violates("Workload"),
        // A replica finds the foreign items by their sums, and stops.
        P::EndIgnored => RANGES.violates("Sound Nodes Serve"),
        P::MergeSharesNamespace => RANGES.violates("One Owner"),
        P::BackupFileNotSynced => RANGES.violates("Backup Is Durable"),
        P::RestoreNotRecorded => RANGES.violates("Recovery"),
        P::SumsNotVerified => DAMAGE.violates("Workload"),
        P::NoScrub | P::NoComparison => DAMAGE.violates("Damage Is Repaired"),
        P::MergeNotConfirmed => DAMAGE.violates("Damage Is Contained"),
        P::StopNotConfirmed => DAMAGE.violates("Repair Keeps Quorum"),
        P::ErrorNotValidated
        | P::ReadsNotLocked
        | P::SpanLockStaysBehind
        | P::ReceiptAtCommitKey
        | P::CheckOvertakesLock
        | P::ReadNotRepeated
        | P::SnapshotIgnoresLocks
        | P::PauseForgetsCommits
        | P::PauseAppliesLocks => CLOSURES.violates("Workload"),
        P::ReadersStarveWriter => ROUND_TRIPS.violates("Recovery"),
        P::NoHeartbeats | P::AgeKeepsClockError => ROUND_TRIPS.violates("Workload"),
        P::TimerFiresEarly
        | P::TimerKept
        | P::AbsorbedTimersMissed
        | P::OutboxIgnoresLocks
        | P::MarkIgnored
        | P::MessagesReordered
        | P::ShipmentReceiptExpires
        | P::RecallNotRecorded
        | P::UncertainShipmentSettled
        | P::FailureDropped
        | P::MergeLosesTime
        | P::OwnClockInLog
        | P::FeedOutlastsGap
        | P::LostNoticeIgnored
        | P::ChangeBeforeFeedMissed => OUTBOXES.violates("Workload"),
        P::CommittedLocksStay | P::ShipmentsShareOneQueue | P::LockedKeyHoldsUpTimers => {
            LATENESS.violates("Workload")
        }
        P::RepeatHasNewId | P::StaleEndsDoubt | P::FailureEndsDoubt => REMOTE.violates("Workload"),
    }
}

pub(super) fn flaredb(plant: flaredb::plant::Plant) -> Search {
    use flaredb::plant::Plant as P;
    match plant {
        P::OwnershipNotChecked => RESHARD.violates("Linearizability"),
        P::ServeBeforeRelease | P::CancelAfterRelease | P::NewGroupOwnsAllSlots => {
            RESHARD.violates("One Owner")
        }
        P::DeletionNotTracked
        | P::LaterPartitionsNotTracked
        | P::ClockDropped
        | P::HiddenPartitionExpires
        | P::FailedImportAcknowledged
        | P::LeftoversRevive => RESHARD.violates("Equal Contents"),
        P::RenameNotTracked => RESHARD.violates("Copy Verified"),
        P::SessionsDropped => RESHARD.violates("Once Replays"),
        P::ReroutedWriteOvertaken => RESHARD.violates("Pipeline Order"),
        P::StaleTableDigest => RESHARD.violates("Tables Agree"),
        P::ReadIgnoresLock => TRANSACTIONS.violates("Complete Keyspace"),
        P::AbsentKeyNotLocked
        | P::SecondReadSkipped
        | P::ReadComparesValues
        | P::WatchComparesValues => TRANSACTIONS.violates("Linearizability"),
        P::WatchedKeyNotLocked
        | P::OnceRetryBeginsAgain
        | P::ResentWithoutFence
        | P::OrphanedBatchRestarted
        | P::FencedDelegateRuns
        | P::VoteDiffersFromCommit => TRANSACTIONS.violates("Strict Serializability"),
        P::LockedKeyExpires => TRANSACTIONS.violates("Watched Expiry"),
        P::ReleaseWithLockHeld => TRANSACTIONS.violates("Once Replays"),
        P::WaitingCommandOvertaken => TRANSACTIONS.violates("Pipeline Order"),
        P::CutIgnoresCommits => TRANSACTIONS.violates("Cut Contents"),
        // Without scripts, few batches have several members.
        P::BatchRepliesSwapped => SCRIPTS.violates("Strict Serializability"),
    }
}

pub(super) fn collection(plant: flaredb::plant::CollectionPlant) -> Search {
    use flaredb::plant::CollectionPlant as P;
    match plant {
        P::PageNotTracked => COLLECTIONS.violates("Equal Contents"),
        P::ProbedKeyNotLocked => COLLECTIONS.violates("No Duplicates"),
        P::CommitWakesNobody | P::ConsumersNotWoken => COLLECTIONS.violates("Prompt Wake-up"),
        P::UncertainPopRetried | P::FailedProbeIgnored => COLLECTIONS.violates("No Loss"),
    }
}

pub(super) fn script(plant: flaredb::plant::ScriptPlant) -> Search {
    use flaredb::plant::ScriptPlant as P;
    match plant {
        P::RollbackSkipped => SCRIPTS.violates("Equal States"),
        P::KeysNotWatched | P::MissingPartIgnored | P::AnswersNotCompared => {
            SCRIPTS.violates("Strict Serializability")
        }
        P::ConflictCached => SCRIPTS.violates("Client Errors"),
        P::AbortKeepsWrites | P::AlwaysInPlace => SCRIPTS.violates("Linearizability"),
        P::LocksNotKept => OWN_TEST,
    }
}
