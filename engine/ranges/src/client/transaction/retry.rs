//! Runs a closure until its transaction commits, or its error is known to be real.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;

use futures_lite::FutureExt;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Transaction;
use super::run::{Footprint, Run};
use crate::client::Client;
use crate::client::pending::{Waitable, decode_error, decode_typed};
use crate::codec::{Encoding, encode};
use crate::error::{Error, Failure};
use crate::limits::{REQUEST_BYTES_MAX, check_size};
use crate::plant::Plant;
use crate::request_id::RequestId;
use crate::router::{Goal, Operation, Output, Session, Submission};
use crate::service::Service;
use crate::sync::lock;
use crate::wire::{Class, Draft, Fault, StepError};

type Outcome<T, S> = Result<T, Error<<S as Service>::Error>>;

/// A caller's ID, with the functions that store and load the value of its closure.
struct Identity<T> {
    id: RequestId,
    encode: fn(&T, Encoding) -> Result<Vec<u8>, Failure>,
    decode: fn(&[u8]) -> Result<T, String>,
}

impl<S: Service> Client<S> {
    /// Runs a closure that reads keys, scans spans and issues commands as one strictly serializable
    /// transaction, and returns its value. Await the result, or block with [`Waitable::wait`].
    ///
    /// The commands are applied only if the closure returns `Ok`, and all its reads still hold.
    /// Otherwise it **runs again**, now with its keys locked, so it must have no other effects. A
    /// run that is discarded may see reads that never held together, but its value, error or panic
    /// never reaches the caller. The client's timeout covers all runs. Each run calls a clone of
    /// the closure.
    ///
    /// ```
    /// # use ranges::kv::{Command, Get, KeyValue, Mismatch};
    /// # use ranges::{Client, Error};
    /// # type Outcome<T> = Result<T, Error<Mismatch>>;
    /// /// Moves a value to another key, and returns whether there was one.
    /// async fn rename(kv: &Client<KeyValue>, from: &str, to: &str) -> Outcome<bool> {
    ///     kv.transact(async |tx| {
    ///         let Some(value) = tx.read(from, Get).await? else { return Ok(false) };
    ///         tx.write(from, Command::Delete);
    ///         tx.write(to, Command::Put(value));
    ///         Ok(true)
    ///     }).await
    /// }
    /// ```
    pub fn transact<T, F: AsyncFnOnce(Transaction<S>) -> Outcome<T, S> + Clone>(
        &self,
        closure: F,
    ) -> Waitable<impl Future<Output = Outcome<T, S>> + use<S, T, F>> {
        Waitable::new(run(self.clone(), None, closure))
    }

    /// Like [`Client::transact`], for a caller that may repeat the request on any node. Of all
    /// calls with this ID, one commits or is rejected, and the others get its value or error. They
    /// may still run their closures.
    ///
    /// Those may use other keys, so the call also needs one range that the ID chooses.
    pub fn transact_with_id<T, F>(
        &self,
        id: RequestId,
        closure: F,
    ) -> Waitable<impl Future<Output = Outcome<T, S>> + use<S, T, F>>
    where
        T: Serialize + DeserializeOwned,
        F: AsyncFnOnce(Transaction<S>) -> Outcome<T, S> + Clone,
    {
        let decode = |bytes: &[u8]| decode_typed("value of the transaction", bytes);
        let identity = Identity { id, encode: encode_result::<T>, decode };
        Waitable::new(run(self.clone(), Some(identity), closure))
    }
}

/// With `AsyncFnMut`, the compiler cannot prove the future `Send` if the closure has a reference.
async fn run<S: Service, T>(
    client: Client<S>,
    identity: Option<Identity<T>>,
    closure: impl AsyncFnOnce(Transaction<S>) -> Outcome<T, S> + Clone,
) -> Outcome<T, S> {
    let session = Arc::<Session>::default();
    match repeat(client, identity, closure, Arc::clone(&session)).await {
        Err(Error::Failed(failure))
            if session.is_in_doubt() && !failure.may_have_been_applied() =>
        {
            Err(Failure::Uncertain.into())
        }
        outcome => outcome,
    }
}

