//! Groups that start from existing state, voters that arrive late, and sealed survivors.

use bytes::Bytes;
use raft_core::{GroupId, Index, LogId, NodeId, Term};

use super::cluster::{Cluster, GROUP, Member};
use super::members::{admin, said};
use super::seeding_cluster::Nodes;
use crate::api::admin::{AdminError, AdminOp};
use crate::api::cut::{CutRequest, address};
use crate::api::report::GroupReport;
use crate::api::request::{Op, Outcome, RequestError};
use crate::api::seeding::{NumberState, Seed, SeedingOp, SeedingRequest, Stage, UploadPart};
use crate::plant::Plant;
use crate::plant_switch;

const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// Enough ticks for a few elections and snapshot requests.
const SETTLE_TICKS: u64 = 1500;
const EXISTS: RequestError = RequestError::Refused(AdminError::Exists);

fn started(running: &[u64]) -> Nodes {
    let mut nodes = Nodes::default();
    nodes.start(running);
    nodes
}

fn ask(nodes: &mut Nodes, node: u64, group: GroupId, op: SeedingOp) -> Outcome {
    let request = SeedingRequest { node: NodeId(node), group, op };
    nodes.call(node, address(0, 1), Op::Read(request.encode()))
}

/// The seed of a state with this many commands.
fn create(commands: u64) -> SeedingOp {
    let last = LogId::new(Term(4), Index(10 * commands));
    SeedingOp::Create(Seed { last, fingerprint: commands, voters: VOTERS.to_vec() })
}

fn upload(commands: u64) -> SeedingOp {
    let data = Bytes::from(vec![7; commands as usize]);
    SeedingOp::Upload(UploadPart { fingerprint: commands, file_bytes: commands, offset: 0, data })
}

fn create_empty(nodes: &mut Nodes, node: u64) -> Outcome {
    nodes.call(node, GROUP, Op::Admin(Box::new(AdminOp::Create(VOTERS.to_vec()))))
}

/// Writes once a leader is elected, and returns that node.
fn write(nodes: &mut Nodes) -> u64 {
    nodes.pass(SETTLE_TICKS);
    let leader = nodes.leader().unwrap();
    nodes.call(leader, GROUP, Op::Write(Bytes::from_static(&[1]))).unwrap();
    leader
}

/// Returns a group with one command on all nodes, and its leader.
fn running_group() -> (Nodes, u64) {
    let mut nodes = started(&[1, 2, 3]);
    for node in 1..=3 {
        create_empty(&mut nodes, node).unwrap();
    }
    let leader = write(&mut nodes);
    nodes.pass(50);
    (nodes, leader)
}

#[test]
fn seeded_replicas_wait_for_their_state_through_restarts() {
    let mut nodes = started(&[1, 2, 3]);
    for _ in 0..2 {
        for node in 1..=3 {
            ask(&mut nodes, node, GROUP, create(5)).unwrap();
        }
        nodes.start(&[1, 2, 3]);
        nodes.pass(SETTLE_TICKS);
        assert_eq!(nodes.counts(), [None; 3]);
    }
    ask(&mut nodes, 2, GROUP, upload(5)).unwrap();
    write(&mut nodes);
    assert!(matches!(ask(&mut nodes, 2, GROUP, upload(5)), Err(RequestError::Busy { .. })));
    nodes.start(&[1, 2, 3]);
    nodes.pass(SETTLE_TICKS);
    assert_eq!(nodes.counts(), [Some(6); 3]);
}

#[test]
fn a_voter_takes_one_seed_and_gets_the_state_of_the_majority() {
    let mut nodes = started(&[1, 2, 3]);
    for (node, commands) in [(1, 5), (2, 5), (3, 9)] {
        ask(&mut nodes, node, GROUP, create(commands)).unwrap();
    }
    assert_eq!(ask(&mut nodes, 2, GROUP, create(9)), Err(EXISTS));
    assert_eq!(ask(&mut nodes, 2, GROUP, upload(9)), Err(EXISTS));
    assert_eq!(create_empty(&mut nodes, 2), Err(EXISTS));
    ask(&mut nodes, 1, GROUP, upload(5)).unwrap();
    nodes.pass(SETTLE_TICKS);
    assert_eq!(nodes.counts(), [Some(5); 3]);
}

#[test]
fn a_claim_excludes_others_until_it_expires() {
    let mut nodes = started(&[1]);
    for (token, is_granted) in [(1, true), (2, false), (1, true)] {
        assert_eq!(ask(&mut nodes, 1, GROUP, SeedingOp::Claim(token)).is_ok(), is_granted);
    }
    nodes.pass(SETTLE_TICKS);
    assert!(ask(&mut nodes, 1, GROUP, SeedingOp::Claim(2)).is_ok());
}

#[test]
fn only_an_invited_voter_gets_a_replica_without_automatic_repair() {
    const INVITATION: &[u8] = b"\x52\x07\x01\0\0\0\0\0\0\0";
    let mut nodes = started(&[1, 2, 3]);
    for node in 1..=2 {
        create_empty(&mut nodes, node).unwrap();
    }
    write(&mut nodes);
    nodes.pass(SETTLE_TICKS);
    assert_eq!(nodes.counts(), [Some(1), Some(1), None]);

    nodes.crash(&[3]);
    ask(&mut nodes, 1, GROUP, SeedingOp::Invite(vec![NodeId(3)])).unwrap();
    nodes.start(&[1, 2, 3]);
    nodes.pass(SETTLE_TICKS);
    assert_eq!(nodes.counts(), [Some(1); 3]);
    assert!(nodes.greets_third_with(1, INVITATION));
    nodes.pass(10);
    assert!(!nodes.greets_third_with(1, INVITATION), "the node has confirmed its replica");
}

