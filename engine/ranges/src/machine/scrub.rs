//! Verifies the stored items of a replica, a few buckets at a time.

use std::io;

use super::sums::{Sums, measure};
use crate::keys::Space;
use crate::view::View;
use crate::wire::Scrubbed;

/// One step ends after about this many bytes.
const STEP_BYTES: u64 = 256 << 10;

/// Verifies the buckets from the first fence at or above `start` on. With an empty `start`, it also
/// checks that all buckets add up to `total`, and that no item lies below them.
pub(super) fn step(view: View<'_>, total: &Sums, start: &[u8]) -> io::Result<Scrubbed> {
    let buckets = || {
        let stored = view.range(Space::Buckets, start, None);
        stored.map(|it| it.and_then(|(fence, sums)| Ok((fence, Sums::decode(&sums)?))))
    };
    let mut remaining = buckets();
    let mut current = remaining.next().transpose()?;
    if start.is_empty() {
        let mut all = Sums::default();
        buckets().try_for_each(|bucket| bucket.map(|(_, sums)| all.add(&sums)))?;
        total.require(&all, start)?;
        let first_fence = current.as_ref().map(|(fence, _)| &fence[..]);
        Sums::default().require(&measure(view, &Space::REPLICATED, start, first_fence)?, start)?;
    }
    let mut bytes = 0;
    while let Some((fence, sums)) = current.take_if(|_| bytes < STEP_BYTES) {
        current = remaining.next().transpose()?;
        let next = current.as_ref().map(|(fence, _)| &fence[..]);
        sums.require(&measure(view, &Space::REPLICATED, &fence, next)?, &fence)?;
        bytes += sums.bytes();
    }
    Ok(Scrubbed { bytes, next: current.map(|(fence, _)| fence.into()) })
}
