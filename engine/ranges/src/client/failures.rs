//! The commands of timers and messages that have failed.

use std::fmt;
use std::marker::PhantomData;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;

use super::pending::{Pending, decode_error, decode_typed};
use super::{Client, check_bounds};
use crate::bounds::KeyRange;
use crate::error::{Error, Failure};
use crate::router::{Operation, Output};
use crate::service::Service;
use crate::wire::{Failed, Origin, StepError};

/// The command of a timer or a message that has failed, from [`Client::failed_commands`].
pub struct FailedCommand<S> {
    key: Bytes,
    name: Bytes,
    failed: Failed,
    service: PhantomData<fn() -> S>,
}

impl<S: Service> Client<S> {
    /// Returns the first commands of timers and messages that have failed on the keys of `range`,
    /// in the order of their keys and times. It returns none only if there are none.
    ///
    /// They stay until they are [discarded](Client::discard), and are not repeated.
    pub fn failed_commands(
        &self,
        range: impl Into<KeyRange>,
    ) -> Pending<Vec<FailedCommand<S>>, S::Error> {
        let range = range.into();
        let operation = check_bounds(&range).map(|()| (Operation::Failures(range.into()), 0));
        self.submit(operation, |output| {
            let Output::Failures(items) = output else { unreachable!("it has asked for those") };
            let typed =
                |(key, name, failed)| FailedCommand { key, name, failed, service: PhantomData };
            Ok(items.into_iter().map(typed).collect())
        })
    }

    /// Deletes a failed command. Repeating the call does no harm. The node logs it, and a remote
    /// client needs an operator's token.
    pub fn discard(&self, failed: &FailedCommand<S>) -> Pending<(), S::Error> {
        let item = Box::new((failed.key.clone(), failed.name.clone()));
        self.submit_destructive(Ok((Operation::Discard(item), failed.key.len())))
    }
}

impl<S: Service> FailedCommand<S> {
    /// Returns the key on which the command has failed.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the key that has sent it, if it was a message.
    #[must_use]
    pub fn sender(&self) -> Option<&[u8]> {
        if let Origin::Message(sender) = &self.failed.origin { Some(sender) } else { None }
    }

    /// Returns the name of its timer, if it had one.
    #[must_use]
    pub fn timer(&self) -> Option<&[u8]> {
        if let Origin::Timer(name) = &self.failed.origin { Some(name) } else { None }
    }

    /// Returns the [log's time](crate::Rows::now) at the failure.
    #[must_use]
    pub fn time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.failed.time_ms)
    }

    /// Returns the command.
    ///
    /// # Errors
    /// [`Failure::Malformed`] if it does not decode.
    pub fn command(&self) -> Result<S::Command, Failure> {
        decode_typed("command", &self.failed.command).map_err(Failure::Malformed)
    }

    /// Returns the error that a caller would have got. Its details are only in the nodes' logs.
    #[must_use]
    pub fn error(&self) -> Error<S::Error> {
        decode_error(StepError { position: 0, fault: self.failed.fault.clone() }.into())
    }
}

impl<S: Service<Error: fmt::Debug>> fmt::Debug for FailedCommand<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("FailedCommand");
        fields.field("key", &self.key).field("origin", &self.failed.origin);
        fields.field("error", &self.error()).finish_non_exhaustive()
    }
}
