//! Panics of in-memory state machines and of shards.

use engine::{
    AdminError, Admission, ApplyBatch, EvaluationBatch, Event, Op, Outcome, Pending, ReplicaFault,
    RequestError, StateMachine,
};

use super::*;
use crate::support::ShardFailure;

pub(crate) const FAILED: RequestError = RequestError::Refused(AdminError::NotMade);

/// Counts commands. A request that names one of its methods makes that panic.
#[derive(Default)]
pub(crate) struct Fragile(u8, IsChanged);

/// Whether a read has changed the state temporarily.
type IsChanged = bool;

impl StateMachine for Fragile {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, command, reply)) = batch.next_entry() {
            assert_ne!(command, "apply");
            self.0 += 1;
            reply.push(self.0);
        }
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        self.1 = query == b"read with a change";
        assert!(!query.starts_with(b"read"));
        reply.push(self.0);
    }

    fn command_version(&self, command: &[u8]) -> u8 {
        assert_ne!(command, b"command_version");
        0
    }

    fn is_intact(&self) -> Option<bool> {
        Some(!self.1)
    }

    fn admit(&self, op: &Op, _: u64) -> Admission {
        assert_ne!(*op, Op::Write("admit".into()));
        let admission = Admission::default();
        if *op == Op::Write("evaluate".into()) { admission.evaluate() } else { admission }
    }

    fn evaluate(&mut self, batch: &mut EvaluationBatch<'_>) {
        assert_ne!(batch.next_write().unwrap(), "evaluate");
    }

    fn restamp(&self, op: Op, _: u64) -> Op {
        assert_ne!(op, Op::Write("restamp".into()));
        op
    }

    fn begin_snapshot(&mut self) -> bool {
        panic!("no snapshot");
    }

    fn drop_step(&mut self) -> bool {
        panic!("inconsistent state");
    }

    fn digest(&self) -> u64 {
        self.0.into()
    }
}

pub(crate) fn in_memory(_: u64, builder: EngineBuilder) -> EngineBuilder {
    builder.state_machine(|_| Box::<Fragile>::default()).balance_leaders(false)
}

pub(crate) fn wait_until_stopped(client: &Client, node: u64, group: GroupId) {
    wait_for("the health report", || {
        let health = client.health(TIMEOUT).groups.into_iter().find(|it| it.group == group);
        health.is_some_and(|it| it.voter_faults.get(&NodeId(node)) == Some(&ReplicaFault::Stopped))
    });
}

/// Returns the cause of the fault of a node's replica of `GROUP`.
pub(super) fn fault(cluster: &Cluster, node: u64) -> Option<String> {
    cluster.client(node).admin_step(GROUP, AdminStep::fault()).wait().unwrap()
}

/// Makes `node` the leader and submits a request there. Repeats both if an election intervenes.
pub(super) fn on_leader(
    cluster: &Cluster,
    node: u64,
    group: GroupId,
    submit: impl Fn(GroupId) -> Pending,
) -> Outcome {
    wait_for("a request on the leader", || {
        cluster.make_leader(node, group);
        match submit(group).wait() {
            Err(error @ (RequestError::NotLeader { .. } | RequestError::NoLeader)) => Err(error),
            outcome => Ok(outcome),
        }
    })
}

#[test]
fn a_panic_in_apply_stops_only_its_group_also_after_a_restart() {
    let mut cluster = Cluster::new(in_memory);
    cluster.make_leader(1, GROUP);
    let events = cluster.engine(1).events();
    // The task runs on the other shard.
    let task = cluster.engine(1).spawn_on(0, |shard| shard.write_async(GROUP, "apply"));
    assert!(matches!(task.unwrap().wait(), Ok(Err(RequestError::Uncertain { .. }))));
    wait_for("the event", || events.take() == Some(Event::Faulted { group: GROUP }));
    wait_for("the end of its leadership", || {
        matches!(events.take(), Some(Event::Leader { group: GROUP, leader: None, .. }))
    });
    for round in 1..=2 {
        let client = cluster.client(2);
        wait_for("the loss of the quorum", || {
            let health = client.health(TIMEOUT).groups;
            matches!(&health[..], [only] if only.group == GROUP && !only.has_quorum)
        });
        assert_eq!(client.write(NEIGHBOUR, "").wait().unwrap()[..], [round]);
        assert!((1..=3).all(|node| cluster.engine(node).is_running()));
        cluster.restart_all();
    }
}

#[test]
fn a_panic_in_a_method_that_changes_nothing_fails_only_its_request() {
    let cluster = Cluster::new(in_memory);
    for node in 1..=3 {
        let client = cluster.client(node);
        assert_eq!(client.read(GROUP, "read").wait(), Err(FAILED));
        assert_eq!(client.read_stale(GROUP, "read").wait(), Err(FAILED));
        for method in ["command_version", "admit", "evaluate"] {
            let pipeline = [client.write(GROUP, method), client.write(GROUP, "")];
            assert_eq!(pipeline.map(|it| it.wait().map(drop)), [Err(FAILED), Ok(())], "{method}");
        }
        client.admin_step(GROUP, AdminStep::snapshot(engine::Index(1))).wait().unwrap();
    }
    let client = cluster.client(1);
    assert_eq!(on_leader(&cluster, 2, GROUP, |it| client.write(it, "restamp")), Err(FAILED));
    assert_eq!(client.write(GROUP, "").wait().unwrap()[..], [10]);
    assert_eq!([1, 2, 3].map(|node| fault(&cluster, node)), [None, None, None]);
}

#[test]
fn a_panic_during_a_temporary_change_reloads_one_replica() {
    let cluster = Cluster::new(in_memory);
    let (local, events) = (cluster.engine(2).client(), cluster.engine(2).events());
    let read = |group| cluster.client(1).read(group, "read with a change");
    assert_eq!(on_leader(&cluster, 2, GROUP, read), Err(FAILED));
    wait_for("the event", || events.take() == Some(Event::Faulted { group: GROUP }));
    assert_eq!(cluster.client(2).write(GROUP, "").wait().unwrap()[..], [1]);
    // Freeing the old state machine panics too.
    wait_for("the reload", || local.read_stale(GROUP, "").wait().is_ok_and(|it| it[0] == 1));
    assert!(cluster.engine(2).is_running());
}

#[test]
fn a_task_does_not_wait_for_a_shard_that_has_failed() {
    let failure = ShardFailure::default();
    let installed = failure.clone();
    let mut cluster = Cluster::new(move |node, builder| {
        in_memory(node, if node == 1 { installed.install(1, builder) } else { builder })
    });
    let (engine, release) = (cluster.engine(1), failure.block());
    let task = engine.spawn_on(0, |shard| async move {
        let write = shard.write_async(GROUP, "");
        // The write is in the queue of the other shard by then.
        engine::glommio::timer::sleep(Duration::from_millis(50)).await;
        drop(release);
        write.await
    });
    assert_eq!(task.unwrap().wait(), Ok(Err(RequestError::Stopped)));
    // A graceful shutdown does not wait for it for ever either.
    cluster.stop(1);
}
