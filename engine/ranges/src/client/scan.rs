//! A scan that fetches its own pages.

use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_lite::{Stream, future};

use super::pending::{Pending, decode_error, decode_typed, encoded_page};
use super::{Client, is_shard_thread};
use crate::bounds::KeyRange;
use crate::error::{Error, Failure};
use crate::router::{self, EncodedPage, Operation, Source};
use crate::service::Service;
use crate::spans::Order;

/// The first page is small, because many callers want only a few keys. Each has four times as many
/// as the one before it.
const FIRST_PAGE_KEYS: usize = 16;
const PAGE_KEYS_MAX: usize = 1024;

type Item<S> = Result<(Vec<u8>, <S as Service>::Reply), ScanError<<S as Service>::Error>>;

/// The keys of a range with their replies, from [`Client::scan_all`].
///
/// Use it in a `for` loop, which blocks, or await [`Scan::next`]. It is also a `Stream` of the
/// `futures` crates. It holds one page in memory, and ends after its first error.
#[must_use = "it reads nothing until it is iterated"]
pub struct Scan<S: Service> {
    client: Client<S>,
    /// The request for the next page. `None` after the last one.
    request: Option<router::Scan>,
    pending: Option<Pending<EncodedPage, S::Error>>,
    order: Order,
    /// The keys that have not been returned or skipped yet.
    rest: Option<KeyRange>,
    items: VecDeque<(Bytes, Bytes)>,
    /// Follows the items.
    failed: Option<(Option<Bytes>, Error<Bytes>)>,
}

/// The blocking form of a [`Scan`]. On a shard's thread it fails with [`Failure::WouldBlock`].
pub struct BlockingScan<S: Service>(Scan<S>);

/// The error that has ended a [`Scan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanError<E> {
    key: Option<Bytes>,
    /// Boxed to keep the results of scans small.
    rest: Option<Box<KeyRange>>,
    error: Error<E>,
}

impl<E> ScanError<E> {
    pub(super) fn new(key: Option<Bytes>, rest: Option<KeyRange>, error: Error<E>) -> Self {
        Self { key, rest: rest.map(Box::new), error }
    }

    /// Returns the key that could not be read, unless the error concerns no single key.
    pub fn key(&self) -> Option<&[u8]> {
        self.key.as_deref()
    }

    /// Returns the keys that the scan has not reached, without the [failed one](Self::key). Scan
    /// them to continue.
    pub fn rest(&self) -> Option<&KeyRange> {
        self.rest.as_deref()
    }

    /// Returns the cause.
    pub fn error(&self) -> &Error<E> {
        &self.error
    }

    /// Returns the cause.
    pub fn into_error(self) -> Error<E> {
        self.error
    }
}

impl<S: Service> Scan<S> {
    pub(super) fn new(
        client: Client<S>,
        source: Source,
        range: KeyRange,
        query: &S::Query,
    ) -> Self {
        let (request, failed) = match client.encode_scan(range.clone(), query, FIRST_PAGE_KEYS) {
            Ok(request) => (Some(router::Scan { is_streamed: true, source, ..request }), None),
            Err(failure) => (None, Some((None, failure.into()))),
        };
        let (order, rest, items) = (Order::Ascending, Some(range), VecDeque::new());
        Self { client, request, pending: None, order, rest, items, failed }
    }

    /// Returns a scan of the remaining keys in the opposite order.
    pub fn reverse(mut self) -> Self {
        // Only a failure to encode the request must outlast the page.
        if self.request.is_some() {
            self.failed = None;
        }
        (self.order, self.pending) = (self.order.reversed(), None);
        self.items.clear();
        self.request.iter_mut().for_each(|request| request.limit = FIRST_PAGE_KEYS);
        self.request_from(self.rest.clone());
        self
    }

    /// Returns the next key with its reply, or `None` at the end. Dropping the future loses none.
    #[expect(clippy::should_implement_trait, reason = "it is the `next` of a stream")]
    pub fn next(&mut self) -> impl Future<Output = Option<Item<S>>> {
        future::poll_fn(|context| self.poll_item(context))
    }

