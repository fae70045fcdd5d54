//! The locations of a group's consecutive entries, in chunks so that growing never copies them all.

use std::collections::VecDeque;
use std::mem;

use super::Place;

/// Places per chunk.
const CHUNK: usize = 256;

/// A double-ended list of places. Appending touches only `len`, `last` and the end of its buffer.
#[derive(Debug, Default)]
#[repr(C)]
pub(super) struct Places {
    len: usize,
    /// The last chunk. Empty only if the list is.
    last: Vec<Place>,
    /// The full chunks before it.
    full: VecDeque<Vec<Place>>,
    /// Places at the start of the first chunk that were removed.
    skip: usize,
}

impl Places {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn last_chunk(&self) -> &[Place] {
        &self.last
    }

    pub(super) fn get(&self, position: usize) -> Option<Place> {
        let at = self.skip + Some(position).filter(|position| *position < self.len)?;
        Some(self.full.get(at / CHUNK).unwrap_or(&self.last)[at % CHUNK])
    }

    pub(super) fn get_mut(&mut self, position: usize) -> Option<&mut Place> {
        let at = self.skip + Some(position).filter(|position| *position < self.len)?;
        Some(&mut self.full.get_mut(at / CHUNK).unwrap_or(&mut self.last)[at % CHUNK])
    }

    #[inline]
    pub(super) fn push(&mut self, place: Place) {
        if self.last.len() == CHUNK {
            self.start_chunk();
        }
        self.last.push(place);
        self.len += 1;
    }

    /// The first chunk grows with its group. Later ones are allocated whole.
    #[cold]
    fn start_chunk(&mut self) {
        self.full.push_back(mem::replace(&mut self.last, Vec::with_capacity(CHUNK)));
    }

    pub(super) fn pop_back(&mut self) -> Option<Place> {
        let place = self.last.pop()?;
        self.len -= 1;
        if self.len == 0 {
            *self = Self::default();
        } else if self.last.is_empty() {
            self.last = self.full.pop_back().unwrap_or_default();
        }
        Some(place)
    }

    pub(super) fn pop_front(&mut self) -> Option<Place> {
        let place = self.get(0)?;
        (self.skip, self.len) = (self.skip + 1, self.len - 1);
        if self.len == 0 {
            *self = Self::default();
        } else if self.skip == CHUNK {
            self.full.pop_front();
            self.skip = 0;
        }
        Some(place)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let places: usize = self.full.iter().chain([&self.last]).map(Vec::capacity).sum();
        places * size_of::<Place>() + self.full.capacity() * size_of::<Vec<Place>>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_behaves_like_a_deque_across_chunks() {
        let (mut places, mut model, mut next) = (Places::default(), VecDeque::new(), 0);
        let counts = [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 3 * CHUNK];
        for (pushes, backs, fronts) in
            counts.iter().flat_map(|a| counts.iter().flat_map(move |b| counts.map(|c| (*a, *b, c))))
        {
            for _ in 0..pushes {
                next += 1;
                places.push(Place(next));
                model.push_back(Place(next));
            }
            (0..backs).for_each(|_| assert_eq!(places.pop_back(), model.pop_back()));
            (0..fronts).for_each(|_| assert_eq!(places.pop_front(), model.pop_front()));
            assert_eq!(places.len(), model.len());
            for position in 0..=model.len() {
                assert_eq!(places.get(position), model.get(position).copied());
                assert_eq!(places.get_mut(position), model.get_mut(position));
            }
        }
    }
}
