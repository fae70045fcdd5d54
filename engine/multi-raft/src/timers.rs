//! A hierarchical timer wheel for the deadlines of the groups.

use raft_core::Tick;

pub(crate) const NEVER: Tick = Tick(u64::MAX);
/// No slot.
const NONE: u32 = u32::MAX;
/// Buckets per level.
const BUCKETS: usize = 64;
/// The bits of a tick that one level covers.
const BITS: u32 = BUCKETS.trailing_zeros();
/// Enough levels for any tick.
const LEVELS: usize = u64::BITS.div_ceil(BITS) as usize;
/// The index of the list of expired slots, which follows the buckets.
const DUE: usize = LEVELS * BUCKETS;

/// A slot's node in a doubly linked list.
#[derive(Clone, Copy, Debug)]
struct Node {
    /// `NEVER` while the slot is in no list.
    deadline: Tick,
    list: u32,
    prev: u32,
    next: u32,
}

/// A list of slots in insertion order.
#[derive(Clone, Copy, Debug)]
struct List {
    first: u32,
    last: u32,
}

/// The deadlines of all slots.
///
/// Postponing a deadline, as a follower does with every message, costs nothing: the slot expires at
/// its old deadline and is rescheduled then. A deadline is stored on the level of the highest
/// base-64 digit in which it differs from the current time. A slot therefore cascades at most once
/// per level, and the cost of advancing depends only on the timers that expire.
#[derive(Clone, Debug)]
pub(crate) struct Timers {
    nodes: Vec<Node>,
    lists: Vec<List>,
    /// A bitmap of the non-empty buckets of each level.
    occupied: [u64; LEVELS],
    /// The wheel has advanced up to and including this tick.
    time: u64,
}

impl Default for Timers {
    fn default() -> Self {
        let empty = List { first: NONE, last: NONE };
        Self { nodes: Vec::new(), lists: vec![empty; DUE + 1], occupied: [0; LEVELS], time: 0 }
    }
}

impl Timers {
    /// Adds a slot.
    pub(crate) fn grow(&mut self) {
        if self.nodes.len() == self.nodes.capacity() {
            self.nodes.reserve_exact(self.nodes.len() / 8 + 8);
        }
        self.nodes.push(Node { deadline: NEVER, list: 0, prev: NONE, next: NONE });
    }

    /// Makes the slot expire no later than `deadline`. An earlier deadline is kept.
    pub(crate) fn schedule(&mut self, slot: u32, deadline: Option<Tick>) {
        if let Some(deadline) = deadline.filter(|d| *d < self.nodes[slot as usize].deadline) {
            self.cancel(slot);
            self.insert(slot, deadline);
        }
    }

    /// Removes the slot's deadline, if any.
    pub(crate) fn cancel(&mut self, slot: u32) {
        let Node { deadline, list, prev, next } = self.nodes[slot as usize];
        if deadline == NEVER {
            return;
        }
        self.nodes[slot as usize].deadline = NEVER;
        let bucket = list as usize;
        match prev {
            NONE => self.lists[bucket].first = next,
            prev => self.nodes[prev as usize].next = next,
        }
        match next {
            NONE => self.lists[bucket].last = prev,
            next => self.nodes[next as usize].prev = prev,
        }
        if self.lists[bucket].first == NONE && bucket < DUE {
            self.occupied[bucket / BUCKETS] &= !(1 << (bucket % BUCKETS));
        }
    }

    /// Removes and returns a slot whose deadline is at or before `now`.
    pub(crate) fn pop_expired(&mut self, now: Tick) -> Option<u32> {
        loop {
            let slot = self.lists[DUE].first;
            if slot != NONE {
                self.cancel(slot);
                return Some(slot);
            }
            match self.next_bucket().filter(|(_, at)| *at <= now.0) {
                Some((bucket, at)) => {
                    self.time = self.time.max(at);
                    self.cascade(bucket);
                }
                None => {
                    self.time = self.time.max(now.0);
                    return None;
                }
            }
        }
    }

    /// The slot that expires next, if its deadline is known to have passed.
    pub(crate) fn peek_expired(&self) -> Option<u32> {
        Some(self.lists[DUE].first).filter(|slot| *slot != NONE)
    }

    /// Returns a lower bound on the earliest deadline.
    pub(crate) fn next(&self) -> Option<Tick> {
        if self.lists[DUE].first != NONE {
            return Some(Tick(self.time));
        }
        self.next_bucket().map(|(_, at)| Tick(at))
    }

    fn insert(&mut self, slot: u32, deadline: Tick) {
        let bucket = self.bucket(deadline.0);
        let list = &mut self.lists[bucket];
        let prev = std::mem::replace(&mut list.last, slot);
        match prev {
            NONE => list.first = slot,
            prev => self.nodes[prev as usize].next = slot,
        }
        self.nodes[slot as usize] = Node { deadline, list: bucket as u32, prev, next: NONE };
        if bucket < DUE {
            self.occupied[bucket / BUCKETS] |= 1 << (bucket % BUCKETS);
        }
    }

