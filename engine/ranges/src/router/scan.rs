//! Collects a page of a scan, one range after another.
//!
//! A *streamed* scan returns after each range, and so gets a new timeout for each.

use bytes::Bytes;

use super::link::Link;
use super::transaction::Transaction;
use super::{EncodedPage, Output, Scan};
use crate::bounds::KeyRange;
use crate::error::Error;
use crate::limits::ROW_OVERHEAD_BYTES;
use crate::spans::Order;
use crate::wire::reply::Scanned;
use crate::wire::{Step, StepError, StepKind, request};

/// A page ends once it has this size.
const PAGE_BYTES: usize = 4 << 20;

/// The result for the next keys of a scan.
enum Part {
    /// Keys with their replies, and the bound of the keys that remain.
    Items(Vec<(Bytes, Bytes)>, Option<Bytes>),
    /// The same, up to this locked key.
    BeforeLock(Vec<(Bytes, Bytes)>, Bytes),
    Failed(Bytes, Error<Bytes>),
}

pub(super) async fn run(link: &Link, scan: Scan) -> Result<Output, Error<Bytes>> {
    let (range, order) = (&scan.range, scan.order);
    let rest = range.starting_at(range.start().clone());
    let (mut page, mut bytes, mut locked) =
        (EncodedPage { rest, ..EncodedPage::default() }, 0, None);
    while page.items.len() < scan.limit && bytes < PAGE_BYTES {
        let Some(rest) = page.rest.take() else { break };
        let part = match locked.take() {
            Some(key) => Box::pin(read_locked(link, key, &scan)).await,
            None => read_range(link, rest, scan.limit - page.items.len(), &scan).await?,
        };
        let (items, bound) = match part {
            Part::Items(items, bound) => (items, bound),
            Part::BeforeLock(items, key) => {
                let bound = KeyRange::bound_after(&key, order.reversed());
                locked = Some(key);
                (items, Some(bound))
            }
            Part::Failed(_, error) if !scan.is_streamed => return Err(error),
            Part::Failed(key, error) => {
                let bound = KeyRange::bound_after(&key, order);
                page.failed = Some((key, error));
                (Vec::new(), Some(bound))
            }
        };
        let size = |(key, reply): &(Bytes, Bytes)| ROW_OVERHEAD_BYTES + key.len() + reply.len();
        bytes += items.iter().map(size).sum::<usize>();
        page.items.extend(items);
        page.rest = bound.and_then(|bound| range.beyond(bound, order));
        // Its caller need not wait for a lock to get the keys before it.
        if scan.is_streamed && (locked.is_none() || !page.items.is_empty()) {
            break;
        }
    }
    Ok(Output::Page(Box::new(page)))
}

/// Asks the range that has the first keys of `range`, in the order of the scan.
async fn read_range(
    link: &Link,
    range: KeyRange,
    limit: usize,
    scan: &Scan,
) -> Result<Part, Error<Bytes>> {
    let mut lowest = Bytes::new();
    loop {
        let last_range = (scan.order == Order::Descending)
            .then(|| scan.source.last_start_before(link, range.end()).max(lowest));
        let request = || {
            let (range, query, last_range) =
                (range.clone(), scan.query.clone(), last_range.clone());
            match scan.is_streamed {
                true => request::Stream { range, query, limit, last_range }.into(),
                false => request::Scan { range, query, limit }.into(),
            }
        };
        return Ok(match scan.source.call(link, scan.class, request).await? {
            Scanned::BeforeLock(items, key) => Part::BeforeLock(items, key),
            Scanned::Items(items, next) => Part::Items(items, next),
            Scanned::EndsAt(end) => {
                lowest = end;
                continue;
            }
            Scanned::KeyFailed(key, fault) => {
                Part::Failed(key, StepError { position: 0, fault }.into())
            }
            Scanned::Failed(error) => return Err(error.into()),
        });
    }
}

/// Waits for a key's lock, and runs the query if the key then exists. After a timeout, the
/// reservation is left to expire.
async fn read_locked(link: &Link, key: Bytes, scan: &Scan) -> Part {
    let (kind, input) = (StepKind::QueryIfExists, scan.query.clone());
    let step = Step { position: 0, key: key.clone(), kind, input };
    match Transaction::of_steps(link, vec![step], None, scan.class).replies().await {
        Ok(mut replies) => {
            let bound = KeyRange::bound_after(&key, scan.order);
            Part::Items(Vec::from_iter(replies.pop().map(|reply| (key, reply))), Some(bound))
        }
        Err(error) => Part::Failed(key, error),
    }
}
