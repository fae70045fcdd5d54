//! Reads pairs in descending order from a database that can only read them in ascending order.

use std::{io, iter};

use super::{Pair, Pairs, Snapshot};

/// A chunk ends with the pair that reaches this size.
const CHUNK_BYTES: usize = 256 << 10;

/// Reads the span once to divide it into chunks, and then again chunk by chunk, the last one first.
pub(super) fn by_chunks<'a, S: Snapshot + ?Sized>(
    snapshot: &'a S,
    start: &[u8],
    end: &[u8],
) -> Pairs<'a> {
    let (start, mut end) = (start.to_vec(), end.to_vec());
    let (mut starts, mut chunk) = (None, Vec::<Pair>::new());
    let mut next = move || {
        let starts = match &mut starts {
            Some(starts) => starts,
            None => starts.insert(chunk_starts(snapshot.range(&start, &end))?),
        };
        if chunk.is_empty()
            && let Some(start) = starts.pop()
        {
            chunk = snapshot.range(&start, &end).collect::<io::Result<_>>()?;
            end = start;
        }
        Ok(chunk.pop())
    };
    let mut has_failed = false;
    Box::new(iter::from_fn(move || {
        let pair: io::Result<_> = if has_failed { Ok(None) } else { next() };
        has_failed |= pair.is_err();
        pair.transpose()
    }))
}

fn chunk_starts(pairs: Pairs<'_>) -> io::Result<Vec<Vec<u8>>> {
    let (mut starts, mut bytes) = (Vec::new(), CHUNK_BYTES);
    for pair in pairs {
        let (key, value) = pair?;
        let size = size_of::<Pair>() + key.len() + value.len();
        if bytes >= CHUNK_BYTES {
            starts.push(key);
            bytes = 0;
        }
        bytes += size;
    }
    Ok(starts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{MemoryStorage, Storage};

    #[test]
    fn pairs_of_many_chunks_descend() {
        let storage = MemoryStorage::default();
        let value = |key: u8| vec![key; usize::from(key % 7) * CHUNK_BYTES / 5];
        storage.write((1..40).map(|key| (vec![key], Some(value(key)))).collect()).unwrap();
        let snapshot = storage.snapshot().unwrap();
        for (start, end) in [(0, 50), (3, 31), (9, 10), (45, 50)] {
            let expected = (start.max(1)..end.min(40)).rev().map(|key| (vec![key], value(key)));
            assert!(by_chunks(&*snapshot, &[start], &[end]).map(Result::unwrap).eq(expected));
        }
    }
}
