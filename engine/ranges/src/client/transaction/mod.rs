//! The calls of a closure in [`Client::transact`]. They are ordinary reads, which its `run`
//! remembers with digests of their results.

mod retry;
mod run;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use self::run::Run;
use super::inbox::Reply;
use super::pending::{decode_error, decode_typed, encoded};
use super::{Client, Encoded, Page, ScanError};
use crate::bounds::KeyRange;
use crate::error::{Error, Failure};
use crate::router::{self, EncodedPage, Operation, Output, ScanRead, Session, Source};
use crate::service::Service;
use crate::spans::Order;
use crate::sync::lock;
use crate::wire::{Action, Class, Fault, Step, StepKind, item_digest, verdict_digest};

/// A key of a scan, with its reply or its error.
type Item = (Bytes, Result<Bytes, Error<Bytes>>);

/// One run of a closure in [`Client::transact`]. Cheap to clone.
///
/// Reads and scans see the earlier commands of the run. If a call fails with
/// [`Error::Failed`], so does the transaction, even if the closure goes on.
pub struct Transaction<S> {
    client: Client<S>,
    session: Arc<Session>,
    run: Arc<Mutex<Run>>,
}

impl<S: Service> Transaction<S> {
    /// Runs a query on a key. The read starts with the call, so several can be in flight.
    ///
    /// # Errors
    /// The service's error for the query or an earlier command on this key, or a failure.
    pub fn read(
        &self,
        key: impl AsRef<[u8]>,
        query: S::Query,
    ) -> impl Future<Output = Result<S::Reply, Error<S::Error>>> {
        let step = only_step(self.client.queries([(key, query)]));
        let read = step.map(|(step, class)| self.read_key(step, class));
        async move {
            let reply = read.map_err(|failure| self.fail(failure))?.await.map_err(decode_error)?;
            Ok(self.decode(&reply.unwrap_or_default())?)
        }
    }

    /// Runs queries on several keys at once. The replies have their order.
    ///
    /// # Errors
    /// The first error of [`Transaction::read`], with the index of its query.
    pub async fn read_many<K: AsRef<[u8]>>(
        &self,
        queries: impl IntoIterator<Item = (K, S::Query)>,
    ) -> Result<Vec<S::Reply>, Error<S::Error>> {
        let reads = Vec::from_iter(queries.into_iter().map(|(key, query)| self.read(key, query)));
        let mut replies = Vec::with_capacity(reads.len());
        for (position, read) in reads.into_iter().enumerate() {
            replies.push(read.await.map_err(|error| match error {
                Error::Rejected { error, .. } => Error::Rejected { position, error },
                failure => failure,
            })?);
        }
        Ok(replies)
    }

    /// Runs a query on the first `limit` keys of `range` that have rows. No key of the part that it
    /// has covered can change, appear or vanish before the commit. The service can
    /// [skip keys](Service::skips_key).
    ///
    /// # Errors
    /// The first error, with its key. `?` converts it into an [`Error`].
    pub async fn scan(
        &self,
        range: impl Into<KeyRange>,
        query: S::Query,
        limit: usize,
    ) -> Result<Page<S::Reply>, ScanError<S::Error>> {
        let request = self.client.encode_scan(range.into(), &query, limit);
        self.scan_in(Order::Ascending, request).await
    }

    /// Like [`Transaction::scan`], for the last keys in descending order.
    ///
    /// # Errors
    /// Those of [`Transaction::scan`].
    pub async fn scan_reverse(
        &self,
        range: impl Into<KeyRange>,
        query: S::Query,
        limit: usize,
    ) -> Result<Page<S::Reply>, ScanError<S::Error>> {
        let request = self.client.encode_scan(range.into(), &query, limit);
        self.scan_in(Order::Descending, request).await
    }

    /// Issues a command, which is applied at the commit. Its reply is dropped. If the service
    /// rejects it, the transaction fails, and the error's position counts the run's commands.
    pub fn write(&self, key: impl AsRef<[u8]>, command: S::Command) {
        let step = only_step(self.client.commands(None, [(key, command)]));
        let run = &mut *lock(&self.run);
        if let Err(failure) = step.and_then(|(step, class)| run.add_command(step, class)) {
            run.fail(failure);
        }
    }

    fn new(client: Client<S>, session: Arc<Session>, run: Run) -> Self {
        Self { client, session, run: Arc::new(Mutex::new(run)) }
    }

    fn fail(&self, failure: Failure) -> Failure {
        lock(&self.run).fail(failure)
    }

    fn decode(&self, reply: &[u8]) -> Result<S::Reply, Failure> {
        decode_typed("reply", reply).map_err(|cause| self.fail(Failure::Malformed(cause)))
    }

    /// Starts an operation, with the time that is left of the client's timeout.
    fn submit(&self, operation: Operation, bytes: usize) -> impl Future<Output = Reply> + use<S> {
        let (is_write, operation) = (operation.is_write(), Ok((operation, bytes)));
        let timeout = self.client.timeout.saturating_sub(self.session.elapsed());
        let reply = encoded(self.client.push(operation, timeout), is_write);
        async {
            reply.await.map_err(|error| match error {
                Error::Failed(Failure::Unavailable(cause)) => {
                    Failure::Unavailable(format!("{cause}, or the closure has taken too long"))
                        .into()
                }
                error => error,
            })
        }
    }

