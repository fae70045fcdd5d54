//! Batches of commands, within a connection and across connections.

use engine::{GroupId, GroupSpec, NodeId, Protocol, RequestError, StateMachine};

use super::blocking::{replies, wake};
use super::resend::{LOST, send};
use super::two_groups;
use crate::common::{Client, Host, NODE, OTHER};

const TRANSFER: &str = "MULTI\r\nINCR foo\r\nINCR bar\r\nEXEC";

fn entries(host: &Host) -> usize {
    host.logs.iter().map(Vec::len).sum()
}

fn transferred(count: usize) -> String {
    format!("+OK +QUEUED +QUEUED *2 :{count} :{count} ")
}

/// Queues a connection for each of `runs` behind a first transfer, which then completes. The first
/// of them has the request of their batch.
fn shared_batch<const N: usize>(host: &mut Host, runs: [&str; N]) -> [Client; N] {
    let mut first = send(host, TRANSFER);
    let mut members = runs.map(|run| send(host, run));
    assert!(members.iter().all(|it| it.requests.is_empty() && it.protocol.has_delegated_write()));
    assert_eq!(replies(host, &mut first), transferred(1));
    wake(host, &mut members[0]);
    assert_eq!(members[0].requests.len(), 1);
    members
}

#[test]
fn reads_writes_and_blocks_of_a_pipeline_share_a_transaction() {
    const ROUND: &str = "SET foo a\r\nGET foo\r\nMULTI\r\nINCR bar\r\nECHO e\r\nINCR foo\r\n\
                         EXEC\r\nMSET foo b x c\r\nMGET foo x\r\nGETDEL x\r\nDEL foo x\r\n";
    let expected = String::from_iter((1..=100).map(|n| {
        format!(
            "+OK $1 a +OK +QUEUED +QUEUED +QUEUED *3 :{n} $1 e -ERR value is not an integer or out \
             of range +OK *2 $1 b $1 c $1 c :1 "
        )
    }));
    let (mut host, _) = two_groups();
    let mut client = send(&mut host, &ROUND.repeat(100));
    assert_eq!(replies(&mut host, &mut client), expected);
    assert!(entries(&host) < 40, "{}", entries(&host));

    // A node without checked entries gets none.
    let (mut host, _) = two_groups();
    host.view.note_command_version(OTHER, 5);
    let mut client = send(&mut host, &ROUND.repeat(100));
    assert_eq!(replies(&mut host, &mut client), expected);
    assert!(host.logs.concat().iter().all(|(_, entry)| host.groups[0].command_version(entry) <= 5));
}

#[test]
fn waiting_connections_share_one_transaction() {
    let (mut host, _) = two_groups();
    let mut members = shared_batch(&mut host, [TRANSFER; 50]);
    let alone = entries(&host);
    for (place, member) in members.iter_mut().enumerate() {
        assert_eq!(replies(&mut host, member), transferred(place + 2));
        assert!(!member.protocol.has_delegated_write());
    }
    assert_eq!(entries(&host), 2 * alone);
}

#[test]
fn a_batch_takes_effect_once_if_the_connection_that_runs_it_closes() {
    for is_applied in [true, false] {
        let (mut host, mut reader) = two_groups();
        let [mut carrier, mut second, mut third] = shared_batch(&mut host, [TRANSFER; 3]);
        let (group, batch, _) = carrier.requests.pop_front().unwrap();
        drop(carrier);
        if is_applied {
            host.perform(group, &batch).unwrap();
        }
        assert_eq!(replies(&mut host, &mut third), transferred(4));
        assert_eq!(replies(&mut host, &mut second), transferred(3));
        host.perform(group, &batch).unwrap();
        assert_eq!(reader.text(&mut host, "MGET foo bar"), "['4' '4']");
    }
}

#[test]
fn an_unknown_outcome_reaches_every_member() {
    let (mut host, _) = two_groups();
    let [mut carrier, mut other] = shared_batch(&mut host, ["MSET foo 1 bar 2"; 2]);
    for error in [LOST, RequestError::NoLeader] {
        let (_, _, ticket) = carrier.requests.pop_front().unwrap();
        carrier.settle(&host, ticket, Err(error));
        host.unix_ms += 6000;
    }
    for member in [&mut carrier, &mut other] {
        assert_eq!(replies(&mut host, member), "-UNCERTAIN 7 42 ");
    }
}

#[test]
fn replies_over_the_limit_fail_only_their_own_command() {
    let (mut host, mut writer) = two_groups();
    writer.raw(&mut host, &[b"SET", b"{foo}long", &[b'x'; 1 << 20]]);
    let greedy = "MULTI\r\nINCR bar\r\n".to_owned() + &"GET {foo}long\r\n".repeat(13) + "EXEC";
    let [mut greedy, mut other] = shared_batch(&mut host, [&greedy, TRANSFER]);
    let refusal = replies(&mut host, &mut greedy);
    assert!(refusal.ends_with("nothing was changed. Ask for less at once "), "{refusal}");
    assert_eq!(replies(&mut host, &mut other), transferred(2));
}

#[test]
fn a_command_waits_only_for_batches_that_need_the_same_nodes() {
    // `b` is in group 1, `c` in 2, `d` in 3 and `a` in 4.
    let mut host = Host::new(4);
    host.view.note_group(GroupSpec { id: GroupId(4), replicas: vec![NODE, NodeId(3)] });
    host.view.note_leader(GroupId(3), None);
    let requests = |host: &mut Host, command: &str| {
        let client = send(host, command);
        (client.requests.len(), client)
    };
    let all = ["MSET b 1 a 1", "MSET b 1 d 1", "MSET b 1 c 1", "MSET c 1 b 1", "MSET c 1 a 1"];
    let all = all.map(|command| requests(&mut host, command));
    assert_eq!(all.each_ref().map(|(requests, _)| *requests), [1, 1, 1, 0, 0]);
    // Nor does a large request wait.
    assert_eq!(requests(&mut host, &format!("MSET{}", " b 1 c 1".repeat(1500))).0, 1);
}
