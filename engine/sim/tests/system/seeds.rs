//! Finds seeds whose runs have a property, starting with those recorded in `seeds.txt`.
//!
//! A change to the traces makes the recorded seeds useless, and the tests slow. To record new ones:
//! `RECORD_SEEDS=1 cargo test -p sim --profile checked --test system`.

use std::collections::BTreeMap;
use std::io::Write;
use std::ops::Range;
use std::sync::Mutex;
use std::{env, fs, io};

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

/// Asserts that a seed below `budget` gives a run with the property `name`.
#[track_caller]
pub(crate) fn assert_any(
    name: &str,
    scenario: Scenario,
    budget: u64,
    has_property: impl Fn(&ScenarioReport) -> bool,
) {
    let events = |seed| Some(scenario.run(seed)).filter(&has_property).map(|run| run.report.events);
    if recorded(name).and_then(events).is_some() {
        return;
    }
    let found = |seeds: Range<u64>| seeds.filter_map(|seed| Some((events(seed)?, seed)));
    let Some(first) = found(0..budget).next() else {
        panic!("{name}: no seed below {budget} has the expected result");
    };
    if env::var_os("RECORD_SEEDS").is_some() {
        let (_, seed) = found(first.1 + 1..budget.min(first.1 + CANDIDATES)).fold(first, Ord::min);
        record(name, seed);
    } else {
        // Unlike `eprintln!`, this is also shown for a test that passes.
        let _ = writeln!(io::stderr(), "{name}: the recorded seed is stale; see {}", file!());
    }
}
