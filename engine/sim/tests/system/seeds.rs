//! Finds seeds whose runs have a property, starting with those recorded in `seeds.txt`.
//!
//! A change to the traces makes the recorded seeds useless, and the tests slow. To record new ones:
//! `RECORD_SEEDS=1 cargo test -p sim --profile checked --test system`.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, fs, io, thread};

use sim::{Scenario, ScenarioReport};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/seeds.txt");
/// The shortest run among this many seeds is recorded, from the first one with the property.
const CANDIDATES: u64 = 4;

/// Guards the file.
static FILE: Mutex<()> = Mutex::new(());

fn load() -> BTreeMap<String, u64> {
    let text = fs::read_to_string(PATH).unwrap();
    let pairs = text.lines().map(|line| line.rsplit_once(' ').unwrap());
    pairs.map(|(name, seed)| (name.to_owned(), seed.parse().unwrap())).collect()
}

fn recorded(name: &str) -> Option<u64> {
    let _guard = FILE.lock().unwrap();
    load().remove(name)
}

fn record(name: &str, seed: u64) {
    let _guard = FILE.lock().unwrap();
    let mut seeds = load();
    seeds.insert(name.to_owned(), seed);
    let lines = seeds.iter().map(|(name, seed)| format!("{name} {seed}\n"));
    fs::write(PATH, String::from_iter(lines)).unwrap();
}

/// Returns the lowest seed below `budget` that `matches`, searching on all CPUs.
///
/// The threads take the seeds in ascending order and finish each one that they have taken, so all
/// seeds below a match are tried.
fn lowest_seed(budget: u64, matches: impl Fn(u64) -> bool + Sync) -> Option<u64> {
    let (next, lowest) = (AtomicU64::new(0), AtomicU64::new(budget));
    let search = || loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= lowest.load(Ordering::Relaxed) {
            break;
        }
        if matches(seed) {
            lowest.fetch_min(seed, Ordering::Relaxed);
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(search);
        }
    });
    Some(lowest.into_inner()).filter(|seed| *seed < budget)
}

/// Asserts that a seed below `budget` gives a run with the property `name`.
#[track_caller]
pub(crate) fn assert_any(
    name: &str,
    scenario: Scenario,
    budget: u64,
    has_property: impl Fn(&ScenarioReport) -> bool + Sync,
) {
    let events = |seed| Some(scenario.run(seed)).filter(&has_property).map(|run| run.report.events);
    if recorded(name).and_then(events).is_some() {
        return;
    }
    let Some(first) = lowest_seed(budget, |seed| events(seed).is_some()) else {
        panic!("{name}: no seed below {budget} has the expected result");
    };
    if env::var_os("RECORD_SEEDS").is_some() {
        let candidates = first..budget.min(first + CANDIDATES);
        let (_, seed) = candidates.filter_map(|seed| Some((events(seed)?, seed))).min().unwrap();
        record(name, seed);
    } else {
        // Unlike `eprintln!`, this is also shown for a test that passes.
        let _ = writeln!(io::stderr(), "{name}: the recorded seed is stale; see {}", file!());
    }
}

#[test]
fn the_search_returns_the_lowest_matching_seed_within_its_budget() {
    let matches = |seed| seed >= 700 && seed % 3 == 0;
    assert_eq!(lowest_seed(10_000, matches), Some(702));
    assert_eq!(lowest_seed(702, matches), None);
}
