//! Four engines in this process. Node 4 has no replica.

use std::sync::mpsc;
use std::time::{SystemTime, UNIX_EPOCH};

use engine::{
    AdminOp, Client, Engine, EngineConfig, GroupId, Mailbox, NodeId, NodeSpec, RequestError,
    TestCluster,
};
use tempfile::TempDir;
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use super::bank::{ECHO, POSITION, STAMP, STATEMENT, Statement, audit, fill, transfer};
use super::protocol::{Connection, READ, Reply, WRITE};
use super::{builder, config, decode, nodes, outcome, pattern, reply, start};
use crate::support::metric;

const REPLICATED: &[&[u64]] = &[&[1, 2, 3], &[2, 3, 1]];
/// The two groups share neither a node nor a shard index.
const SEPARATE: &[&[u64]] = &[&[1], &[2]];
const GROUP: GroupId = GroupId(1);

pub(crate) struct Cluster {
    pub(crate) engines: TestCluster,
    /// Only the client addresses apply. `engines` has its own peer addresses.
    nodes: Vec<NodeSpec>,
    /// Forwards from node 4.
    pub(crate) client: Client,
    _dir: TempDir,
}

impl Cluster {
    /// Returns once all nodes are connected and every group has a leader.
    pub(crate) fn start(placement: &'static [&[u64]], adjust: fn(&mut EngineConfig)) -> Self {
        let (dir, nodes) = (temp_dir(), nodes(4));
        let specs = nodes.clone();
        let build = move |mut given: EngineConfig| {
            given.nodes.iter_mut().zip(&specs).for_each(|(it, of)| it.client_addr = of.client_addr);
            let own = config(given.node.0, &given.nodes, placement, &given.data);
            let mut config = EngineConfig { data: given.data, ..own };
            adjust(&mut config);
            builder(config)
        };
        let engines = TestCluster::new(dir.path(), 4, 0, build).unwrap();
        for engine in nodes.iter().map(|node| engines.engine(node.id)) {
            wait_for("the peers", || nodes.iter().all(|peer| engine.view().is_connected(peer.id)));
            assert!(engine.wait_for_leaders(TIMEOUT));
        }
        let client = engines.client(NodeId(4));
        Self { engines, nodes, client, _dir: dir }
    }

    pub(crate) fn engine(&self, node: u64) -> &Engine {
        self.engines.engine(NodeId(node))
    }

    fn statement(&self, group: u64) -> Statement {
        Statement::parse(&reply(self.client.read(GroupId(group), vec![STATEMENT])))
    }

    /// Waits for empty outboxes. Then group 1 must have sent exactly the transfers `0..count`.
    fn audit(&self, count: u64) {
        let is_empty = |group| self.statement(group).outbox_bytes == 0;
        wait_for("empty outboxes", || (1..=2).all(is_empty));
        let accounts = [1, 2].map(|group| self.statement(group));
        assert_eq!(accounts[0].debits(), Vec::from_iter(0..count));
        audit(&accounts);
    }
}

#[test]
fn clients_handles_and_protocols_forward_in_order_from_every_node() {
    let cluster = Cluster::start(REPLICATED, |_| {});
    let mut ids = 0..;
    let mut transfers = || Vec::from_iter(ids.by_ref().take(20).map(|id| transfer(id, 2, 8)));
    for node in &cluster.nodes {
        let engine = cluster.engine(node.id.0);
        // Each read must see the write before it, and not the write after it.
        let client = engine.client().forwarding();
        let submit = |command| (client.write(GROUP, command), client.read(GROUP, vec![POSITION]));
        for (write, read) in Vec::from_iter(transfers().into_iter().map(submit)) {
            assert_eq!(reply(write), reply(read));
        }
        for shard in 0..2 {
            let ((wrote, writes), (read, reads)) = (mpsc::channel(), mpsc::channel());
            let commands = transfers();
            assert!(engine.run_on(shard, move |handle| {
                let handle = handle.forwarding();
                for command in commands {
                    let (wrote, read) = (wrote.clone(), read.clone());
                    handle.write(GROUP, command, move |outcome| wrote.send(outcome).unwrap());
                    handle.read(GROUP, vec![POSITION], move |outcome| read.send(outcome).unwrap());
                }
            }));
            for _ in 0..20 {
                let [write, read] = [&writes, &reads].map(|r| r.recv_timeout(TIMEOUT).unwrap());
                assert_eq!(write.unwrap(), read.unwrap());
            }

            // Connections are assigned to the shards in turn.
            let pair = |command| [(WRITE, command), (READ, vec![POSITION])];
            let requests = Vec::from_iter(transfers().into_iter().flat_map(pair));
            for pair in Connection::open(node).unwrap().call(1, &requests).unwrap().chunks(2) {
                assert_eq!(pair[0].ok().unwrap(), pair[1].ok().unwrap());
            }
        }
    }
    cluster.audit(ids.start);
}

#[test]
fn leadership_transfers_cause_no_error_and_keep_the_order() {
    let cluster = Cluster::start(REPLICATED, |_| {});
    let (mut ids, mut moves) = (0.., 0);
    wait_for("12 leadership transfers", || {
        let Some(leader) = cluster.client.view().leader(GROUP) else { return false };
        let client = cluster.engine(moves % 4 + 1).client().forwarding();
        let submit =
            |id| (client.write(GROUP, transfer(id, 2, 8)), client.read(GROUP, vec![POSITION]));
        let mut pending = Vec::from_iter(ids.by_ref().take(50).map(submit));
        let admin = cluster.engine(leader.0).client();
        let moved = admin.admin(GROUP, AdminOp::Transfer(NodeId(leader.0 % 3 + 1)));
        pending.extend(ids.by_ref().take(50).map(submit));
        for (write, read) in pending {
            assert_eq!(reply(write), reply(read));
        }
        moves += u64::from(outcome(moved).is_ok());
        moves == 12
    });
    cluster.audit(ids.start);
}

