//! Uniform sampling of members by rank. The command's seed decides the outcome.

use std::collections::HashMap;

use super::member::{Iter, Ranked, Scored};
use crate::kv::hash::hash;
use crate::kv::types::{Error, Reply, Result};

/// The most members of one sample, as for HRANDFIELD.
const SAMPLE_MAX: u64 = 100_000;

/// Returns a uniform number below `bound`: the `draw`-th of this seed.
fn rank(seed: u64, draw: u64, bound: u64) -> u64 {
    ((u128::from(hash(seed, &draw.to_le_bytes())) * u128::from(bound)) >> 64) as u64
}

/// Returns `count` distinct ranks below `len` in random order. `count` must not exceed `len`.
pub(super) fn distinct_ranks(seed: u64, count: u64, len: u64) -> Vec<u64> {
    // A Fisher-Yates shuffle that stores only the positions it has changed.
    let mut moved = HashMap::with_capacity(count as usize);
    let shuffle = |draw| {
        let chosen = draw + rank(seed, draw, len - draw);
        let displaced = moved.get(&draw).copied().unwrap_or(draw);
        moved.insert(chosen, displaced).unwrap_or(chosen)
    };
    (0..count).map(shuffle).collect()
}

/// Returns the size and the members of a sample. With a negative count, members may repeat.
pub(crate) fn sample<'a>(
    members: impl Ranked<'a> + 'a,
    count: i64,
    seed: u64,
) -> Result<(u64, Iter<'a, Scored<'a>>)> {
    let (size, len) = (count.unsigned_abs(), members.len());
    if count > 0 && size >= len {
        return Ok((len, members.iter()));
    }
    if size > SAMPLE_MAX {
        return Err(Error::new("ERR a random sample may have at most 100000 members"));
    }
    let ranks = if count < 0 {
        (0..size).map(|draw| rank(seed, draw, len)).collect()
    } else {
        distinct_ranks(seed, size, len)
    };
    Ok((size, Box::new(ranks.into_iter().filter_map(move |rank| members.get(rank)))))
}

/// Replies with one random member, or with nil if the key does not exist.
pub(crate) fn reply_one<'a>(
    members: Option<impl Ranked<'a>>,
    seed: u64,
    reply: &mut Reply<'_>,
) -> Result<()> {
    match members.and_then(|members| members.get(rank(seed, 0, members.len()))) {
        Some((member, _)) => reply.bulk(&member)?,
        None => reply.nil(),
    }
    Ok(())
}
