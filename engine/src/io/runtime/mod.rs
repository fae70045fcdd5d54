//! CPU topology, and shard threads with their glommio executors. Only this module uses glommio.
//!
//! An [`EventLoop`] runs inside one glommio task, and normally sleeps in its own ring. It returns a
//! [`Pause`] only when glommio may have work for an embedder's tasks. See decision 0096.
//! Without the locked memory for an executor, a loop whose embedder needs none runs by itself.

mod alarm;
mod allocator;
mod doorbell;
mod notifier;
mod processors;

use std::cell::{Cell, OnceCell};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, SendTimeoutError};
use glommio::{Latency, LocalExecutorBuilder, Placement, PoolPlacement, Shares};

use self::alarm::Alarm;
pub(crate) use self::alarm::{has_executor, resume_loop};
pub use self::allocator::SmallIoPages;
use self::doorbell::Doorbell;
use self::notifier::LeakedReferences;
pub(crate) use self::processors::{NodeCpus, ShardCpu};
use crate::api::error::StartError;
use crate::api::panics::panic_message;
use crate::io::disk::pool::{STACK_BYTES_MIN, stack_bytes_at_least};
use crate::io::log::memlock_kib;

/// The locked memory that glommio needs to start an executor, in KiB.
pub(crate) const MEMLOCK_KIB: u64 = 512;
/// The size of the buffer that glommio registers with its rings. It allows no smaller one.
const IO_MEMORY_BYTES: usize = 64 << 10;
/// How long after a reactor poll `yield_if_needed` starts to yield. It is set on the loop's task
/// queue, not on the executor, whose first poll the alarm cannot guard.
const PREEMPT_AFTER: Duration = Duration::from_millis(1);
/// How long the first thread of a shard gets to start its executor.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// The glommio tasks of a [`Driver::start`]: its own, and that of the loop.
const DRIVER_TASKS: usize = 2;

/// The work of a shard's thread.
pub(crate) trait EventLoop {
    /// Runs until the loop has ended or glommio needs the thread. `tasks_ran` tells whether glommio
    /// ran tasks of its own during the last pause.
    fn run(&mut self, tasks_ran: bool) -> Pause;

    /// Reports the panic of a task that was spawned directly on glommio.
    fn task_panicked(&mut self, message: &str);
}

/// Why an [`EventLoop`] has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    /// Poll glommio's reactor and run its tasks, without sleeping.
    Poll,
    /// Sleep in glommio for at most this long, until the doorbell or [`resume_loop`].
    Park(Duration),
    /// The loop has ended.
    Stop,
}

/// A running shard thread.
pub(crate) struct ShardThread(JoinHandle<Result<(), StartError>>);

impl ShardThread {
    /// Waits for the thread to exit.
    pub(crate) fn join(self) -> Result<(), StartError> {
        self.0.join().map_err(|panic| thread_error(panic_message(&*panic)))?
    }
}

/// Runs an event loop on a thread of its own, pinned to a processor if one is given.
///
/// `open` creates the loop on that thread. A signal on the eventfd `doorbell` ends a
/// [`Pause::Park`]. If glommio `is_optional`, the thread also runs without an executor.
pub(crate) fn spawn(
    name: String,
    processor: Option<usize>,
    is_optional: bool,
    doorbell: OwnedFd,
    open: impl FnOnce() -> Option<Box<dyn EventLoop>> + Send + 'static,
) -> Result<ShardThread, StartError> {
    let open: Open = Box::new(move || Some((open()?, doorbell)));
    let start = |work: Receiver<Open>| {
        let run = move || run_thread(processor, is_optional, Box::new(move || work.recv().ok()?()));
        // An on-disk state machine may read here too.
        let stack_bytes = stack_bytes_at_least(STACK_BYTES_MIN);
        thread::Builder::new().name(name.clone()).stack_size(stack_bytes).spawn(run)
    };
    hand_over(open, START_TIMEOUT, start).map(ShardThread).map_err(thread_error)
}

