//! Typed administrative requests from any thread.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use raft_core::GroupId;

use super::client::{Client, Pending};
use crate::api::admin_step::{AdminStep, AdminStepError};

/// An [`AdminStep`] in flight. Get its result with [`PendingAdmin::wait`] or `.await`. Dropping it
/// does not cancel the step.
#[derive(Debug)]
#[must_use = "the result says whether the step had an effect"]
pub struct PendingAdmin<T> {
    pending: Pending,
    step: AdminStep<T>,
}

impl<T> PendingAdmin<T> {
    /// Blocks until the step completes, like [`Pending::wait`].
    ///
    /// # Errors
    /// [`AdminStepError`] with the reason that the request failed or was refused.
    pub fn wait(self) -> Result<T, AdminStepError> {
        self.step.decode(self.pending.wait())
    }

    /// Like [`PendingAdmin::wait`], but returns `None` after `timeout`. The step then stays in
    /// flight and may still take effect.
    #[must_use]
    pub fn wait_timeout(&self, timeout: Duration) -> Option<Result<T, AdminStepError>> {
        self.pending.wait_timeout(timeout).map(|outcome| self.step.decode(outcome))
    }
}

impl<T> Future for PendingAdmin<T> {
    type Output = Result<T, AdminStepError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.pending).poll(context).map(|outcome| self.step.decode(outcome))
    }
}

impl Client {
    /// Like [`Client::admin`], but completes with a typed result instead of text.
    ///
    /// ```
    /// use engine::{AdminError, AdminStep, AdminStepError, Client, GroupId, NodeId, RequestError};
    ///
    /// fn print_voters(client: &Client, group: GroupId) -> Result<(), AdminStepError> {
    ///     match client.admin_step(group, AdminStep::create([NodeId(1)])).wait() {
    ///         Err(AdminStepError::Request(RequestError::Refused(AdminError::Exists))) => {}
    ///         created => created?,
    ///     }
    ///     let report = client.admin_step(group, AdminStep::status()).wait()?;
    ///     println!("{:?}", report.conf.voters);
    ///     Ok(())
    /// }
    /// ```
    pub fn admin_step<T>(&self, group: GroupId, step: AdminStep<T>) -> PendingAdmin<T> {
        let (group, op) = step.request(group, self.view());
        PendingAdmin { pending: self.submit(group, op), step }
    }
}
