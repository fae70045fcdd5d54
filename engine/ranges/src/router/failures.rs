//! Lists and discards the commands of timers and messages that have failed.

use bytes::Bytes;

use super::link::{Link, Route};
use crate::bounds::KeyRange;
use crate::error::Failure;
use crate::wire::reply::FailureList;
use crate::wire::{Failed, request};

/// A failed command, after its key and its name there.
pub(crate) type FailedItem = (Bytes, Bytes, Failed);

/// The list ends with the range in which it reaches this length.
const ITEMS_MAX: usize = 1000;
const BYTES_MAX: usize = 1 << 20;

pub(super) async fn list(link: &Link, keys: KeyRange) -> Result<Vec<FailedItem>, Failure> {
    let (mut found, mut rest) = (Vec::<FailedItem>::new(), keys.starting_at(keys.start().clone()));
    let has_room = |found: &[FailedItem]| {
        let bytes: usize = found.iter().map(|(_, _, failed)| failed.command.len()).sum();
        found.len() < ITEMS_MAX && bytes < BYTES_MAX
    };
    while let Some(range) = rest.filter(|_| has_room(&found)) {
        let FailureList { items, next } =
            link.call(Route::UNLOGGED, request::Failures { range }).await?;
        found.extend(items);
        rest = next.and_then(|next| keys.starting_at(next));
    }
    Ok(found)
}

pub(super) async fn discard(link: &Link, key: Bytes, name: Bytes) -> Result<(), Failure> {
    link.call(Route::INTERNAL, request::Discard { key, name }).await
}
