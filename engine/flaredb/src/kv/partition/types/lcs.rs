//! LCS: the longest common subsequence of two strings.

use super::{Args, Db, Error, Reply, Result};

/// The product of the lengths at which Redis fails by default.
const CELLS_MAX: usize = 1 << 27;
const CELLS_PER_WORK_UNIT: usize = 8;

const TOO_LONG: Error =
    Error::new("ERR the product of the string lengths exceeds 134217728; compare shorter strings");

/// Consecutive bytes of the subsequence, with their start in each string.
struct Match {
    starts: [usize; 2],
    len: usize,
}

/// Returns the parts of the subsequence, from last to first. Ties are broken as in Redis.
fn matches(first: &[u8], second: &[u8]) -> Vec<Match> {
    if first.is_empty() || second.is_empty() {
        return Vec::new();
    }
    let width = second.len();
    // For each pair of prefixes, whether it is better to shorten the first.
    let mut shortens_first = vec![0u64; (first.len() * width).div_ceil(64)];
    let mut lengths = vec![0u32; width];
    for (row, byte) in first.iter().enumerate() {
        let (mut diagonal, mut left) = (0, 0);
        for (cell, (above, other)) in (row * width..).zip(lengths.iter_mut().zip(second)) {
            shortens_first[cell / 64] |= u64::from(*above > left) << (cell % 64);
            left = if byte == other { diagonal + 1 } else { left.max(*above) };
            diagonal = std::mem::replace(above, left);
        }
    }
    let (mut all, mut rows, mut columns) = (Vec::<Match>::new(), first.len(), width);
    while rows > 0 && columns > 0 {
        let cell = (rows - 1) * width + columns - 1;
        if first[rows - 1] == second[columns - 1] {
            let starts = [rows - 1, columns - 1];
            match all.last_mut().filter(|last| last.starts == [rows, columns]) {
                Some(last) => *last = Match { starts, len: last.len + 1 },
                None => all.push(Match { starts, len: 1 }),
            }
            [rows, columns] = starts;
        } else if shortens_first[cell / 64] >> (cell % 64) & 1 == 1 {
            rows -= 1;
        } else {
            columns -= 1;
        }
    }
    all
}

pub(super) fn run(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (Ok(first), Ok(second)) = (db.string(args.at(1)), db.string(args.at(2))) else {
        return Err(Error::new("ERR The specified keys must contain string values"));
    };
    let (first, second) = (first.unwrap_or_default(), second.unwrap_or_default());
    let (mut only_len, mut with_indexes, mut with_lengths) = (false, false, false);
    let (mut len_min, mut at) = (0, 3);
    while at < args.len() {
        match () {
            () if args.is(at, "len") => only_len = true,
            () if args.is(at, "idx") => with_indexes = true,
            () if args.is(at, "withmatchlen") => with_lengths = true,
            () if args.is(at, "minmatchlen") && at + 1 < args.len() => {
                at += 1;
                len_min = args.integer(at)?;
            }
            () => return Err(Error::SYNTAX),
        }
        at += 1;
    }
    if only_len && with_indexes {
        return Err(Error::new(
            "ERR If you want both the length and indexes, please just use IDX.",
        ));
    } else if first.len() * second.len() > CELLS_MAX {
        return Err(TOO_LONG);
    }
    args.meter().charge((first.len() * second.len() / CELLS_PER_WORK_UNIT) as u64);
    let mut all = matches(first, second);
    let len = all.iter().map(|part| part.len as i64).sum();
    if only_len {
        reply.integer(len);
        return Ok(());
    } else if !with_indexes {
        let parts = all.iter().rev().flat_map(|part| &first[part.starts[0]..][..part.len]);
        return reply.bulk(&Vec::from_iter(parts.copied()));
    }
    all.retain(|part| part.len as i64 >= len_min);
    reply.map(2);
    reply.bulk(b"matches")?;
    reply.array(all.len());
    for Match { starts, len } in all {
        reply.array(2 + usize::from(with_lengths));
        for start in starts {
            reply.array(2);
            [start, start + len - 1].into_iter().for_each(|at| reply.integer(at as i64));
        }
        if with_lengths {
            reply.integer(len as i64);
        }
    }
    reply.bulk(b"len")?;
    reply.integer(len);
    Ok(())
}
