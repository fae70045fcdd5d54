//! The staged changes of a replica's items, and the indexes of them that it keeps in memory.
//!
//! Each change also updates the [sums](super::sums) of its bucket, which are committed with it. The
//! items of a [draft](super::evaluation) are never committed, so they have no buckets, and a change
//! reads nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;

use super::locks::Locks;
use super::sums::{self, Replacement, Sums};
use crate::bounds::Bounds;
use crate::changes::Changes;
use crate::keys::{Layout, PREFIX_BYTES, Space, first_path};
use crate::storage::Snapshot;
use crate::view::View;

pub(super) struct Items {
    /// This and `locks` are shared with read views.
    layout: Arc<Layout>,
    locks: Arc<Locks>,
    staged: Changes,
    /// By fence. No item lies below the first one.
    buckets: BTreeMap<Vec<u8>, Sums>,
    /// The fences of the buckets that have changed or ended since they were staged.
    changed: BTreeSet<Vec<u8>>,
    /// In a draft, it has only upper bounds for the timers and the messages.
    total: Sums,
    /// A larger bucket is divided.
    bucket_bytes: u64,
    is_draft: bool,
}

impl Items {
    /// Unless the database `has_sums`, this reads all items, and stages their sums.
    pub(super) fn open(
        snapshot: &dyn Snapshot,
        layout: Layout,
        bucket_bytes: u64,
        has_sums: bool,
    ) -> io::Result<Self> {
        let view = View::new(snapshot, &layout);
        let (mut locks, mut buckets, mut changed) =
            (Locks::default(), BTreeMap::new(), BTreeSet::new());
        for lock in view.range(Space::Locks, &[], None) {
            let (path, lock) = lock?;
            locks.update(&path, Some(&lock))?;
        }
        for bucket in view.range(Space::Buckets, &[], None) {
            let (fence, sums) = bucket?;
            match has_sums {
                true => _ = buckets.insert(fence, Sums::decode(&sums)?),
                // Release 0.1.3 has written this sample, or has left this bucket outdated.
                false => _ = changed.insert(fence),
            }
        }
        if let Some(start) = layout.start().filter(|_| !has_sums) {
            buckets.extend(sums::divide(view, start, None, bucket_bytes / 2)?);
            changed.extend(buckets.keys().cloned());
        }
        let mut total = Sums::default();
        buckets.values().for_each(|sums| total.add(sums));
        let (layout, locks, staged) = (Arc::new(layout), Arc::new(locks), Changes::default());
        Ok(Self { layout, locks, staged, buckets, changed, total, bucket_bytes, is_draft: false })
    }

    /// Returns the committed items, for a draft.
    pub(super) fn draft(&self) -> Self {
        let (staged, buckets, changed) = Default::default();
        let (layout, locks) = (Arc::clone(&self.layout), Arc::clone(&self.locks));
        Self { layout, locks, staged, buckets, changed, is_draft: true, ..*self }
    }

    #[inline]
    pub(super) fn is_draft(&self) -> bool {
        self.is_draft
    }

    pub(super) fn layout(&self) -> &Arc<Layout> {
        &self.layout
    }

    pub(super) fn locks(&self) -> &Arc<Locks> {
        &self.locks
    }

    /// Returns the sums of all items, which are equal on all replicas.
    pub(super) fn total(&self) -> &Sums {
        &self.total
    }

    pub(super) fn view<'a>(&'a self, snapshot: &'a dyn Snapshot) -> View<'a> {
        View::new(snapshot, &self.layout).with_changes(&self.staged)
    }

    pub(super) fn staged(&self) -> &Changes {
        &self.staged
    }

    /// Returns the changes for the database.
    pub(super) fn take_staged(&mut self) -> Changes {
        self.stage_buckets();
        std::mem::take(&mut self.staged)
    }

    /// Stages the new value of an item, or its deletion. A lock's value starts with its holder.
    pub(super) fn set(
        &mut self,
        snapshot: &dyn Snapshot,
        space: Space,
        path: Vec<u8>,
        value: Option<Vec<u8>>,
    ) -> io::Result<()> {
        self.set_key(snapshot, space, self.layout.to_database_key(space, path), value)
    }

    /// Like [`Items::set`], and copies its arguments.
    pub(super) fn put(
        &mut self,
        snapshot: &dyn Snapshot,
        space: Space,
        path: &[u8],
        value: Option<&[u8]>,
    ) -> io::Result<()> {
        let key = self.layout.database_key(space, path);
        self.set_key(snapshot, space, key, value.map(<[u8]>::to_vec))
    }

    #[inline]
    fn set_key(
        &mut self,
        snapshot: &dyn Snapshot,
        space: Space,
        key: Vec<u8>,
        value: Option<Vec<u8>>,
    ) -> io::Result<()> {
        if self.is_draft {
            return self.stage_in_draft(space, key, value);
        }
        let replacing = |old: Option<&[u8]>| {
            Replacement::new(space, &key[PREFIX_BYTES..], old, value.as_deref())
        };
        let replacement = match self.staged.get(&key) {
            Some(old) => replacing(old),
            None => replacing(snapshot.get(&key)?.as_deref()),
        };
        self.stage(key, &replacement, value)
    }

