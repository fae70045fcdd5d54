//! Fault kinds, and the cluster size and fault mix derived from a seed.

use engine::{GroupId, shard_of};
use wal::SyncMethod;

use crate::leases::LeaseSetting;
use crate::messaging::MessagingPlan;
use crate::reshard::ReshardPlan;
use crate::rng::Rng;
use crate::service::ServicePlan;
use crate::{NANOS_PER_MS, Nanos, Options};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A process is killed; its connections close immediately.
    Kill,
    /// A machine loses power; its peers are not notified.
    Power,
    /// A node crashes at a chosen step of an upcoming loop iteration.
    KillAtStep,
    /// All nodes lose power.
    Blackout,
    /// A process is paused while its clock keeps running.
    Pause,
    /// A machine is suspended together with its clock.
    Suspend,
    /// The link between two nodes is cut in one direction.
    CutWay,
    /// A node is partitioned from all others.
    Isolate,
    /// The cluster is partitioned into two sides.
    Split,
    /// Two nodes cannot reach each other, but both reach the rest.
    Bridge,
    /// A node can send but not receive.
    Deafen,
    /// A connection is reset, possibly in the middle of a frame.
    Reset,
    /// A link gets high latency, packet loss or low bandwidth.
    BadWay,
    /// Raft messages to a node are reordered, duplicated or dropped.
    Shuffle,
    /// A disk becomes slow.
    SlowDisk,
    /// A disk is full, so no WAL segment can be created.
    FullDisk,
    /// A disk write fails, which stops the WAL and the node.
    WriteError,
    /// WAL data is corrupted at rest, until the disk is restored.
    Rot,
    /// The latest snapshots on a disk are corrupted, until the disk is restored.
    RottenSnapshot,
    /// A few disk reads return wrong bytes.
    Misread,
    /// A leader is told to transfer leadership.
    Transfer,
    /// A replica is told to campaign.
    Campaign,
    /// The wall clock of a node jumps.
    ClockJump,
    /// A disk is replaced by an empty one, and its node restarts without `--join`.
    NewDisk,
    /// A disk is rolled back to an earlier state (outside Raft's fault model).
    SetBack,
    /// A disk is wiped (outside Raft's fault model).
    Emptied,
}

/// All kinds of faults.
pub(crate) const FAULTS: [Fault; 26] = [
    Fault::Kill,
    Fault::Power,
    Fault::KillAtStep,
    Fault::Blackout,
    Fault::Pause,
    Fault::Suspend,
    Fault::CutWay,
    Fault::Isolate,
    Fault::Split,
    Fault::Bridge,
    Fault::Deafen,
    Fault::Reset,
    Fault::BadWay,
    Fault::Shuffle,
    Fault::SlowDisk,
    Fault::FullDisk,
    Fault::WriteError,
    Fault::Rot,
    Fault::RottenSnapshot,
    Fault::Misread,
    Fault::Transfer,
    Fault::Campaign,
    Fault::ClockJump,
    Fault::NewDisk,
    Fault::SetBack,
    Fault::Emptied,
];

impl Fault {
    /// Whether it can be a part of the random fault mix. The others are scheduled separately.
    fn is_common(self) -> bool {
        !matches!(self, Self::NewDisk | Self::SetBack | Self::Emptied)
    }
}

/// A temporary fault, with the data needed to undo it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ActiveFault {
    Link { from: usize, to: usize },
    Disk { node: usize },
    Corruption { node: usize },
    Clock { node: usize, skew_ms: u64 },
}

/// The length of the fault phase with `--dies-at`.
const SWEEP_DURATION: Nanos = 300 * NANOS_PER_MS;

/// A point at which a node can crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The turn has not submitted any I/O.
    BeforeSubmit,
    /// The WAL writes are submitted, but no message is sent.
    BeforeSend,
    /// The WAL writes are submitted and the messages are sent.
    AfterSend,
    /// A write has completed, but the shard has not been told.
    WriteDone,
    /// A segment file was created, but the shard has not been told.
    SegmentCreated,
    /// A snapshot is durable, but the shard has not been told.
    SnapshotStored,
}

pub(crate) const STEPS: [Step; 6] = [
    Step::BeforeSubmit,
    Step::BeforeSend,
    Step::AfterSend,
    Step::WriteDone,
    Step::SegmentCreated,
    Step::SnapshotStored,
];

/// The type of an object of the key-value workload, which determines the commands that it gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Register,
    Counter,
    List,
    /// Set if absent, replaced if present.
    Lock,
    /// Several keys of one slot.
    MultiKey,
    /// One key with several fields. The model treats each field as a key.
    Hash,
    /// A key with a TTL.
    Expiring,
}

const KINDS: [Kind; 7] = [
    Kind::Register,
    Kind::Counter,
    Kind::List,
    Kind::Lock,
    Kind::MultiKey,
    Kind::Expiring,
    Kind::Hash,
];

