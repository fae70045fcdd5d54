//! Keeps the target from expiring keys and hash fields during an import. Pure.
//!
//! The target may be behind the source, which may have changed a TTL before it ended. So expiry
//! times are stored about 1,115 years late, and the source's own deletions remove expired data.
//! The shift keeps their order, and a postponed time can be told from a restored one.

use crate::rdb::{Object, ObjectEntry, Value};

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

pub(super) fn postpone_entry(entry: &mut ObjectEntry) {
    entry.deadline = entry.deadline.map(postpone);
    if let Object::Basic(Value::Hash(fields)) = &mut entry.object {
        fields.iter_mut().for_each(|field| field.deadline = field.deadline.map(postpone));
    }
}
