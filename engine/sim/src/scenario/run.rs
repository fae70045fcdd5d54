//! Runs a [`Scenario`]: selects its workload, plants its bug, and collects its counts.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;

use super::{Scenario, ScenarioReport};
use crate::cluster::Cluster;
use crate::faults::Plan;
use crate::machine_faults::MachineFaults;
use crate::queue::Event;
use crate::rng::Rng;
use crate::{NANOS_PER_MS, Options, Report};
use crate::{bandwidth, cores, degraded, machine_faults, messaging, oracle, range_workload};
use crate::{repair, reshard, service, splits, stalls, strangers};

/// The kinds of runs, each with the invariants that it adds, as `Invariant Name: meaning`.
pub const INVARIANTS: &[(&str, &[&str])] = &[
    ("In every run", oracle::INVARIANTS),
    ("With --messaging", messaging::INVARIANTS),
    ("With --reshard, --transactions or --autopilot", reshard::INVARIANTS),
    ("With --cuts or --transactions", reshard::CUT_INVARIANTS),
    ("With --transactions", reshard::TRANSACTION_INVARIANTS),
    ("With --collections", reshard::COLLECTION_INVARIANTS),
    ("With --autopilot", reshard::AUTOPILOT_INVARIANTS),
    ("With --cores", cores::INVARIANTS),
    ("With --repair", repair::INVARIANTS),
    ("With --strangers", strangers::INVARIANTS),
    ("With --stalls", stalls::INVARIANTS),
    ("With --degraded", degraded::INVARIANTS),
    ("With --machine-faults", machine_faults::INVARIANTS),
    ("With --bandwidth", bandwidth::INVARIANTS),
    ("With --splits", splits::INVARIANTS),
    ("With --ranges, and in the simulation of any service", service::INVARIANTS),
    ("With --ranges", range_workload::INVARIANTS),
];

/// Runs one seed and returns its report. A panic during the run is reported as a
/// [`Failure`](crate::Failure).
#[must_use]
pub fn run(seed: u64, options: Options) -> Report {
    Scenario::from(options).run(seed).report
}

/// Runs one seed on a new thread, with different heap addresses and hash map seeds. A report that
/// differs from that of [`run`] reveals nondeterminism.
#[must_use]
pub fn run_elsewhere(seed: u64, options: Options) -> Report {
    Scenario::from(options).run_elsewhere(seed).report
}

impl Scenario {
    /// Returns the flags of `sim run` that select this scenario, except `--plant`, each after a
    /// space.
    #[must_use]
    pub fn flags(self) -> String {
        let (given, mut how) = (self.options, String::new());
        how += if self.strangers { " --strangers" } else { "" };
        how += if self.repair { " --repair" } else { "" };
        how += if self.messaging { " --messaging" } else { "" };
        how += if self.reshard { " --reshard" } else { "" };
        how += if self.collections { " --collections" } else { "" };
        how += if self.short_turns { " --short-turns" } else { "" };
        how += if self.follower_reads { " --follower-reads" } else { "" };
        how += if self.on_disk { " --on-disk" } else { "" };
        how += if self.machine_faults { " --machine-faults" } else { "" };
        how += if self.staging { " --staging" } else { "" };
        how += if self.stalls { " --stalls" } else { "" };
        how += if self.degraded { " --degraded" } else { "" };
        how += if self.bandwidth { " --bandwidth" } else { "" };
        how += if self.splits { " --splits" } else { "" };
        how += if self.ranges { " --ranges" } else { "" };
        how += if self.damage { " --damage" } else { "" };
        how += if self.closures { " --closures" } else { "" };
        how += if self.outboxes { " --outboxes" } else { "" };
        how += if self.lateness { " --lateness" } else { "" };
        how += if self.remote { " --remote" } else { "" };
        how += if self.round_trips { " --round-trips" } else { "" };
        how += if self.cores { " --cores" } else { "" };
        how += if self.autopilot { " --autopilot" } else { "" };
        how += if self.cuts { " --cuts" } else { "" };
        how += if self.transactions { " --transactions" } else { "" };
        how += if self.scripts { " --scripts" } else { "" };
        how += if given.members { " --members" } else { "" };
        how += if given.beyond { " --beyond" } else { "" };
        how += if given.leases { " --leases" } else { "" };
        how += &given.dies_at.map(|at| format!(" --dies-at {at}")).unwrap_or_default();
        how
    }

    /// Returns the split workload, with those settings that apply to it.
    fn only_splits(self) -> Self {
        let Self { repair, on_disk, short_turns, bug, .. } = self;
        let Options { leases, trace_from, until, .. } = self.options;
        let options = Options { leases, trace_from, until, ..Options::default() };
        Self { splits: true, repair, on_disk, short_turns, bug, ..options.into() }
    }