/// The cluster size, settings and fault mix of one run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) nodes: usize,
    /// Shards of each node. Shard `s` of node `n` has the place `s * nodes + n`.
    pub(crate) shards: usize,
    /// The current shard count of each node, at most `shards`. Empty if all have `shards`.
    pub(crate) shard_counts: Vec<usize>,
    pub(crate) groups: u64,
    /// The initial number of replicas of each group.
    pub(crate) replicas: usize,
    /// The mean interval between membership changes, if the run has any.
    pub(crate) member_change_ms: Option<u64>,
    pub(crate) clients: usize,
    pub(crate) objects: Vec<Kind>,
    pub(crate) think_ms: u64,
    pub(crate) faults: Vec<Fault>,
    pub(crate) pause_ms: u64,
    pub(crate) faults_for: Nanos,
    /// The time after healing within which every group must serve requests again.
    pub(crate) recovery_ms: u64,
    pub(crate) segment_bytes: u64,
    pub(crate) batch_bytes_max: usize,
    pub(crate) depth: usize,
    pub(crate) sync: SyncMethod,
    pub(crate) snapshot_log_bytes: u64,
    pub(crate) value_bytes_max: u64,
    /// Replicas serve reads under leases.
    pub(crate) leases: bool,
    /// The current setting of each node. Empty if all follow `leases`.
    pub(crate) lease_settings: Vec<LeaseSetting>,
    pub(crate) write_nanos: Nanos,
    /// The longest time for a task of a healthy on-disk state machine.
    pub(crate) task_micros_max: u64,
    /// A disk is replaced.
    pub(crate) new_disk: bool,
    pub(crate) messaging: Option<MessagingPlan>,
    pub(crate) reshard: Option<ReshardPlan>,
    pub(crate) has_splits: bool,
    pub(crate) service: Option<ServicePlan>,
}

impl Plan {
    /// Whether the workload forwards requests.
    pub(crate) fn has_forwarding(&self) -> bool {
        self.messaging.is_some() || self.reshard.is_some() || self.splits_groups()
    }

    /// Whether groups split in place.
    pub(crate) fn splits_groups(&self) -> bool {
        self.has_splits || self.service.is_some()
    }

    /// The places of the shards of a node, in order of shard.
    pub(crate) fn places(&self, node: usize) -> impl Iterator<Item = usize> + use<> {
        let nodes = self.nodes;
        (0..self.shards_of(node)).map(move |shard| shard * nodes + node % nodes)
    }

    /// Returns the place of the shard to which a node assigns a group.
    pub(crate) fn place_of(&self, node: usize, group: GroupId) -> usize {
        shard_of(group, self.shards_of(node)) * self.nodes + node
    }

    /// Returns the name of the shard at `place`, for traces and messages.
    pub(crate) fn name(&self, place: usize) -> String {
        let (node, shard) = (place % self.nodes + 1, place / self.nodes);
        if self.shards == 1 { node.to_string() } else { format!("{node} shard {shard}") }
    }

    pub(crate) fn draw(rng: &mut Rng, options: Options) -> Self {
        let nodes = [3, 3, 3, 3, 5, 5, 2, 1][rng.index(8)];
        let share = rng.between(1, 3);
        let mut faults: Vec<Fault> =
            FAULTS.iter().copied().filter(|f| f.is_common() && rng.below(4) < share).collect();
        if faults.is_empty() {
            faults.push(Fault::Kill);
        }
        let mut plan = Self {
            nodes,
            shards: [1, 1, 2, 3][rng.index(4)],
            shard_counts: Vec::new(),
            groups: rng.between(1, 5),
            replicas: nodes,
            member_change_ms: None,
            clients: rng.between(2, 6) as usize,
            objects: (0..rng.between(2, 8)).map(|_| KINDS[rng.index(KINDS.len())]).collect(),
            think_ms: [2, 10, 50][rng.index(3)],
            faults,
            pause_ms: [200, 600, 1500, 4000][rng.index(4)],
            faults_for: rng.between(8, 20) * 1000 * NANOS_PER_MS,
            recovery_ms: 8000,
            leases: options.leases,
            lease_settings: Vec::new(),
            segment_bytes: 64 << 10 << rng.below(3),
            batch_bytes_max: 4096 << rng.below(6),
            depth: rng.between(1, 6) as usize,
            snapshot_log_bytes: [300, 3_000, 20_000, 200_000, u64::MAX][rng.index(5)],
            value_bytes_max: [16, 16, 200, 6000][rng.index(4)],
            write_nanos: rng.between(50, 4000) * 1000,
            task_micros_max: 2000,
            sync: SyncMethod::Dsync,
            new_disk: false,
            messaging: None,
            reshard: None,
            has_splits: false,
            service: None,
        };
        // Derived from an earlier draw, because another draw would change the run of every seed.
        if plan.write_nanos / 1000 % 2 == 1 {
            plan.sync = SyncMethod::Flush;
        }
        // Episodes add faults of their own, and need a working group to start from.
        if plan.leases {
            plan.faults.push(Fault::Pause);
            plan.pause_ms *= 2;
        }
        // The loss of a majority of the disks would also lose membership changes.
        if rng.one_in(2) && !options.beyond || options.members {
            plan.replicas = nodes.min(3);
            plan.nodes = (nodes + rng.index(3)).clamp(2, 5);
            plan.member_change_ms = Some([300, 1000, 3000][rng.index(3)]);
        }
        if options.dies_at.is_some() {
            // Keep the run short, because it is repeated for every WAL operation.
            (plan.faults_for, plan.recovery_ms) = (SWEEP_DURATION, 3000);
            plan.faults.clear();
            plan.member_change_ms = None;
        }
        // No disk is replaced in runs that move replicas. Nor is one with leases: a leader could
        // resume from a long pause and still count the acknowledgements of the lost disk. The
        // choice is again derived from an earlier draw.
        let lone = plan.member_change_ms.is_none()
            && !plan.leases
            && !options.beyond
            && options.dies_at.is_none();
        plan.new_disk = lone && plan.nodes > 2 && plan.write_nanos / 1000 % 3 == 1;
        plan
    }
}
