//! Batches of commands, within a connection and across connections.

use std::sync::Arc;

use engine::{
    GroupId, GroupSpec, NodeId, Op, Outcome, Protocol, ProtocolContext, RequestError, Ticket,
};
use flaredb::Sequencer;

use super::blocking::{entries, replies};
use super::permits::waits_while_closed;
use super::resend::{LOST, send};
use super::two_groups;
use crate::common::{Client, Host, NODE};

const TRANSFER: &str = "MULTI\r\nINCR foo\r\nINCR bar\r\nEXEC";

fn transferred(count: usize) -> String {
    format!("+OK +QUEUED +QUEUED *2 :{count} :{count} ")
}

/// The sequencer of the host's only core, and its requests in flight.
struct Worker {
    sequencer: Sequencer,
    requests: Vec<(GroupId, Op, Ticket)>,
}

impl Worker {
    fn start(host: &Host) -> Self {
        let mut worker =
            Self { sequencer: Sequencer::new(0, Arc::clone(&host.server)), requests: Vec::new() };
        worker.call(host, None);
        worker
    }

    /// Delivers the outcome of the oldest request, or else a wake-up.
    fn call(&mut self, host: &Host, outcome: Option<Outcome>) {
        let outcome = outcome.map(|outcome| (self.requests.remove(0).2, outcome));
        let (output, closed) = (&mut Vec::new(), &mut false);
        let mut context =
            ProtocolContext::new(output, &mut self.requests, closed, &host.view, host.unix_ms);
        match outcome {
            Some((ticket, outcome)) => self.sequencer.on_outcome(ticket, outcome, &mut context),
            None => self.sequencer.on_wake(&mut context),
        }
    }

    fn step(&mut self, host: &mut Host) {
        let outcome = host.perform(self.requests[0].0, &self.requests[0].1);
        self.call(host, Some(outcome));
    }

    fn send(&mut self, host: &mut Host, commands: &str) -> Client {
        let client = send(host, commands);
        self.call(host, None);
        client
    }
}

/// Queues a connection for each of `runs` behind a first transfer, which then completes. The worker
/// has the request of their batch.
fn shared_batch<const N: usize>(host: &mut Host, runs: [&str; N]) -> (Worker, [Client; N]) {
    let mut worker = Worker::start(host);
    let mut first = worker.send(host, TRANSFER);
    let members = runs.map(|run| worker.send(host, run));
    assert!(members.iter().all(|it| it.requests.is_empty() && it.protocol.has_delegated_write()));
    worker.step(host);
    assert_eq!(replies(host, &mut first), transferred(1));
    assert_eq!(worker.requests.len(), 1);
    (worker, members)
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
}

#[test]
fn waiting_connections_share_one_transaction() {
    let (mut host, _) = two_groups();
    let (mut worker, mut members) = shared_batch(&mut host, [TRANSFER; 50]);
    let alone = entries(&host);
    worker.step(&mut host);
    for (place, member) in members.iter_mut().enumerate() {
        assert_eq!(replies(&mut host, member), transferred(place + 2));
        assert!(!member.protocol.has_delegated_write());
    }
    assert_eq!(entries(&host), 2 * alone);
}

#[test]
fn a_core_has_256_requests_for_one_slot_at_its_sequencer() {
    let (mut host, _) = two_groups();
    let mut worker = Worker::start(&host);
    let mut clients = Vec::from_iter((0..258).map(|_| send(&mut host, TRANSFER)));
    worker.call(&host, None);
    worker.step(&mut host);
    host.unix_ms += 5000;
    assert!(replies(&mut host, &mut clients[257]).contains("-OVERLOADED"));
    assert_eq!(replies(&mut host, &mut clients[255]), transferred(256));
    let queued = replies(&mut host, &mut clients[256]);
    worker.call(&host, None);
    worker.step(&mut host);
    assert_eq!(queued + &replies(&mut host, &mut clients[256]), transferred(257));
}

