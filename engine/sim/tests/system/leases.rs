//! Checks that each workload reads locally with `--leases`.

use sim::{Options, Scenario};

use crate::seeds;

#[test]
fn every_workload_reads_locally_and_stays_linearizable() {
    let with = |change: fn(&mut Scenario)| {
        let mut scenario = Scenario::from(Options { leases: true, ..Options::default() });
        change(&mut scenario);
        scenario
    };
    for (flags, scenario) in [
        ("--leases", with(|_| {})),
        ("--leases --members", with(|it| it.options.members = true)),
        ("--leases --repair", with(|it| it.repair = true)),
        ("--leases --on-disk", with(|it| it.on_disk = true)),
        ("--leases --splits", with(|it| it.splits = true)),
        ("--leases --reshard", with(|it| it.reshard = true)),
        ("--leases --transactions", with(|it| it.transactions = true)),
        ("--leases --transactions --scripts", with(|it| it.scripts = true)),
    ] {
        seeds::assert_any(&format!("{flags} reads locally"), scenario, 20, |run| {
            assert_eq!(run.report.failure, None, "`sim run {flags} --seed {}`", run.report.seed);
            // A sole voter needs no lease, but neither does it install snapshots.
            run.local_reads >= 5 && run.report.installs > 0
        });
    }
}
