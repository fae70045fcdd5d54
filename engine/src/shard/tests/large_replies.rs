//! The stream of large replies from node 1, which leads, to node 3. A large reply stays in the
//! stream until a test delivers it.

use bytes::Bytes;
use raft_core::{Index, NodeId};

use super::cluster::{Cluster, GROUP, Member, caller};
use super::forward::{connect, connected};
use super::pipeline::{count, write};
use crate::api::admin::SNAPSHOT_PART_BYTES;
use crate::api::cut::{CutRequest, REPLY_BYTES_MAX, address};
use crate::api::protocol::{PipelineId, Ticket};
use crate::api::reply::{Access, Caller, Forwarded, ReplyTo, Request};
use crate::api::request::{Op, Outcome, RequestError};
use crate::shard::Part;
use crate::shard::{OPERATOR, SnapshotEvent};

/// A read whose reply has two bytes, and is therefore large here.
const READ: Op = Op::Read(Bytes::from_static(b"twice"));

fn read_reply(writes: u8) -> Outcome {
    Ok(vec![writes; 2].into())
}

/// Each client has its own connection.
#[derive(Clone, Copy)]
enum Client {
    A,
    B,
    C,
}

/// Reads are postponed while the stream holds more than `bytes_max`.
fn with_stream(bytes_max: usize) -> Cluster {
    let mut cluster = connected();
    for (own, peer) in [(0, NodeId(3)), (2, NodeId(1))] {
        cluster.members[own].shard.forwarding.enable_large_replies_with(peer.into(), 2, bytes_max);
    }
    cluster
}

/// The reply to read 1 of client A fills the stream, so read 2 of client B is postponed.
fn with_postponed_read() -> Cluster {
    let mut cluster = with_stream(0);
    forward(&mut cluster, Client::A, 1, READ);
    forward(&mut cluster, Client::B, 2, READ);
    cluster
}

/// Submits a request on node 3, and lets one tick pass.
fn forward(cluster: &mut Cluster, client: Client, ticket: u64, op: Op) {
    let (key, ticket) = (client as u64, Ticket(ticket));
    let caller = Caller::Connection { key, ticket, bytes: 0, pipeline: None, follows: true };
    let reply_to = ReplyTo::Shard { shard: 0, caller };
    let Member { shard, world, .. } = &mut cluster.members[2];
    shard.request(Request { group: GROUP, op, reply_to, forward: true }, world);
    cluster.pass(1);
}

/// Delivers the stream in parts that split its records.
fn deliver(cluster: &mut Cluster) {
    let mut bytes = Vec::new();
    cluster.members[0].shard.forwarding.flush_large_replies(|_, chunk| {
        bytes.extend_from_slice(chunk);
        true
    });
    let Member { shard, world, .. } = &mut cluster.members[2];
    for part in bytes.chunks(7) {
        shard.receive_large_replies(NodeId(1).into(), part, world).unwrap();
    }
    cluster.settle();
}

#[test]
fn a_write_passes_a_large_reply() {
    let mut cluster = with_stream(usize::MAX);
    forward(&mut cluster, Client::A, 1, READ);
    // The peer connection has no room.
    cluster.members[0].shard.forwarding.flush_large_replies(|_, _| false);
    forward(&mut cluster, Client::B, 2, write(2));
    assert_eq!([1, 2].map(|ticket| cluster.outcome(2, ticket)), [None, Some(&count(1))]);
    assert!(cluster.members[0].shard.forwarding.has_output());
    deliver(&mut cluster);
    assert_eq!(cluster.outcome(2, 1), Some(&read_reply(0)));
    assert!(!cluster.members[0].shard.forwarding.has_output());
}

#[test]
fn a_lost_read_is_not_repeated_after_a_later_write_of_its_caller_succeeded() {
    let mut cluster = with_stream(usize::MAX);
    forward(&mut cluster, Client::A, 1, READ);
    forward(&mut cluster, Client::B, 2, READ);
    forward(&mut cluster, Client::A, 3, write(3));
    assert_eq!(cluster.outcome(2, 3), Some(&count(1)));
    // The new connection sends all replies on its forwarding stream.
    connect(&mut cluster, 0, 2);
    cluster.pass(20);
    assert_eq!(cluster.outcome(2, 1), Some(&Err(RequestError::LOST)));
    assert_eq!(
        cluster.outcome(2, 2),
        Some(&read_reply(1)),
        "the read of another caller is repeated"
    );
}

