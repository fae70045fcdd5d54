//! Random schedules, drawn independently of either cluster's state.

use raft_core::{ConfChange, ConfStep, NodeId};

use super::Action;
use crate::changes;
use crate::model::ELECTION_TICKS;
use crate::random::Random;

/// Generates unique IDs for commands and reads.
#[derive(Debug, Default)]
pub(super) struct IdGenerator(u64);

impl IdGenerator {
    fn next(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

fn link(random: &mut Random, size: u64) -> (u64, u64) {
    let from = random.within(1, size);
    (from, 1 + (from + random.below(size - 1)) % size)
}

fn traffic(random: &mut Random, size: u64, drops: u64) -> Action {
    let (from, to) = link(random, size);
    // Mostly in order.
    let place = if random.percent(80) { 0 } else { random.below(8) };
    if random.percent(drops) {
        return Action::Drop { from, to, place };
    }
    match random.below(20) {
        0 => Action::Duplicate { from, to, place },
        1 if drops > 0 => Action::ReportLost { from, to },
        _ => Action::Deliver { from, to, place },
    }
}

/// Any action on any node.
pub(super) fn chaos(random: &mut Random, size: u64, ids: &mut IdGenerator) -> Action {
    let id = random.within(1, size);
    match random.below(100) {
        0..50 => traffic(random, size, 8),
        50..62 => Action::Sync(id, random.within(1, 3)),
        62..70 => Action::Apply(id, random.within(1, 4)),
        70..78 => Action::Tick(id),
        78..81 => Action::Campaign(id),
        81..88 => Action::Propose(id, ids.next()),
        88..90 => Action::Read(id, ids.next()),
        90..92 => Action::Change(id, changes::draw(random, size)),
        92..94 => Action::Transfer { from: id, to: random.within(1, size) },
        94..95 => Action::Compact(id),
        95..97 => Action::Crash(id, random.below(4)),
        97..99 => {
            let (from, to) = link(random, size);
            Action::Cut { from, to }
        }
        _ => Action::Heal,
    }
}

/// An action under a stable leader: faults, but no campaigns or transfers.
pub(super) fn stable_phase(
    random: &mut Random,
    size: u64,
    leader: u64,
    ids: &mut IdGenerator,
) -> Action {
    let id = random.within(1, size);
    let other = 1 + (leader + random.below(size - 1)) % size;
    match random.below(100) {
        0..50 => traffic(random, size, 8),
        50..65 => Action::Sync(id, random.within(1, 3)),
        65..75 => Action::Apply(id, random.within(1, 4)),
        75..78 => Action::Tick(id),
        78..88 => Action::Propose(leader, ids.next()),
        88..91 => Action::Read(leader, ids.next()),
        91..93 => Action::Change(leader, change_avoiding_leader(random, size, leader)),
        93..95 => Action::Compact(id),
        95..97 => Action::Crash(other, random.below(4)),
        97..99 => {
            let (from, to) = link(random, size);
            Action::Cut { from, to }
        }
        _ => Action::Heal,
    }
}

/// Partitions the leader and ticks the other nodes until they consider it dead.
pub(super) fn cut_off(size: u64, leader: u64) -> Vec<Action> {
    let mut actions = Vec::new();
    for other in (1..=size).filter(|id| *id != leader) {
        actions.push(Action::Cut { from: leader, to: other });
        actions.push(Action::Cut { from: other, to: leader });
        actions.extend((0..=ELECTION_TICKS).map(|_| Action::Tick(other)));
    }
    actions
}

/// An action while the old leader is partitioned. The others elect a new one, and clients still use
/// the old one.
pub(super) fn partition_phase(
    random: &mut Random,
    size: u64,
    old_leader: u64,
    ids: &mut IdGenerator,
) -> Action {
    let other = 1 + (old_leader + random.below(size - 1)) % size;
    match random.below(100) {
        0..50 => traffic(random, size, 2),
        50..67 => Action::Sync(other, 3),
        67..77 => Action::Apply(other, 4),
        77..81 => Action::Campaign(other),
        81..91 => Action::Propose(other, ids.next()),
        91..97 => Action::Read(old_leader, ids.next()),
        97..99 => Action::Propose(old_leader, ids.next()),
        _ => Action::Sync(old_leader, 3),
    }
}

/// A change that usually does not affect the leader.
fn change_avoiding_leader(random: &mut Random, size: u64, leader: u64) -> ConfChange {
    let mut change = changes::draw(random, size);
    if let ConfChange::Steps { steps, .. } = &mut change {
        if random.percent(90) {
            steps.retain(|step| step.node() != NodeId(leader));
        }
        if steps.is_empty() {
            steps.push(ConfStep::AddVoter(NodeId(random.within(1, size))));
        }
    }
    change
}
