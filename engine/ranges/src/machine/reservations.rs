//! The oldest waiter of each contended key. No younger attempt may lock that key, so no request
//! starves. Safety does not depend on reservations.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::locks::within;
use crate::wire::{Attempt, Claim};

/// A reservation ends if its waiter does not ask again for this long.
const RESERVATION_MS: u64 = 1000;
/// Reservations are written with every commit, so their number is limited.
const RESERVATIONS_MAX: usize = 256;

/// The waiter of each key, and when it asked last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reservations(BTreeMap<Bytes, (Attempt, u64)>);

impl Reservations {
    pub(super) fn expire(&mut self, unix_ms: u64) {
        self.0.retain(|_, (_, asked_ms)| unix_ms.abs_diff(*asked_ms) < RESERVATION_MS);
    }

    #[inline]
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.0.contains_key(key)
    }

    /// Returns the keys of a claim that are reserved for older attempts, in ascending order.
    pub(super) fn of_older(&self, claim: &Claim, attempt: Attempt) -> impl Iterator<Item = &Bytes> {
        within(&self.0, claim).filter(move |(_, (waiter, _))| *waiter < attempt).map(|(key, _)| key)
    }

    /// Returns whether `attempt` has got the reservation.
    pub(super) fn reserve(&mut self, key: &Bytes, attempt: Attempt, unix_ms: u64) -> bool {
        let is_next = match self.0.get(key) {
            Some((waiter, _)) => attempt <= *waiter,
            None => self.0.len() < RESERVATIONS_MAX,
        };
        if is_next {
            self.0.insert(key.clone(), (attempt, unix_ms));
        }
        is_next
    }

    pub(super) fn cancel(&mut self, key: &Bytes, attempt: Attempt) {
        if self.0.get(key).is_some_and(|(waiter, _)| *waiter == attempt) {
            self.0.remove(key);
        }
    }
}
