//! The locks that a script keeps while it runs again.
//!
//! If a script's commit finds a changed key, its transaction is suspended instead of aborted. The
//! script's next begin entry resumes it. The locks only ensure progress: they may have timed out,
//! so that entry is validated like any other.

use bytes::Bytes;
use engine::TransactionId;

use super::{BeginOptions, Plan};
use crate::kv::format::answer::{changed_reply, is_error};
use crate::kv::format::codec::{Operand, encode};
use crate::kv::format::entry;
use crate::kv::group::Kv;
use crate::kv::partition::verdict::Verdict;

/// No client sees it, and no session caches it.
pub(super) const SUSPENDED: &str = "ERR the script holds its locks and must run again";

/// Whether a script's transaction has had no effect, and has kept its locks.
pub(crate) fn is_suspended(reply: &[u8]) -> bool {
    is_error(reply, SUSPENDED)
}

/// Encodes an effects entry that only locks `keys`: no key has an empty version.
pub(crate) fn lock_entry(keys: &[Vec<u8>], stamp: u64) -> Bytes {
    let verdict = Verdict::NeedsKeys(Vec::new()).encode();
    let watched = keys.iter().flat_map(|key| [&key[..], b""]);
    entry::transaction(stamp, watched, [&verdict[..]].into_iter())
}

/// Encodes the entry that makes a script's coordinator release its locks.
pub(crate) fn unlock_entry(script: u64) -> Bytes {
    encode(entry::UNLOCK, 0, &[Operand::Fixed(script as i64)])
}

impl Kv {
    fn transactions_of(&self, script: u64) -> impl Iterator<Item = TransactionId> {
        let all = self.transactions.iter().flat_map(|all| all.undecided());
        all.filter(move |(_, plan)| BeginOptions::script_of(plan) == Some(script)).map(|(id, _)| id)
    }

    pub(super) fn suspended_transaction(&self, script: u64) -> Option<TransactionId> {
        let all = self.transactions.as_ref()?;
        self.transactions_of(script).find(|id| all.is_suspended(*id))
    }

    pub(super) fn unlock(&mut self, script: u64) {
        for id in Vec::from_iter(self.transactions_of(script)) {
            self.transact(|all, data| all.cancel(data, id, changed_reply()));
        }
    }

    /// Whether a transaction of several groups holds the lock of a key that passes `test`.
    pub(in crate::kv) fn is_locked_across_groups(&self, test: impl Fn(&[u8]) -> bool) -> bool {
        let Some(all) = &self.transactions else { return false };
        let is_local = |id| {
            let plan = all.undecided().find(|(other, _)| *other == id);
            plan.and_then(|(_, plan)| Plan::decode(plan)).is_some_and(|it| it.groups().len() == 1)
        };
        all.holders().any(|(id, mut keys)| keys.any(&test) && !is_local(id))
    }
}

#[cfg(test)]
mod tests {
    use engine::{GroupId, Op};

    use super::*;
    use crate::kv::partition::entry_version;

    #[test]
    fn the_formats_do_not_change() {
        let options = BeginOptions { script: Some(9), ..BeginOptions::default() };
        let lock = Op::Write(lock_entry(&["k".into()], 0));
        for (entry, expected) in [
            (unlock_entry(9), "013b00000000000000000900000000000000"),
            (
                Plan::begin(Some(&options), &lock, &[(5, GroupId(6))], 1),
                "013a01000000000000000002090000000000000000000000000000\
                 13000110000000000000000003016b00030200020506",
            ),
        ] {
            assert_eq!((&*hex::encode(&entry), entry_version::of_entry(&entry)), (expected, 15));
        }
    }
}