/// Returns a group with a write on nodes 1 and 2, which have invited node 3.
fn created_without_third(is_seeded: bool) -> Nodes {
    let mut nodes = started(&[1, 2, 3]);
    nodes.pass(10);
    nodes.crash(&[3]);
    for node in 1..=2 {
        match is_seeded {
            true => ask(&mut nodes, node, GROUP, create(5)).unwrap(),
            false => create_empty(&mut nodes, node).unwrap(),
        };
        ask(&mut nodes, node, GROUP, SeedingOp::Invite(vec![NodeId(3)])).unwrap();
    }
    if is_seeded {
        ask(&mut nodes, 1, GROUP, upload(5)).unwrap();
    }
    write(&mut nodes);
    nodes
}

#[test]
fn an_invited_voter_completes_a_quorum() {
    for (is_seeded, commands) in [(false, 2), (true, 7)] {
        let mut nodes = created_without_third(is_seeded);
        nodes.crash(&[1]);
        for _ in 0..3 {
            nodes.start(&[2, 3]);
            nodes.pass(10);
        }
        write(&mut nodes);
        nodes.pass(50);
        assert_eq!(nodes.counts(), [None, Some(commands), Some(commands)]);
    }
}

#[test]
fn an_invited_voter_that_has_lost_its_replica_completes_no_quorum() {
    for (is_seeded, is_planted) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut nodes = created_without_third(is_seeded);
        nodes.start(&[3]);
        nodes.pass(SETTLE_TICKS);
        nodes.crash(&[2]);
        write(&mut nodes);
        nodes.crash(&[1]);
        nodes.wipe(3);
        plant_switch::set(is_planted.then_some(Plant::LateStartAfterLoss));
        // The second start follows the detection of the loss.
        for _ in 0..2 {
            nodes.start(&[2, 3]);
            nodes.pass(10);
            ask(&mut nodes, 2, GROUP, SeedingOp::Invite(vec![NodeId(3)])).unwrap();
            nodes.pass(SETTLE_TICKS);
        }
        plant_switch::clear();
        assert_eq!(nodes.leader().is_some(), is_planted, "node 2 lacks the last write");
    }
}

#[test]
fn a_follower_reports_whether_it_hears_from_a_leader() {
    let (mut nodes, leader) = running_group();
    let follower = leader % 3 + 1;
    let stage = |nodes: &mut Nodes| {
        let reply = ask(nodes, follower, GROUP, SeedingOp::Inspect).unwrap();
        NumberState::decode(&reply).unwrap().replica.unwrap().stage
    };
    assert_eq!(stage(&mut nodes), Stage::Following);
    nodes.crash(&[leader, follower % 3 + 1]);
    nodes.pass(SETTLE_TICKS);
    assert_eq!(stage(&mut nodes), Stage::Running);
}

#[test]
fn a_sealed_replica_applies_its_whole_log_and_never_rejoins() {
    let (mut nodes, survivor) = running_group();
    let refusal = ask(&mut nodes, survivor, GROUP, SeedingOp::Seal);
    assert!(matches!(refusal, Err(RequestError::Busy { .. })), "a leader is not sealed");
    let others = Vec::from_iter((1..=3).filter(|node| *node != survivor));
    nodes.crash(&others);
    let outcome = nodes.call(survivor, GROUP, Op::Write(Bytes::from_static(&[2])));
    assert!(matches!(outcome, Err(RequestError::Uncertain { .. })));
    let count = |nodes: &Nodes| nodes.counts()[survivor as usize - 1];
    assert_eq!(count(&nodes), Some(1));
    for _ in 0..2 {
        nodes.start(&[survivor]);
        nodes.pass(SETTLE_TICKS);
        ask(&mut nodes, survivor, GROUP, SeedingOp::Seal).unwrap();
        nodes.pass(10);
        assert_eq!(count(&nodes), Some(2));
    }

    nodes.start(&others[..1]);
    nodes.pass(SETTLE_TICKS);
    assert_eq!(nodes.leader(), None);
    nodes.start(&others[1..]);
    write(&mut nodes);
    write(&mut nodes);
    nodes.pass(50);
    assert_eq!(count(&nodes), Some(2));
    let base = CutRequest::Base { group: GROUP, last: Index(1) }.encode(NodeId(survivor));
    assert_eq!(nodes.call(survivor, address(0, 1), Op::Read(base)), Err(RequestError::Stopped));
}

#[test]
fn an_old_replica_gives_way_to_the_next_generation() {
    let (mut nodes, _) = running_group();
    let next = GROUP.next_generation().unwrap();
    let refusal = Err(RequestError::Refused(AdminError::Life));
    assert_eq!(ask(&mut nodes, 1, next, create(5)), refusal);
    nodes.crash(&[3]);
    for node in 1..=2 {
        let destroy = AdminOp::Drop { epoch: Index(0), gone: true };
        nodes.call(node, GROUP, Op::Admin(Box::new(destroy))).unwrap();
        ask(&mut nodes, node, next, create(5)).unwrap();
        ask(&mut nodes, node, next, SeedingOp::Invite(vec![NodeId(3)])).unwrap();
    }
    ask(&mut nodes, 1, next, upload(5)).unwrap();
    write(&mut nodes);
    nodes.start(&[3]);
    nodes.pass(SETTLE_TICKS);
    assert_eq!(nodes.counts(), [Some(6); 3]);
}

#[test]
fn a_stopped_leader_does_not_report_that_it_leads() {
    let mut cluster = Cluster::led();
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.stop_faulted(GROUP, "a test", world);
    admin(&mut cluster, 0, 1, AdminOp::Status);
    let report = GroupReport::parse(&said(&cluster, 0, 1)).unwrap();
    assert!(report.stopped && !report.leads);
}
