//! A connection that always has more to say is paced while others ask for little.
//!
//! However little it has under way at a time, it would keep processors, lanes and disks busy, and
//! every request of another client would wait at each of them. Who waits for its answers now and
//! then is never paced, nor is anybody while there is nobody to make room for.

use std::time::{Duration, Instant};

use crate::request::Op;
use crate::view::NodeView;

/// What a write weighs beside its bytes: every replica logs and applies it.
const WRITE_WEIGHT: u64 = 384;
/// What any other request does.
const READ_WEIGHT: u64 = 64;
/// So many bytes of answers weigh as one that is said: they pass no lane and no disk.
const TOLD_PER_WEIGHT: u64 = 8;
/// So much in one go is a pipeline; more is a flood.
const PIPELINE_WEIGHT_MAX: u64 = 1 << 20;
/// For so long a connection saves what it does not use of its rate. One that carries all the work
/// of a program is behind after a stall, and catches up at full speed with that.
const SAVED_MAX: Duration = Duration::from_secs(30);
/// For so long after a flood no room is made for the same connection: the next one begins small.
const REMEMBERED: Duration = Duration::from_secs(1);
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

/// How much one connection asks for.
#[derive(Debug)]
pub(super) struct Flood {
    /// The weight of what it has done since it last had nothing more to say.
    weight: u64,
    /// Up to when it has used its rate.
    used_until: Instant,
    modest_from: Instant,
}

impl Flood {
    pub(super) fn new(now: Instant) -> Self {
        Self { weight: 0, used_until: now, modest_from: now }
    }

    /// It has done something of this weight. Whether that was a part of a flood.
    pub(super) fn add(&mut self, weight: u64, has_more: bool, now: Instant) -> bool {
        self.weight = if has_more { self.weight + weight } else { 0 };
        let floods = self.weight > PIPELINE_WEIGHT_MAX;
        if floods {
            self.modest_from = now + REMEMBERED;
        }
        floods
    }

    /// Whether it has said all it wanted, and that was little.
    pub(super) fn is_modest(&self, now: Instant) -> bool {
        self.weight == 0 && now >= self.modest_from
    }

    /// Counts a part of a flood against a rate per second, 0 being none. Until when the next part
    /// has to wait, if it has to.
    pub(super) fn pay(
        &mut self,
        weight: u64,
        rate: u64,
        others_ask: bool,
        now: Instant,
    ) -> Option<Instant> {
        let price = Duration::from_nanos(weight.saturating_mul(1_000_000_000).checked_div(rate)?);
        let forfeit = now.saturating_duration_since(self.used_until).saturating_sub(SAVED_MAX);
        self.used_until += forfeit + price;
        if !others_ask {
            self.used_until = self.used_until.min(now);
        }
        Some(self.used_until).filter(|until| *until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn who_waits_for_its_answers_does_not_flood() {
        let now = Instant::now();
        let mut flood = Flood::new(now);
        for _ in 0..100 {
            assert!(!flood.add(MIB, true, now) && !flood.is_modest(now));
            assert!(!flood.add(3 * MIB, false, now) && flood.is_modest(now));
        }
        assert!(!flood.add(MIB, true, now) && flood.add(1, true, now));
        assert!(!flood.add(1, false, now));
        assert!(!flood.is_modest(now) && flood.is_modest(now + REMEMBERED));
    }

    #[test]
    fn a_flood_owes_only_what_it_did_while_others_asked() {
        let now = Instant::now();
        let mut flood = Flood::new(now);
        assert_eq!(flood.pay(100 * MIB, MIB, false, now), None);
        assert_eq!(flood.pay(MIB, MIB, true, now), Some(now + SECOND));
        assert_eq!(flood.pay(MIB, MIB, true, now), Some(now + 2 * SECOND));
        assert_eq!(flood.pay(MIB, 0, true, now), None, "without a rate");
    }

    #[test]
    fn who_has_kept_up_for_long_catches_up_at_once() {
        let start = Instant::now();
        let (mut flood, now) = (Flood::new(start), start + 3600 * SECOND);
        assert_eq!(flood.pay(SAVED_MAX.as_secs() * MIB, MIB, true, now), None);
        assert_eq!(flood.pay(MIB, MIB, true, now), Some(now + SECOND));
    }
}
