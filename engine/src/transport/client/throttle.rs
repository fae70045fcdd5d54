//! Connections that are far ahead of their answers are paced while others ask for little.
//!
//! However little they have under way at a time, they would keep processors, lanes and disks busy,
//! and every request of another client would wait at each of them. How far one is ahead shows only
//! by reading on: that is done for who has had more to say for long.

use std::time::{Duration, Instant};

use crate::api::request::Op;
use crate::api::view::NodeView;

/// What a write weighs beside its bytes: every replica logs and applies it.
const WRITE_WEIGHT: u64 = 384;
/// What any other request does.
const READ_WEIGHT: u64 = 64;
/// So many bytes of answers weigh as one that is said: they pass no lane and no disk.
const TOLD_PER_WEIGHT: u64 = 8;
/// Who does no more than this in one go is modest; who does more may be far ahead.
const MODEST_WEIGHT_MAX: u64 = 64 << 10;
/// So many bytes of commands that wait for their turn are a flood, until half of them is all.
pub(super) const AHEAD_BYTES_MAX: usize = 1 << 20;
/// Fewer are one if there is no room to read on, but not as few as these.
pub(super) const AHEAD_BYTES_MIN: usize = 128 << 10;
/// The most weight that a connection earns while it keeps up. One that carries all the work of a
/// program is far ahead after a stall, and has to catch up at full speed.
const EARNED_MAX: u64 = 1 << 30;
/// For so long a shard saves what floods do not use: for such a connection that is new.
const SAVED_MAX: Duration = Duration::from_secs(4);
/// The longest pause: nobody is taken for idle because of one.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// For so long after a modest request room is made for the next, in microseconds. Who looks in once
/// a second costs a flood next to nothing.
const EXPECTED_MICROS: u64 = 20_000;

/// What it weighs to take in so many bytes, to serve these requests, and to tell so many bytes.
pub(super) fn weight<'o>(said: usize, ops: impl Iterator<Item = &'o Op>, told: usize) -> u64 {
    let each = ops.map(|op| if matches!(op, Op::Write(_)) { WRITE_WEIGHT } else { READ_WEIGHT });
    said as u64 + each.sum::<u64>() + told as u64 / TOLD_PER_WEIGHT
}

/// Whether a modest client has just asked on any shard: requests go from each to all.
pub(super) fn do_others_ask(view: &NodeView, unix_micros: u64) -> bool {
    let mut asked = view.shards().iter().map(|shard| shard.modest_micros.read());
    asked.any(|at| at.abs_diff(unix_micros) < EXPECTED_MICROS)
}

/// What a connection has said and the protocol has not taken.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlog {
    /// What was received of it.
    pub(super) bytes: usize,
    /// The kernel has more.
    pub(super) has_more: bool,
    /// As much was read ahead as may be, and it waits for its turn, not for the rest of a command.
    pub(super) is_long: bool,
}

/// How a connection behaves at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Manner {
    /// It has asked for little and has nothing more to say.
    Modest,
    /// Neither that nor the next.
    Plain,
    /// It has had more to say for long. So much of what it just did was a flood.
    Eager { owed: u64 },
}

/// How much one connection asks for.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The weight of what it has done since it last had nothing more to say.
    weight: u64,
    earned: u64,
    floods: bool,
}

impl Demand {
    /// It has done something of this weight, and has left this.
    pub(super) fn add(&mut self, weight: u64, backlog: Backlog) -> Manner {
        self.weight += weight;
        let is_little = self.weight <= MODEST_WEIGHT_MAX;
        self.floods |= backlog.is_long;
        self.floods &= backlog.has_more || backlog.bytes > AHEAD_BYTES_MAX / 2;
        if !self.floods && !backlog.has_more {
            self.earned = (self.earned + weight).min(EARNED_MAX);
        }
        let is_done = backlog.bytes == 0 && !backlog.has_more;
        if is_done {
            self.weight = 0;
        }
        match (is_little, is_done) {
            (true, true) => Manner::Modest,
            (true, false) | (false, true) => Manner::Plain,
            (false, false) => {
                let flooded = if self.floods { weight } else { 0 };
                let covered = flooded.min(self.earned);
                self.earned -= covered;
                Manner::Eager { owed: flooded - covered }
            }
        }
    }
}

/// The rate that all floods of a shard share.
#[derive(Debug)]
pub(super) struct Pace {
    /// Up to when it is used.
    used_until: Instant,
}

impl Pace {
    pub(super) fn new(now: Instant) -> Self {
        Self { used_until: now }
    }

    /// Counts a part of a flood against a weight per second. Until when the next part has to wait,
    /// if it has to.
    pub(super) fn pay(&mut self, weight: u64, rate: u64, now: Instant) -> Option<Instant> {
        let price = Duration::from_nanos(weight.saturating_mul(1_000_000_000).checked_div(rate)?);
        let forfeit = now.saturating_duration_since(self.used_until).saturating_sub(SAVED_MAX);
        self.used_until = (self.used_until + forfeit + price).min(now + PAUSE_MAX);
        Some(self.used_until).filter(|until| weight > 0 && *until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const NONE: Backlog = Backlog { bytes: 0, has_more: false, is_long: false };
    const SOME: Backlog = Backlog { bytes: 400_000, ..NONE };
    const ENDLESS: Backlog = Backlog { bytes: AHEAD_BYTES_MAX, has_more: true, is_long: true };

    #[test]
    fn who_is_never_done_but_not_far_ahead_owes_nothing() {
        let mut demand = Demand::default();
        assert!((0..100).all(|_| demand.add(MIB, SOME) == Manner::Eager { owed: 0 }));
        assert_eq!(demand.add(1, NONE), Manner::Plain);
        assert_eq!(demand.add(1, NONE), Manner::Modest);
    }

    #[test]
    fn a_flood_lasts_until_its_end_is_seen() {
        let mut demand = Demand::default();
        assert_eq!(demand.add(MIB, ENDLESS), Manner::Eager { owed: MIB });
        assert_eq!(demand.add(7, Backlog { has_more: true, ..SOME }), Manner::Eager { owed: 7 });
        assert_eq!(demand.add(7, SOME), Manner::Eager { owed: 0 });
    }

    #[test]
    fn who_has_kept_up_may_catch_up_as_much() {
        let mut demand = Demand::default();
        assert!((0..1024).all(|_| demand.add(1024, NONE) == Manner::Modest));
        assert_eq!(demand.add(MIB + 5, ENDLESS), Manner::Eager { owed: 5 });
    }

    #[test]
    fn floods_wait_once_what_was_saved_is_spent() {
        let start = Instant::now();
        let (mut pace, now) = (Pace::new(start), start + 100 * SAVED_MAX);
        assert_eq!(pace.pay(SAVED_MAX.as_secs() * MIB, MIB, now), None);
        assert_eq!(pace.pay(MIB / 4, MIB, now), Some(now + Duration::from_millis(250)));
        assert_eq!(pace.pay(0, MIB, now), None, "who owes nothing does not wait for them");
        assert_eq!(pace.pay(100 * MIB, MIB, now), Some(now + PAUSE_MAX));
    }
}