async fn repeat<S: Service, T>(
    client: Client<S>,
    identity: Option<Identity<T>>,
    closure: impl AsyncFnOnce(Transaction<S>) -> Outcome<T, S> + Clone,
    session: Arc<Session>,
) -> Outcome<T, S> {
    let (mut footprint, mut next_run) = (Footprint::default(), Run::default());
    loop {
        let transaction = Transaction::new(client.clone(), Arc::clone(&session), next_run);
        let (closure, own) = (closure.clone(), transaction.clone());
        let call = async move { closure(own).await };
        let mut result = AssertUnwindSafe(call).catch_unwind().await;
        let mut run = std::mem::take(&mut *lock(&transaction.run));
        let draft = match (&identity, &result) {
            (Some(identity), Ok(outcome)) if run.failure.is_none() => {
                draft::<S, T>(identity, outcome, client.routers.encoding())
                    .map_err(|it| run.fail(it))
                    .ok()
                    .flatten()
            }
            _ => None,
        };
        if let Some(failure) = run.failure.take() {
            result = Ok(Err(failure.into()));
        }
        let (commits, class, bytes) = (matches!(result, Ok(Ok(_))), run.class, run.bytes);
        footprint.add(&run, !commits);
        let submit = |claims, class, goal| {
            let submission = Submission { session: Arc::clone(&session), claims, class, goal };
            transaction.submit(Operation::Closure(Box::new(submission)), bytes)
        };
        let output = match commits || !Plant::ErrorNotValidated.is_enabled() {
            true => {
                let class = Class { may_use_reserve: class.may_use_reserve || !commits, ..class };
                let goal =
                    Goal::Commit(identity.as_ref().map(|identity| (identity.id, None, draft)));
                submit(run.into_claims(commits)?, class, goal).await.map_err(decode_error)?
            }
            false => Output::Replies(Vec::new()),
        };
        match (output, &identity) {
            (Output::Stale(key), _) => footprint.note_stale(key),
            (Output::Recorded(stored), Some(identity)) => {
                let value = stored.first().map_or(&[][..], |value| value);
                return Ok((identity.decode)(value).map_err(Failure::MalformedReply)?);
            }
            _ => return result.unwrap_or_else(|panic| resume_unwind(panic)),
        }
        let class = Class { may_use_reserve: true, ..class };
        let mut held = submit(footprint.claims()?, class, Goal::Hold).await;
        // One of the repeated queries may have failed, which is for the closure to handle.
        let has_failed = matches!(
            held,
            Err(Error::Rejected { .. }
                | Error::Failed(
                    Failure::Panicked(_) | Failure::Malformed(_) | Failure::TooLarge(_)
                ))
        );
        if has_failed && footprint.drop_reads() {
            held = submit(footprint.claims()?, class, Goal::Hold).await;
        }
        next_run = Run::after_hold(footprint.prefetched(held.map_err(decode_error)?.replies()));
    }
}

/// Returns the verdict to store for an ID. A failure is none, so a repetition may still succeed.
fn draft<S: Service, T>(
    identity: &Identity<T>,
    outcome: &Outcome<T, S>,
    encoding: Encoding,
) -> Result<Option<Draft>, Failure> {
    Ok(match outcome {
        Ok(value) => Some(Ok(vec![Some((identity.encode)(value, encoding)?.into())])),
        Err(Error::Rejected { position, error }) => {
            let fault = Fault::Rejected(encode_result(error, encoding)?.into());
            Some(Err(StepError { position: *position, fault }))
        }
        Err(Error::Failed(_)) => None,
    })
}

fn encode_result<T: Serialize>(value: &T, encoding: Encoding) -> Result<Vec<u8>, Failure> {
    let subject = "the result of the transaction";
    let encoded = encode("result of the transaction", value, encoding)?;
    check_size(subject, encoded.len(), REQUEST_BYTES_MAX).map_err(Failure::TooLarge)?;
    Ok(encoded)
}
