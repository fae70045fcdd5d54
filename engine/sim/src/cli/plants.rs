//! `sim plants`: checks that planted bugs are detected.

use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use sim::{Bug, Failure, Plant};

use crate::PlantsArgs;

pub(crate) fn search(args: &PlantsArgs) -> ExitCode {
    let plants: Vec<Bug> = match args.plant {
        Some(plant) => vec![plant],
        None => Bug::all().to_vec(),
    };
    let next = AtomicUsize::new(0);
    let missed = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..super::workers() {
            scope.spawn(|| {
                while let Some(plant) = plants.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let (line, found) = first(*plant);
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

/// Returns the violation that a planted bug causes with this seed. A seed that also fails without
/// the bug does not count.
fn detect(plant: Bug, seed: u64) -> Option<Failure> {
    let baseline = plant.baseline();
    let faulty = baseline.with_bug(plant);
    let found = faulty.run(seed).report;
    let failure = match found.failure {
        // This bug violates no invariant, but makes two runs differ.
        None if plant == Bug::Simulator(Plant::HashOrder) => {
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
    let line = |what| format!("{plant:<26} {what} (budget: {} seeds)", plant.seeds());
    match found {
        Some((seed, failure)) => (line(format!("seed {seed:<4} {}", failure.law())), true),
        None => (line("NOT FOUND".to_owned()), false),
    }
}
