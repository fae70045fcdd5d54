//! Keeps the target from expiring keys and hash fields during an import. Pure.
//!
//! The target may be behind the source, which may have changed a TTL before it ended. So expiry
//! times are stored about 1,115 years late, and the source's own deletions remove expired data.
//! The shift keeps their order, and a postponed time can be told from a restored one.

use crate::rdb::{Object, ObjectEntry};

/// Half of the highest expiry time of a hash field, in milliseconds.
const SHIFT: u64 = 1 << 45;

/// Returns the time to store. One between the years 3084 and 4199 is restored as 3084.
pub(super) fn postpone(deadline: u64) -> u64 {
    if deadline < 2 * SHIFT { deadline.min(SHIFT - 1) + SHIFT } else { deadline }
}

/// Returns the original of a postponed time.
pub(super) fn original(stored: u64) -> Option<u64> {
    (SHIFT..2 * SHIFT).contains(&stored).then(|| stored - SHIFT)
}

/// Removes the parts of a postponed key that have expired by `now_ms`, if that is given.
pub(super) fn unexpired(mut entry: ObjectEntry, now_ms: Option<u64>) -> Option<ObjectEntry> {
    let is_live = |at: Option<u64>| at.and_then(original).is_none_or(|at| Some(at) > now_ms);
    if let Object::Hash(fields) = &mut entry.object {
        fields.retain(|field| is_live(field.deadline));
    }
    (is_live(entry.deadline) && !entry.object.is_empty()).then_some(entry)
}

pub(super) fn postpone_entry(entry: &mut ObjectEntry) {
    entry.deadline = entry.deadline.map(postpone);
    if let Object::Hash(fields) = &mut entry.object {
        fields.iter_mut().for_each(|field| field.deadline = field.deadline.map(postpone));
    }
}
