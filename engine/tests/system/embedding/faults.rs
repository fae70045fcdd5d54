//! Panics of in-memory state machines and of shards.

use std::sync::mpsc;

use engine::{ApplyBatch, Event, Outcome, Pending, ReplicaFault, RequestError, StateMachine};

use super::*;

/// Counts commands. A request that names one of its methods makes that panic.
#[derive(Default)]
pub(crate) struct Fragile(u8);

impl StateMachine for Fragile {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, command, reply)) = batch.next_entry() {
            assert_ne!(command, "apply");
            self.0 += 1;
            reply.push(self.0);
        }
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        assert_ne!(query, b"read");
        reply.push(self.0);
    }

    fn command_version(&self, command: &[u8]) -> u8 {
        assert_ne!(command, b"command_version");
        0
    }

    fn begin_snapshot(&mut self) -> bool {
        panic!("no snapshot");
    }

    fn free_piece(&mut self) -> bool {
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

/// Makes `node` the leader and submits a request there. Repeats both if an election intervenes.
fn on_leader(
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
fn a_panic_in_another_method_stops_only_its_replica() {
    let cluster = Cluster::new(in_memory);
    let (local, groups) = (cluster.engine(2).client(), [1, 2, 3, 4].map(GroupId));
    let stopped = Err(RequestError::Stopped);
    assert_eq!(on_leader(&cluster, 2, groups[0], |it| local.read(it, "read")), stopped);
    assert_eq!(on_leader(&cluster, 2, groups[1], |it| local.read_stale(it, "read")), stopped);
    assert_eq!(on_leader(&cluster, 2, groups[2], |it| local.write(it, "command_version")), stopped);
    cluster.make_leader(2, groups[3]);
    local.admin_step(groups[3], AdminStep::snapshot(engine::Index(1))).wait().unwrap();
    for group in groups {
        wait_until_stopped(&local, 2, group);
        assert_eq!(cluster.client(2).write(group, "").wait().unwrap()[..], [1]);
    }
    // Freeing the old state machine panics too.
    local.cluster_admin(TIMEOUT).change_replicas(GROUP, Some(NodeId(2)), None).unwrap();
    wait_for("the new replica", || local.read_stale(GROUP, "").wait().is_ok_and(|it| it[0] == 1));
    assert!(cluster.engine(2).is_running());
}

#[test]
fn a_task_does_not_wait_for_a_shard_that_has_failed() {
    let mut cluster = Cluster::new(in_memory);
    let (engine, (release, released)) = (cluster.engine(1), mpsc::channel::<()>());
    assert!(engine.run_on(1, move |_| released.recv().unwrap()));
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
