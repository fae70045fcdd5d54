//! Group creation, group destruction and membership changes on running nodes.

use engine::{
    AdminError, AdminOp, AdminStep, AdminStepError, Client, ConfChange, ConfStep, Engine,
    EngineConfig, Event, GroupId, GroupReport, Index, NodeId, NodeRecord, NodeSpec, RequestError,
    Term,
};
use test_support::ports::address;
use test_support::wait::{TIMEOUT, wait_for};

use crate::cluster::{Topology, start_journal};
use crate::support::ask;

const G: GroupId = GroupId(2);

fn start(cluster: &Topology, node: u64) -> Engine {
    start_journal(EngineConfig { shards: 2, ..cluster.config(node) })
}

/// Returns a node that the three initial members do not know.
fn fourth_node() -> NodeSpec {
    NodeSpec { id: NodeId(4), peer_addr: address(), client_addr: None }
}

fn step<T>(client: &Client, group: GroupId, step: AdminStep<T>) -> Result<T, RequestError> {
    client.admin_step(group, step).wait().map_err(|error| match error {
        AdminStepError::Request(error) => error,
        other => panic!("{other}"),
    })
}

fn report(client: &Client, group: GroupId) -> Option<GroupReport> {
    step(client, group, AdminStep::status()).ok()
}

/// Waits for a leader, and returns the index of its client.
fn leader(clients: &[Client], group: GroupId) -> usize {
    let leads = |client| report(client, group).is_some_and(|it| it.leads && it.established);
    wait_for("a leader", || clients.iter().position(leads))
}

fn create(clients: &[Client], group: GroupId) {
    let voters: Vec<NodeId> = [1, 2, 3].map(NodeId).to_vec();
    for client in &clients[..3] {
        assert_eq!(step(client, group, AdminStep::create(voters.clone())), Ok(()));
    }
    step(&clients[0], group, AdminStep::campaign()).unwrap();
}

#[test]
fn a_group_lives_and_dies_and_lives_again() {
    let cluster = Topology::new(3, 1);
    let run = || [1, 2, 3].map(|node| start(&cluster, node));
    let engines = run();
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    let generation = |group: GroupId| step(&clients[1], group, AdminStep::generation()).unwrap();
    assert_eq!(generation(G), G);
    create(&clients, G);
    create(&clients, G);
    assert_eq!(ask(&clients, |c| c.write(G, "a").wait())[..], [1]);
    let other = step(&clients[0], G, AdminStep::create(vec![NodeId(1)]));
    assert_eq!(other, Err(RequestError::Refused(AdminError::Exists)));
    for client in &clients {
        assert_eq!(step(client, G, AdminStep::destroy_group()), Ok(()));
        assert!(client.view().with_group(G, |_| ()).is_none());
    }
    let gone = clients[0].write(G, "b").wait();
    assert_eq!(gone, Err(RequestError::UnknownGroup(G)));
    let voters = [1, 2, 3].map(NodeId).to_vec();
    let dead = step(&clients[0], G, AdminStep::create(voters));
    assert_eq!(dead, Err(RequestError::Refused(AdminError::Destroyed)));
    let next = generation(G);
    assert_eq!(next, G.next_generation().unwrap());
    create(&clients, next);
    // The original ID now addresses the new generation, which is empty.
    assert_eq!(ask(&clients, |c| c.read(G, "").wait())[..], *b"");
    assert_eq!(ask(&clients, |c| c.write(G, "c").wait())[..], [1]);
    assert_eq!(report(&clients[0], G).unwrap().group, next);
    let bad = step(&clients[0], GroupId(0), AdminStep::create(vec![NodeId(1)]));
    assert_eq!(bad, Err(RequestError::Refused(AdminError::Number)));
    let unknown = step(&clients[0], GroupId(9), AdminStep::create([1, 7].map(NodeId).to_vec()));
    assert_eq!(unknown, Err(RequestError::Refused(AdminError::Voters)));
    engines.into_iter().for_each(Engine::shutdown);
    let engines = run();
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    assert_eq!(ask(&clients, |c| c.read(G, "").wait())[..], *b"c");
    assert_eq!(ask(&clients, |c| c.write(next, "d").wait())[..], [2]);
    let old = clients[0].admin(G, AdminOp::Drop { epoch: Index(0), gone: true });
    assert_eq!(old.wait().unwrap().to_vec(), b"ok", "the old generation is already destroyed");
    assert_eq!(ask(&clients, |c| c.read(G, "").wait())[..], *b"cd");
}

