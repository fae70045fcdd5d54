//! Bulk-loads the groups that the stopped node must catch up on.

use std::time::{Duration, Instant};

use crate::error::BenchError;
use crate::load::{bulk_slot, bulk_write};
use crate::nodes::Nodes;
use crate::random::incompressible;

/// How many keys are written to a group before the next has its turn.
const STRETCH: u64 = 16 << 10;

/// Writes `bytes` in values of `value_bytes`, each under a key of its own in one of the groups up
/// to `last`.
pub(super) fn fill(
    nodes: &Nodes,
    last: u64,
    bytes: u64,
    value_bytes: usize,
) -> Result<(), BenchError> {
    let started = Instant::now();
    let wanted = bytes / value_bytes.max(1) as u64;
    let (mut done, mut next) = (0u64, 0u64);
    let value = incompressible(value_bytes);
    for group in (1..=last).cycle() {
        if done >= wanted {
            break;
        }
        // Asked again for each stretch: leaders may move.
        let groups = nodes.groups(1).unwrap_or_default();
        let led = groups.get(&group).filter(|group| (1..=2).contains(&group.leader));
        let Some(at) = led else {
            std::thread::sleep(Duration::from_millis(50));
            continue;
        };
        let is_in_group = |n: &u64| (at.slots.0..=at.slots.1).contains(&bulk_slot(*n));
        let count = (wanted - done).min(STRETCH);
        let numbers: Vec<u64> = (next..).filter(is_in_group).take(count as usize).collect();
        bulk_write(nodes.client(at.leader), &numbers, &value)?;
        next = numbers.last().map_or(next, |last| last + 1);
        done += count;
        let mib = (done * value_bytes as u64) >> 20;
        eprint!("\rwritten: {mib} MiB after {:.1} s ", started.elapsed().as_secs_f64());
    }
    eprintln!();
    Ok(())
}