    /// Like [`Items::set`], for a caller that knows the old value.
    pub(super) fn replace(
        &mut self,
        space: Space,
        path: &[u8],
        old: Option<&[u8]>,
        value: Option<Vec<u8>>,
    ) -> io::Result<()> {
        let key = self.layout.database_key(space, path);
        if self.is_draft {
            return self.stage_in_draft(space, key, value);
        }
        self.stage(key, &Replacement::new(space, path, old, value.as_deref()), value)
    }

    /// Stages a row whose path is above those of all items. It starts a bucket once the last one is
    /// half full, so that none has to be read again to be divided.
    pub(super) fn append_row(&mut self, path: &[u8], value: Vec<u8>) -> io::Result<()> {
        let is_full = |(fence, sums): (&Vec<u8>, &Sums)| {
            sums.bytes() >= self.bucket_bytes / 2 && fence[..] < *path
        };
        if self.buckets.last_key_value().is_some_and(is_full) {
            self.buckets.insert(path.to_vec(), Sums::default());
        }
        self.replace(Space::Rows, path, None, Some(value))
    }

    #[inline]
    fn stage(
        &mut self,
        key: Vec<u8>,
        replacement: &Replacement,
        value: Option<Vec<u8>>,
    ) -> io::Result<()> {
        let path = &key[PREFIX_BYTES..];
        if replacement.space() == Space::Locks {
            Arc::make_mut(&mut self.locks).update(path, value.as_deref())?;
        }
        if !replacement.is_empty() {
            self.update(path, |sums| sums.replace(replacement));
            self.staged.set(key, value);
        }
        Ok(())
    }

    #[inline]
    fn stage_in_draft(
        &mut self,
        space: Space,
        key: Vec<u8>,
        value: Option<Vec<u8>>,
    ) -> io::Result<()> {
        let path = &key[PREFIX_BYTES..];
        match (space, value.as_deref()) {
            (Space::Locks, value) => Arc::make_mut(&mut self.locks).update(path, value)?,
            (Space::Timers | Space::Messages, Some(value)) => {
                self.total.add(&Sums::of_item(space, path, value));
            }
            _ => {}
        }
        self.staged.set(key, value);
        Ok(())
    }