    /// Returns the list for `deadline`, relative to the current time.
    fn bucket(&self, deadline: u64) -> usize {
        if deadline <= self.time {
            return DUE;
        }
        let level = (u64::BITS - 1 - (deadline ^ self.time).leading_zeros()) / BITS;
        level as usize * BUCKETS + (deadline >> (level * BITS)) as usize % BUCKETS
    }

    /// Returns the earliest non-empty bucket and a lower bound on its deadlines. All deadlines on a
    /// lower level precede those on a higher one.
    fn next_bucket(&self) -> Option<(usize, u64)> {
        let level = self.occupied.iter().position(|occupied| *occupied != 0)?;
        let bucket = self.occupied[level].trailing_zeros();
        let shift = level as u32 * BITS;
        // The digits above this level are those of the time, those below are zero.
        let above = self.time.checked_shr(shift + BITS).unwrap_or(0);
        let digits = above.checked_shl(BITS).unwrap_or(0) | u64::from(bucket);
        Some((level * BUCKETS + bucket as usize, digits << shift))
    }

    /// Moves the slots of a due bucket to lower levels, or to the expired list.
    fn cascade(&mut self, bucket: usize) {
        while self.lists[bucket].first != NONE {
            let slot = self.lists[bucket].first;
            let deadline = self.nodes[slot as usize].deadline;
            self.cancel(slot);
            self.insert(slot, deadline);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Timers;
    use raft_core::Tick;
    use std::collections::BTreeMap;

    #[test]
    fn a_slot_expires_once_at_its_earliest_deadline() {
        let mut timers = Timers::default();
        timers.grow();
        timers.grow();
        assert_eq!(timers.next(), None);
        timers.schedule(0, Some(Tick(9)));
        timers.schedule(0, Some(Tick(5)));
        timers.schedule(0, Some(Tick(7)));
        timers.schedule(1, None);
        timers.schedule(1, Some(Tick(9)));
        assert_eq!(timers.next(), Some(Tick(5)));
        assert_eq!(timers.pop_expired(Tick(4)), None);
        assert_eq!(timers.pop_expired(Tick(5)), Some(0));
        assert_eq!(timers.pop_expired(Tick(20)), Some(1));
        assert_eq!(timers.pop_expired(Tick(20)), None);
        timers.schedule(0, Some(Tick(30)));
        timers.cancel(0);
        assert_eq!(timers.pop_expired(Tick(40)), None);
        assert_eq!(timers.next(), None);
        timers.schedule(1, Some(Tick(20)));
        assert_eq!(timers.pop_expired(Tick(20)), Some(1), "at once, when time is there already");
        timers.schedule(0, Some(Tick(u64::MAX - 1)));
        assert_eq!(timers.pop_expired(Tick(1 << 60)), None);
        timers.cancel(0);
        assert_eq!((timers.next(), timers.pop_expired(Tick(u64::MAX))), (None, None));
    }

    /// Compares the wheel with a sorted map: every timer expires on time, and none early.
    #[test]
    fn timers_expire_neither_early_nor_late() {
        let mut random = 7_u64;
        let mut draw = |bound: u64| {
            random = random.wrapping_mul(0x5851_F42D_4C95_7F2D).wrapping_add(0x1405_7B7E_F767_814F);
            (random >> 33) % bound
        };
        for spread in [10, 200, 5000, 1 << 30] {
            let (mut timers, mut model, mut now) = (Timers::default(), BTreeMap::new(), 0);
            (0..40).for_each(|_| timers.grow());
            for _ in 0..4000 {
                let slot = draw(40) as u32;
                match draw(8) {
                    0 => {
                        timers.cancel(slot);
                        model.remove(&slot);
                    }
                    1..5 => {
                        let at = now + 1 + draw(spread);
                        timers.schedule(slot, Some(Tick(at)));
                        let kept = model.get(&slot).map_or(at, |old: &u64| at.min(*old));
                        model.insert(slot, kept);
                    }
                    _ => {
                        now += 1 + draw(spread);
                        let mut expired = Vec::new();
                        while let Some(slot) = timers.pop_expired(Tick(now)) {
                            expired.push(slot);
                        }
                        expired.sort_unstable();
                        let due = |(_, at): &(&u32, &u64)| **at <= now;
                        let wanted: Vec<_> = model.iter().filter(due).map(|(s, _)| *s).collect();
                        assert_eq!(expired, wanted);
                        model.retain(|_, at| *at > now);
                    }
                }
                let first = model.values().min().copied();
                assert_eq!(timers.next().is_some(), first.is_some());
                assert!(timers.next().is_none_or(|t| t.0 > now && Some(t.0) <= first));
            }
        }
    }
}
