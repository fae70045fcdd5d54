//! Lists that are smaller than a `Vec`, for a host with 100,000 idle replicas.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem;
use core::ops::{Deref, DerefMut};

/// A list that is usually empty, and then takes one word.
#[derive(Clone, Debug)]
#[expect(clippy::box_collection, reason = "the box is what keeps an empty list small")]
pub(crate) struct LazyVec<T>(Option<Box<Vec<T>>>);

impl<T> LazyVec<T> {
    pub(crate) fn push(&mut self, item: T) {
        self.0.get_or_insert_default().push(item);
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Takes all items, with their memory.
    pub(crate) fn take(&mut self) -> Vec<T> {
        self.0.take().map_or_else(Vec::new, |items| *items)
    }
}

impl<T> Default for LazyVec<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> Deref for LazyVec<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        self.0.as_deref().map_or(&[], |items| items)
    }
}

impl<T> DerefMut for LazyVec<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        self.0.as_deref_mut().map_or(&mut [], |items| items)
    }
}

/// Changes a short list whose length rarely changes, and which therefore has no spare capacity.
pub(crate) fn edit<T>(list: &mut Box<[T]>, change: impl FnOnce(&mut Vec<T>)) {
    let mut items = mem::take(list).into_vec();
    change(&mut items);
    *list = items.into_boxed_slice();
}