/// Starts threads until one takes `work` or exits, and returns that one.
///
/// A thread that loses its CPU for 100 ms in glommio's first reactor poll parks before it has an
/// [`Alarm`], and nothing can wake it. It is abandoned. One that was only late finds no work.
fn hand_over<W, T>(
    mut work: W,
    mut timeout: Duration,
    mut start: impl FnMut(Receiver<W>) -> io::Result<T>,
) -> io::Result<T> {
    loop {
        let (sender, receiver) = crossbeam_channel::bounded(0);
        let thread = start(receiver)?;
        let Err(SendTimeoutError::Timeout(unsent)) = sender.send_timeout(work, timeout) else {
            return Ok(thread);
        };
        tracing::warn!(?timeout, "shard thread did not start; starting another");
        (work, timeout) = (unsent, 2 * timeout);
    }
}

fn thread_error(error: impl ToString) -> StartError {
    StartError::Thread(error.to_string())
}

type Paused = (Box<dyn EventLoop>, Doorbell);
/// Returns the loop and the eventfd of its doorbell.
type Open = Box<dyn FnOnce() -> Option<(Box<dyn EventLoop>, OwnedFd)> + Send>;

/// The state of a thread. It is kept outside the executor, which a panicking task unwinds.
#[derive(Default)]
struct Driver {
    alarm: OnceCell<Rc<Alarm>>,
    open: Cell<Option<Open>>,
    /// Empty while the loop runs, so that a panic of its own drops it.
    paused: Cell<Option<Paused>>,
    /// Counts the tasks started for the loop. An older one survives a panic in another task queue.
    generation: Cell<u64>,
    /// A panic has ended [`Driver::start`], and it has not run again. After a panic in the default
    /// task queue it never does, and the previous task keeps running the loop.
    is_restarting: Cell<bool>,
    leaked: Cell<Option<LeakedReferences>>,
}

/// Unwinds the executor when the loop has ended but [`Driver::start`] cannot return.
struct Stopped;

/// Returns whether an executor was refused by the kernel, or by glommio's own check of the limit,
/// whose error has no kind.
fn lacks_locked_memory(error: &io::Error) -> bool {
    error.kind() == ErrorKind::OutOfMemory || memlock_kib().is_some_and(|kib| kib < MEMLOCK_KIB)
}

/// Runs the loop directly on this thread. It then always sleeps in its own ring.
fn run_without_executor(processor: Option<usize>, open: Open) -> Result<(), StartError> {
    processor.map(processors::pin_thread).transpose().map_err(thread_error)?;
    if let Some((mut event_loop, _doorbell)) = open() {
        while event_loop.run(false) != Pause::Stop {}
    }
    Ok(())
}

fn run_thread(processor: Option<usize>, is_optional: bool, open: Open) -> Result<(), StartError> {
    let placement = processor.map_or(Placement::Unbound, Placement::Fixed);
    let builder = LocalExecutorBuilder::new(placement).io_memory(IO_MEMORY_BYTES).ring_depth(64);
    // By default, blocking work would run on the shard's own CPU.
    let builder = builder.blocking_thread_pool_placement(PoolPlacement::Unbound(1));
    let executor = match builder.make().map_err(io::Error::from) {
        Ok(executor) => executor,
        Err(error) if !lacks_locked_memory(&error) => return Err(thread_error(error)),
        Err(_) if is_optional => return run_without_executor(processor, open),
        Err(error) => return Err(StartError::Uring(error)),
    };
    let driver = Rc::new(Driver { open: Cell::new(Some(open)), ..Driver::default() });
    loop {
        let panic = match catch_unwind(AssertUnwindSafe(|| executor.run(driver.start()))) {
            Ok(result) => {
                if let Some(leaked) = driver.leaked.take().filter(|_| result.is_ok()) {
                    // SAFETY: both tasks have finished. Only the alarm and the loop's task have
                    // held their wakers, and each gives up a waker when it calls it.
                    unsafe { leaked.release(&executor, DRIVER_TASKS) };
                }
                return result;
            }
            Err(panic) if panic.is::<Stopped>() => return Ok(()),
            Err(panic) => panic,
        };
        if driver.is_restarting.replace(true) {
            // The loop's task may be gone now, and no other can be started.
            resume_unwind(panic);
        }
        let Some((mut event_loop, doorbell)) = driver.paused.take() else { resume_unwind(panic) };
        event_loop.task_panicked(panic_message(&*panic));
        driver.paused.set(Some((event_loop, doorbell)));
        resume_loop();
    }
}

