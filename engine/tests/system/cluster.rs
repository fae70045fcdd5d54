//! Replication, restarts and start errors, on real sockets and disks.

mod harness;

use std::net::TcpListener;
use std::time::Duration;

use engine::{
    ApplyBatch, Client, Engine, EngineConfig, GroupId, NodeId, Outcome, RequestError, StateMachine,
};
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

pub(crate) use self::harness::{Topology, start_counting};
use crate::support::{ask, member, nodes, single};

const GROUPS: u64 = 6;

/// Stores one-byte commands. A write returns their number, and a read returns all of them.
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

/// Starts a node with a [`Journal`] in each group.
pub(crate) fn start_journal(config: EngineConfig) -> Engine {
    Engine::builder(config).state_machine(|_| Box::<Journal>::default()).start().unwrap()
}

/// Follows the hints to the leader, and never repeats an uncertain write.
fn ask_leader(clients: &[Client], request: impl Fn(&Client) -> Outcome) -> Vec<u8> {
    let mut at = 0;
    let reply = wait_for("the leader replies", || {
        request(&clients[at % clients.len()]).inspect_err(|error| match error {
            RequestError::Uncertain { id } => panic!("the outcome of {id} is unknown"),
            RequestError::NotLeader { leader } => at = leader.0 as usize - 1,
            _ => at += 1,
        })
    });
    reply.to_vec()
}

#[test]
fn three_nodes_agree_and_come_back() {
    let cluster = Topology::new(3, GROUPS).balanced();
    let start = |node| start_journal(EngineConfig { shards: 2, ..cluster.config(node) });
    let engines = [1, 2, 3].map(start);
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    for round in 0..50u8 {
        for group in 1..=GROUPS {
            let reply = ask_leader(&clients, |c| c.write(GroupId(group), vec![round]).wait());
            assert_eq!(reply, [round + 1]);
        }
    }
    // Each group returns its writes in order.
    let expected: Vec<u8> = (0..50).collect();
    for group in 1..=GROUPS {
        assert_eq!(ask_leader(&clients, |c| c.read(GroupId(group), vec![]).wait()), expected);
    }
    engines.into_iter().for_each(Engine::shutdown);
    let engines = [1, 2, 3].map(start);
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    for group in 1..=GROUPS {
        assert_eq!(ask_leader(&clients, |c| c.read(GroupId(group), vec![]).wait()), expected);
    }
}

#[test]
fn a_handle_works_without_leaving_its_shard() {
    let dir = temp_dir();
    let engine = start_journal(EngineConfig { shards: 2, pin: true, ..single(dir.path(), 4) });
    let (sender, receiver) = std::sync::mpsc::channel();
    let accepted = engine.run_on(1, move |handle| {
        assert_eq!(handle.shard(), 1);
        let (here, then) = (handle.clone(), handle.clone());
        here.write(GroupId(1), vec![7], move |written| {
            assert!(written.is_ok());
            // Group 2 is on the other shard, so this write crosses the mesh.
            then.clone().write(GroupId(2), vec![8], move |written| {
                assert!(written.is_ok());
                then.read(GroupId(2), vec![], move |reply| sender.send(reply).unwrap());
            });
        });
    });
    assert!(accepted);
    let reply = receiver.recv_timeout(TIMEOUT).unwrap();
    assert_eq!(reply.unwrap().as_ref(), [8]);
    engine.shutdown();
}

#[test]
fn an_idle_node_does_not_turn() {
    let dir = temp_dir();
    let engine = start_journal(EngineConfig { pin: true, ..single(dir.path(), 8) });
    let client = engine.client();
    client.write(GroupId(1), vec![1]).wait().unwrap();
    let view = engine.view();
    let turns_in_half_a_second = |_| {
        let before = view.shards()[0].loop_iterations.read();
        std::thread::sleep(Duration::from_millis(500));
        view.shards()[0].loop_iterations.read() - before
    };
    // On a slow disk, the preparation of WAL segments goes on for a while.
    let mut turns = (0..60).map(turns_in_half_a_second).skip(1);
    assert!(turns.any(|turns| turns < 5), "the loop of an idle shard keeps running");
}

#[test]
fn what_keeps_a_node_from_starting_is_said_in_one_sentence() {
    let dir = temp_dir();
    let start = |config| start_counting(config).unwrap_err().to_string();
    let file = dir.path().join("file");
    std::fs::write(&file, "in the way").unwrap();
    let error = start(single(&file, 1));
    assert!(error.contains("cannot be used") && error.contains("choose a directory"), "{error}");

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut nodes = nodes(3);
    nodes[0].peer_addr = taken.local_addr().unwrap();
    let error = start(member(NodeId(1), nodes, dir.path().join("a")));
    assert!(error.contains("already in use"), "{error}");

    let running = start_journal(single(dir.path().join("b"), 1));
    let error = start(single(dir.path().join("b"), 1));
    assert!(error.contains("WAL of shard 0"), "{error}");
    running.shutdown();
}

#[test]
fn two_emptied_nodes_found_no_cluster_while_the_third_is_down() {
    let cluster = Topology::new(3, 1);
    let start = |node| {
        let config = cluster.config(node);
        let default = EngineConfig::new(config.node, Vec::new(), "").bootstrap_with_majority;
        start_counting(EngineConfig { bootstrap_with_majority: default, ..config }).unwrap()
    };
    let engines = [1, 2, 3].map(start);
    ask(&engines.each_ref().map(Engine::client), |client| client.write(GroupId(1), "old").wait());
    let uuid = wait_for("node 3 knows its cluster", || engines[2].view().cluster_uuid());
    drop(engines);
    let emptied = [1, 2].map(|node| {
        std::fs::remove_dir_all(cluster.data(node)).unwrap();
        start(node)
    });
    // Each of these waits for a leader, for longer than founding a cluster takes.
    for engine in &emptied {
        engine.client().forwarding().read(GroupId(1), "").wait().unwrap_err();
    }
    assert!(emptied.iter().all(|engine| engine.view().cluster_uuid().is_none()));
    let _third = start(3);
    for engine in &emptied {
        assert_eq!(wait_for("the old UUID", || engine.view().cluster_uuid()), uuid);
    }
}