#[test]
fn a_postponed_read_is_repeated_until_the_stream_has_room() {
    let mut cluster = with_postponed_read();
    cluster.pass(50);
    deliver(&mut cluster);
    assert_eq!([1, 2].map(|ticket| cluster.outcome(2, ticket)), [Some(&read_reply(0)), None]);
    cluster.pass(20);
    deliver(&mut cluster);
    assert_eq!(cluster.outcome(2, 2), Some(&read_reply(0)));
}

#[test]
fn a_postponed_read_does_not_hold_up_other_callers() {
    let mut cluster = with_postponed_read();
    // These span several repetitions of the read.
    for n in 1..=30 {
        let ticket = 100 + u64::from(n);
        forward(&mut cluster, Client::C, ticket, write(n));
        assert_eq!(cluster.outcome(2, ticket), Some(&count(n)));
    }
    assert_eq!([1, 2].map(|ticket| cluster.outcome(2, ticket)), [None, None]);
}

#[test]
fn all_reads_of_a_pipeline_are_postponed_without_ending_the_round() {
    let mut cluster = with_postponed_read();
    forward(&mut cluster, Client::A, 3, READ);
    forward(&mut cluster, Client::C, 4, write(4));
    assert_eq!([3, 4].map(|ticket| cluster.outcome(2, ticket)), [None, Some(&count(1))]);
}

#[test]
fn the_large_reply_to_a_write_joins_a_full_stream() {
    let mut cluster = connected();
    for (own, peer) in [(0, NodeId(3)), (2, NodeId(1))] {
        cluster.members[own].shard.forwarding.enable_large_replies_with(peer.into(), 1, 0);
    }
    (1..=2).for_each(|n| forward(&mut cluster, Client::A, n.into(), write(n)));
    assert_eq!(cluster.outcome(2, 1), None);
    deliver(&mut cluster);
    assert_eq!([1, 2].map(|ticket| cluster.outcome(2, ticket)), [Some(&count(1)), Some(&count(2))]);
}

/// Gives node 1 ten replies of 2 MiB for `node`, and returns how many it keeps.
fn queue_replies(cluster: &mut Cluster, node: u32, access: Access) -> usize {
    let shard = &mut cluster.members[0].shard;
    shard.ctx.limits.output_bytes_max = 7 << 20;
    let (before, session, pipeline) =
        (shard.forwarding.large_reply_bytes(), node - 1, PipelineId::FIRST);
    for id in 100..110 {
        let to = Forwarded { session, group: GROUP, id, pipeline, access, follows: false };
        shard.forwarding.reply_forwarded(&shard.ctx, to, Ok(vec![0; 2 << 20].into()));
    }
    (shard.forwarding.large_reply_bytes() - before) / (2 << 20)
}

#[test]
fn links_and_clients_share_the_output_limit() {
    let mut cluster = with_stream(usize::MAX);
    assert_eq!(queue_replies(&mut cluster, 3, Access::Read), 2);
    cluster.members[0].shard.forwarding.note_client_output(2 << 20);
    assert_eq!(queue_replies(&mut cluster, 3, Access::Write), 1);
    cluster.members[0].shard.forwarding.note_client_output(0);
    assert_eq!(queue_replies(&mut cluster, 3, Access::Write), 1);
    cluster.members[0].shard.forwarding.enable_large_replies(NodeId(2).into());
    assert_eq!(queue_replies(&mut cluster, 2, Access::Write), 1, "an idle link takes one");
}

#[test]
fn a_write_whose_reply_exceeds_the_output_limit_is_uncertain_and_applied_once() {
    let mut cluster = with_stream(0);
    cluster.members[0].shard.forwarding.enable_large_replies_with(NodeId(3).into(), 1, 0);
    assert_eq!(queue_replies(&mut cluster, 3, Access::Write), 4);
    forward(&mut cluster, Client::A, 1, write(1));
    cluster.pass(20);
    assert_eq!(cluster.outcome(2, 1), Some(&Err(RequestError::LOST)));
    cluster.members[0].shard.forwarding.flush_large_replies(|_, _| true);
    forward(&mut cluster, Client::B, 2, write(2));
    cluster.pass(20);
    deliver(&mut cluster);
    assert_eq!(cluster.outcome(2, 2), Some(&count(2)));
    cluster.assert_equal_journals(&[1, 2]);
}

