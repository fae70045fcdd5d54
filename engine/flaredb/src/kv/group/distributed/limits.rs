//! The size limits of a distributed transaction. Sessions cache their errors, so the numbers and
//! the texts are replicated state and must not change.
//!
//! An extended begin entry can select the higher limits. Each part's input and work then start with
//! the item `LARGE`, followed by the limit on added memory (8 bytes, little-endian).

use engine::Transactions;

use crate::kv::partition::checked::TRANSACTION_TOO_LONG;
use crate::kv::partition::read::ANSWER_BYTES_MAX;
use crate::kv::partition::transaction::GROWTH_MAX;

pub(super) const LARGE: u8 = 0x89;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// All fetched values.
    pub(super) fetched_bytes: usize,
    /// Their hash fields, each of which takes time to store.
    pub(super) fetched_fields: usize,
    /// The answers of one group. The rest of a message is for the errors that replace further ones.
    pub(super) result_bytes: usize,
    /// The work of one group.
    pub(super) work_bytes: usize,
    /// The memory that it adds to one group.
    pub(super) growth_bytes: usize,
    pub(super) errors: &'static Errors,
}

#[derive(Debug)]
pub(super) struct Errors {
    pub(super) fetched_too_much: &'static str,
    /// Replaces the answer to one read.
    pub(super) read_too_long: &'static str,
    /// Replaces the whole reply.
    pub(super) group_too_long: &'static str,
}

impl Limits {
    pub(super) const PLAIN: Self = Self {
        fetched_bytes: 4 << 20,
        fetched_fields: usize::MAX,
        result_bytes: 12 << 20,
        work_bytes: Transactions::PAYLOAD_BYTES_MAX,
        growth_bytes: GROWTH_MAX,
        errors: &Errors {
            fetched_too_much: "ERR the values that move between slots exceed 4 MiB; nothing was \
                               changed. Give the keys one hash tag",
            read_too_long: "ERR the replies from one group would exceed 12 MiB; read fewer keys \
                            at once",
            group_too_long: "ERR the replies from one group would exceed 12 MiB; nothing was \
                             changed. Ask for less at once",
        },
    };
    pub(super) const LARGE: Self = Self {
        fetched_bytes: 96 << 20,
        fetched_fields: 1_000_000,
        result_bytes: ANSWER_BYTES_MAX,
        work_bytes: Transactions::LARGE_PAYLOAD_BYTES_MAX,
        growth_bytes: GROWTH_MAX,
        errors: &Errors {
            fetched_too_much: "ERR the values that move between slots exceed 96 MiB or 1000000 \
                               hash fields; nothing was changed. Give the keys one hash tag",
            read_too_long: "ERR the replies would exceed 32 MiB; read fewer keys at once",
            group_too_long: TRANSACTION_TOO_LONG,
        },
    };
    pub(super) const ERRORS: [&'static Errors; 2] = [Self::PLAIN.errors, Self::LARGE.errors];

    /// Encodes the item that selects the higher limits.
    pub(super) fn item(self) -> [u8; 9] {
        let mut item = [LARGE; 9];
        item[1..].copy_from_slice(&(self.growth_bytes as u64).to_le_bytes());
        item
    }

    /// Returns `None` for any other item.
    pub(super) fn of_item(item: &[u8]) -> Option<Self> {
        let growth = u64::from_le_bytes(item.strip_prefix(&[LARGE])?.try_into().ok()?);
        Some(Self { growth_bytes: growth.try_into().ok()?, ..Self::LARGE })
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::PLAIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_does_not_change() {
        let item = Limits { growth_bytes: 0x102, ..Limits::LARGE }.item();
        assert_eq!(hex::encode(item), "890201000000000000");
        assert_eq!(Limits::of_item(&item).unwrap().growth_bytes, 0x102);
        assert!(Limits::of_item(&item[..8]).is_none(), "that is the version of a watched key");
    }
}
