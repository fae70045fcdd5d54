//! When which group waits for the clock: a hierarchical wheel.

use raft_core::Tick;

pub(crate) const NEVER: Tick = Tick(u64::MAX);
/// No slot.
const NONE: u32 = u32::MAX;
/// Places of a level.
const PLACES: usize = 64;
/// Bits of a tick that one level looks at.
const BITS: u32 = PLACES.trailing_zeros();
/// Levels enough for any tick.
const LEVELS: usize = u64::BITS.div_ceil(BITS) as usize;
/// The list of slots whose deadline has come, after all the places.
const DUE: usize = LEVELS * PLACES;

/// A slot's place in one of the lists.
#[derive(Clone, Copy, Debug)]
struct Node {
    /// Never while the slot is in no list.
    deadline: Tick,
    list: u32,
    prev: u32,
    next: u32,
}

/// A list of slots, in the order in which they came.
#[derive(Clone, Copy, Debug)]
struct List {
    first: u32,
    last: u32,
}

/// The deadlines of all slots.
///
/// A deadline that moves later, as a follower's does with every message, costs nothing: the slot is
/// looked at when its old deadline comes, and put back. A deadline lies on the level of the highest
/// digit (of 64) in which it differs from the time, so every slot moves down at most once a level,
/// and time costs what expires, whatever else waits.
#[derive(Clone, Debug)]
pub(crate) struct Timers {
    nodes: Vec<Node>,
    lists: Vec<List>,
    /// Which places of a level are taken.
    taken: [u64; LEVELS],
    /// Everything before, and this tick itself, has been looked at.
    time: u64,
}

impl Default for Timers {
    fn default() -> Self {
        let empty = List { first: NONE, last: NONE };
        Self { nodes: Vec::new(), lists: vec![empty; DUE + 1], taken: [0; LEVELS], time: 0 }
    }
}

impl Timers {
    /// One more slot exists.
    pub(crate) fn grow(&mut self) {
        if self.nodes.len() == self.nodes.capacity() {
            self.nodes.reserve_exact(self.nodes.len() / 8 + 8);
        }
        self.nodes.push(Node { deadline: NEVER, list: 0, prev: NONE, next: NONE });
    }

    /// The slot must be looked at no later than `deadline`.
    pub(crate) fn schedule(&mut self, slot: u32, deadline: Option<Tick>) {
        if let Some(deadline) = deadline.filter(|d| *d < self.nodes[slot as usize].deadline) {
            self.cancel(slot);
            self.insert(slot, deadline);
        }
    }

    /// The slot need not be looked at.
    pub(crate) fn cancel(&mut self, slot: u32) {
        let Node { deadline, list, prev, next } = self.nodes[slot as usize];
        if deadline == NEVER {
            return;
        }
        self.nodes[slot as usize].deadline = NEVER;
        let place = list as usize;
        match prev {
            NONE => self.lists[place].first = next,
            prev => self.nodes[prev as usize].next = next,
        }
        match next {
            NONE => self.lists[place].last = prev,
            next => self.nodes[next as usize].prev = prev,
        }
        if self.lists[place].first == NONE && place < DUE {
            self.taken[place / PLACES] &= !(1 << (place % PLACES));
        }
    }

    /// A slot whose deadline has passed; it is no longer scheduled.
    pub(crate) fn pop_expired(&mut self, now: Tick) -> Option<u32> {
        loop {
            let slot = self.lists[DUE].first;
            if slot != NONE {
                self.cancel(slot);
                return Some(slot);
            }
            match self.next_place().filter(|(_, at)| *at <= now.0) {
                Some((place, at)) => {
                    self.time = self.time.max(at);
                    self.empty(place);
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

    /// No slot has to be looked at before this tick.
    pub(crate) fn next(&self) -> Option<Tick> {
        if self.lists[DUE].first != NONE {
            return Some(Tick(self.time));
        }
        self.next_place().map(|(_, at)| Tick(at))
    }

    fn insert(&mut self, slot: u32, deadline: Tick) {
        let place = self.place(deadline.0);
        let list = &mut self.lists[place];
        let prev = std::mem::replace(&mut list.last, slot);
        match prev {
            NONE => list.first = slot,
            prev => self.nodes[prev as usize].next = slot,
        }
        self.nodes[slot as usize] = Node { deadline, list: place as u32, prev, next: NONE };
        if place < DUE {
            self.taken[place / PLACES] |= 1 << (place % PLACES);
        }
    }

    /// Where a deadline belongs, as seen from now.
    fn place(&self, deadline: u64) -> usize {
        if deadline <= self.time {
            return DUE;
        }
        let level = (u64::BITS - 1 - (deadline ^ self.time).leading_zeros()) / BITS;
        level as usize * PLACES + (deadline >> (level * BITS)) as usize % PLACES
    }

    /// The place that comes first, and when the first of its deadlines may be. What is on a lower
    /// level comes before everything on a higher one.
    fn next_place(&self) -> Option<(usize, u64)> {
        let level = self.taken.iter().position(|taken| *taken != 0)?;
        let place = self.taken[level].trailing_zeros();
        let shift = level as u32 * BITS;
        // The digits above this level are those of the time, those below are zero.
        let above = self.time.checked_shr(shift + BITS).unwrap_or(0);
        let digits = above.checked_shl(BITS).unwrap_or(0) | u64::from(place);
        Some((level * PLACES + place as usize, digits << shift))
    }

    /// Puts what is in a place whose time has come one or more levels further down.
    fn empty(&mut self, place: usize) {
        while self.lists[place].first != NONE {
            let slot = self.lists[place].first;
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

    /// The wheel against a sorted map: whatever expires, expires in time, and nothing early.
    #[test]
    fn nothing_is_early_and_nothing_is_late() {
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
