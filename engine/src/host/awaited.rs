//! The outcomes that tasks await. Slots are reused, so a request allocates nothing.

use std::task::{Poll, Waker};

use slab::Slab;

use crate::api::request::Outcome;

/// A slot is freed once the outcome has arrived and its future has taken it or is gone.
enum Slot {
    Waiting(Option<Waker>),
    Done(Outcome),
    Abandoned,
}

#[derive(Default)]
pub(super) struct Awaited {
    slots: Slab<Slot>,
    in_flight: usize,
}

impl Awaited {
    /// Returns the number of requests without an outcome.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns the slot for a new request.
    pub(super) fn insert(&mut self) -> usize {
        self.in_flight += 1;
        self.slots.insert(Slot::Waiting(None))
    }

    /// Stores the outcome of a request, and returns the waker to call.
    pub(super) fn complete(&mut self, slot: usize, outcome: Outcome) -> Option<Waker> {
        self.in_flight -= 1;
        match std::mem::replace(&mut self.slots[slot], Slot::Done(outcome)) {
            Slot::Waiting(waker) => waker,
            Slot::Abandoned => {
                self.slots.remove(slot);
                None
            }
            Slot::Done(_) => unreachable!("every request gets exactly one outcome"),
        }
    }

    /// Takes the outcome and frees the slot, or registers `waker`.
    pub(super) fn poll(&mut self, slot: usize, waker: &Waker) -> Poll<Outcome> {
        match &mut self.slots[slot] {
            Slot::Waiting(Some(known)) => known.clone_from(waker),
            Slot::Waiting(none) => *none = Some(waker.clone()),
            _ => match self.slots.remove(slot) {
                Slot::Done(outcome) => return Poll::Ready(outcome),
                _ => unreachable!("an abandoned request has no future"),
            },
        }
        Poll::Pending
    }

    /// Records that nobody will take the outcome.
    pub(super) fn abandon(&mut self, slot: usize) {
        if let Slot::Done(_) = std::mem::replace(&mut self.slots[slot], Slot::Abandoned) {
            self.slots.remove(slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn an_abandoned_slot_is_reused_only_after_its_outcome() {
        let (mut awaited, reply) = (Awaited::default(), |text| Ok(Bytes::from_static(text)));
        let early = awaited.insert();
        awaited.abandon(early);
        let (kept, late) = (awaited.insert(), awaited.insert());
        assert!(awaited.complete(early, reply(b"early")).is_none());
        assert_eq!(awaited.poll(kept, Waker::noop()), Poll::Pending);
        assert!(awaited.complete(kept, reply(b"kept")).is_some());
        assert!(awaited.complete(late, reply(b"late")).is_none());
        awaited.abandon(late);
        assert_eq!(awaited.poll(kept, Waker::noop()), Poll::Ready(reply(b"kept")));
        assert_eq!((awaited.slots.len(), awaited.in_flight()), (0, 0));
    }
}
