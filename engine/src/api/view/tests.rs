//! Tests of the node view.

use super::*;

fn spec(id: u64, replicas: &[u64]) -> GroupSpec {
    GroupSpec { id: GroupId(id), replicas: replicas.iter().copied().map(NodeId).collect() }
}

#[test]
fn groups_come_change_and_go() {
    let view = NodeView::new(NodeId(1), 0, Vec::new(), vec![spec(2, &[1])], 1, None);
    view.note_group(spec(1, &[1, 2]));
    view.note_group(spec(2, &[1, 3]));
    let ids = || view.groups().iter().map(|g| g.id).collect::<Vec<_>>();
    assert_eq!(ids(), [GroupId(1), GroupId(2)]);
    assert_eq!(
        view.with_group(GroupId(2), |g| g.replicas.clone()).unwrap(),
        [NodeId(1), NodeId(3)]
    );
    let later = GroupId(2).next_generation().unwrap();
    view.note_group(GroupSpec { id: later, replicas: vec![NodeId(1)] });
    assert_eq!(ids(), [GroupId(1), later]);
    view.note_gone(GroupId(2));
    assert_eq!(ids(), [GroupId(1), later], "the later life stays");
    view.note_gone(later);
    assert_eq!(ids(), [GroupId(1)]);
}

#[test]
fn only_known_nodes_are_connected() {
    let peer_addr = SocketAddr::from(([127, 0, 0, 1], 1));
    let node = |id| NodeSpec { id: NodeId(id), peer_addr, client_addr: None };
    let nodes = vec![node(1), node(2)];
    let view = NodeView::new(NodeId(1), 0, nodes, Vec::new(), 1, None);
    let up = || [1, 2, 3].map(|id| view.is_connected(NodeId(id)));
    assert_eq!(up(), [true, false, false]);
    (1..=3).for_each(|id| view.note_connected(NodeId(id), true));
    assert_eq!(up(), [true, true, false]);
    view.note_nodes(vec![node(1), node(3)]);
    assert_eq!(up(), [true, false, false]);
    assert_eq!((view.node_count(), view.disconnected_count()), (2, 1));
    view.note_connected(NodeId(1), false);
    view.note_connected(NodeId(3), true);
    assert_eq!(up(), [true, false, true]);
}

#[test]
fn leaders_are_hints_by_number() {
    let view = NodeView::new(NodeId(1), 0, Vec::new(), Vec::new(), 1, None);
    for number in [1, 1024, 1025, GROUP_NUMBER_MAX] {
        view.note_leader(GroupId(number), Some(NodeId(number)));
    }
    for number in [1, 1024, 1025, GROUP_NUMBER_MAX] {
        assert_eq!(view.leader(GroupId(number)), Some(NodeId(number)));
    }
    for number in [0, 2, GROUP_NUMBER_MAX + 1] {
        view.note_leader(GroupId(number), None);
        assert_eq!(view.leader(GroupId(number)), None);
    }
}
