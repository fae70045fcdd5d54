//! Lets a router learn of new ranges before its requests need them. It would otherwise reach one
//! only through a redirect of the keys' former owner, which may be stuck.

use engine::{GroupId, NodeView};

use super::link::Shared;
use crate::bounds::HOME;

/// A router that has work looks for new ranges this often.
pub(super) const INTERVAL_MS: u64 = 2000;

/// Returns the groups whose keys the router does not know, with their generations.
pub(super) fn unknown(shared: &Shared, view: &NodeView) -> Vec<GroupId> {
    let is_unknown = |group: &GroupId| {
        let group = GroupId(group.number());
        group != HOME && shared.table.start_of(group).is_none()
    };
    view.groups().iter().map(|spec| spec.id).filter(is_unknown).collect()
}

/// Learns the keys of the unknown ranges that have a replica on this node. Returns whether there
/// are others.
pub(super) fn learn_local(shared: &mut Shared, view: &NodeView) -> bool {
    let mut has_others = false;
    for group in unknown(shared, view) {
        match shared.registry.gauges_of(group).and_then(|gauges| gauges.info().bounds) {
            Some(bounds) => shared.table.learn(GroupId(group.number()), Some(&bounds)),
            None => has_others = true,
        }
    }
    has_others
}
