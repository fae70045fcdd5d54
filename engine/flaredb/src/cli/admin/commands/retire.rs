//! `flaredb admin node retire`: drains and removes several nodes.

use std::collections::{BTreeSet, VecDeque};

use engine::NodeId;

use super::{AdminResult, AdminSession};
use crate::cli::admin::error::AdminError;
use crate::cli::admin::remote::AskError;

impl AdminSession {
    pub(super) fn retire(&mut self, nodes: &[u64]) -> AdminResult {
        let mut leaving = BTreeSet::new();
        for node in nodes.iter().copied().map(NodeId) {
            if self.cluster.records().get(&node).ok_or(AdminError::NoNode(node))?.removed {
                println!("node {node} was already removed");
            } else {
                leaving.insert(node);
            }
        }
        self.check_room_without(&leaving)?;
        // All are marked first, so that none gets the replicas of another.
        let mut order = VecDeque::new();
        for node in leaving.iter().copied() {
            if let Err(error) = self.draining(node, "ON") {
                // A node that is down gets no replicas either. It goes first, because its groups
                // may need the votes of the others until it is replaced.
                println!("node {node}: cannot turn draining on: {error}");
                order.push_front(node);
            } else {
                order.push_back(node);
            }
        }
        order.into_iter().try_for_each(|node| self.leave(node, None, false))?;
        leaving.into_iter().try_for_each(|node| self.remove(node, false))
    }

    /// Fails if a group has more voters on `leaving` than the other nodes can take.
    fn check_room_without(&mut self, leaving: &BTreeSet<NodeId>) -> AdminResult {
        for (group, seen) in self.cluster.look() {
            // The drain waits for an election, and then checks the group itself.
            let Some((_, report)) = seen.leader() else { continue };
            let voters = &report.conf.voters;
            let moving = voters.iter().filter(|node| leaving.contains(*node)).count();
            let up = seen.reachable.difference(&seen.draining);
            let free =
                up.filter(|node| !leaving.contains(*node) && !voters.contains(*node)).count();
            if free < moving {
                let message = format!(
                    "cannot retire these nodes: too few would remain for the {} voters of group \
                     {}. Nothing was changed; retire fewer nodes, or add one first",
                    voters.len(),
                    group.number()
                );
                return Err(AskError::Refused(message).into());
            }
        }
        Ok(())
    }
}