#[test]
fn a_leader_removes_itself_and_a_newcomer_takes_its_place() {
    let cluster = Topology::new(3, 1);
    let mut engines = Vec::from([1, 2, 3].map(|node| start(&cluster, node)));
    let all = [cluster.nodes(), &[fourth_node()]].concat();
    let joining = EngineConfig { nodes: all.clone(), join: true, shards: 2, ..cluster.config(4) };
    engines.push(start_journal(joining));
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    let group = GroupId(1);
    assert_eq!(ask(&clients, |c| c.write(group, "a").wait())[..], [1]);
    let record = |version| NodeRecord { spec: all[3].clone(), version, removed: false };
    step(&clients[0], GroupId(0), AdminStep::set_node(record(1))).unwrap();
    let same_version = NodeRecord { removed: true, ..record(1) };
    let old = step(&clients[0], GroupId(0), AdminStep::set_node(same_version));
    assert_eq!(old, Err(RequestError::Refused(AdminError::OldNews)));
    // The other nodes learn of node 4 by gossip.
    for client in &clients {
        wait_for("all are connected", || (1..=4).all(|id| client.view().is_connected(NodeId(id))));
    }
    assert_eq!(step(&clients[3], group, AdminStep::join()), Ok(Term(0)));
    let index = leader(&clients, group);
    let add = AdminStep::change(ConfChange::new([ConfStep::AddLearner(NodeId(4))]), None);
    step(&clients[index], group, add).unwrap();
    wait_for("the learner has caught up", || {
        let report = report(&clients[3], group)?;
        (report.applied >= report.epoch && report.conf.learners == [NodeId(4)]).then_some(())
    });
    let removed = NodeId(index as u64 + 1);
    let swap = ConfChange::new([ConfStep::AddVoter(NodeId(4)), ConfStep::Remove(removed)]);
    step(&clients[index], group, AdminStep::change(swap, None)).unwrap();
    let others: Vec<Client> =
        (0..4).filter(|other| *other != index).map(|other| clients[other].clone()).collect();
    assert_eq!(ask(&others, |c| c.write(group, "b").wait())[..], [2]);
    // The removed node stops serving the group, but still tracks its leader.
    let epoch = report(&others[leader(&others, group)], group).unwrap().epoch;
    wait_for("the replica is removed", || report(&clients[index], group).is_none());
    let drop = AdminStep::drop_replica(epoch);
    assert_eq!(step(&clients[index], group, drop), Ok(()));
    let unknown = clients[index].read(group, "").wait();
    assert_eq!(unknown, Err(RequestError::UnknownGroup(group)));
    wait_for("the new leader", || clients[index].view().leader(group).filter(|l| *l != removed));
    // The removal survives a restart.
    engines.remove(index).shutdown();
    let restarted = start(&cluster, removed.0);
    let client = restarted.client();
    assert!(report(&client, group).is_none());
    // A replica that rejoins must not start again from term 0.
    let term = step(&client, group, AdminStep::join()).unwrap();
    assert!(term > Term(0));
    assert_eq!(ask(&others, |c| c.read(group, "").wait())[..], *b"ab");
    let new_leader = wait_for("the node is added as a learner", || {
        let new_leader = leader(&others, group);
        let add = AdminStep::change(ConfChange::new([ConfStep::AddLearner(removed)]), None);
        let added = step(&others[new_leader], group, add);
        let unchanged = AdminError::Change(engine::ConfChangeError::Unchanged);
        (added.is_ok() || added == Err(RequestError::Refused(unchanged))).then_some(new_leader)
    });
    wait_for("the learner has caught up", || {
        let report = report(&client, group)?;
        report.conf.learners.contains(&removed).then_some(())
    });
    assert!(new_leader < 3);
    // A node that is removed while it is down drops its replica after the restart.
    restarted.shutdown();
    let remove = AdminStep::change(ConfChange::new([ConfStep::Remove(removed)]), None);
    step(&others[leader(&others, group)], group, remove).unwrap();
    let restarted = start(&cluster, removed.0);
    let client = restarted.client();
    wait_for("the replica is dropped", || {
        let status = step(&client, group, AdminStep::status());
        status == Err(RequestError::UnknownGroup(group))
    });
}