    /// Like [`run`](crate::run), for this scenario.
    #[must_use]
    pub fn run(mut self, seed: u64) -> ScenarioReport {
        if let Some(bug) = self.bug {
            self = bug.add_workload(self);
        }
        if self.ranges {
            return range_workload::run(seed, self);
        }
        if self.splits {
            self = self.only_splits();
        }
        let reshard = self.reshard || self.cuts || self.autopilot || self.collections;
        let mut cluster = Cluster::new(seed, self.with_reshard(reshard));
        if self.autopilot {
            cluster.enable_autopilot();
        }
        if self.cuts {
            cluster.reshard.enable_cuts(self.plant());
        }
        cluster.reshard.plant_in_transactions(self.plant());
        if let Some(bug) = self.bug {
            bug.enable();
        }
        let ended = catch_unwind(AssertUnwindSafe(|| cluster.run()));
        engine::internal::plant_switch::clear();
        if let Err(panic) = ended {
            cluster.fail(format!("panic: {}", crate::describe_panic(&*panic)));
        }
        let (messaging, reshard) = (cluster.messaging.counts.clone(), cluster.reshard.counts());
        let transactions = cluster.reshard.transaction_counts();
        let splits = cluster.splits.counts();
        let repair = cluster.repair.counts;
        let strangers = cluster.strangers.as_ref().map(|it| it.counts).unwrap_or_default();
        let cores = cluster.cores.as_ref().map(|cores| cores.counts).unwrap_or_default();
        let bandwidth = cluster.bandwidth.take().map(|it| it.counts).unwrap_or_default();
        let (collections, report) = (cluster.reshard.collection_counts(), cluster.take_report());
        ScenarioReport {
            cores,
            messaging,
            reshard,
            transactions,
            repair,
            strangers,
            collections,
            bandwidth,
            splits,
            service: crate::ServiceCounts::default(),
            local_reads: cluster.local_reads(),
            report,
        }
    }

    /// Like [`run_elsewhere`](crate::run_elsewhere), for this scenario.
    #[must_use]
    pub fn run_elsewhere(self, seed: u64) -> ScenarioReport {
        let ran = thread::scope(|scope| {
            let thread = scope.spawn(|| {
                let ballast: Vec<Vec<u8>> = (1..200).map(|n| vec![1; n * 37]).collect();
                let kept: Vec<&Vec<u8>> = ballast.iter().step_by(3).collect();
                std::hint::black_box(&kept);
                self.run(seed)
            });
            thread.join()
        });
        let report = Report { seed, ..Report::default() };
        ran.unwrap_or(ScenarioReport { report, ..ScenarioReport::default() })
    }
}

impl ScenarioReport {
    /// Returns each feature of [`Scenario::combined`], and how often it took effect in the run.
    pub fn features(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let sum = |area: &str, labels: &[&str]| {
            let counts = self.reshard.iter().chain(self.transactions.iter());
            counts.filter(|count| count.0 == area && labels.contains(&count.1)).map(|c| c.2).sum()
        };
        let changes = ["moves off dead nodes", "moves for balance", "splits", "merges"];
        [
            ("rebuilt replicas", self.repair.rebuilt),
            ("autopilot changes", sum("autopilot", &changes)),
            ("core changes", self.cores.changes),
            ("handoffs", sum("steps", &["owned"])),
            ("transactions", sum("locks", &["end"])),
            ("scripts", sum("scripts", &["in one slot", "across slots"])),
        ]
        .into_iter()
    }
}

impl Cluster {
    pub(crate) fn new(seed: u64, scenario: Scenario) -> Self {
        let mut rng = Rng::new(seed);
        let mut plan = Plan::draw(&mut rng, scenario.options);
        let machine_faults = MachineFaults::new(scenario, &mut plan, &mut rng);
        if scenario.splits {
            plan.use_splits(&mut rng);
        } else if scenario.has_transactions() {
            plan.use_transactions(&mut rng);
            if scenario.scripts {
                plan.use_scripts();
            }
        } else if scenario.reshard {
            plan.use_reshard(&mut rng);
            if scenario.collections {
                plan.use_collections(&mut rng);
            }
        } else if scenario.messaging {
            plan.add_messaging(scenario.plant(), &mut rng);
            if scenario.follower_reads {
                plan.overlap_follower_reads();
            }
        }
        if scenario.staging {
            plan.use_staging(&mut rng);
        }
        let mut cluster = Self::with_plan(seed, scenario, plan, rng);
        cluster.machine_faults = machine_faults;
        cluster
    }

    /// Processes events until the run ends or an invariant is violated.
    fn run(&mut self) {
        self.start_strangers();
        for node in 0..self.plan.nodes {
            self.queue.push(0, Event::Start { node });
        }
        self.start_key_value();
        if !self.plan.faults.is_empty() {
            self.queue.push(1000 * NANOS_PER_MS, Event::Fault);
        }
        if self.plan.member_change_ms.is_some() {
            self.queue.push(1000 * NANOS_PER_MS, Event::ChangeMembers);
            self.queue.push(1000 * NANOS_PER_MS, Event::Operate);
        }
        self.queue.push(self.plan.faults_for, Event::Heal);
        if self.beyond.is_some() {
            self.plan_beyond();
        }
        self.plan_new_disk();
        self.start_repair();
        self.start_stalls();
        self.start_degraded();
        self.start_bandwidth();
        self.start_machine_faults();
        self.start_messaging();
        self.start_reshard();
        self.start_splits();
        self.start_leases();
        while self.process_event() {}
        self.check_destroyed_groups();
    }
}
