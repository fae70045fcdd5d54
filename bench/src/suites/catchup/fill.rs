//! Bulk-loads the groups that the stopped node must catch up on.

use std::time::{Duration, Instant};

use crate::error::BenchError;
use crate::load::{Conversation, Reply, command, slot};
use crate::nodes::Nodes;
use crate::random::incompressible;

/// SETs of one batch.
const BATCH: usize = 64;
/// How many are written to a group before the next has its turn.
const STRETCH: u64 = 16 << 10;
/// How long the answers to a batch may take.
const PATIENCE: Duration = Duration::from_secs(30);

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
    let (mut done, mut number) = (0u64, 0u64);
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
        let mut leader = Conversation::open(nodes.client(at.leader), PATIENCE)?;
        for _ in 0..(wanted - done).min(STRETCH).div_ceil(BATCH as u64) {
            let first = number;
            let batch = batch(&mut number, at.slots, &value);
            let answers = leader.ask_all(&batch, BATCH)?;
            if answers.iter().any(|answer| matches!(answer, Reply::Error(_))) {
                // Somebody else leads it now: the same keys are written once more.
                number = first;
                break;
            }
            done += BATCH as u64;
        }
        let mib = (done * value_bytes as u64) >> 20;
        eprint!("\rwritten: {mib} MiB after {:.1} s ", started.elapsed().as_secs_f64());
    }
    eprintln!();
    Ok(())
}

/// SETs of the next keys of these slots, framed.
fn batch(number: &mut u64, slots: (usize, usize), value: &[u8]) -> Vec<u8> {
    let mut batch = Vec::with_capacity(BATCH * (value.len() + 64));
    for _ in 0..BATCH {
        let key = key_in(number, slots);
        command(&[b"SET", key.as_bytes(), value], &mut batch);
    }
    batch
}

/// The next key of these slots.
fn key_in(number: &mut u64, slots: (usize, usize)) -> String {
    loop {
        let key = format!("large:{number}");
        *number += 1;
        if (slots.0..=slots.1).contains(&slot(key.as_bytes())) {
            return key;
        }
    }
}
