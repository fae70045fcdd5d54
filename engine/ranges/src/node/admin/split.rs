//! Splits a range on request, and finds the ranges that cannot be split.

use autopilot::{Record, Split};
use bytes::Bytes;
use engine::{GroupId, NodeId, Op};
use futures_lite::future::block_on;

use super::record::{Await, check_not_paused};
use super::{Admin, AdminError, RangeStatus, Result, unavailable};
use crate::bounds::Bounds;
use crate::limits::KEY_BYTES_MAX;
use crate::placement::oversized_warning;
use crate::registry::RangeInfo;
use crate::wire::{self, Query};

impl Admin {
    /// Makes `key` the first key of a range, for example before a bulk load. The autopilot may
    /// merge small ranges again after its cooldown. Other ranges need not be available.
    pub fn split_at(&self, key: impl AsRef<[u8]>) -> Result {
        let key = key.as_ref();
        if key.len() > KEY_BYTES_MAX {
            return Err(AdminError::Refused(format!(
                "cannot split at a key of {} bytes; the limit is {KEY_BYTES_MAX}",
                key.len()
            )));
        }
        self.holding(Await::Nothing, || self.retry(|| self.try_split(key)))
    }

    /// Records the split unless it is done. The autopilot then finishes it, also without a caller.
    fn try_split(&self, key: &[u8]) -> Result {
        let (_, record) = self.read_record()?;
        check_not_paused(&record, "change the cluster")?;
        if let Some(split) = record.splits.iter().find(|split| split.key == key) {
            return Err(unavailable(format!("{split} has not finished")));
        }
        let (parent, bounds) = self.find_owner(key)?;
        // That can take longer than a renewal of the hold leaves the record unchanged. If the
        // bounds are outdated by now, the parent refuses the split, and the caller repeats it.
        let (version, mut record) = self.read_record()?;
        if self.is_changing(&record, parent) {
            return Err(unavailable(record.changes().join("; ")));
        }
        if bounds.start()[..] == *key {
            return Ok(());
        }
        let voters = self.client.view().with_group(parent, |group| group.replicas.clone());
        let voters = voters.ok_or_else(|| unavailable("the key's range has been merged"))?;
        let mut voters = Vec::from_iter(voters.iter().map(|node| node.0));
        voters.sort_unstable();
        record.last_number = self.procedures().last_number(&record) + 1;
        record.splits.push(Split::new(parent.0, record.last_number, key.to_vec(), voters));
        self.write_record(version, &record)?;
        Err(unavailable("the split has not finished"))
    }

    /// Returns the range that serves `key`, and its bounds.
    fn find_owner(&self, key: &[u8]) -> Result<(GroupId, Bounds)> {
        let owned = |info: Option<RangeInfo>| info?.bounds.filter(|bounds| bounds.contains(key));
        let no_owner = || unavailable("no range serves the key");
        let mut ranges = self.describe_ranges().into_iter();
        let owner = ranges.find_map(|(group, info)| owned(info).map(|_| group));
        let owner = owner.ok_or_else(no_owner)?;
        // Its first reply is old if another range has not replied.
        let reply = self.request(owner, Op::Read(Query::Describe.encode()))?;
        Ok((owner, owned(wire::decode(&reply)).ok_or_else(no_owner)?))
    }

    /// Whether a range takes part in a change. A move to a node that is down does not count, since
    /// it may never end.
    fn is_changing(&self, record: &Record, range: GroupId) -> bool {
        let is_up = |node| self.client.view().is_connected(NodeId(node));
        record.is_resharding(range.0)
            || record.moves.get(&range.0).is_some_and(|change| change.add.is_none_or(is_up))
    }

    /// Returns a warning for each range that is above `split_bytes` and has no split key.
    pub(super) fn oversized_warnings(
        &self,
        ranges: &[RangeStatus],
        record: &Record,
    ) -> Vec<String> {
        let limit = record.policy.split_bytes;
        let is_large = |it: &&RangeStatus| limit > 0 && it.bytes > limit && it.leader.is_some();
        let large = Vec::from_iter(ranges.iter().filter(is_large));
        let groups = Vec::from_iter(large.iter().map(|range| GroupId(range.group)));
        let query = Query::SplitKey { by_load: false };
        let keys = block_on(self.procedures().ask_ranges::<Option<Bytes>>(&groups, &query));
        let oversized = large.iter().filter(|range| keys[&GroupId(range.group)] == Some(None));
        oversized.map(|range| oversized_warning(GroupId(range.group), range.bytes, limit)).collect()
    }
}
