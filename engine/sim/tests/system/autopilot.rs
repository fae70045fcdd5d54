//! The autopilot under faults. `sim swarm --autopilot` runs more seeds.

use sim::Scenario;

use crate::seeds;

#[test]
fn the_autopilot_replaces_a_node_and_settles() {
    let mut scenario = Scenario::default();
    scenario.autopilot = true;
    for label in ["nodes replaced", "moves for balance", "rebuilds", "splits"] {
        seeds::assert_any(&format!("autopilot has {label}"), scenario, 40, |run| {
            assert_eq!(run.report.failure, None, "seed {}", run.report.seed);
            run.reshard.iter().any(|count| matches!(count, ("autopilot", it, 1..) if it == label))
        });
    }
}