#[test]
fn a_queued_run_is_dropped_with_its_client_and_the_newest_goes_next() {
    let (mut host, mut reader) = two_groups();
    let (mut worker, [mut running]) = shared_batch(&mut host, [TRANSFER]);
    let [mut half_closed, mut leaving, mut older, mut newest] =
        [TRANSFER; 4].map(|run| worker.send(&mut host, run));
    assert!(waits_while_closed(&mut host, &mut half_closed, 999));
    assert!(waits_while_closed(&mut host, &mut leaving, 1));
    assert!(waits_while_closed(&mut host, &mut running, 0));
    worker.step(&mut host);
    host.unix_ms += 10;
    worker.call(&host, None);
    worker.step(&mut host);
    assert!(replies(&mut host, &mut leaving).contains("-OVERLOADED"));
    for (client, count) in
        [(&mut running, 2), (&mut half_closed, 3), (&mut newest, 4), (&mut older, 5)]
    {
        assert_eq!(replies(&mut host, client), transferred(count));
    }
    assert_eq!(reader.text(&mut host, "MGET foo bar"), "['5' '5']");
}

#[test]
fn the_sequencer_releases_the_locks_of_a_script_whose_client_has_left() {
    let (mut host, mut other) = two_groups();
    let mut worker = Worker::start(&host);
    // With MULTI, its connection runs it.
    let script = "redis.call('set', 'bar', redis.call('incr', 'foo'))";
    let mut client = send(&mut host, &format!("MULTI\r\nEVAL \"{script}\" 2 foo bar\r\nEXEC"));
    while matches!(client.requests[0].1, Op::Read(_)) {
        client.step(&mut host);
    }
    other.text(&mut host, "INCR foo");
    client.step(&mut host);
    drop(client);
    assert!(host.groups[1].is_locked(b"foo"));
    worker.call(&host, None);
    worker.step(&mut host);
    assert!(!host.groups[1].is_locked(b"foo"));
}

#[test]
fn a_batch_takes_effect_once_if_a_member_closes_and_its_outcome_is_lost() {
    for is_applied in [true, false] {
        let (mut host, mut reader) = two_groups();
        let (mut worker, [closing, mut second, mut third]) = shared_batch(&mut host, [TRANSFER; 3]);
        let (group, batch, _) = worker.requests[0].clone();
        drop(closing);
        if is_applied {
            host.perform(group, &batch).unwrap();
        }
        worker.call(&host, Some(Err(LOST)));
        while !worker.requests.is_empty() {
            worker.step(&mut host);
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
    let (mut worker, mut members) = shared_batch(&mut host, ["MSET foo 1 bar 2"; 2]);
    for error in [LOST, RequestError::NoLeader] {
        worker.call(&host, Some(Err(error)));
        host.unix_ms += 6000;
    }
    for member in &mut members {
        assert_eq!(replies(&mut host, member), "-UNCERTAIN 7 42 ");
    }
}

#[test]
fn replies_over_the_limit_fail_only_their_own_command() {
    let (mut host, mut writer) = two_groups();
    writer.raw(&mut host, &[b"SET", b"{foo}long", &[b'x'; 1 << 20]]);
    let greedy = "MULTI\r\nINCR bar\r\n".to_owned() + &"GET {foo}long\r\n".repeat(33) + "EXEC";
    let (mut worker, [mut greedy, mut other]) = shared_batch(&mut host, [&greedy, TRANSFER]);
    worker.step(&mut host);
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
    let mut worker = Worker::start(&host);
    let mut requests = |host: &mut Host, command: &str| {
        let client = worker.send(host, command);
        (client.requests.len() + worker.requests.drain(..).count(), client)
    };
    let all = ["MSET b 1 a 1", "MSET b 1 d 1", "MSET b 1 c 1", "MSET c 1 b 1", "MSET c 1 a 1"];
    let all = all.map(|command| requests(&mut host, command));
    assert_eq!(all.each_ref().map(|(requests, _)| *requests), [1, 1, 1, 0, 0]);
    // Nor does a large request wait.
    assert_eq!(requests(&mut host, &format!("MSET{}", " b 1 c 1".repeat(1500))).0, 1);
}
