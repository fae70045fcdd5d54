//! Differential tests of `raft-core` against raft-rs.
//!
//! A soak:
//! `TEST_SCALE=100 cargo test -p raft-differential --test system --profile checked -- --nocapture`.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test that cannot go on fails")]

mod changes;
mod cluster;
mod disk;
mod divergence;
mod model;
mod ours;
mod random;
mod single;
mod theirs;
mod translate;

use divergence::{Divergence, Tally};

/// The default seed counts, which are enough for every declared difference to occur.
const SINGLES: u64 = 12_000;
const CHANGES: u64 = 3_000;
const CLUSTERS: u64 = 500;

fn run_seeds(count: u64, mut run: impl FnMut(u64)) {
    for seed in test_support::settings::seeds(count) {
        let guard = Guard(seed);
        run(seed);
        std::mem::forget(guard);
    }
}

#[test]
fn equal_states_and_inputs_give_equal_decisions() {
    single::silence_panics();
    let mut tally = Tally::default();
    run_seeds(SINGLES, |seed| single::run(seed, &mut tally));
    tally.report(Divergence::SINGLE);
}

#[test]
fn equal_configurations_change_alike() {
    let mut tally = Tally::default();
    run_seeds(CHANGES, |seed| changes::run(seed, &mut tally));
    tally.report(Divergence::CHANGES);
}

#[test]
fn equal_schedules_give_equal_histories() {
    let mut tally = Tally::default();
    run_seeds(CLUSTERS, |seed| cluster::run(seed, &mut tally));
    tally.report(Divergence::CLUSTER);
    // The leader must usually survive in both clusters, or little would be compared.
    let (syncs, kept) = ("synchronisations", "histories under one leader");
    assert!(tally.count(kept) * 10 > tally.count(syncs) * 9);
    assert!(tally.count("reads of leaders cut off") > 0);
}

/// Prints the seed of a failing run.
struct Guard(u64);

impl Drop for Guard {
    fn drop(&mut self) {
        eprintln!("failed with TEST_SEED={}", self.0);
    }
}
