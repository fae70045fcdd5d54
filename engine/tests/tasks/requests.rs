//! Tasks that await requests, timers and files.

use std::rc::Rc;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use engine::glommio::io::{BufferedFile, DmaFile};
use engine::glommio::timer::sleep;
use engine::{AdminOp, AdminStep, GroupId, RequestError, glommio};
use test_support::wait::TIMEOUT;

use crate::support::metric;
use crate::{GROUPS, count, join, quiet_node, run};

#[test]
fn a_glommio_task_spawned_in_run_on_resumes() {
    let (_dir, engine) = quiet_node();
    let (done, result) = mpsc::channel();
    assert!(engine.run_on(0, move |_| {
        let task = async move {
            sleep(Duration::from_millis(30)).await;
            done.send(()).unwrap();
        };
        glommio::spawn_local(task).detach();
    }));
    result.recv_timeout(TIMEOUT).unwrap();
}

#[test]
fn a_glommio_task_submits_requests_while_the_shard_sleeps() {
    let (_dir, engine) = quiet_node();
    let ((done, result), client) = (mpsc::channel(), engine.client());
    assert!(engine.run_on(0, move |shard| {
        let shard = shard.clone();
        let task = async move {
            done.send(count(client.write(GROUPS[1], "a").await)).unwrap();
            sleep(Duration::from_millis(30)).await;
            done.send(count(shard.write_async(GROUPS[1], "b").await)).unwrap();
            sleep(Duration::from_millis(30)).await;
            shard.write(GROUPS[1], "c", move |outcome| done.send(count(outcome)).unwrap());
        };
        glommio::spawn_local(task).detach();
    }));
    assert_eq!([(); 3].map(|()| result.recv_timeout(TIMEOUT).unwrap()), [1, 2, 3]);
}

#[test]
fn a_task_on_each_shard_awaits_requests_without_leaving_it() {
    let (_dir, engine) = quiet_node();
    let tasks = engine.spawn_on_each(|shard| async move {
        let (group, thread) = (GROUPS[shard.shard()], Rc::new(thread::current().id()));
        // Requests take effect in the order of the calls, even if dropped or awaited later.
        let first = shard.write_async(group, "a");
        drop(shard.write_async(group, "b"));
        let read = shard.read_async(group, "");
        assert_eq!((count(read.await), count(first.await)), (2, 1));
        assert_eq!(shard.admin_async(group, AdminOp::Life).await.unwrap(), group.to_string());
        assert_eq!(shard.admin_step(group, AdminStep::generation()).await, Ok(group));
        let unknown = shard.write_async(GroupId(group.0 + 8), "c").await;
        assert_eq!(unknown, Err(RequestError::UnknownGroup(GroupId(group.0 + 8))));
        let child = shard.spawn(async { Rc::new(thread::current().id()) });
        assert_eq!(child.await, Ok(thread));
        shard.shard()
    });
    assert_eq!(Vec::from_iter(tasks.unwrap().into_iter().map(join)), [Ok(0), Ok(1)]);
    assert_eq!(metric(&engine, "mesh_requests"), 0);
}

#[test]
fn a_task_uses_files_and_the_blocking_pool() {
    let (dir, engine) = quiet_node();
    let (draft, path) = (dir.path().join("draft"), dir.path().join("file"));
    let (text, sum) = run(&engine, |_| async move {
        let file = BufferedFile::create(&draft).await.unwrap();
        file.write_at(b"durable".to_vec(), 0).await.unwrap();
        file.fdatasync().await.unwrap();
        file.close().await.unwrap();
        glommio::io::rename(&draft, &path).await.unwrap();
        let file = DmaFile::open(&path).await.unwrap();
        let text = file.read_at(0, 7).await.unwrap().to_vec();
        (text, glommio::executor().spawn_blocking(|| 40 + 2).await)
    });
    assert_eq!((&text[..], sum), (&b"durable"[..], 42));
}
