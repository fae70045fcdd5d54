//! Groups that come and go on running engines, through the library.

use std::path::Path;

use engine::{
    AdminOp, AdminRefusal, AdminStep, AdminStepError, ApplyBatch, Client, ConfChange, ConfStep,
    Engine, EngineConfig, Event, GroupId, GroupReport, GroupSpec, Index, NodeId, NodeRecord,
    NodeSpec, RequestError, StateMachine, Term,
};
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::{ask, member, nodes};

/// Remembers commands; answers with how many there are, and with all of them.
#[derive(Default)]
struct Journal(Vec<u8>);

impl StateMachine for Journal {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, command, reply)) = batch.next_entry() {
            self.0.extend_from_slice(command);
            reply.push(self.0.len() as u8);
        }
    }
    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.0);
    }
    fn digest(&self) -> u64 {
        self.0.len() as u64
    }
}

const G: GroupId = GroupId(2);

fn start(node: u64, nodes: &[NodeSpec], folder: &Path, join: bool) -> Engine {
    let replicas = [1, 2, 3].map(NodeId).to_vec();
    let config = EngineConfig {
        groups: vec![GroupSpec { id: GroupId(1), replicas }],
        join,
        shards: 2,
        ..member(NodeId(node), nodes.to_vec(), folder.join(format!("node-{node}")))
    };
    Engine::builder(config).state_machine(|_| Box::<Journal>::default()).start().unwrap()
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

/// The place of the client whose node leads.
fn leader(clients: &[Client], group: GroupId) -> usize {
    wait_for("a leader", || {
        clients
            .iter()
            .position(|client| report(client, group).is_some_and(|r| r.leads && r.established))
    })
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
    let folder = temp_dir();
    let nodes = nodes(3);
    let run = || (1..=3).map(|n| start(n, &nodes, folder.path(), false)).collect::<Vec<_>>();
    let engines = run();
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    let life = |group: GroupId| step(&clients[1], group, AdminStep::generation()).unwrap();
    assert_eq!(life(G), G);
    create(&clients, G);
    create(&clients, G);
    assert_eq!(ask(&clients, |c| c.write(G, &b"a"[..]).wait())[..], [1]);
    let other = step(&clients[0], G, AdminStep::create(vec![NodeId(1)]));
    assert_eq!(other, Err(RequestError::Refused(AdminRefusal::Exists)));
    for client in &clients {
        assert_eq!(step(client, G, AdminStep::destroy_group()), Ok(()));
        assert!(client.view().with_group(G, |_| ()).is_none());
    }
    let gone = clients[0].write(G, &b"b"[..]).wait();
    assert_eq!(gone, Err(RequestError::UnknownGroup(G)));
    let voters = [1, 2, 3].map(NodeId).to_vec();
    let dead = step(&clients[0], G, AdminStep::create(voters));
    assert_eq!(dead, Err(RequestError::Refused(AdminRefusal::Destroyed)));
    let next = life(G);
    assert_eq!(next, G.reborn().unwrap());
    create(&clients, next);
    // By its number, and empty.
    assert_eq!(ask(&clients, |c| c.read(G, &b""[..]).wait())[..], *b"");
    assert_eq!(ask(&clients, |c| c.write(G, &b"c"[..]).wait())[..], [1]);
    assert_eq!(report(&clients[0], G).unwrap().group, next);
    let bad = step(&clients[0], GroupId(0), AdminStep::create(vec![NodeId(1)]));
    assert_eq!(bad, Err(RequestError::Refused(AdminRefusal::Number)));
    let strange = step(&clients[0], GroupId(9), AdminStep::create([1, 7].map(NodeId).to_vec()));
    assert_eq!(strange, Err(RequestError::Refused(AdminRefusal::Voters)));
    engines.into_iter().for_each(Engine::shutdown);
    let engines = run();
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    assert_eq!(ask(&clients, |c| c.read(G, &b""[..]).wait())[..], *b"c");
    assert_eq!(ask(&clients, |c| c.write(next, &b"d"[..]).wait())[..], [2]);
    let old = clients[0].admin(G, AdminOp::Drop { epoch: Index(0), gone: true });
    assert_eq!(old.wait().unwrap().to_vec(), b"ok", "the old life is gone already");
    assert_eq!(ask(&clients, |c| c.read(G, &b""[..]).wait())[..], *b"cd");
}

#[test]
fn a_leader_removes_itself_and_a_newcomer_takes_its_place() {
    let folder = temp_dir();
    let all = nodes(4);
    let mut engines: Vec<Engine> =
        (1..=3).map(|n| start(n, &all[..3], folder.path(), false)).collect();
    engines.push(start(4, &all, folder.path(), true));
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    let group = GroupId(1);
    assert_eq!(ask(&clients, |c| c.write(group, &b"a"[..]).wait())[..], [1]);
    let record = |version| NodeRecord { spec: all[3].clone(), version, removed: false };
    step(&clients[0], GroupId(0), AdminStep::set_node(record(1))).unwrap();
    let old = step(
        &clients[0],
        GroupId(0),
        AdminStep::set_node(NodeRecord { removed: true, ..record(1) }),
    );
    assert_eq!(old, Err(RequestError::Refused(AdminRefusal::OldNews)));
    // The others hear of it from the first, without being told.
    for client in &clients {
        wait_for("everybody is connected", || {
            (1..=4).all(|id| client.view().is_connected(NodeId(id)))
        });
    }
    assert_eq!(step(&clients[3], group, AdminStep::join()), Ok(Term(0)));
    let place = leader(&clients, group);
    let add = AdminStep::change(ConfChange::new([ConfStep::AddLearner(NodeId(4))]), None);
    step(&clients[place], group, add).unwrap();
    wait_for("the learner has it all", || {
        let report = report(&clients[3], group)?;
        (report.applied >= report.epoch && report.conf.learners == [NodeId(4)]).then_some(())
    });
    let me = NodeId(place as u64 + 1);
    let change = AdminStep::change(
        ConfChange::new([ConfStep::AddVoter(NodeId(4)), ConfStep::Remove(me)]),
        None,
    );
    step(&clients[place], group, change).unwrap();
    let others: Vec<Client> =
        (0..4).filter(|other| *other != place).map(|other| clients[other].clone()).collect();
    assert_eq!(ask(&others, |c| c.write(group, &b"b"[..]).wait())[..], [2]);
    // It answers no more; once it is dropped it says who does.
    let epoch = report(&others[leader(&others, group)], group).unwrap().epoch;
    wait_for("it has heard that it is no member", || report(&clients[place], group).is_none());
    let drop = AdminStep::drop_replica(epoch);
    assert_eq!(step(&clients[place], group, drop), Ok(()));
    let unknown = clients[place].read(group, &b""[..]).wait();
    assert_eq!(unknown, Err(RequestError::UnknownGroup(group)));
    wait_for("it knows who leads", || clients[place].view().leader(group).filter(|l| *l != me));
    // Restarted it remembers that it holds nothing.
    engines.remove(place).shutdown();
    let known = if place == 3 { &all[..] } else { &all[..3] };
    let again = start(me.0, known, folder.path(), place == 3);
    let client = again.client();
    assert!(report(&client, group).is_none());
    // Back again, in a term after the one it left in.
    let began = step(&client, group, AdminStep::join()).unwrap();
    assert!(began > Term(0));
    assert_eq!(ask(&others, |c| c.read(group, &b""[..]).wait())[..], *b"ab");
    let there = wait_for("a leader that speaks to it", || {
        let there = leader(&others, group);
        let add = AdminStep::change(ConfChange::new([ConfStep::AddLearner(me)]), None);
        let added = step(&others[there], group, add);
        let unchanged = AdminRefusal::Change(engine::ConfChangeError::Unchanged);
        (added.is_ok() || added == Err(RequestError::Refused(unchanged))).then_some(there)
    });
    wait_for("it has it all again", || {
        let report = report(&client, group)?;
        report.conf.learners.contains(&me).then_some(())
    });
    assert!(there < 3);
    // Removed while it is away it holds nothing as soon as it is back.
    again.shutdown();
    let remove = AdminStep::change(ConfChange::new([ConfStep::Remove(me)]), None);
    step(&others[leader(&others, group)], group, remove).unwrap();
    let again = start(me.0, known, folder.path(), place == 3);
    let client = again.client();
    wait_for("it holds nothing", || {
        let status = step(&client, group, AdminStep::status());
        status == Err(RequestError::UnknownGroup(group))
    });
}

/// Whoever sent something to a node on its old lane must hear that it is lost.
#[test]
fn a_node_that_moves_is_away_until_it_is_reached_again() {
    let folder = temp_dir();
    let all = nodes(4);
    let engines: Vec<Engine> = (1..=3).map(|n| start(n, &all[..3], folder.path(), false)).collect();
    let client = engines[0].client();
    wait_for("everybody is connected", || (1..=3).all(|id| client.view().is_connected(NodeId(id))));
    let events = engines[0].events();
    let moved = NodeSpec { peer_addr: all[3].peer_addr, ..all[2].clone() };
    let record = NodeRecord { spec: moved, version: 1, removed: false };
    step(&client, GroupId(0), AdminStep::set_node(record)).unwrap();
    let gone = Event::PeerDown { node: NodeId(3) };
    wait_for("node 3 is away", || events.take().filter(|event| *event == gone));
    assert!(!client.view().is_connected(NodeId(3)));
}

#[test]
fn typed_steps_agree_with_the_state_of_the_cluster() {
    let folder = temp_dir();
    let mut nodes = nodes(4);
    let learner = nodes.pop().unwrap();
    let engines: Vec<Engine> = (1..=3).map(|n| start(n, &nodes, folder.path(), false)).collect();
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
    let changed = RequestError::Refused(AdminRefusal::Changed);
    wait_for("a stale epoch is refused", || on_leader(before).err().filter(|e| *e == changed));
}
