//! Deletes a span of keys, one range after another.

use bytes::Bytes;

use super::link::{Link, Route};
use super::transaction::Transaction;
use crate::bounds::{KeyRange, successor};
use crate::error::{Error, Failure};
use crate::wire::reply::Cleared;
use crate::wire::{Class, Step, StepKind, request};

pub(super) async fn run(link: &Link, range: KeyRange) -> Result<(), Error<Bytes>> {
    let (mut rest, mut is_at_lock, mut has_begun) =
        (range.starting_at(range.start().clone()), false, false);
    while let Some(keys) = rest {
        let next = match std::mem::take(&mut is_at_lock) {
            true => Box::pin(clear_locked(link, keys.start().clone())).await,
            false => match link.call(Route::INTERNAL, request::Clear { range: keys }).await {
                Ok(Cleared { next, is_next_locked }) => {
                    is_at_lock = is_next_locked;
                    Ok(next)
                }
                Err(failure) => Err(failure.into()),
            },
        };
        // The earlier keys are gone.
        let next =
            next.map_err(|error| if has_begun { Failure::Uncertain.into() } else { error })?;
        (rest, has_begun) = (next.and_then(|next| range.starting_at(next)), true);
    }
    Ok(())
}

/// Waits for a key's lock, and deletes the key. Returns the next one.
async fn clear_locked(link: &Link, key: Bytes) -> Result<Option<Bytes>, Error<Bytes>> {
    let next = successor(&key);
    let step = Step { position: 0, key, kind: StepKind::Clear, input: Bytes::new() };
    Transaction::of_steps(link, vec![step], None, Class::INTERNAL).replies().await?;
    Ok(Some(next))
}
