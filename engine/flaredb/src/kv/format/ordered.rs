//! The forms of hash writes that keep the insertion order of the fields.

use bytes::Bytes;

use super::entry::{HASH_ADD, HASH_ADD_FLOAT, HASH_SET, HASH_SET_FOR, ORDERED_HASH_WRITES};

/// The operations that have an ordered form, in the order of those forms.
const PLAIN_WRITES: [u8; 4] = [HASH_SET, HASH_SET_FOR, HASH_ADD, HASH_ADD_FLOAT];

/// Returns the ordered form of a hash write. Every node must support it.
pub(crate) fn ordered(entry: Bytes) -> Bytes {
    let mut entry = Vec::from(entry);
    if let Some(index) = PLAIN_WRITES.iter().position(|plain| *plain == entry[1]) {
        entry[1] = ORDERED_HASH_WRITES + index as u8;
    }
    entry.into()
}

/// Returns the plain operation, if this one is an ordered form.
#[inline]
pub(super) fn plain_operation(operation: u8) -> Option<u8> {
    PLAIN_WRITES.get(usize::from(operation.checked_sub(ORDERED_HASH_WRITES)?)).copied()
}

#[inline]
pub(in crate::kv) fn is_ordered(entry: &[u8]) -> bool {
    entry.get(1).copied().and_then(plain_operation).is_some()
}
