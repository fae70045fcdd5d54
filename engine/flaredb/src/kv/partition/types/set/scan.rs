//! SSCAN and ZSCAN.
//!
//! The cursor is the scan position of the next member. A page never ends between members with the
//! same position, so a member that stays for the whole scan is returned exactly once.

use super::member::Ranked;
use crate::kv::format::glob::TOO_HARD;
use crate::kv::partition::search::Search;
use crate::kv::partition::types::{Args, Error, Reply, Result, double};
use crate::resp::number::{Decimal, parse_u64};

/// A page ends after this many members, whatever its COUNT.
const PAGE_MEMBERS_MAX: u64 = 10_000;
/// A page ends after this many bytes of members.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// Parses the cursor argument.
pub(crate) fn cursor(args: &Args<'_>) -> Result<u64> {
    parse_u64(args.at(2)).ok_or(Error::new("ERR invalid cursor"))
}

/// Replies with the page at `cursor`. As in Redis, the options of a missing key are not checked.
pub(crate) fn reply_page<'a>(
    members: Option<impl Ranked<'a>>,
    cursor: u64,
    with_scores: bool,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let (mut next, mut found) = (0, Vec::new());
    if let Some(members) = members {
        let (count, pattern) = options(args)?;
        let mut search = Search::new(pattern);
        let (mut previous, mut bytes) = (None, 0);
        for (visited, (position, (member, score))) in (0..).zip(members.scan(cursor)) {
            let full = search.go_on(visited < count && bytes < PAGE_BYTES_MAX).is_break();
            if full && previous != Some(position) {
                next = position;
                break;
            }
            previous = Some(position);
            bytes += member.len();
            if search.finds(&member) {
                found.push((member, score));
            }
            if search.end().is_none() {
                break;
            }
        }
        args.meter().charge(search.work());
        search.end().ok_or(Error::new(TOO_HARD))?;
    }
    reply.array(2);
    reply.bulk(Decimal::unsigned(next).as_bytes())?;
    reply.array(found.len() * (1 + usize::from(with_scores)));
    let mut text = Vec::new();
    for (member, score) in found {
        reply.bulk(&member)?;
        if with_scores {
            text.clear();
            double::format(score, &mut text);
            reply.bulk(&text)?;
        }
    }
    Ok(())
}

/// Returns the count and the pattern.
fn options<'a>(args: &'a Args<'_>) -> Result<(u64, &'a [u8])> {
    let (mut count, mut pattern) = (10, &b"*"[..]);
    for at in (3..args.len()).step_by(2) {
        let has_value = at + 1 < args.len();
        if has_value && args.is(at, "count") {
            let given = u64::try_from(args.integer(at + 1)?).ok().filter(|count| *count > 0);
            count = given.ok_or(Error::SYNTAX)?.min(PAGE_MEMBERS_MAX);
        } else if has_value && args.is(at, "match") {
            pattern = args.at(at + 1);
        } else if args.is(at, "novalues") {
            return Err(Error::new("ERR NOVALUES option can only be used in HSCAN"));
        } else {
            return Err(Error::SYNTAX);
        }
    }
    Ok((count, pattern))
}
