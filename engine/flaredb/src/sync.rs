//! Locks that ignore poisoning. Each update of the state that they guard is a single step.

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// One value per core or group, each with a lock and a cache line of its own. Above 64, they share.
#[derive(Debug)]
pub(crate) struct Striped<T>([Stripe<T>; 64]);

/// A value that shares no cache line with its neighbours.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct CacheAligned<T>(pub(crate) T);

impl<T> std::ops::Deref for CacheAligned<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

type Stripe<T> = CacheAligned<Mutex<T>>;

impl<T: Default> Default for Striped<T> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Stripe::default()))
    }
}

impl<T> Striped<T> {
    /// Locks the value that the low bits of `key` select.
    pub(crate) fn lock(&self, key: u64) -> MutexGuard<'_, T> {
        lock(&self.0[key as usize % self.0.len()].0)
    }

    /// Locks each value in turn.
    pub(crate) fn each(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.0.iter().map(|stripe| lock(&stripe.0))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn consecutive_keys_have_different_locks() {
        let counts = super::Striped::<u8>::default();
        (1..=64).for_each(|key| *counts.lock(key) += 1);
        assert!(counts.each().all(|count| *count == 1));
    }
}
