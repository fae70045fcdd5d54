//! Blocking calls on a shard's own thread.

use std::future::pending;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use engine::{Cut, CutError, CutReader, EngineConfig, GroupId, GroupSpec, NodeId};
use engine::{RequestError, TaskError};
use test_support::temp_dir;
use test_support::wait::TIMEOUT;

use crate::support::{member, nodes};
use crate::{FOREVER, GROUPS, Tally, count, join, quiet_node, run, start};

#[test]
fn waiting_for_a_request_fails_at_once() {
    let (_dir, engine) = quiet_node();
    let ((done, result), client) = (mpsc::channel(), engine.client());
    assert!(engine.run_on(0, move |_| {
        let pending = client.write(GROUPS[0], "a");
        let waits = [Duration::ZERO, FOREVER].map(|timeout| pending.wait_timeout(timeout));
        done.send((waits, pending.wait())).unwrap();
    }));
    let ([poll, timed], untimed) = result.recv_timeout(TIMEOUT).unwrap();
    assert!(matches!(untimed, Err(RequestError::Uncertain { .. })), "{untimed:?}");
    assert_eq!((poll, timed), (None, Some(untimed)));
    // The error must not claim that the write was not applied.
    assert_eq!(count(engine.client().write(GROUPS[0], "b").wait()), 2);
}

#[test]
fn waiting_for_cuts_events_and_tasks_fails_at_once() {
    let (_dir, engine) = quiet_node();
    let (mut client, events) = (engine.client(), engine.events());
    let cut = Cut::take(&mut client, TIMEOUT).unwrap();
    run(&engine, move |shard| async move {
        assert!(matches!(Cut::take(&mut client, FOREVER), Err(CutError::Request(_))));
        let state = CutReader::new(&cut, &mut client).read(&cut.groups()[0], Tally::default);
        assert!(matches!(state, Err(CutError::Request(_))));
        while events.wait(FOREVER).is_some() {}
        assert_eq!(shard.spawn(pending::<()>()).wait(), Err(TaskError::WouldBlock));
    });
}

#[test]
fn a_task_may_own_its_engine() {
    let (dir, nodes) = (temp_dir(), nodes(2));
    let groups = vec![GroupSpec { id: GroupId(1), replicas: vec![NodeId(1), NodeId(2)] }];
    let config = EngineConfig { groups, shards: 2, ..member(NodeId(1), nodes, dir.path()) };
    let engine = Arc::new(start(config));
    let (own, (release, released)) = (Arc::clone(&engine), oneshot::channel());
    let (done, result) = mpsc::channel();
    let task = engine.spawn_on(0, |_| async move {
        released.await.unwrap();
        let has_leaders = own.wait_for_leaders(FOREVER);
        Arc::into_inner(own).unwrap().shutdown();
        done.send(has_leaders).unwrap();
        pending::<()>().await;
    });
    drop(engine);
    release.send(()).unwrap();
    assert_eq!(result.recv_timeout(TIMEOUT), Ok(false));
    assert_eq!(join(task.unwrap()), Err(TaskError::Cancelled));
}