#[test]
fn writes_to_a_busy_leader_are_retried_in_order() {
    let cluster = Cluster::start(SEPARATE, |config| config.limits.group_uncommitted_bytes = 4096);
    // A small command would fit where the large one before it was refused.
    let padded = |id| [transfer(id, 2, 8), vec![0; id as usize % 2 * 1500]].concat();
    for pending in Vec::from_iter((0..60).map(|id| cluster.client.write(GROUP, padded(id)))) {
        reply(pending);
    }
    assert!(metric(cluster.engine(1), "requests_refused") > 0);
    cluster.audit(60);
}

#[test]
fn forwarding_is_opt_in_and_reports_final_errors() {
    let cluster = Cluster::start(SEPARATE, |_| {});
    let plain = cluster.engine(4).client().write(GROUP, transfer(7, 2, 8));
    assert_eq!(outcome(plain), Err(RequestError::UnknownGroup(GROUP)));
    let oversized = cluster.client.write(GROUP, vec![ECHO; 1 << 20]);
    assert_eq!(outcome(oversized), Err(RequestError::TooLarge));
    for group in [0, 9, u64::MAX].map(GroupId) {
        let unknown = cluster.client.write(group, vec![ECHO]);
        assert_eq!(outcome(unknown), Err(RequestError::UnknownGroup(group)));
    }
    let mut connection = Connection::open(&cluster.nodes[3]).unwrap();
    assert_eq!(connection.call(9, &[(READ, vec![ECHO])]).unwrap(), [Reply::Refused]);
    cluster.audit(0);
}

#[test]
fn the_leader_restamps_only_the_requests_of_other_nodes() {
    let cluster = Cluster::start(SEPARATE, |_| {});
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let earliest = now() - 90_000;
    let local = cluster.engine(1).client().forwarding();
    for submit in [Client::write, Client::read] {
        let [node, unix_ms] = decode(&reply(submit(&cluster.client, GROUP, vec![STAMP, 7])));
        assert_eq!(node, 1);
        assert!((earliest..=now()).contains(&unix_ms), "{unix_ms} is not the current time");
        assert_eq!(reply(submit(&local, GROUP, vec![STAMP, 7])), [7][..]);
    }
}

#[test]
fn commands_queries_and_replies_of_several_mib_arrive_intact() {
    let cluster = Cluster::start(SEPARATE, |config| {
        if config.node == NodeId(1) {
            config.segment_bytes = 16 << 20;
        }
    });
    let (client, payload) = (&cluster.client, pattern((4 << 20) - 1));
    let echo = [&[ECHO], &payload[..]].concat();
    let pending =
        [Client::write, Client::read, Client::write].map(|f| f(client, GROUP, echo.clone()));
    let large = client.read(GROUP, fill(20 << 20));
    assert!(pending.into_iter().all(|pending| reply(pending) == payload));
    assert!(reply(large) == pattern(20 << 20));
    let replies = Connection::open(&cluster.nodes[3]).unwrap().call(1, &[(WRITE, echo)]).unwrap();
    assert!(replies == [Reply::Ok(payload)]);
}

#[test]
fn a_message_of_16_mib_keeps_its_place_in_the_stream() {
    let cluster = Cluster::start(SEPARATE, |_| {});
    for (id, bytes) in (0..).zip([8, Mailbox::MESSAGE_BYTES_MAX, 8]) {
        reply(cluster.client.write(GROUP, transfer(id, 2, bytes)));
        reply(cluster.client.write(GroupId(2), transfer(id, 1, 8)));
    }
    wait_for("three credits", || cluster.statement(2).len() == 6);
    cluster.audit(3);
    let total = |name| (1..=4).map(|node| metric(cluster.engine(node), name)).sum::<u64>();
    assert!(total("mail_bytes_sent") > Mailbox::MESSAGE_BYTES_MAX as u64);
    assert!(total("mail_packets_sent") > total("mail_failures"));
}

#[test]
fn mail_waits_for_its_receiver_across_a_restart_of_the_sender() {
    let mut cluster = Cluster::start(SEPARATE, |_| {});
    cluster.engines.stop(NodeId(2));
    reply(cluster.client.write(GROUP, transfer(0, 2, 100)));
    assert_eq!(cluster.statement(1).outbox_bytes, 104);
    cluster.engines.stop(NodeId(1));
    for node in [1, 2] {
        cluster.engines.start(NodeId(node)).unwrap();
    }
    // No request wakes the sender.
    wait_for("the credit", || cluster.statement(2).len() == 1);
    cluster.audit(1);
}

#[test]
fn a_reply_above_128_mib_fails_a_read_and_makes_a_write_uncertain() {
    let cluster = Cluster::start(SEPARATE, |_| {});
    let request = fill((128 << 20) + 1);
    let read = outcome(cluster.client.read(GROUP, request.clone()));
    assert_eq!(read.err(), Some(RequestError::TooLarge));
    let write = outcome(cluster.client.write(GROUP, request)).err();
    assert!(matches!(write, Some(RequestError::Uncertain { .. })), "{write:?}");
}

#[test]
fn a_group_whose_nodes_are_down_has_no_leader_rather_than_being_unknown() {
    let dir = temp_dir();
    let config = config(3, &nodes(3), SEPARATE, dir.path());
    let engine =
        start(EngineConfig { election_timeout_ticks: 10, heartbeat_interval_ticks: 2, ..config });
    let write = engine.client().forwarding().write(GROUP, vec![ECHO]);
    assert_eq!(outcome(write), Err(RequestError::NoLeader));
}
