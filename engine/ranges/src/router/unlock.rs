//! Ends the locks of an attempt, in all ranges at once.

use bytes::Bytes;

use super::claims::LockSet;
use super::link::{Link, Route};
use crate::bounds::{KeyRange, is_before};
use crate::error::Failure;
use crate::range_table::RangeTable;
use crate::wire::reply::{Handled, RangeEnd};
use crate::wire::{Attempt, request};

/// The locks that seem to lie in one range.
enum Portion {
    Keys(Vec<Bytes>),
    /// All spans that overlap these keys.
    Spans(KeyRange),
}

/// The attempt must not keep a span that lies between two of those in `locks`.
pub(super) async fn run(
    link: &Link,
    locks: LockSet,
    attempt: Attempt,
    has_committed: bool,
) -> Result<(), Failure> {
    let portions = divide(locks, &link.shared().table);
    let unlock = |portion| {
        let link = link.clone();
        async move {
            match portion {
                Portion::Keys(keys) => unlock_keys(&link, &keys, attempt, has_committed).await,
                Portion::Spans(range) => unlock_spans(&link, range, attempt).await,
            }
        }
    };
    link.join(portions.into_iter().map(unlock).collect()).await.into_iter().collect()
}

fn divide(LockSet { mut keys, mut spans }: LockSet, table: &RangeTable) -> Vec<Portion> {
    keys.sort_unstable();
    keys.dedup();
    spans.sort_unstable_by(|a, b| a.start().cmp(b.start()));
    let keys = keys.chunk_by(|a, b| table.owner(a) == table.owner(b));
    let spans = spans.chunk_by(|a, b| table.owner(a.start()) == table.owner(b.start()));
    let hull = |spans: &[KeyRange]| {
        let ends: Option<Vec<_>> = spans.iter().map(KeyRange::end).collect();
        let end = ends.and_then(|ends| ends.into_iter().max().cloned());
        Portion::Spans(KeyRange::new(spans[0].start().clone(), end))
    };
    keys.map(|keys| Portion::Keys(keys.to_vec())).chain(spans.map(hull)).collect()
}

async fn unlock_keys(
    link: &Link,
    mut rest: &[Bytes],
    attempt: Attempt,
    has_committed: bool,
) -> Result<(), Failure> {
    while let Some(first) = rest.first() {
        let end = link.shared().table.end_after(first).cloned();
        let keys = rest[..rest.partition_point(|key| is_before(key, end.as_ref()))].to_vec();
        let request = request::Unlock { keys, attempt, has_committed };
        let Handled(count) = link.call(Route::INTERNAL, request).await?;
        rest = &rest[count..];
    }
    Ok(())
}

async fn unlock_spans(link: &Link, mut rest: KeyRange, attempt: Attempt) -> Result<(), Failure> {
    loop {
        let request = request::UnlockSpans { range: rest.clone(), attempt };
        match link.call(Route::INTERNAL, request).await? {
            RangeEnd(None) => return Ok(()),
            RangeEnd(Some(end)) => rest = KeyRange::new(end, rest.end().cloned()),
        }
    }
}
