//! Membership changes, node replacement and the placement of leaders.

use engine::{
    AdminError, AdminStepError, ClusterAdminError, ConfChange, ConfStep, RequestError, UnsafeChange,
};
use test_support::settings::seed;

use super::faults::in_memory;
use super::*;

/// Lets the followers often store a change before its leader does.
const LONGEST_SYNC_DELAY: Duration = Duration::from_millis(30);

fn voters(client: &Client) -> Vec<Vec<u64>> {
    let seen = client.cluster_admin(TIMEOUT).observe().unwrap();
    let leaders = seen.values().filter_map(|seen| seen.leader());
    leaders.map(|(_, report)| report.conf.voters.iter().map(|it| it.0).collect()).collect()
}

#[test]
fn a_change_that_would_lose_the_quorum_is_refused_unless_forced() {
    let mut cluster = Cluster::new(in_memory);
    cluster.stop(3);
    cluster.make_leader(1, GROUP);
    let step = |step| AdminStep::change(ConfChange::new([step]), None).on(NodeId(1));
    let (remove, add) = (step(ConfStep::Remove(NodeId(2))), step(ConfStep::AddLearner(NodeId(9))));
    for client in [cluster.client(1), cluster.client(2)] {
        for (step, refusal) in [
            (remove.clone(), UnsafeChange::NoQuorum(NodeId(3))),
            (step(ConfStep::AddLearner(NodeId(2))), UnsafeChange::NoQuorum(NodeId(3))),
            (add.clone(), UnsafeChange::UnknownNode(NodeId(9))),
        ] {
            assert_eq!(client.admin_step(GROUP, step).wait(), Err(AdminStepError::Unsafe(refusal)));
        }
        let dropped =
            client.admin_step(GROUP, AdminStep::drop_replica(engine::Index(0)).on(NodeId(1)));
        assert_eq!(dropped.wait(), Err(RequestError::Refused(AdminError::Member).into()));
    }
    let client = cluster.client(2);
    for step in [add.force(), step(ConfStep::Remove(NodeId(3))), remove] {
        client.admin_step(GROUP, step).wait().unwrap();
    }
    assert_eq!(client.write(GROUP, "").wait().unwrap()[..], [1]);
}

#[test]
fn observing_on_a_shard_is_refused() {
    let cluster = Cluster::new(in_memory);
    let admin = cluster.client(1).cluster_admin(TIMEOUT);
    let task = cluster.engine(1).spawn_on(0, |_| async move { admin.observe().err() });
    assert!(matches!(task.unwrap().wait(), Ok(Some(ClusterAdminError::Usage(_)))));
}

#[test]
fn one_call_replaces_a_dead_node_or_the_calling_node() {
    let mut cluster = Cluster::new(in_memory);
    cluster.nodes.delay_wal_syncs(seed(0), LONGEST_SYNC_DELAY);
    let admin = cluster.client(2).cluster_admin(TIMEOUT);
    cluster.client(1).write(GROUP, "").wait().unwrap();
    assert!(matches!(admin.remove_node(NodeId(3)), Err(ClusterAdminError::NotDrained(..))));
    assert!(matches!(admin.drain_node(NodeId(3)), Err(ClusterAdminError::Goal(_))));
    let mistyped = NodeSpec { id: NodeId(1), ..cluster.spec(4) };
    assert!(matches!(admin.replace_node(NodeId(3), &mistyped), Err(ClusterAdminError::Usage(_))));
    assert!(matches!(admin.drain_node(NodeId(9)), Err(ClusterAdminError::UnknownNode(_))));
    cluster.stop(3);
    for (old, new, expected) in [(3, 4, [1, 2, 4]), (2, 5, [1, 4, 5])] {
        cluster.start(new);
        admin.replace_node(NodeId(old), &cluster.spec(new)).unwrap();
        let client = cluster.client(new);
        wait_for("the new placement", || voters(&client) == [expected; 4]);
        wait_for("the removal", || client.view().node_spec(NodeId(old)).is_none());
        wait_for("the state", || client.read_stale(GROUP, "").wait().unwrap()[..] == [1]);
    }
}

