//! A range's part in merges: it *releases* its first keys as a page, and the preceding range
//! *absorbs* them. Only the keys of one page are unavailable at a time.
//!
//! A range absorbs a page only while its link names the page's start and source. That link never
//! returns, because starts only rise and group numbers are not reused. So repetitions do nothing.

use std::io;

use bytes::Bytes;
use engine::GroupId;

use super::apply::Applier;
use super::locks::LockName;
use crate::bounds::{Bounds, copy, successor};
use crate::keys::{Space, first_path, parse_path};
use crate::limits::{ENTRY_BYTES_MAX, ROW_OVERHEAD_BYTES};
use crate::plant::Plant;
use crate::view::View;
use crate::wire::{MergePage, Release, ReleaseCause};

/// Returns the end of the next page, or `None` if all keys fit. A page has up to `page_bytes`
/// in each space, or one key. The span locks at its start do not count: they are cut at its end,
/// so they would fill every following page too, and the merge would never pass a key.
pub(super) fn page_end(
    view: View<'_>,
    bounds: &Bounds,
    page_bytes: usize,
) -> io::Result<Option<Bytes>> {
    let (start, mut ends) = (first_path(bounds.start()), Vec::new());
    for space in Space::REPLICATED {
        let mut bytes = 0;
        for item in view.range(space, &start, None) {
            let (path, value) = item?;
            if space == Space::Locks && LockName::is_span_from(&path, bounds.start()) {
                continue;
            }
            bytes += ROW_OVERHEAD_BYTES + path.len() + value.len();
            if bytes > page_bytes {
                ends.push(parse_path(&path).0.max(successor(bounds.start())));
                break;
            }
        }
    }
    Ok(ends.into_iter().min())
}

/// Who chooses the end of a page.
pub(super) enum PageEnd {
    /// Each replica, from its own rows, as release 0.1.3 does.
    Local,
    /// The log entry. `None` stands for all keys.
    Logged(Option<Bytes>),
}

impl Applier<'_> {
    pub(super) fn continue_merge(&mut self, release: Release, end: PageEnd) -> io::Result<()> {
        let descriptor = &self.machine.descriptor;
        let is_due = match (&release.cause, &descriptor.in_transit, &descriptor.bounds) {
            (ReleaseCause::Begin(key), None, Some(own)) => !key.is_empty() && key == own.start(),
            (ReleaseCause::Absorbed(key), Some(page), _) => key == page.bounds.start(),
            _ => false,
        };
        if !is_due || self.is_paused() {
            return Ok(());
        }
        self.sweep_receipts(release.unix_ms)?;
        let descriptor = self.machine.descriptor_mut();
        descriptor.in_transit = None;
        descriptor.is_retired = descriptor.bounds.is_none();
        let rest = descriptor.bounds.clone().filter(|_| descriptor.version <= release.version_max);
        let Some(bounds) = rest else { return Ok(()) };
        let end = match end {
            PageEnd::Local => page_end(self.view(), &bounds, release.page_bytes)?,
            PageEnd::Logged(end) => end.map(|end| copy(&end).max(successor(bounds.start()))),
        };
        let end = end.filter(|end| bounds.can_split_at(end));
        self.release_page(bounds, end)
    }

    /// Moves the first keys into a page. The merge ends early if that would not fit a log entry.
    fn release_page(&mut self, mut bounds: Bounds, end: Option<Bytes>) -> io::Result<()> {
        let group = self.machine.group;
        end.iter().try_for_each(|end| self.cut_spans(end))?;
        let rest = end.map(|end| bounds.split_off(end, group));
        let (start, end) = (first_path(bounds.start()), bounds.end().map(first_path));
        let mut page = MergePage {
            source: group.number(),
            bounds,
            version: self.machine.descriptor.version,
            horizons: self.machine.progress.expiry.horizons(),
            items: Vec::new(),
        };
        let mut bytes = 0;
        for space in Space::REPLICATED {
            for item in self.view().range(space, &start, end.as_deref()) {
                let (path, value) = item?;
                bytes += ROW_OVERHEAD_BYTES + path.len() + value.len();
                if bytes > ENTRY_BYTES_MAX {
                    return Ok(());
                }
                page.items.push((space, path.into(), value.into()));
            }
        }
        for (space, path, value) in &page.items {
            self.machine.items.replace(*space, path, Some(value), None)?;
        }
        // An item that the page lacks or has wrong has left its hash in its bucket.
        self.machine.items.verify(self.snapshot, &start, end.as_deref())?;
        self.machine.recent.add_all_keys(self.machine.progress.applied);
        let descriptor = self.machine.descriptor_mut();
        descriptor.bounds = rest;
        descriptor.in_transit = Some(page);
        Ok(())
    }

    /// Returns whether the page has been absorbed, now or earlier. Only the owner of the keys just
    /// below it can tell. `time_ms` is the log's time at the page's source.
    pub(super) fn absorb(&mut self, page: MergePage, time_ms: u64) -> io::Result<bool> {
        let (machine, start) = (&mut *self.machine, page.bounds.start());
        let Some(mut own) = machine.descriptor.bounds.clone().filter(|own| own.reaches(start))
        else {
            return Ok(false);
        };
        if (own.end(), own.next()) != (Some(start), Some(GroupId(page.source))) {
            return Ok(true);
        }
        machine.items.append(&page.bounds, || machine.store.new_namespace());
        own.append(page.bounds);
        machine.descriptor_mut().bounds = Some(own);
        machine.recent.add_all_keys(machine.progress.applied);
        machine.progress.expiry.raise_horizons(page.horizons);
        if !Plant::MergeLosesTime.is_enabled() {
            machine.progress.time_ms = machine.progress.time_ms.max(time_ms);
        }
        for (space, path, value) in page.items {
            let is_dropped = space == Space::Locks && Plant::MergeDropsLocks.is_enabled()
                || space == Space::Receipts && Plant::MergeDropsReceipts.is_enabled();
            if !is_dropped && Space::REPLICATED.contains(&space) {
                self.note_absorbed(space, &path, &value)?;
                self.machine.items.replace(space, &path, None, Some(value.into()))?;
            }
        }
        Ok(true)
    }
}