/// An address change reports `PeerDown`, because messages on the old connection may be lost.
#[test]
fn a_node_that_moves_is_away_until_it_is_reached_again() {
    let cluster = Topology::new(3, 1);
    let engines = [1, 2, 3].map(|node| start(&cluster, node));
    let client = engines[0].client();
    wait_for("all are connected", || (1..=3).all(|id| client.view().is_connected(NodeId(id))));
    let events = engines[0].events();
    let moved = NodeSpec { peer_addr: address(), ..cluster.nodes()[2].clone() };
    let record = NodeRecord { spec: moved, version: 1, removed: false };
    step(&client, GroupId(0), AdminStep::set_node(record)).unwrap();
    let gone = Event::PeerDown { node: NodeId(3) };
    wait_for("node 3 is reported down", || events.take().filter(|event| *event == gone));
    assert!(!client.view().is_connected(NodeId(3)));
}

#[test]
fn typed_steps_agree_with_the_state_of_the_cluster() {
    let cluster = Topology::new(3, 1);
    let (nodes, learner) = (cluster.nodes(), fourth_node());
    let engines = [1, 2, 3].map(|node| start(&cluster, node));
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    let group = GroupId(1);

    let table = clients[0].admin_step(group, AdminStep::nodes()).wait_timeout(TIMEOUT);
    let configured =
        |spec: &NodeSpec| NodeRecord { spec: spec.clone(), version: 0, removed: false };
    assert_eq!(table, Some(Ok(nodes.iter().map(configured).collect())));

    for draining in [true, false] {
        step(&clients[0], group, AdminStep::drain(draining)).unwrap();
        let shard = step(&clients[0], group, AdminStep::groups()).unwrap();
        let groups: Vec<_> = shard.groups.iter().map(|report| report.group).collect();
        assert_eq!((groups, shard.draining), (vec![group], draining));
    }
    let empty = step(&clients[0], GroupId(2), AdminStep::groups()).unwrap();
    assert_eq!(empty.groups, [], "the other shard has no replica");

    wait_for("a transfer to another node", || {
        let from = leader(&clients, group);
        let to = (from + 1) % 3;
        step(&clients[from], group, AdminStep::transfer(nodes[to].id)).ok()?;
        (leader(&clients, group) == to).then_some(())
    });

    // A learner must be in the node table of whichever node leads.
    let record = NodeRecord { version: 1, ..configured(&learner) };
    step(&clients[0], group, AdminStep::set_node(record.clone())).unwrap();
    for client in &clients {
        let is_listed = || step(client, group, AdminStep::nodes()).unwrap().contains(&record);
        wait_for("the node table lists the learner", is_listed);
        // Changes are checked against the view, which follows the table.
        wait_for("the view lists the learner", || client.view().node_spec(learner.id));
    }
    let on_leader = |epoch| {
        let change = ConfChange::new([ConfStep::AddLearner(learner.id)]);
        step(&clients[leader(&clients, group)], group, AdminStep::change(change, Some(epoch)))
    };
    let epoch = || report(&clients[leader(&clients, group)], group).unwrap().epoch;
    let before = epoch();
    let added = wait_for("the change", || on_leader(before));
    assert_eq!((added > before, epoch()), (true, added));
    let changed = RequestError::Refused(AdminError::Changed);
    wait_for("a stale epoch is refused", || on_leader(before).err().filter(|e| *e == changed));
}