impl Driver {
    /// Runs the loop in a new task queue, which the tasks that it spawns inherit. glommio never
    /// schedules a queue again once one of its tasks has panicked.
    async fn start(self: &Rc<Self>) -> Result<(), StartError> {
        self.is_restarting.set(false);
        let generation = self.generation.get() + 1;
        self.generation.set(generation);
        if generation == 1 {
            // SAFETY: the executor polls this function directly, as a task.
            let leaked = unsafe { LeakedReferences::detect() };
            self.leaked.set(leaked.await);
        }
        let alarm = match self.alarm.get() {
            Some(alarm) => Rc::clone(alarm),
            None => Alarm::install().await,
        };
        self.alarm.get_or_init(|| Rc::clone(&alarm));
        let latency = Latency::Matters(PREEMPT_AFTER);
        let queue = glommio::executor().create_task_queue(Shares::default(), latency, "shard");
        let driver = Rc::clone(self);
        let task = async move {
            // Arms the preemption timer of this queue.
            driver.wait(&alarm, generation, Duration::ZERO).await;
            driver.drive(&alarm, generation).await;
            // Lets glommio drop cancelled tasks, and then cancel their I/O and close their files.
            alarm.wait(Duration::ZERO).await;
            alarm.wait(Duration::ZERO).await;
            if driver.is_restarting.get() {
                resume_unwind(Box::new(Stopped));
            }
            // Keeps glommio awake until the executor has returned.
            alarm.ring_again();
        };
        glommio::spawn_local_into(task, queue).map_err(thread_error)?.await;
        Ok(())
    }

    /// Waits for the alarm. Never returns if a newer task has taken over the loop meanwhile.
    async fn wait(&self, alarm: &Alarm, generation: u64, timeout: Duration) {
        alarm.wait(timeout).await;
        if self.generation.get() != generation {
            alarm.ring_again();
            std::future::pending().await
        }
    }

    async fn drive(&self, alarm: &Alarm, generation: u64) {
        if let Some(open) = self.open.take() {
            self.paused.set(open().map(|(event_loop, fd)| (event_loop, Doorbell::new(fd))));
        }
        glommio::executor().executor_stats();
        let mut tasks_ran = false;
        while let Some((mut event_loop, doorbell)) = self.paused.take() {
            let timeout = match event_loop.run(tasks_ran) {
                Pause::Poll => Duration::ZERO,
                Pause::Park(timeout) => {
                    doorbell.listen();
                    timeout
                }
                Pause::Stop => break,
            };
            self.paused.set(Some((event_loop, doorbell)));
            self.wait(alarm, generation, timeout).await;
            // Reading the count resets it. It includes the previous poll of this task.
            tasks_ran = glommio::executor().executor_stats().tasks_executed() > 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_does_not_take_its_work_is_replaced() {
        let mut stuck = None;
        let start = |work: Receiver<u8>| {
            if stuck.is_none() {
                stuck = Some(work);
                return Ok(None);
            }
            Ok(Some(thread::spawn(move || work.recv())))
        };
        let thread = hand_over(7, Duration::from_millis(1), start).unwrap();
        assert_eq!(thread.unwrap().join().unwrap(), Ok(7));
        assert!(stuck.unwrap().recv().is_err());
    }

    #[test]
    fn a_thread_that_fails_is_returned() {
        assert_eq!(hand_over(7, START_TIMEOUT, |_| Ok("failed")).unwrap(), "failed");
    }
}