/// Node 4 is meant to replace node 3, but takes the place of node 2 first.
#[test]
fn a_replacement_keeps_the_voters_of_a_group_that_is_moved_meanwhile() {
    let mut cluster = Cluster::new(in_memory);
    let (client, new) = (cluster.client(1), cluster.spec(4));
    let admin = client.cluster_admin(TIMEOUT);
    cluster.make_leader(1, GROUP);
    cluster.start(4);
    std::thread::scope(|scope| {
        let replacement = scope.spawn(|| admin.replace_node(NodeId(3), &new));
        // The caller adds a learner, and looks again after its poll interval.
        let status = || client.admin_step(GROUP, AdminStep::status()).wait().unwrap();
        while !status().conf.contains(NodeId(4)) && !replacement.is_finished() {
            std::thread::yield_now();
        }
        let change = ConfChange::new([ConfStep::AddVoter(NodeId(4)), ConfStep::Remove(NodeId(2))]);
        wait_for("the other move, unless it comes too late", || {
            let report = status();
            let step = AdminStep::change(change.clone(), Some(report.epoch)).force();
            report.conf.voters.contains(&NodeId(4)) || client.admin_step(GROUP, step).wait().is_ok()
        });
        replacement.join().unwrap().unwrap();
    });
    assert_eq!(voters(&client), [[1, 2, 4]; 4]);
}

#[test]
fn adding_a_node_waits_for_all_of_its_shards() {
    let mut cluster = Cluster::new(in_memory);
    let admin = cluster.client(2).cluster_admin(TIMEOUT);
    cluster.client(2).write(GROUP, "").wait().unwrap();
    cluster.start(5);
    let stall = |_| async { std::thread::sleep(Duration::from_secs(1)) };
    let _task = cluster.engine(5).spawn_on(1, stall).unwrap();
    admin.add_node(&cluster.spec(5)).unwrap();
    assert!(admin.observe().unwrap()[&GROUP].reachable.contains(&NodeId(5)));
}

#[test]
fn a_group_is_created_once_and_moved() {
    let cluster = Cluster::new(in_memory);
    let admin = cluster.client(3).cluster_admin(TIMEOUT);
    let group = admin.create_group(7, &[NodeId(1)]).unwrap();
    assert_eq!(admin.create_group(7, &[NodeId(1)]).unwrap(), group);
    assert!(matches!(admin.create_group(7, &[NodeId(2)]), Err(ClusterAdminError::Usage(_))));
    cluster.client(1).write(group, "").wait().unwrap();
    admin.change_replicas(group, Some(NodeId(2)), Some(NodeId(1))).unwrap();
    assert_eq!(cluster.engine(2).client().read(group, "").wait().unwrap()[..], [1]);
}

#[test]
fn a_repeated_creation_adds_the_missing_voter() {
    let (cluster, group) = (Cluster::new(in_memory), GroupId(7));
    for client in [1, 2].map(|node| cluster.client(node)) {
        client.admin_step(group, AdminStep::create(FOUNDERS)).wait().unwrap();
    }
    assert!(cluster.nodes.leader(group, TIMEOUT).is_some());
    let admin = cluster.client(1).cluster_admin(TIMEOUT);
    for _ in 0..2 {
        admin.create_group(7, &FOUNDERS).unwrap();
        assert_eq!(cluster.client(3).read_stale(group, "").wait().unwrap()[..], [0]);
        wait_for("three voters", || voters(&cluster.client(3)) == [[1, 2, 3]; 5]);
        // The state after an interrupted repair.
        admin.change_replicas(group, None, Some(NodeId(3))).unwrap();
    }
}

/// Asserts that no leader leaves `node`. The balancer would act after four election timeouts.
fn assert_leaders_stay(cluster: &Cluster, node: u64) {
    std::thread::sleep(Duration::from_secs(6));
    assert!((1..=4).all(|group| cluster.leads(node, GroupId(group))));
}

#[test]
fn leaders_stay_if_balancing_is_off() {
    let cluster = Cluster::new(in_memory);
    (1..=4).for_each(|group| cluster.make_leader(2, GroupId(group)));
    assert_leaders_stay(&cluster, 2);
}

#[test]
fn leaders_return_to_their_preferred_node() {
    let mut cluster = Cluster::new(|node, builder| {
        in_memory(node, builder).balance_leaders(true).preferred_leader(|_| Some(NodeId(2)))
    });
    cluster.stop(2);
    cluster.client(1).write(GROUP, "").wait().unwrap();
    cluster.start(2);
    wait_for("the transfers", || (1..=4).all(|group| cluster.leads(2, GroupId(group))));
    assert_leaders_stay(&cluster, 2);
}
