//! Lets a router learn of new ranges before its requests need them. It would otherwise reach one
//! only through a redirect of the keys' former owner, which may be stuck.
//!
//! A router looks only while it has work, and the answer of another node would come too late for
//! its first requests. So one router of each node, the *scout*, always looks, and shares its table.

use engine::{GroupId, NodeView};

use super::link::Shared;
use crate::bounds::HOME;

/// A router looks for new ranges this often.
pub(super) const INTERVAL_MS: u64 = 2000;

/// Returns the groups whose keys the router does not know, with their generations.
pub(super) fn unknown(shared: &Shared, view: &NodeView) -> Vec<GroupId> {
    let is_unknown = |group: &GroupId| {
        let group = GroupId(group.number());
        group != HOME && shared.table.start_of(group).is_none()
    };
    view.groups().iter().map(|spec| spec.id).filter(is_unknown).collect()
}

/// Learns the keys of the unknown ranges that have a replica on this node, or that the scout knows.
/// Returns whether there are others.
pub(super) fn learn_local(shared: &mut Shared, view: &NodeView) -> bool {
    let mut has_others = false;
    shared.scouted.retain(|group| view.with_group(*group, |_| ()).is_some());
    for group in unknown(shared, view) {
        let number = GroupId(group.number());
        match shared.registry.gauges_of(group).and_then(|gauges| gauges.info().bounds) {
            Some(bounds) => shared.table.learn(number, Some(&bounds)),
            // The bounds of its neighbour have named it.
            None if shared.table.start_of(number).is_some() => {}
            None => {
                let start = shared.registry.scouted().start_of(number).cloned();
                let start = start.filter(|_| shared.scouted.insert(group));
                has_others |= !start.is_some_and(|start| shared.table.add_start(number, start));
            }
        }
    }
    has_others
}
