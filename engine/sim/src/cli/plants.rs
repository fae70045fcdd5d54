//! `sim plants`: checks that planted bugs are detected, or counts the seeds that detect them.

use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use clap::ValueEnum;
use sim::{Failure, Options, Plant, RepairPlant, Scenario};

use super::{Bug, name, planted};
use crate::PlantsArgs;

pub(crate) fn search(args: &PlantsArgs) -> ExitCode {
    let plants: Vec<Bug> = match args.plant {
        Some(plant) => vec![plant],
        None => Bug::value_variants().to_vec(),
    };
    let next = AtomicUsize::new(0);
    let missed = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..args.jobs.max(1) {
            scope.spawn(|| {
                while let Some(plant) = plants.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let (line, found) = match &args.count {
                        Some(seeds) => count(*plant, seeds),
                        None => first(*plant),
                    };
                    missed.fetch_add(usize::from(!found), Ordering::Relaxed);
                    println!("{line}");
                }
            });
        }
    });
    let missed = missed.into_inner();
    println!("{} of {} planted bugs found", plants.len() - missed, plants.len());
    ExitCode::from(u8::from(missed > 0))
}

/// Returns the scenario in which a bug is searched for, without the bug.
pub(super) fn scenario(plant: Bug) -> Scenario {
    let leases =
        matches!(plant, Bug::Base(Plant::LeaseOutlivesStall) | Bug::Stall(_) | Bug::Lease(_));
    let mut baseline = Scenario::from(Options { leases, ..Options::default() })
        .with_repair(matches!(plant, Bug::Repair(_)))
        .with_messaging(matches!(plant, Bug::Messaging(_)))
        .with_reshard(matches!(plant, Bug::Reshard(_) | Bug::Cut(_) | Bug::Collection(_)))
        .with_cores(matches!(plant, Bug::Cores(_)))
        .with_cuts(matches!(plant, Bug::Cut(_)))
        .with_transactions(plant.needs_transactions());
    baseline.collections = matches!(plant, Bug::Collection(_));
    baseline.autopilot = matches!(plant, Bug::Autopilot(_));
    baseline.degraded = matches!(plant, Bug::Degraded(_));
    baseline.strangers = matches!(plant, Bug::Stranger(_));
    baseline.bandwidth = matches!(plant, Bug::Bandwidth(_));
    baseline.splits = matches!(plant, Bug::Split(_));
    baseline.ranges = matches!(plant, Bug::Range(_));
    baseline.damage = matches!(plant, Bug::Range(it) if it.needs_damage());
    baseline.closures = matches!(plant, Bug::Range(it) if it.needs_closures());
    baseline.outboxes = matches!(plant, Bug::Range(it) if it.needs_outboxes());
    baseline.lateness = matches!(plant, Bug::Range(it) if it.needs_lateness());
    baseline.remote = matches!(plant, Bug::Range(it) if it.needs_remote());
    baseline.round_trips = matches!(plant, Bug::Range(it) if it.needs_round_trips());
    baseline.stalls = matches!(plant, Bug::Stall(_));
    baseline.on_disk = matches!(plant, Bug::Disk(_));
    baseline.machine_faults = matches!(plant, Bug::Disk(it) if it.needs_machine_faults());
    baseline.follower_reads =
        matches!(plant, Bug::Messaging(it) if it.in_follower_reads().is_some());
    baseline.staging = plant.needs_staging();
    baseline.scripts = matches!(plant, Bug::Script(_));
    if plant == Bug::Repair(RepairPlant::RebuildNotPublished) {
        // It needs a group that the configuration does not list.
        baseline = baseline.combined();
    }
    baseline
}

/// Returns the violation that a planted bug causes with this seed. A seed that also fails without
/// the bug does not count.
fn detect(plant: Bug, seed: u64) -> Option<Failure> {
    let baseline = scenario(plant);
    let faulty = planted(baseline, Some(plant));
    let found = faulty.run(seed).report;
    let failure = match found.failure {
        None if faulty.options.plant.is_some_and(Plant::is_seen_by_repeating) => {
            let again = faulty.run_elsewhere(seed).report;
            let what = "Determinism: two runs of the seed differ".to_owned();
            (again.hash != found.hash).then_some(Failure { at: 0, what })
        }
        failure => failure,
    };
    failure.filter(|_| baseline.run(seed).report.failure.is_none())
}

/// Searches the seed budget for the bug. Returns a line of output, and whether it was detected.
fn first(plant: Bug) -> (String, bool) {
    let found = (0..plant.seeds()).find_map(|seed| Some((seed, detect(plant, seed)?)));
    let line = |what| format!("{:<26} {what} (budget: {} seeds)", name(plant), plant.seeds());
    match found {
        Some((seed, failure)) => (line(format!("seed {seed:<4} {}", failure.law())), true),
        None => (line("NOT FOUND".to_owned()), false),
    }
}

/// Counts the seeds that detect the bug. Returns a line of output, and whether any did.
fn count(plant: Bug, seeds: &Range<u64>) -> (String, bool) {
    let found: Vec<String> =
        seeds.clone().filter_map(|seed| detect(plant, seed)).map(|f| f.law()).collect();
    let mut invariants = found.clone();
    invariants.sort();
    invariants.dedup();
    let all = seeds.end - seeds.start;
    let line =
        format!("{:<26} {:>4} of {all}  {}", name(plant), found.len(), invariants.join(", "));
    (line, !found.is_empty())
}
