//! Uniform sampling of members by rank. The command's seed decides the outcome.

use std::collections::HashMap;

use super::member::{Iter, Ranked, Scored};
use crate::kv::format::hash::hash;
use crate::kv::partition::types::{Error, Reply, Result};

/// The most members of one sample, as for HRANDFIELD.
const SAMPLE_MAX: u64 = 100_000;

/// Returns a uniform number below `bound`: the `draw`-th of this seed.
fn rank(seed: u64, draw: u64, bound: u64) -> u64 {
    ((u128::from(hash(seed, &draw.to_le_bytes())) * u128::from(bound)) >> 64) as u64
}

/// Returns `count` distinct ranks below `len` in random order. `count` must not exceed `len`.
pub(super) fn shuffle(seed: u64, count: u64, len: u64) -> impl Iterator<Item = u64> {
    // A Fisher-Yates shuffle that stores only the positions it has changed.
    let mut moved = HashMap::with_capacity(count as usize);
    let draw = move |draw| {
        let chosen = draw + rank(seed, draw, len - draw);
        let displaced = moved.get(&draw).copied().unwrap_or(draw);
        moved.insert(chosen, displaced).unwrap_or(chosen)
    };
    (0..count).map(draw)
}

/// Returns the size of a sample, and a function for its members after the given number of them.
/// With a negative count, members may repeat.
pub(crate) fn sample<'a>(
    members: impl Ranked<'a> + 'a,
    count: i64,
    seed: u64,
) -> Result<(u64, impl FnOnce(u64) -> Iter<'a, Scored<'a>>)> {
    let (size, len) = (count.unsigned_abs(), members.len());
    let is_all = count > 0 && size >= len;
    if size > SAMPLE_MAX && !is_all {
        return Err(Error::new("ERR a random sample may have at most 100000 members"));
    }
    let from = move |done: u64| -> Iter<'a, Scored<'a>> {
        let get = move |rank| members.get(rank);
        match count {
            _ if is_all => members.iter_from(done),
            ..0 => Box::new((done..size).map(move |draw| rank(seed, draw, len)).filter_map(get)),
            _ => Box::new(shuffle(seed, size, len).skip(done as usize).filter_map(get)),
        }
    };
    Ok((if is_all { len } else { size }, from))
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