#[test]
fn a_read_without_room_fails_rather_than_see_a_later_write_of_its_caller() {
    let mut cluster = with_postponed_read();
    forward(&mut cluster, Client::B, 3, write(3));
    assert!(matches!(cluster.outcome(2, 2), Some(Err(RequestError::Busy { .. }))));
    assert_eq!(cluster.outcome(2, 3), Some(&count(1)));
}

#[test]
fn a_postponed_read_ends_as_busy_at_its_deadline() {
    let mut cluster = with_postponed_read();
    // A request is retried for eight election timeouts.
    cluster.pass(780);
    assert_eq!(cluster.outcome(2, 2), None);
    cluster.pass(40);
    assert!(matches!(cluster.outcome(2, 2), Some(Err(RequestError::Busy { .. }))));
    deliver(&mut cluster);
    assert_eq!(cluster.outcome(2, 1), Some(&read_reply(0)));
    cluster.pass(20);
    let origin = &cluster.members[2].shard;
    assert_eq!((origin.ctx.requests, origin.forwarding.next_deadline(&origin.ctx)), (0, None));
}

fn part_of(bytes: usize) -> CutRequest {
    CutRequest::Part { group: GROUP, snapshot: Index(5), offset: 0, bytes: Some(bytes) }
}

/// Submits a request for node 1 on the member at `place`.
fn ask_for_cut(cluster: &mut Cluster, place: usize, ticket: u64, request: CutRequest) {
    let Member { shard, world, .. } = &mut cluster.members[place];
    let op = Op::Read(request.encode(NodeId(1)));
    shard.request(Request::new(address(0, 1), op, caller(ticket, false)), world);
    cluster.pass(1);
}

/// Completes reads of the snapshot file on node 1.
fn read_chunks(cluster: &mut Cluster, count: usize) {
    let Member { shard, world, .. } = &mut cluster.members[0];
    let (to, group, index, file_bytes) = (OPERATOR, GROUP, Index(5), 1 << 30);
    for _ in 0..count {
        let data = Some(vec![0; SNAPSHOT_PART_BYTES].into());
        let event = SnapshotEvent::ToSend { to, group, index, file_bytes, offset: 0, data };
        shard.snapshot_news(event, world);
    }
}

fn reply_bytes(cluster: &Cluster, place: usize, ticket: u64) -> Option<usize> {
    cluster.outcome(place, ticket).map(|outcome| outcome.as_ref().unwrap().len())
}

#[test]
fn only_the_data_of_a_cut_waits_in_the_stream_and_outlasts_its_timeout_there() {
    let mut cluster = with_stream(0);
    forward(&mut cluster, Client::A, 1, READ);
    ask_for_cut(&mut cluster, 2, 2, part_of(2 * SNAPSHOT_PART_BYTES));
    read_chunks(&mut cluster, 2);
    ask_for_cut(&mut cluster, 2, 3, CutRequest::Probe);
    assert!(reply_bytes(&cluster, 2, 3) >= Some(2));
    // Only the start of the stream arrives within three election timeouts.
    let [leader, _, Member { shard, world, .. }] = &mut cluster.members[..] else { panic!() };
    let mut is_first = true;
    leader.shard.forwarding.flush_large_replies(|_, chunk| {
        std::mem::take(&mut is_first)
            && shard.receive_large_replies(NodeId(1).into(), chunk, world).is_ok()
    });
    cluster.pass(300);
    assert_eq!(reply_bytes(&cluster, 2, 2), None);
    deliver(&mut cluster);
    assert_eq!(reply_bytes(&cluster, 2, 2), Some(2 * SNAPSHOT_PART_BYTES));
}

#[test]
fn many_readers_of_a_cut_get_shorter_replies() {
    let mut cluster = connected();
    (0..32).for_each(|ticket| ask_for_cut(&mut cluster, 0, ticket, part_of(REPLY_BYTES_MAX)));
    read_chunks(&mut cluster, 4 * 32);
    assert_eq!(reply_bytes(&cluster, 0, 0), Some(4 * SNAPSHOT_PART_BYTES));
}
