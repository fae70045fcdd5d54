//! The clients that wait for the keys of one replica, and the choice of whom to wake.
//!
//! A key wakes as many waiters as it has elements, oldest first. A woken waiter reserves one
//! element until it polls again, cancels or expires. A reservation only limits further wake-ups:
//! any client may still take the element.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// A waiter that has not polled for this long is removed, because its node may have failed.
const LEASE_MS: u64 = 2500;
/// The interval between searches for such waiters.
const SWEEP_MS: u64 = 500;

/// Identifies one blocking command in the cluster. Older commands sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct WaiterId {
    /// When the command arrived, in Unix microseconds of its node's clock.
    pub(crate) since: u64,
    pub(crate) node: u64,
    pub(crate) client: u64,
}

/// What a command waits for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Wanted {
    List,
    SortedSet,
    Stream,
    /// The new entries of the consumer group with this name.
    Group(Vec<u8>),
}

/// The waiters that want the same of one key.
#[derive(Debug, Default)]
struct Queue {
    /// The number of elements after the last write or poll.
    elements: u64,
    waiting: BTreeSet<WaiterId>,
    woken: BTreeSet<WaiterId>,
}

impl Queue {
    /// Wakes waiters until each element has one.
    fn wake(&mut self, woken: &mut Vec<WaiterId>) {
        while (self.woken.len() as u64) < self.elements {
            let Some(oldest) = self.waiting.pop_first() else { return };
            self.woken.insert(oldest);
            woken.push(oldest);
        }
    }

    fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.woken.is_empty()
    }
}

#[derive(Debug)]
struct Registration {
    polled_ms: u64,
    wanted: Wanted,
    keys: BTreeSet<Vec<u8>>,
}

/// The waiters of a replica. Each method appends the waiters that must be told to `woken`.
#[derive(Debug, Default)]
pub(super) struct WaiterTable {
    queues: BTreeMap<Vec<u8>, BTreeMap<Wanted, Queue>>,
    waiters: BTreeMap<WaiterId, Registration>,
    swept_ms: u64,
}

impl WaiterTable {
    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    pub(super) fn has_waiters(&self, key: &[u8]) -> bool {
        self.queues.contains_key(key)
    }

    /// Registers or renews a waiter for a key that has `elements`. Returns whether one of them is
    /// reserved for it.
    pub(super) fn poll(
        &mut self,
        (waiter, wanted): (WaiterId, &Wanted),
        (key, elements): (&[u8], u64),
        now_ms: u64,
        woken: &mut Vec<WaiterId>,
    ) -> bool {
        let new = || Registration { polled_ms: 0, wanted: wanted.clone(), keys: BTreeSet::new() };
        let registration = self.waiters.entry(waiter).or_insert_with(new);
        registration.polled_ms = now_ms;
        registration.keys.insert(key.to_vec());
        let queues = self.queues.entry(key.to_vec()).or_default();
        let queue = queues.entry(registration.wanted.clone()).or_default();
        queue.elements = elements;
        queue.woken.remove(&waiter);
        queue.waiting.insert(waiter);
        queue.wake(woken);
        queue.woken.contains(&waiter)
    }

    /// Records a write to a key. `elements` counts those for one queue.
    pub(super) fn written(
        &mut self,
        key: &[u8],
        elements: impl Fn(&Wanted) -> u64,
        woken: &mut Vec<WaiterId>,
    ) {
        for (wanted, queue) in self.queues.get_mut(key).into_iter().flatten() {
            queue.elements = elements(wanted);
            queue.wake(woken);
        }
    }

    /// Removes a waiter, and passes its reservations on.
    pub(super) fn cancel(&mut self, waiter: WaiterId, woken: &mut Vec<WaiterId>) {
        let Some(Registration { wanted, keys, .. }) = self.waiters.remove(&waiter) else { return };
        for key in keys {
            let Some(queues) = self.queues.get_mut(&key) else { continue };
            let Some(queue) = queues.get_mut(&wanted) else { continue };
            queue.waiting.remove(&waiter);
            if queue.woken.remove(&waiter) {
                queue.wake(woken);
            }
            if queue.is_empty() {
                queues.remove(&wanted);
            }
            if queues.is_empty() {
                self.queues.remove(&key);
            }
        }
        debug_assert!(!self.is_empty() || self.queues.is_empty(), "every queue has a waiter");
    }

