//! Reads of all keys as they were at one instant.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::pending::{Pending, Waitable, all_replies, one_reply};
use super::{Client, Encoded, Scan};
use crate::bounds::KeyRange;
use crate::error::{Error, Failure};
use crate::router::{Cut, Operation, Output, Source, millis};
use crate::service::Service;

/// A snapshot keeps overwritten data on disk.
const LIFE_MAX: Duration = Duration::from_secs(3600);

/// All keys as they were at one instant, from [`Client::snapshot`]. Cheap to clone.
///
/// Its reads take no locks, and never wait for one. Dropping the last clone and its scans frees
/// the space that it keeps.
pub struct Snapshot<S> {
    client: Client<S>,
    cut: Arc<Cut>,
}

impl<S: Service> Client<S> {
    /// Takes a snapshot of all keys, which can be read for `life`: at most an hour. It has every
    /// write that was acknowledged before the call, and all or nothing of each transaction. It
    /// starts only when it is awaited.
    ///
    /// It logs two entries in every range, and their writes wait for about two commits. So use it
    /// for large scans, and [`Client::read_many`] or [`Client::transact`] for a few keys.
    pub fn snapshot(
        &self,
        life: Duration,
    ) -> Waitable<impl Future<Output = Result<Snapshot<S>, Error<S::Error>>> + use<S>> {
        let operation =
            check_life(life).map(|()| (Operation::Snapshot { life_ms: millis(life) }, 0));
        let client = self.clone();
        Waitable::new(async move {
            let Output::Snapshot(cut) = client.submit(operation, Ok).await? else {
                unreachable!("the operation gives a snapshot");
            };
            Ok(Snapshot { client, cut })
        })
    }
}

impl<S: Service> Snapshot<S> {
    /// Runs a query on a key.
    pub fn read(&self, key: impl AsRef<[u8]>, query: S::Query) -> Pending<S::Reply, S::Error> {
        self.client.submit(self.queries([(key, query)]), one_reply)
    }

    /// Runs queries on keys of any ranges. The replies have their order.
    pub fn read_many<K: AsRef<[u8]>>(
        &self,
        queries: impl IntoIterator<Item = (K, S::Query)>,
    ) -> Pending<Vec<S::Reply>, S::Error> {
        self.client.submit(self.queries(queries), all_replies)
    }

    /// Like [`Client::scan_all`], on the keys that had rows at the instant of the snapshot.
    pub fn scan_all(&self, range: impl Into<KeyRange>, query: S::Query) -> Scan<S> {
        Scan::new(self.client.clone(), self.source(), range.into(), &query)
    }

    fn source(&self) -> Source {
        Source::Snapshot(Arc::clone(&self.cut))
    }

    fn queries<K: AsRef<[u8]>>(&self, queries: impl IntoIterator<Item = (K, S::Query)>) -> Encoded {
        let (Operation::Steps { steps, class, .. }, bytes) = self.client.queries(queries)? else {
            unreachable!("queries are encoded as steps");
        };
        Ok((Operation::Read(Box::new((self.source(), steps, class))), bytes))
    }
}

pub(crate) fn check_life(life: Duration) -> Result<(), Failure> {
    if life > LIFE_MAX {
        return Err(Failure::TooLarge(format!(
            "the life of the snapshot is {life:?}, and the limit is {LIFE_MAX:?}; use a backup"
        )));
    }
    Ok(())
}

impl<S> Clone for Snapshot<S> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), cut: Arc::clone(&self.cut) }
    }
}

impl<S> fmt::Debug for Snapshot<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").finish_non_exhaustive()
    }
}
