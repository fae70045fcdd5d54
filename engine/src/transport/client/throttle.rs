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
const REPLY_BYTES_PER_WEIGHT: u64 = 8;
/// Who does no more than this in one go is modest; who does more may be far ahead.
const INTERACTIVE_WEIGHT_MAX: u64 = 64 << 10;
/// So many bytes of commands that wait for their turn are a flood, until half of them is all.
pub(super) const AHEAD_BYTES_MAX: usize = 1 << 20;
/// Fewer are one if there is no room to read on, but not as few as these.
pub(super) const AHEAD_BYTES_MIN: usize = 128 << 10;
/// The most weight that a connection earns while it keeps up. One that carries all the work of a
/// program is far ahead after a stall, and has to catch up at full speed.
const CREDIT_MAX: u64 = 1 << 30;
/// For so long a shard saves what floods do not use: for such a connection that is new.
const BURST_MAX: Duration = Duration::from_secs(4);
/// The longest pause: nobody is taken for idle because of one.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// For so long after a modest request room is made for the next, in microseconds. Who looks in once
/// a second costs a flood next to nothing.
const EXPECTED_MICROS: u64 = 20_000;

/// What it weighs to take in so many bytes, to serve these requests, and to tell so many bytes.
pub(super) fn weight<'o>(
    bytes_in: usize,
    ops: impl Iterator<Item = &'o Op>,
    bytes_out: usize,
) -> u64 {
    let each = ops.map(|op| if matches!(op, Op::Write(_)) { WRITE_WEIGHT } else { READ_WEIGHT });
    bytes_in as u64 + each.sum::<u64>() + bytes_out as u64 / REPLY_BYTES_PER_WEIGHT
}

/// Whether a modest client has just asked on any shard: requests go from each to all.
pub(super) fn has_interactive_clients(view: &NodeView, unix_micros: u64) -> bool {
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
pub(super) enum Traffic {
    /// It has asked for little and has nothing more to say.
    Interactive,
    /// Neither that nor the next.
    Moderate,
    /// It has had more to say for long. So much of what it just did was a flood.
    Bulk { owed: u64 },
}

/// How much one connection asks for.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The weight of what it has done since it last had nothing more to say.
    weight: u64,
    credit: u64,
    throttled: bool,
}

impl Demand {
    /// It has done something of this weight, and has left this.
    pub(super) fn add(&mut self, weight: u64, backlog: Backlog) -> Traffic {
        self.weight += weight;
        let is_little = self.weight <= INTERACTIVE_WEIGHT_MAX;
        self.throttled |= backlog.is_long;
        self.throttled &= backlog.has_more || backlog.bytes > AHEAD_BYTES_MAX / 2;
        if !self.throttled && !backlog.has_more {
            self.credit = (self.credit + weight).min(CREDIT_MAX);
        }
        let is_done = backlog.bytes == 0 && !backlog.has_more;
        if is_done {
            self.weight = 0;
        }
        match (is_little, is_done) {
            (true, true) => Traffic::Interactive,
            (true, false) | (false, true) => Traffic::Moderate,
            (false, false) => {
                let throttled = if self.throttled { weight } else { 0 };
                let covered = throttled.min(self.credit);
                self.credit -= covered;
                Traffic::Bulk { owed: throttled - covered }
            }
        }
    }
}

/// The rate that all floods of a shard share.
#[derive(Debug)]
pub(super) struct RateLimiter {
    /// Up to when it is used.
    used_until: Instant,
}

impl RateLimiter {
    pub(super) fn new(now: Instant) -> Self {
        Self { used_until: now }
    }

    /// Counts a part of a flood against a weight per second. Until when the next part has to wait,
    /// if it has to.
    pub(super) fn charge(&mut self, weight: u64, rate: u64, now: Instant) -> Option<Instant> {
        let price = Duration::from_nanos(weight.saturating_mul(1_000_000_000).checked_div(rate)?);
        let forfeit = now.saturating_duration_since(self.used_until).saturating_sub(BURST_MAX);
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
        assert!((0..100).all(|_| demand.add(MIB, SOME) == Traffic::Bulk { owed: 0 }));
        assert_eq!(demand.add(1, NONE), Traffic::Moderate);
        assert_eq!(demand.add(1, NONE), Traffic::Interactive);
    }

    #[test]
    fn a_flood_lasts_until_its_end_is_seen() {
        let mut demand = Demand::default();
        assert_eq!(demand.add(MIB, ENDLESS), Traffic::Bulk { owed: MIB });
        assert_eq!(demand.add(7, Backlog { has_more: true, ..SOME }), Traffic::Bulk { owed: 7 });
        assert_eq!(demand.add(7, SOME), Traffic::Bulk { owed: 0 });
    }

    #[test]
    fn who_has_kept_up_may_catch_up_as_much() {
        let mut demand = Demand::default();
        assert!((0..1024).all(|_| demand.add(1024, NONE) == Traffic::Interactive));
        assert_eq!(demand.add(MIB + 5, ENDLESS), Traffic::Bulk { owed: 5 });
    }

    #[test]
    fn floods_wait_once_what_was_saved_is_spent() {
        let start = Instant::now();
        let (mut throttle, now) = (RateLimiter::new(start), start + 100 * BURST_MAX);
        assert_eq!(throttle.charge(BURST_MAX.as_secs() * MIB, MIB, now), None);
        assert_eq!(throttle.charge(MIB / 4, MIB, now), Some(now + Duration::from_millis(250)));
        assert_eq!(throttle.charge(0, MIB, now), None, "who owes nothing does not wait for them");
        assert_eq!(throttle.charge(100 * MIB, MIB, now), Some(now + PAUSE_MAX));
    }
}
