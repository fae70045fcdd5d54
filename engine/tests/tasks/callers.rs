//! Wakers, callbacks and closures that panic on a shard's thread.

use std::pin::{Pin, pin};
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};

use engine::{AdminStep, GroupId, NodeId};
use futures_lite::future::block_on;
use test_support::temp_dir;
use test_support::wait::TIMEOUT;

use crate::support::{metric, single};
use crate::{GROUPS, count, quiet_node, run, start};

/// Reports its call and panics, like the waker of a single-threaded runtime on another thread.
struct Panics(mpsc::Sender<()>);

impl Wake for Panics {
    fn wake(self: Arc<Self>) {
        self.0.send(()).unwrap();
        panic!("woken on another thread");
    }
}

/// Registers a waker that panics. The result reports its call.
fn register(future: Pin<&mut impl Future>) -> mpsc::Receiver<()> {
    let (woken, wakeup) = mpsc::channel();
    let waker = Waker::from(Arc::new(Panics(woken)));
    assert!(future.poll(&mut Context::from_waker(&waker)).is_pending());
    wakeup
}

#[test]
fn a_waker_that_panics_affects_only_its_caller() {
    let dir = temp_dir();
    let engine = start(single(dir.path(), 2));
    assert!(engine.wait_for_leaders(TIMEOUT));
    // Nothing completes until the wakers are registered.
    let ((entered, entry), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
    assert!(engine.run_on(0, move |_| {
        entered.send(()).unwrap();
        released.recv().unwrap();
    }));
    entry.recv_timeout(TIMEOUT).unwrap();

    let (client, mut events) = (engine.client(), engine.event_stream());
    let mut write = pin!(client.write(GROUPS[0], "a"));
    let mut task = pin!(engine.spawn_on(0, |_| async { 7 }).unwrap());
    let mut event = pin!(events.recv());
    let wakeups = [register(write.as_mut()), register(task.as_mut()), register(event.as_mut())];
    release.send(()).unwrap();
    // Its election is an event.
    client.admin_step(GroupId(3), AdminStep::create([NodeId(1)])).wait().unwrap();
    wakeups.iter().for_each(|wakeup| wakeup.recv_timeout(TIMEOUT).unwrap());

    assert_eq!(count(client.write(GROUPS[0], "b").wait()), 2);
    assert_eq!((count(block_on(write)), block_on(task)), (1, Ok(7)));
    assert!(block_on(event).is_some());
    assert!(engine.is_running());
}

#[test]
fn a_panic_in_a_closure_a_callback_or_a_local_waker_ends_only_that_call() {
    let (_dir, engine) = quiet_node();
    assert!(engine.run_on(0, |shard| {
        shard.write(GROUPS[0], "a", |_| panic!("in the callback"));
        panic!("in the closure");
    }));
    let counts = run(&engine, |shard| async move {
        let mut second = shard.write_async(GROUPS[0], "b");
        let _wakeup = register(Pin::new(&mut second));
        let third = shard.write_async(GROUPS[0], "c").await;
        [count(second.await), count(third)]
    });
    assert_eq!((counts, metric(&engine, "task_panics")), ([2, 3], 3));
    assert!(engine.is_running());
}
