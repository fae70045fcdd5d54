//! Requests that wait for a key to change.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::inbox::Attendance;
use super::pending::{Pending, Waitable, decode_error, encoded, one_reply};
use super::transaction::only_step;
use super::{Client, Encoded};
use crate::error::{Error, Failure};
use crate::router::{Operation, Until, Waiting, digest_of, millis};
use crate::service::Service;
use crate::wire::{Class, Step};

/// The replies of a query as they change, from [`Client::watch`].
pub struct Watch<S> {
    client: Client<S>,
    query: Result<(Step, Class), Failure>,
    /// The digest of the latest result.
    last: Option<u128>,
}

impl<S: Service> Client<S> {
    /// Follows the reply of a query. It costs nothing until [`Watch::next`] is called, and logs
    /// nothing while it waits.
    pub fn watch(&self, key: impl AsRef<[u8]>, query: S::Query) -> Watch<S> {
        Watch { client: self.clone(), query: only_step(self.queries([(key, query)])), last: None }
    }

    /// Like [`Client::write`], but while the service rejects the command, repeats it whenever the
    /// key changes. After `limit`, it returns the last rejection. Each attempt has the client's
    /// timeout.
    ///
    /// Dropping the result ends the wait before this client's later writes take effect. An attempt
    /// that has already been sent to its range may still be applied.
    pub fn write_when_ready(
        &self,
        key: impl AsRef<[u8]>,
        command: S::Command,
        limit: Duration,
    ) -> Pending<S::Reply, S::Error> {
        let step = only_step(self.commands(None, [(key, command)]));
        let presence = Arc::new(());
        let operation =
            self.waiting(step, Until::Accepted(millis(limit), Arc::downgrade(&presence)));
        let queue = self.routers.choose(&operation);
        let receiver = queue.push(operation, limit.saturating_add(self.timeout), None);
        Pending::new(receiver, one_reply, true)
            .keeping(Attendance::new(presence, Arc::clone(queue)))
    }

    fn waiting(&self, step: Result<(Step, Class), Failure>, until: Until) -> Encoded {
        let ((step, class), timeout_ms) = (step?, millis(self.timeout));
        let bytes = step.key.len() + step.input.len();
        Ok((
            Operation::Waiting(Box::new(Waiting { step, class, timeout_ms, until, id: None })),
            bytes,
        ))
    }
}

impl<S: Service> Watch<S> {
    /// Returns the current reply at the first call, and afterwards waits for a write that changes
    /// it. It may skip replies, but never the last. Await it, or block with [`Waitable::wait`].
    /// Dropping the future loses nothing.
    ///
    /// # Errors
    /// The service's error, which counts as a reply. A failure, such as a range that does not
    /// reply within the client's timeout, leaves the watch usable.
    #[allow(clippy::should_implement_trait, reason = "it is async, as in a stream")]
    pub fn next(&mut self) -> Waitable<impl Future<Output = Result<S::Reply, Error<S::Error>>>> {
        Waitable::new(async move {
            let operation = self.client.waiting(self.query.clone(), Until::Differs(self.last));
            let receiver = self.client.push(operation, Duration::MAX);
            let result = encoded(receiver, false).await;
            let reply = result.as_ref().map(|output| &output.replies()[0]);
            self.last = digest_of(reply).or(self.last);
            Ok(one_reply(result.map_err(decode_error)?).map_err(Failure::MalformedReply)?)
        })
    }
}

impl<S> fmt::Debug for Watch<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}