    /// Stages the deletion of the items from the path `start` to `end`, which must not be locks.
    /// Only those in the first and the last bucket are read.
    pub(super) fn clear(
        &mut self,
        snapshot: &dyn Snapshot,
        space: Space,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> io::Result<()> {
        if self.is_draft || self.subtract(snapshot, space, start, end)? {
            let spans = self.layout.intervals(space, start, end);
            spans.into_iter().for_each(|span| self.staged.clear(span));
        }
        Ok(())
    }

    /// Removes the items from `start` to `end` from the sums. Returns whether there are any.
    fn subtract(
        &mut self,
        snapshot: &dyn Snapshot,
        space: Space,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> io::Result<bool> {
        if self.total.items_in(space) == 0 {
            return Ok(false);
        }
        let before = self.total;
        for (fence, next) in self.buckets_within(start, end) {
            let to = [next.as_deref(), end].into_iter().flatten().min();
            let deleted = match *start <= *fence && to == next.as_deref() {
                true => self.buckets[&fence].only(space),
                false => sums::measure(self.view(snapshot), &[space], start.max(&fence), to)?,
            };
            if deleted != Sums::default() {
                self.update(&fence, |sums| sums.subtract(&deleted));
            }
        }
        Ok(self.total != before)
    }

    /// Reads the buckets that have paths from `start` to `end`, and fails if one has wrong items.
    pub(super) fn verify(
        &self,
        snapshot: &dyn Snapshot,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> io::Result<()> {
        self.buckets_within(start, end).into_iter().try_for_each(|(fence, next)| {
            let found =
                sums::measure(self.view(snapshot), &Space::REPLICATED, &fence, next.as_deref())?;
            self.buckets[&fence].require(&found, &fence)
        })
    }

    /// Divides the buckets that have grown too large, and joins small ones to their predecessors.
    pub(super) fn balance_buckets(&mut self, snapshot: &dyn Snapshot) -> io::Result<()> {
        let is_unbalanced = |fence: &&Vec<u8>| {
            self.buckets.get(*fence).is_some_and(|sums| {
                sums.bytes() > self.bucket_bytes && sums.items() > 1
                    || sums.bytes() < self.bucket_bytes / 8
            })
        };
        for fence in Vec::from_iter(self.changed.iter().filter(is_unbalanced).cloned()) {
            let sums = self.buckets[&fence];
            if sums.bytes() > self.bucket_bytes {
                let next = self.next_fence(&fence).map(Vec::as_slice);
                let parts = sums::divide(self.view(snapshot), &fence, next, self.bucket_bytes / 2)?;
                self.replace_bucket(&fence, parts)?;
                continue;
            }
            let mut earlier = self.buckets.range_mut::<[u8], _>((Unbounded, Excluded(&fence[..])));
            let has_room = |(_, it): &(&Vec<u8>, &mut Sums)| {
                sums.items() == 0 || it.bytes() < self.bucket_bytes / 2
            };
            match earlier.next_back().filter(has_room) {
                Some((previous, previous_sums)) => {
                    previous_sums.add(&sums);
                    self.changed.insert(previous.clone());
                }
                None if sums == Sums::default() => {}
                None => continue,
            }
            self.buckets.remove(&fence);
        }
        Ok(())
    }

    /// Gives up the items from `key` on, which stay in the database. Returns their layout.
    pub(super) fn split_off(&mut self, snapshot: &dyn Snapshot, key: &[u8]) -> io::Result<Layout> {
        let at = first_path(key);
        if let Some(fence) = self.fence_of(&at).filter(|fence| **fence < at).cloned() {
            let (view, next) = (self.view(snapshot), self.next_fence(&at).map(Vec::as_slice));
            let left = sums::measure(view, &Space::REPLICATED, &fence, Some(&at))?;
            let right = sums::measure(view, &Space::REPLICATED, &at, next)?;
            self.replace_bucket(&fence, vec![(fence.clone(), left), (at.clone(), right)])?;
        }
        self.stage_buckets();
        self.buckets.split_off(&at).values().for_each(|sums| self.total.subtract(sums));
        Arc::make_mut(&mut self.locks).truncate(key);
        Ok(Arc::make_mut(&mut self.layout).split_off(key))
    }

    /// Makes room for the items of the following keys.
    pub(super) fn append(&mut self, following: &Bounds, new_namespace: impl FnOnce() -> u64) {
        Arc::make_mut(&mut self.layout).append(following, new_namespace);
    }

    /// Changes the sums of a path's bucket, and the total.
    #[inline]
    fn update(&mut self, path: &[u8], change: impl Fn(&mut Sums)) {
        change(&mut self.total);
        let mut buckets = self.buckets.range_mut::<[u8], _>((Unbounded, Included(path)));
        let Some((fence, sums)) = buckets.next_back() else {
            let fence = self.layout.start().unwrap_or(path).to_vec();
            self.changed.insert(fence.clone());
            return change(self.buckets.entry(fence).or_default());
        };
        change(sums);
        if !self.changed.contains(fence) {
            self.changed.insert(fence.clone());
        }
    }

    /// Fails if the parts, which were read from the database, do not add up to the bucket.
    fn replace_bucket(&mut self, fence: &[u8], parts: Vec<(Vec<u8>, Sums)>) -> io::Result<()> {
        let mut found = Sums::default();
        parts.iter().for_each(|(_, sums)| found.add(sums));
        self.buckets[fence].require(&found, fence)?;
        self.changed.extend(parts.iter().map(|(fence, _)| fence.clone()));
        self.buckets.extend(parts);
        Ok(())
    }

    fn stage_buckets(&mut self) {
        for fence in std::mem::take(&mut self.changed) {
            let sums = self.buckets.get(&fence).map(Sums::encode);
            self.staged.set(self.layout.database_key(Space::Buckets, &fence), sums);
        }
    }

    fn fence_of(&self, path: &[u8]) -> Option<&Vec<u8>> {
        self.buckets.range::<[u8], _>((Unbounded, Included(path))).next_back().map(|it| it.0)
    }

    fn next_fence(&self, path: &[u8]) -> Option<&Vec<u8>> {
        self.buckets.range::<[u8], _>((Excluded(path), Unbounded)).next().map(|it| it.0)
    }

    /// Returns the fence of each bucket that has paths from `start` to `end`, and the next fence.
    fn buckets_within(&self, start: &[u8], end: Option<&[u8]>) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let first = self.fence_of(start).map_or(start, Vec::as_slice);
        let fences = self.buckets.range::<[u8], _>((Included(first), Unbounded)).map(|it| it.0);
        let within = fences.take_while(|fence| end.is_none_or(|end| fence[..] < *end));
        within.map(|fence| (fence.clone(), self.next_fence(fence).cloned())).collect()
    }
}

/// Returns the key that divides the weights of these sorted keys most evenly. Each side gets at
/// least one part in `parts` of their sum.
pub(super) fn median(weighted: &[(Bytes, u64)], parts: u64) -> Option<Bytes> {
    let total: u64 = weighted.iter().map(|(_, weight)| weight).sum();
    let mut below = 0;
    let candidates = weighted.windows(2).filter_map(|pair| {
        below += pair[0].1;
        (pair[0].0 != pair[1].0).then(|| (below.min(total - below), &pair[1].0))
    });
    let (smaller_side, key) = candidates.max()?;
    (smaller_side >= total / parts).then(|| key.clone())
}
