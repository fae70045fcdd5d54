//! The result of a task, as its spawner sees it.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::signal::Signal;
use crate::host::mesh;
use crate::telemetry::blocking;
use crate::telemetry::wakers::GuardedSender;

/// The reason a task has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TaskError {
    /// The node has no shard with this index. The task was not started.
    #[error("cannot spawn the task: this node has no shard {0}")]
    UnknownShard(usize),
    /// The queue of this shard is full. The task was not started.
    #[error("cannot spawn the task: the queue of shard {0} is full; retry later")]
    Busy(usize),
    /// The task was cancelled through its handle, or its shard has stopped.
    #[error("the task was cancelled, or its shard has stopped")]
    Cancelled,
    /// The task panicked with this message. Its shard keeps running.
    #[error("the task panicked: {0}")]
    Panicked(String),
    /// [`TaskHandle::wait`] was called on a shard's thread. The task keeps running.
    #[error("cannot block on a shard's thread; await the task instead")]
    WouldBlock,
}

/// A task on a shard. Get its result with [`TaskHandle::wait`] or `.await`, on any thread if the
/// result is `Send`. Dropping the handle leaves the task running.
pub struct TaskHandle<T> {
    output: oneshot::Receiver<T>,
    /// Fires once the task's future has been dropped.
    ended: oneshot::AsyncReceiver<Result<(), TaskError>>,
    signal: Arc<Signal>,
}

/// The shard's end of a [`TaskHandle`].
pub(super) struct Control {
    pub(super) ended: GuardedSender<Result<(), TaskError>>,
    pub(super) signal: Arc<Signal>,
}

impl<T> TaskHandle<T> {
    /// Creates the handle of a task on `shard`, with the sender of the task's output.
    pub(super) fn new(shard: &Arc<mesh::Waker>) -> (Self, oneshot::Sender<T>, Control) {
        let (send_output, output) = oneshot::channel();
        let (send_ended, ended) = oneshot::async_channel();
        let signal = Signal::new(Arc::clone(shard));
        let control =
            Control { ended: GuardedSender::new(send_ended), signal: Arc::clone(&signal) };
        (Self { output, ended, signal }, send_output, control)
    }

    /// Blocks until the task has ended and its future has been dropped.
    ///
    /// # Errors
    /// [`TaskError::Panicked`] or [`TaskError::Cancelled`]. On a shard's thread,
    /// [`TaskError::WouldBlock`] unless the task has already ended.
    pub fn wait(self) -> Result<T, TaskError> {
        let has_ended = self.ended.has_message() || self.ended.is_closed();
        if !has_ended && blocking::refuse("TaskHandle::wait") {
            return Err(TaskError::WouldBlock);
        }
        futures_lite::future::block_on(self)
    }

    /// Makes the shard drop the task instead of polling it again. Requests that the task has
    /// submitted continue. Has no effect on a task that has ended.
    pub fn cancel(&self) {
        self.signal.cancel();
    }
}

fn result<T>(
    ended: Option<Result<(), TaskError>>,
    output: &oneshot::Receiver<T>,
) -> Result<T, TaskError> {
    ended.unwrap_or(Err(TaskError::Cancelled))?;
    output.try_recv().map_err(|_| TaskError::Cancelled)
}

impl<T> Future for TaskHandle<T> {
    type Output = Result<T, TaskError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.ended).poll(context).map(|ended| result(ended.ok(), &self.output))
    }
}

impl<T> std::fmt::Debug for TaskHandle<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TaskHandle").finish_non_exhaustive()
    }
}
