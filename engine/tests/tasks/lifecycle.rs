//! Panics, cancellation and shutdown.

use std::future::pending;
use std::net::{Ipv4Addr, TcpStream};
use std::pin::Pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Waker};
use std::thread::{self, ThreadId};
use std::time::Duration;

use engine::glommio::net::TcpListener;
use engine::glommio::timer::sleep;
use engine::{Engine, EngineConfig, RequestError, TaskError, glommio};
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::{ShardFailure, metric, single};
use crate::{FOREVER, GROUPS, Tally, count, join, quiet_node, run};

/// Reports the thread that drops it.
struct Dropped(mpsc::Sender<ThreadId>);

impl Drop for Dropped {
    fn drop(&mut self) {
        self.0.send(thread::current().id()).unwrap();
    }
}

struct PanicsOnDrop;

impl Drop for PanicsOnDrop {
    fn drop(&mut self) {
        panic!("in drop");
    }
}

#[test]
fn a_panic_ends_only_its_task() {
    let (_dir, engine) = quiet_node();
    let (release, released) = oneshot::channel();
    let bystander = engine.spawn_on(0, |shard| async move {
        released.await.unwrap();
        count(shard.write_async(GROUPS[0], "c").await)
    });
    let panicked = |text: &str| Err(TaskError::Panicked(text.to_owned()));

    let late = engine.spawn_on(0, |shard| async move {
        let written = count(shard.write_async(GROUPS[0], "a").await);
        let _in_flight = shard.write_async(GROUPS[0], "b");
        panic!("after write {written}");
    });
    assert_eq!(join::<()>(late.unwrap()), panicked("after write 1"));
    let early = engine.spawn_on(0, |_| -> std::future::Ready<()> { panic!("at the start") });
    assert_eq!(join(early.unwrap()), panicked("at the start"));
    let bomb = PanicsOnDrop;
    let cancelled = engine.spawn_on(0, |_| async move {
        let _bomb = bomb;
        pending().await
    });
    let cancelled = cancelled.unwrap();
    cancelled.cancel();
    assert_eq!(join(cancelled), panicked("in drop"));

    release.send(()).unwrap();
    assert_eq!(join(bystander.unwrap()), Ok(3));
    assert_eq!((metric(&engine, "task_panics"), metric(&engine, "tasks_active")), (3, 0));
    assert!(engine.is_running());
}

#[test]
fn a_panic_in_a_glommio_task_does_not_stop_the_shard() {
    let (_dir, engine) = quiet_node();
    for round in 1..=3 {
        let written = run(&engine, |shard| async move {
            let (alive, unwound) = oneshot::channel::<()>();
            let doomed = async move {
                let _alive = alive;
                sleep(Duration::from_millis(5)).await;
                panic!("on glommio");
            };
            glommio::spawn_local(doomed).detach();
            unwound.await.unwrap_err();
            glommio::spawn_local(sleep(Duration::from_millis(5))).await;
            count(shard.write_async(GROUPS[0], "a").await)
        });
        assert_eq!((written, metric(&engine, "task_panics")), (round, round));
    }
    assert!(engine.is_running());
}

#[test]
fn the_shard_serves_and_stops_after_a_panic_in_another_task_queue() {
    for is_default in [true, false] {
        let (_dir, engine) = quiet_node();
        let written = run(&engine, move |shard| async move {
            let latency = glommio::Latency::Matters(Duration::from_millis(1));
            let own = || glommio::executor().create_task_queue(Default::default(), latency, "");
            let queue = if is_default { glommio::TaskQueueHandle::default() } else { own() };
            let (alive, unwound) = oneshot::channel::<()>();
            let doomed = async move {
                let _alive = alive;
                sleep(Duration::from_millis(5)).await;
                panic!("on glommio");
            };
            glommio::spawn_local_into(doomed, queue).unwrap().detach();
            unwound.await.unwrap_err();
            sleep(Duration::from_millis(5)).await;
            count(shard.write_async(GROUPS[0], "a").await)
        });
        assert_eq!((written, metric(&engine, "task_panics")), (1, 1));
        let (done, stopped) = mpsc::channel();
        thread::spawn(move || {
            engine.shutdown();
            done.send(()).unwrap();
        });
        stopped.recv_timeout(TIMEOUT).unwrap();
    }
}

