//! Checks that the shards forget the groups that were destroyed.

use raft_core::GroupId;

use crate::cluster::Cluster;
use crate::{NANOS_PER_MS, Nanos};

/// How long a timer may still name a destroyed group after the run: 100 election timeouts.
const GRACE: Nanos = 80_000 * NANOS_PER_MS;
const CHECK_INTERVAL: Nanos = 200 * NANOS_PER_MS;

impl Cluster {
    /// Continues a run that has ended, until no shard names a destroyed group. The hash of the
    /// trace stays that of the run.
    pub(crate) fn check_destroyed_groups(&mut self) {
        // A run that was stopped early has not healed.
        if !self.ended {
            return;
        }
        self.trace.freeze_hash();
        self.ended = false;
        let deadline = self.now + GRACE;
        let mut remaining = self.destroyed_groups();
        let count = remaining.len();
        self.trace.print(self.now, || format!("{count} destroyed groups must be forgotten"));
        while self.failure.is_none() && self.now < self.until {
            remaining.retain(|&(place, group)| !self.state_naming(place, group).is_empty());
            let Some(&(place, group)) = remaining.first() else { return };
            if self.now >= deadline {
                let (node, state) = (self.plan.name(place), self.state_naming(place, group));
                return self.fail(format!(
                    "Destroyed Groups Are Forgotten: node {node} still names group {group} in {}",
                    state.join(" and in ")
                ));
            }
            let next_check = self.now + CHECK_INTERVAL;
            while self.now < next_check && self.process_event() {}
            self.now = self.now.max(next_check);
        }
    }

    /// Returns each running shard with each group of which it knows that it was destroyed.
    fn destroyed_groups(&self) -> Vec<(usize, GroupId)> {
        let mut found = Vec::new();
        for (place, node) in self.nodes.iter().enumerate() {
            for tombstone in node.host.iter().flat_map(|host| host.shard.raft().tombstones()) {
                let first = GroupId(tombstone.group.number());
                let generations = std::iter::successors(Some(first), |it| it.next_generation());
                let is_destroyed = |group: &GroupId| {
                    *group < tombstone.group || *group == tombstone.group && tombstone.gone
                };
                found.extend(generations.take_while(is_destroyed).map(|group| (place, group)));
            }
        }
        found
    }

    fn state_naming(&mut self, place: usize, group: GroupId) -> Vec<String> {
        let Some(host) = &mut self.nodes[place].host else { return Vec::new() };
        host.shard.expire_fences();
        host.shard.state_naming(group)
    }
}
