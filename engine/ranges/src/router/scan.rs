//! Collects a page of a scan, one range after another.

use bytes::Bytes;

use super::link::{Link, Route};
use super::transaction::Transaction;
use super::{EncodedPage, Output, Scan};
use crate::bounds::successor;
use crate::error::{Error, Failure};
use crate::limits::ROW_OVERHEAD_BYTES;
use crate::wire::{Class, Request, Response, Step, StepKind};

/// A page ends once it has this size.
const PAGE_BYTES: usize = 4 << 20;

pub(super) async fn run(
    link: &Link,
    Scan { range, query, limit, class }: Scan,
) -> Result<Output, Error<Bytes>> {
    let mut page =
        EncodedPage { items: Vec::new(), rest: range.starting_at(range.start().clone()) };
    let (mut bytes, mut is_at_lock) = (0, false);
    while page.items.len() < limit && bytes < PAGE_BYTES {
        let Some(rest) = page.rest.take() else { break };
        let (items, next) = if std::mem::take(&mut is_at_lock) {
            let key = rest.start();
            let reply = Box::pin(read_locked(link, key.clone(), query.clone(), class)).await?;
            (Vec::from_iter(reply.map(|reply| (key.clone(), reply))), Some(successor(key)))
        } else {
            let limit = limit - page.items.len();
            let request = Request::Scan { range: rest, query: query.clone(), limit };
            match link.call(Route { class, is_logged: false }, request).await? {
                Response::Scanned { items, next, is_locked } => {
                    is_at_lock = is_locked;
                    (items, next)
                }
                Response::Finished(Err(error)) => return Err(error.into()),
                _ => return Err(Failure::unexpected_reply().into()),
            }
        };
        let size = |(key, reply): &(Bytes, Bytes)| ROW_OVERHEAD_BYTES + key.len() + reply.len();
        bytes += items.iter().map(size).sum::<usize>();
        page.items.extend(items);
        page.rest = next.and_then(|next| range.starting_at(next));
    }
    Ok(Output::Page(Box::new(page)))
}

/// Waits for a key's lock, and runs the query if the key then exists. After a timeout, the
/// reservation is left to expire.
async fn read_locked(
    link: &Link,
    key: Bytes,
    input: Bytes,
    class: Class,
) -> Result<Option<Bytes>, Error<Bytes>> {
    let step = Step { position: 0, key, kind: StepKind::QueryIfExists, input };
    Ok(Transaction::new(link, vec![step], None, class).run().await?.pop())
}
