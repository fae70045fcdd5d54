//! A level-triggered wake-up of the event loop while glommio has the thread.
//!
//! Waking a glommio task is not enough. If the preemption timer expires between a reactor poll and
//! the first task, glommio 0.9 parks although tasks are runnable. So once the alarm has rung, it
//! keeps one of two events pending until the loop resets it, and glommio parks past neither:
//!
//! - a message in a shared channel, whose waker schedules the loop and starts the timer;
//! - a short timer, whose waker waits for the message again.
//!
//! It takes two, because glommio calls a waker while the registry of its own kind is borrowed.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use glommio::channels::shared_channel::{self, ConnectedReceiver, ConnectedSender};
use glommio::timer::Timer;

/// How long glommio may park while the alarm rings.
const REPEAT_AFTER: Duration = Duration::from_micros(200);

thread_local! {
    /// The alarm of this thread. Wakers must be `Send`, so they cannot hold it.
    static ALARM: RefCell<Weak<Alarm>> = const { RefCell::new(Weak::new()) };
}

/// Resumes this thread's event loop if it is paused. Safe to call from any waker.
pub(crate) fn resume_loop() {
    with_alarm(Alarm::ring);
}

/// Returns whether this thread's event loop runs inside a glommio executor.
pub(crate) fn has_executor() -> bool {
    ALARM.with_borrow(|alarm| alarm.strong_count() > 0)
}

fn with_alarm(act: fn(&Alarm)) {
    if let Ok(Some(alarm)) = ALARM.try_with(|alarm| alarm.borrow().upgrade()) {
        act(&alarm);
    }
}

/// A waker that acts on the alarm of the thread that calls it.
struct Action(fn(&Alarm));

impl Wake for Action {
    fn wake(self: Arc<Self>) {
        with_alarm(self.0);
    }
}

pub(super) struct Alarm {
    sender: ConnectedSender<()>,
    receiver: ConnectedReceiver<()>,
    /// The channel holds its one message.
    is_ringing: Cell<bool>,
    /// `on_message` is registered with the channel.
    is_listening: Cell<bool>,
    repeat: Cell<Option<Timer>>,
    /// The waker of the glommio task that runs the loop.
    sleeper: RefCell<Option<Waker>>,
    on_message: Waker,
    on_repeat: Waker,
    on_deadline: Waker,
}

impl Alarm {
    /// Creates the alarm of this thread. It is ringing.
    pub(super) async fn install() -> Rc<Self> {
        let (sender, receiver) = shared_channel::new_bounded(1);
        // Each end connects once the other has been polled, so this function never suspends.
        let mut sender = pin!(sender.connect());
        is_ready(sender.as_mut(), Waker::noop());
        let waker = |act| Waker::from(Arc::new(Action(act)));
        let alarm = Rc::new(Self {
            receiver: receiver.connect().await,
            sender: sender.await,
            is_ringing: Cell::new(false),
            is_listening: Cell::new(false),
            repeat: Cell::new(None),
            sleeper: RefCell::new(None),
            on_message: waker(Self::deliver),
            on_repeat: waker(Self::ring_again),
            on_deadline: waker(Self::ring),
        });
        ALARM.set(Rc::downgrade(&alarm));
        alarm.ring_again();
        alarm
    }

    /// Lets glommio run until the alarm rings, or for at most `timeout`. Even with a zero timeout,
    /// glommio polls its reactor and gives each runnable task a poll.
    pub(super) async fn wait(&self, timeout: Duration) {
        self.reset();
        let mut deadline = (!timeout.is_zero()).then(|| Timer::new(timeout));
        if deadline.as_mut().is_none_or(|timer| is_ready(Pin::new(timer), &self.on_deadline)) {
            self.ring();
        }
        let mut has_paused = false;
        poll_fn(|context| {
            if std::mem::replace(&mut has_paused, true) {
                return Poll::Ready(());
            }
            self.sleeper.replace(Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
        self.repeat.take();
    }

    /// Rings, whatever the previous state.
    pub(super) fn ring_again(&self) {
        self.reset();
        self.ring();
    }

    fn ring(&self) {
        if !self.is_ringing.replace(true) {
            // The channel is empty, and both of its ends are here.
            let _ = self.sender.try_send(());
        }
    }

    /// Empties the channel, and waits for its next message.
    fn reset(&self) {
        let receive = || is_ready(pin!(self.receiver.recv()), &self.on_message);
        if self.is_ringing.replace(false) {
            receive();
        }
        if !self.is_listening.replace(true) {
            receive();
        }
    }

    fn deliver(&self) {
        self.is_listening.set(false);
        if let Some(sleeper) = self.sleeper.take() {
            sleeper.wake();
        }
        // A timer that is due at its first poll does not register its waker.
        let mut repeat = Timer::new(REPEAT_AFTER);
        while is_ready(Pin::new(&mut repeat), &self.on_repeat) {
            repeat = Timer::new(REPEAT_AFTER);
        }
        self.repeat.set(Some(repeat));
    }
}

/// Polls `future` once, which registers `waker` unless the future is ready.
pub(super) fn is_ready(future: Pin<&mut (impl Future + ?Sized)>, waker: &Waker) -> bool {
    future.poll(&mut Context::from_waker(waker)).is_ready()
}

#[cfg(test)]
mod tests {
    use std::os::unix::thread::JoinHandleExt;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc;
    use std::thread;

    use glommio::{Latency, LocalExecutor, Shares};

    use super::*;

    const PREEMPT_AFTER: Duration = Duration::from_millis(1);

    extern "C" fn stall(_signal: libc::c_int) {
        thread::sleep(2 * PREEMPT_AFTER);
    }

    /// Some of the stalls fall between glommio's reactor poll and its first task.
    #[test]
    fn the_loop_resumes_although_glommio_parks_with_runnable_tasks() {
        static STOP: AtomicBool = AtomicBool::new(false);
        let (resumed, resumptions) = mpsc::sync_channel(1);
        let waits = || async move {
            let alarm = Alarm::install().await;
            let latency = Latency::Matters(PREEMPT_AFTER);
            let queue = glommio::executor().create_task_queue(Shares::default(), latency, "test");
            let own = Rc::clone(&alarm);
            let waits = async move {
                while !STOP.load(Ordering::Relaxed) {
                    own.wait(Duration::ZERO).await;
                    let _ = resumed.try_send(());
                }
                own.ring_again();
            };
            glommio::spawn_local_into(waits, queue).unwrap().await;
        };
        let sleeper = thread::spawn(|| LocalExecutor::default().run(waits()));
        // SAFETY: the handler only sleeps, which is async-signal-safe.
        unsafe { libc::signal(libc::SIGUSR2, stall as *const () as libc::sighandler_t) };
        for _ in 0..100 {
            // A signal would end a park, so see the loop run after the previous one.
            for _ in 0..3 {
                resumptions.recv_timeout(test_support::wait::TIMEOUT).unwrap();
            }
            thread::sleep(Duration::from_micros(100));
            // SAFETY: the thread has not been joined.
            unsafe { libc::pthread_kill(sleeper.as_pthread_t(), libc::SIGUSR2) };
        }
        STOP.store(true, Ordering::Relaxed);
        sleeper.join().unwrap();
    }
}
