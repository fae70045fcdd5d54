//! Seeded random runs of small clusters under faults. Every output is checked against the
//! invariants.

use crate::common::FailureLabel;
use crate::common::cluster::Cluster;

#[test]
fn laws_hold_under_faults() {
    let mut totals: Vec<(&str, u64)> = Vec::new();
    for seed in test_support::settings::seeds(200) {
        let _label = FailureLabel(format!("TEST_SEED={seed}"));
        let mut cluster = Cluster::new(seed, false);
        for _ in 0..1500 {
            cluster.step();
        }
        cluster.recover();
        let run = cluster.counts();
        totals.resize(run.len(), ("", 0));
        for (total, (name, n)) in totals.iter_mut().zip(run) {
            *total = (name, total.1 + n);
        }
    }
    let text: Vec<_> = totals.iter().map(|(name, n)| format!("{n} {name}")).collect();
    println!("{}", text.join(", "));
    for (name, n) in totals {
        assert!(n > 0, "the run has seen no {name}");
    }
}

#[test]
fn a_seed_gives_one_history() {
    for seed in 0..8 {
        let run = || {
            let mut cluster = Cluster::new(seed, true);
            (0..1000).for_each(|_| cluster.step());
            cluster.recover();
            cluster.trace()
        };
        assert_eq!(run(), run(), "seed {seed}");
    }
}