    /// Sets the keys of the next page. An empty range stands for none.
    fn request_from(&mut self, keys: Option<KeyRange>) {
        let none = || KeyRange::new(Bytes::new(), Some(Bytes::new()));
        self.request.iter_mut().for_each(|it| it.range = keys.clone().unwrap_or_else(none));
    }

    fn poll_item(&mut self, context: &mut Context<'_>) -> Poll<Option<Item<S>>> {
        loop {
            if let Some((key, reply)) = self.items.pop_front() {
                self.pass(&key);
                return Poll::Ready(Some(match decode_typed("reply", &reply) {
                    Ok(reply) => Ok((key.to_vec(), reply)),
                    Err(cause) => Err(self.fail(Some(key), Failure::MalformedReply(cause).into())),
                }));
            }
            if let Some((key, error)) = self.failed.take() {
                key.iter().for_each(|key| self.pass(key));
                match decode_error(error) {
                    // A locked key is read through the log, which skips none.
                    Error::Rejected { error, .. } if S::skips_key(&error) => {}
                    error => return Poll::Ready(Some(Err(self.fail(key, error)))),
                }
            }
            let Some(request) = self.request.as_mut().filter(|it| !it.range.is_empty()) else {
                return Poll::Ready(None);
            };
            let pending = self.pending.get_or_insert_with(|| {
                let scan = router::Scan { order: self.order, ..request.clone() };
                let operation = Operation::Scan(Box::new(scan));
                self.client.submit(Ok((operation, request.query.len())), encoded_page)
            });
            let page = ready!(Pin::new(pending).poll(context));
            (self.pending, request.limit) = (None, PAGE_KEYS_MAX.min(4 * request.limit));
            let EncodedPage { items, rest, failed } = match page {
                Ok(page) => page,
                Err(error) => return Poll::Ready(Some(Err(self.fail(None, error)))),
            };
            (self.items, self.failed) = (items.into(), failed.map(|(key, it)| (Some(key), it)));
            self.request_from(rest);
        }
    }

    fn pass(&mut self, key: &[u8]) {
        let bound = KeyRange::bound_after(key, self.order);
        self.rest = self.rest.take().and_then(|rest| rest.beyond(bound, self.order));
    }

    /// Ends the scan.
    fn fail(&mut self, key: Option<Bytes>, error: Error<S::Error>) -> ScanError<S::Error> {
        (self.request, self.pending, self.failed) = (None, None, None);
        self.items.clear();
        ScanError::new(key, self.rest.take(), error)
    }
}

impl<S: Service> Stream for Scan<S> {
    type Item = Item<S>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Item<S>>> {
        self.get_mut().poll_item(context)
    }
}

impl<S: Service> IntoIterator for Scan<S> {
    type Item = Item<S>;
    type IntoIter = BlockingScan<S>;

    fn into_iter(self) -> BlockingScan<S> {
        BlockingScan(self)
    }
}

impl<S: Service> Iterator for BlockingScan<S> {
    type Item = Item<S>;

    fn next(&mut self) -> Option<Item<S>> {
        if is_shard_thread() && self.0.request.is_some() {
            return Some(Err(self.0.fail(None, Failure::WouldBlock.into())));
        }
        future::block_on(self.0.next())
    }
}

impl<E: fmt::Debug> fmt::Display for ScanError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.key {
            Some(key) => write!(f, "scan failed at key \"{}\": {}", key.escape_ascii(), self.error),
            None => write!(f, "scan failed: {}", self.error),
        }
    }
}

impl<E> From<ScanError<E>> for Error<E> {
    fn from(error: ScanError<E>) -> Self {
        error.error
    }
}

impl<E: fmt::Debug> std::error::Error for ScanError<E> {}

impl<S: Service> fmt::Debug for Scan<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rest, order, .. } = self;
        f.debug_struct("Scan").field("rest", rest).field("order", order).finish_non_exhaustive()
    }
}

impl<S: Service> fmt::Debug for BlockingScan<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BlockingScan").field(&self.0).finish()
    }
}