    /// Runs a query after the commands for its key, and remembers the result. Returns the reply,
    /// unless the query needs rows and the key has none.
    fn read_key(
        &self,
        Step { key, kind, input, .. }: Step,
        class: Class,
    ) -> impl Future<Output = Result<Option<Bytes>, Error<Bytes>>> {
        let (mut actions, class) = {
            let run = lock(&self.run);
            (run.commands(&key), class.joined(run.class))
        };
        let commands = actions.len();
        actions.push(Action { position: 0, kind, input });
        let steps = Vec::from_iter(actions.iter().map(|action| action.on(&key)));
        let bytes = steps.iter().map(|step| step.key.len() + step.input.len()).sum();
        let source = Source::Closure(Arc::clone(&self.session));
        let prefetched = lock(&self.run).prefetched(&key, &actions);
        let reply = prefetched
            .ok_or_else(|| self.submit(Operation::Read(Box::new((source, steps, class))), bytes));
        async move {
            let result = match reply {
                Ok(prefetched) => Ok(Output::Reply(prefetched)),
                Err(pending) => pending.await,
            };
            let digest = match &result {
                Ok(output) => {
                    lock(&self.run).note_replies(&key, &actions, output.replies());
                    verdict_digest(Ok(output.replies()))
                }
                Err(Error::Rejected { error, .. }) => {
                    verdict_digest(Err(&Fault::Rejected(error.clone())))
                }
                Err(Error::Failed(failure)) => return Err(self.fail(failure.clone()).into()),
            };
            let added = lock(&self.run).add_read(key, (actions, class), digest);
            added.map_err(|failure| self.fail(failure))?;
            Ok(result?.replies().get(commands).cloned())
        }
    }

    async fn scan_in(
        &self,
        order: Order,
        request: Result<router::Scan, Failure>,
    ) -> Result<Page<S::Reply>, ScanError<S::Error>> {
        let failed = |failure, rest| ScanError::new(None, rest, self.fail(failure).into());
        let source = Source::Closure(Arc::clone(&self.session));
        let request = request.map_err(|failure| failed(failure, None))?;
        let request = router::Scan { is_streamed: true, order, source, ..request };
        let rest = Some(request.range.clone()).filter(|range| !range.is_empty());
        let mut page = Page { items: Vec::new(), rest };
        while page.items.len() < request.limit
            && let Some(range) = page.rest.take()
        {
            let limit = request.limit - page.items.len();
            let next = router::Scan { range: range.clone(), limit, ..request.clone() };
            let (items, rest) =
                self.scan_page(next).await.map_err(|it| failed(it, Some(range.clone())))?;
            page.rest = rest;
            for (key, result) in order.arrange(items.into_iter()) {
                let rest = range.beyond(KeyRange::bound_after(&key, order), order);
                match result.map_err(decode_error).and_then(|reply| Ok(self.decode(&reply)?)) {
                    Ok(reply) => page.items.push((key.to_vec(), reply)),
                    Err(Error::Rejected { error, .. }) if S::skips_key(&error) => {}
                    Err(error) => return Err(ScanError::new(Some(key), rest, error)),
                }
                if page.items.len() == request.limit {
                    return Ok(Page { rest, ..page });
                }
            }
        }
        Ok(page)
    }

    /// Reads and remembers the first keys of a scan. Returns them in ascending order, as they are
    /// after the run's commands, and the keys that it has not reached.
    async fn scan_page(
        &self,
        scan: router::Scan,
    ) -> Result<(Vec<Item>, Option<KeyRange>), Failure> {
        let router::Scan { range, query, class, order, .. } = scan.clone();
        let EncodedPage { items, rest, failed } =
            match self.submit(Operation::Scan(Box::new(scan)), query.len()).await {
                Ok(Output::Page(page)) => *page,
                Err(Error::Failed(failure)) => return Err(failure),
                _ => return Err(Failure::unexpected_reply()),
            };
        let before = |bound: Option<Bytes>| match bound {
            Some(bound) => range.beyond(bound, order.reversed()),
            None => Some(range.clone()),
        };
        let reached = before(rest.as_ref().and_then(|rest| match order {
            Order::Ascending => Some(rest.start().clone()),
            Order::Descending => rest.end().cloned(),
        }));
        // A key that has failed is read again below, and so gets a check of its own.
        let failed = failed.map(|(key, _)| key);
        let checked = match &failed {
            Some(key) => before(Some(KeyRange::bound_after(key, order.reversed()))),
            None => reached.clone(),
        };
        let mut items = BTreeMap::from_iter(items.into_iter().map(|(key, reply)| (key, Ok(reply))));
        if let Some(keys) = checked {
            let digest = |(key, reply): (&Bytes, &Result<Bytes, _>)| {
                Some((key.clone(), item_digest(key, reply.as_ref().ok()?)))
            };
            let (query, items) = (query.clone(), items.iter().filter_map(digest).collect());
            lock(&self.run).add_scan(ScanRead { keys, query, items }, class)?;
        }
        let written = reached.map(|keys| lock(&self.run).written_keys(&keys)).unwrap_or_default();
        let read = |key: Bytes| {
            let (kind, input) = (StepKind::QueryIfExists, query.clone());
            (key.clone(), self.read_key(Step { position: 0, key, kind, input }, class))
        };
        for (key, read) in Vec::from_iter(written.into_iter().chain(failed).map(read)) {
            match read.await.transpose() {
                Some(result) => items.insert(key, result),
                None => items.remove(&key),
            };
        }
        Ok((items.into_iter().collect(), rest))
    }
}

pub(super) fn only_step(encoded: Encoded) -> Result<(Step, Class), Failure> {
    let (Operation::Steps { mut steps, class, .. }, _) = encoded? else {
        unreachable!("commands and queries are encoded as steps");
    };
    Ok((steps.swap_remove(0), class))
}

impl<S> Clone for Transaction<S> {
    fn clone(&self) -> Self {
        let (session, run) = (Arc::clone(&self.session), Arc::clone(&self.run));
        Self { client: self.client.clone(), session, run }
    }
}

impl<S> fmt::Debug for Transaction<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}
