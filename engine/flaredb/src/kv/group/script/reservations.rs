//! Lets contending scripts across groups take turns, oldest first.
//!
//! Without that, each commit would make all the others fail, and each failure would hold the locks
//! for a while. So after a conflict, a script's reads *reserve* its keys at their leaders, which
//! then refuse the reads of younger scripts. Reservations are advisory and not replicated: safety
//! rests on the validation at the commit.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::kv::format::answer::{error, is_error, status};
use crate::kv::format::codec::Operand::Fixed;
use crate::kv::format::codec::{Reader, encode};
use crate::kv::format::{List, hash, query};
use crate::kv::partition::excerpt::{Claim, ExcerptQuery};

/// A reservation lasts at least this long after its last read.
const LEASE_MS_MIN: u64 = 500;

const RESERVED: &str = "ERR the key is reserved";

impl Claim {
    /// How long a reservation made at this time lasts, in case the request never releases it. It
    /// must cover the commit, and the request's age is a measure of how slow commits are.
    fn lease_ms(self, read_ms: u64) -> u64 {
        LEASE_MS_MIN.max(read_ms.saturating_sub(self.since_ms) / 2)
    }

    /// Encodes the query that ends the request's reservations in a group.
    pub(crate) fn release(self) -> Bytes {
        encode(query::RELEASE, 0, &[Fixed(self.id as i64)])
    }
}

/// Whether a group has refused a read because of a reservation.
pub(crate) fn is_reserved(reply: &[u8]) -> bool {
    is_error(reply, RESERVED)
}

/// By the hash of each reserved key: its holder, and the time of that holder's last read.
#[derive(Debug, Default)]
pub(in crate::kv) struct Reservations(BTreeMap<u64, (Claim, u64)>);

impl Reservations {
    /// Makes the reservations of a read. Returns `false`, and appends the reply, if it must wait.
    pub(in crate::kv) fn admit(&mut self, queries: List<'_>, now: u64, out: &mut Vec<u8>) -> bool {
        let mut excerpts = queries.iter().filter_map(ExcerptQuery::decode).peekable();
        let Some(claim) = excerpts.peek().map(ExcerptQuery::claim) else { return true };
        self.0.retain(|_, (holder, at)| at.abs_diff(now) < holder.lease_ms(*at));
        let mut is_free = true;
        for key in excerpts.map(|query| hash(0, query.key())) {
            if self.0.get(&key).is_some_and(|(other, _)| other.id != claim.id && *other < claim) {
                is_free = false;
            } else if claim.reserves {
                self.0.insert(key, (claim, now));
            }
        }
        if !is_free {
            error(out, RESERVED);
        }
        is_free
    }

    /// Answers the query of [`Claim::release`].
    pub(in crate::kv) fn release(&mut self, operands: &[u8], reply: &mut Vec<u8>) {
        let id = Reader(operands).u64();
        self.0.retain(|_, (holder, _)| Some(holder.id) != id);
        status(reply, "OK");
    }
}
