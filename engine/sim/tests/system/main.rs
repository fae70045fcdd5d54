//! Seeds of each scenario, searches for planted bugs, regression seeds and the command line.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod autopilot;
mod bandwidth;
mod cli;
mod combinations;
mod cores;
mod leases;
mod plants;
mod regressions;
mod repair;
mod round_trips;
mod seeds;
mod services;
mod smoke;
mod splits;

mod example {
    include!("example.rs");

    #[test]
    fn the_example_in_the_crate_docs_runs() {
        main();
    }
}
