//! A reader-writer lock whose readers on different cores write to no common cache line.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// The shards of a node start together, so their numbers are nearly consecutive.
    static THREAD: usize = THREADS.fetch_add(1, Ordering::Relaxed);
}

/// One value behind several locks. A reader takes that of its thread, and a writer takes all.
#[derive(Debug)]
pub struct ReadMostly<T>(Box<[Stripe<T>]>);

/// `None` only during an update.
#[derive(Debug)]
#[repr(align(64))]
struct Stripe<T>(RwLock<Option<Arc<T>>>);

/// Dereferences to the value.
#[derive(Debug)]
pub struct ReadGuard<'a, T>(RwLockReadGuard<'a, Option<Arc<T>>>);

impl<T: Clone> ReadMostly<T> {
    /// Creates a lock for each of `cores` readers.
    pub fn new(value: T, cores: usize) -> Self {
        let value = Some(Arc::new(value));
        Self((0..cores.max(1).next_power_of_two()).map(|_| Stripe(value.clone().into())).collect())
    }

    /// Blocks only during an update.
    pub fn read(&self) -> ReadGuard<'_, T> {
        let stripe = &self.0[THREAD.with(|number| number & (self.0.len() - 1))];
        ReadGuard(stripe.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Copies the value only if a reader has kept its `Arc`. `change` must not panic.
    pub fn update<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let locked = self.0.iter().map(|it| it.0.write().unwrap_or_else(PoisonError::into_inner));
        let mut stripes = Vec::from_iter(locked);
        let value = stripes.iter_mut().fold(None, |_, stripe| stripe.take());
        let mut value = value.unwrap_or_else(|| unreachable!("an update has panicked"));
        let result = change(Arc::make_mut(&mut value));
        stripes.iter_mut().for_each(|stripe| **stripe = Some(Arc::clone(&value)));
        result
    }
}

impl<T> std::ops::Deref for ReadGuard<'_, T> {
    type Target = Arc<T>;

    fn deref(&self) -> &Arc<T> {
        self.0.as_ref().unwrap_or_else(|| unreachable!("an update has panicked"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sixty_four_readers_take_as_many_locks_and_see_one_value() {
        // Other tests use up thread numbers meanwhile.
        let shared = ReadMostly::new(1, 4096);
        let address = Arc::as_ptr(&shared.read()).addr();
        shared.update(|value| *value = 2);
        let read = || {
            let guard = shared.read();
            assert_eq!((**guard, Arc::as_ptr(&guard).addr()), (2, address));
            shared.0.iter().position(|stripe| stripe.0.try_write().is_err()).unwrap()
        };
        let locks = (0..64).map(|_| std::thread::scope(|scope| scope.spawn(read).join().unwrap()));
        assert_eq!(std::collections::BTreeSet::from_iter(locks).len(), 64);
    }
}
