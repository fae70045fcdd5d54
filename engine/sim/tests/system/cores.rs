//! Unequal and changing shard counts. `sim swarm --cores` runs more seeds.

use sim::Scenario;

#[test]
fn counts_change_with_crashes_on_both_sides_of_the_commit() {
    let ran = Scenario::default().with_cores(true).run(1);
    assert_eq!(ran.report.failure, None, "`sim run --cores --seed 1` shows the trace");
    let counts = ran.cores;
    assert!(counts.changes > 0 && counts.refusals > 0, "{counts}");
    assert!(counts.crashes_before_commit > 0 && counts.crashes_after_commit > 0, "{counts}");
}