#[test]
fn a_handle_can_be_waited_for_after_a_poll() {
    let (_dir, engine) = quiet_node();
    let (start, started) = oneshot::channel();
    let mut task = engine.spawn_on(0, |_| async { started.await.unwrap() }).unwrap();
    let context = &mut Context::from_waker(Waker::noop());
    assert!(Pin::new(&mut task).poll(context).is_pending());
    thread::spawn(move || {
        thread::sleep(Duration::from_millis(50));
        start.send(7).unwrap();
    });
    assert_eq!(task.wait(), Ok(7));
}

#[test]
fn a_task_is_cancelled_through_its_handle() {
    let (_dir, engine) = quiet_node();
    let ((dropped, drops), (started, start)) = (mpsc::channel(), mpsc::channel());
    let task = engine.spawn_on(1, move |_| async move {
        let _guard = Dropped(dropped);
        started.send(thread::current().id()).unwrap();
        sleep(FOREVER).await;
    });
    let (task, thread) = (task.unwrap(), start.recv_timeout(TIMEOUT).unwrap());
    assert_eq!(metric(&engine, "tasks_active"), 1);
    task.cancel();
    assert_eq!(join(task), Err(TaskError::Cancelled));
    assert_eq!((drops.try_recv(), metric(&engine, "tasks_active")), (Ok(thread), 0));
    assert_eq!(engine.spawn_on(2, |_| async {}).unwrap_err(), TaskError::UnknownShard(2));
}

#[test]
fn shutdown_cancels_tasks_and_closes_their_sockets() {
    let (_dir, engine) = quiet_node();
    let ((dropped, drops), (started, start)) = (mpsc::channel(), mpsc::channel());
    // glommio sets no `SO_REUSEADDR`, so it cannot bind a port with a connection in TIME_WAIT.
    let addresses = test_support::ports::addresses(200);
    let listening = engine.spawn_on(0, move |_| async move {
        let _guard = Dropped(dropped.clone());
        let listener = addresses.iter().find_map(|it| TcpListener::bind(it).ok()).unwrap();
        let _child = glommio::spawn_local(async move {
            let _guard = Dropped(dropped);
            sleep(FOREVER).await;
        });
        started.send((thread::current().id(), listener.local_addr().unwrap().port())).unwrap();
        while listener.accept().await.is_ok() {}
    });
    let spinning = engine.spawn_on(1, |_| async {
        glommio::spawn_local(crate::cost::spin(true)).detach();
        crate::cost::spin(false).await;
    });
    let (submitted, submission) = mpsc::channel();
    let writing = engine.spawn_on(1, move |shard| async move {
        let pending = shard.write_async(GROUPS[0], "a");
        submitted.send(()).unwrap();
        pending.await
    });
    submission.recv_timeout(TIMEOUT).unwrap();
    let (thread, port) = start.recv_timeout(TIMEOUT).unwrap();
    engine.shutdown();
    assert_eq!(Vec::from_iter(drops.try_iter()), [thread; 2]);
    assert_eq!(join(listening.unwrap()), Err(TaskError::Cancelled));
    assert_eq!(join(spinning.unwrap()), Err(TaskError::Cancelled));
    // A request that was in flight gets its outcome first.
    assert!(matches!(join(writing.unwrap()), Ok(Ok(_) | Err(RequestError::Stopped))));
    assert!(TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err());
}

#[test]
fn a_failed_shard_cancels_started_and_queued_tasks() {
    // At shutdown, a second shard would wait seconds for the failed one.
    let (dir, failure) = (temp_dir(), ShardFailure::default());
    let builder = Engine::builder(EngineConfig { tick: FOREVER, ..single(dir.path(), 2) });
    let builder = failure.install(0, builder).state_machine(|_| Box::<Tally>::default());
    let engine = builder.start().unwrap();
    let held = Arc::new(());
    let own = Arc::clone(&held);
    let started = engine.spawn_on(0, |shard| async move {
        let _held = (own, shard);
        sleep(FOREVER).await;
    });
    run(&engine, |_| async {});
    let release = failure.block();
    let queued = engine.spawn_on(0, |_| async {});
    drop(release);
    assert_eq!(join(started.unwrap()), Err(TaskError::Cancelled));
    assert_eq!(join(queued.unwrap()), Err(TaskError::Cancelled));
    wait_for("the shard fails", || !engine.is_running());
    assert_eq!(Arc::strong_count(&held), 1);
    assert_eq!(engine.spawn_on_each(|_| async {}).unwrap_err(), TaskError::Cancelled);
}