    /// Removes the waiters whose lease has ended.
    pub(super) fn expire(&mut self, now_ms: u64, woken: &mut Vec<WaiterId>) {
        if now_ms.abs_diff(self.swept_ms) < SWEEP_MS {
            return;
        }
        self.swept_ms = now_ms;
        let expired = self.waiters.iter().filter(|(_, r)| now_ms.abs_diff(r.polled_ms) > LEASE_MS);
        for waiter in Vec::from_iter(expired.map(|(waiter, _)| *waiter)) {
            self.cancel(waiter, woken);
        }
        woken.retain(|waiter| self.waiters.contains_key(waiter));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(since: u64) -> WaiterId {
        WaiterId { since, node: 1, client: since }
    }

    fn poll(table: &mut WaiterTable, since: u64, key: &str, elements: u64, now_ms: u64) -> bool {
        let waiter = (id(since), &Wanted::List);
        table.poll(waiter, (key.as_bytes(), elements), now_ms, &mut Vec::new())
    }

    /// The waiters that `change` wakes.
    fn woken(change: impl FnOnce(&mut Vec<WaiterId>)) -> Vec<u64> {
        let mut woken = Vec::new();
        change(&mut woken);
        woken.iter().map(|waiter| waiter.since).collect()
    }

    fn write(table: &mut WaiterTable, key: &str, length: u64) -> Vec<u64> {
        let elements = |wanted: &Wanted| if *wanted == Wanted::List { length } else { 0 };
        woken(|woken| table.written(key.as_bytes(), elements, woken))
    }

    #[test]
    fn each_element_wakes_one_waiter_oldest_first() {
        let mut table = WaiterTable::default();
        for since in [3, 1, 4, 2] {
            assert!(!poll(&mut table, since, "q", 0, 0));
        }
        table.poll((id(0), &Wanted::SortedSet), (b"q", 0), 0, &mut Vec::new());
        assert_eq!(write(&mut table, "q", 2), [1, 2]);
        assert_eq!(write(&mut table, "q", 2), [0; 0]);
        assert!(!poll(&mut table, 3, "q", 2, 0), "both elements are reserved");
        assert!(poll(&mut table, 2, "q", 2, 0), "a poll replaces a lost wake-up");
        assert_eq!(write(&mut table, "q", 3), [3]);
    }

    #[test]
    fn a_waiter_that_lost_its_element_keeps_its_place() {
        let mut table = WaiterTable::default();
        (1..=2).for_each(|since| assert!(!poll(&mut table, since, "q", 0, 0)));
        assert_eq!(write(&mut table, "q", 1), [1]);
        assert!(!poll(&mut table, 1, "q", 0, 0));
        assert_eq!(write(&mut table, "q", 1), [1]);
    }

    #[test]
    fn a_cancelled_waiter_passes_on_the_elements_that_it_left() {
        let mut table = WaiterTable::default();
        for (since, key) in [(1, "a"), (1, "b"), (2, "a"), (3, "b")] {
            poll(&mut table, since, key, 0, 0);
        }
        assert_eq!([write(&mut table, "a", 1), write(&mut table, "b", 1)], [[1], [1]]);
        write(&mut table, "a", 0);
        assert_eq!(woken(|woken| table.cancel(id(1), woken)), [3]);
        (2..=3).for_each(|since| table.cancel(id(since), &mut Vec::new()));
        assert!(table.is_empty() && table.queues.is_empty());
    }

    #[test]
    fn the_waiters_of_a_failed_node_expire_together() {
        let mut table = WaiterTable::default();
        (1..=100).for_each(|since| assert!(!poll(&mut table, since, "q", 0, 0)));
        poll(&mut table, 101, "q", 0, LEASE_MS);
        assert_eq!(write(&mut table, "q", 1), [1]);
        assert_eq!(woken(|woken| table.expire(LEASE_MS, woken)), [0; 0]);
        assert_eq!(woken(|woken| table.expire(LEASE_MS + SWEEP_MS, woken)), [101]);
    }
}
