//! The typed results of requests.

use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::inbox::{Attendance, Reply, stopped};
use super::task::is_shard_thread;
use crate::bounds::KeyRange;
use crate::codec;
use crate::error::{Error, Failure};
use crate::limits::DEPTH_MAX;
use crate::router::{EncodedPage, Output};

/// A part of the result of [`Client::scan`](crate::Client::scan).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page<R> {
    /// Keys in the order of the scan, each with the reply to the query.
    pub items: Vec<(Vec<u8>, R)>,
    /// The range to scan next, which may have no keys. `None` if the scan is complete.
    pub rest: Option<KeyRange>,
}

pub(super) type Decoder<T> = fn(Output) -> Result<T, String>;

/// A request in flight. Get its result with [`Pending::wait`], or with `.await` on any runtime.
///
/// Dropping it cancels the request, unless that is too late: a write may then still be applied.
#[derive(Debug)]
#[must_use = "dropping it cancels the request"]
pub struct Pending<T, E> {
    receiver: oneshot::AsyncReceiver<Reply>,
    decode: Decoder<T>,
    is_write: bool,
    /// For a waiting command. It is dropped after `receiver`, whose closing it reports.
    attendance: Option<Attendance>,
    error: PhantomData<fn() -> E>,
}

impl<T, E: DeserializeOwned> Pending<T, E> {
    pub(super) fn new(
        receiver: oneshot::AsyncReceiver<Reply>,
        decode: Decoder<T>,
        is_write: bool,
    ) -> Self {
        Self { receiver, decode, is_write, attendance: None, error: PhantomData }
    }

    pub(super) fn keeping(mut self, attendance: Attendance) -> Self {
        self.attendance = Some(attendance);
        self
    }

    /// Blocks until the request ends, at the latest at the client's timeout.
    ///
    /// # Errors
    /// The error of the request. On a shard's thread, [`Failure::WouldBlock`] at once.
    pub fn wait(self) -> Result<T, Error<E>> {
        if is_shard_thread() && !self.receiver.has_message() {
            return Err(Failure::WouldBlock.into());
        }
        futures_lite::future::block_on(self)
    }
}

impl<T, E: DeserializeOwned> Future for Pending<T, E> {
    type Output = Result<T, Error<E>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.receiver).poll(context));
        if let Some(attendance) = self.attendance.take() {
            attendance.end();
        }
        Poll::Ready(match result {
            Ok(Ok(output)) => Ok((self.decode)(output).map_err(Failure::MalformedReply)?),
            Ok(Err(error)) => Err(decode_error(error)),
            Err(_) => Err(stopped(self.is_write).into()),
        })
    }
}

/// A future that can also block. It does nothing until it is awaited or [waited for](Self::wait).
#[derive(Debug)]
#[must_use = "it does nothing until it is awaited"]
pub struct Waitable<F>(Pin<Box<F>>);

impl<T, E, F: Future<Output = Result<T, Error<E>>>> Waitable<F> {
    pub(super) fn new(future: F) -> Self {
        Self(Box::pin(future))
    }

    /// Runs the future on this thread, and blocks until it ends.
    ///
    /// # Errors
    /// The error of the future. On a shard's thread, [`Failure::WouldBlock`] at once.
    pub fn wait(self) -> Result<T, Error<E>> {
        if is_shard_thread() {
            return Err(Failure::WouldBlock.into());
        }
        futures_lite::future::block_on(self)
    }
}

impl<F: Future> Future for Waitable<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        self.0.as_mut().poll(context)
    }
}

/// Returns the result of an operation without decoding it.
pub(super) async fn encoded(receiver: oneshot::AsyncReceiver<Reply>, is_write: bool) -> Reply {
    receiver.await.unwrap_or_else(|_| Err(stopped(is_write).into()))
}

pub(super) fn decode_error<E: DeserializeOwned>(error: Error<Bytes>) -> Error<E> {
    match error {
        Error::Rejected { position, error } => match decode_typed("error", &error) {
            Ok(error) => Error::Rejected { position, error },
            Err(cause) => Failure::Malformed(cause).into(),
        },
        Error::Failed(failure) => failure.into(),
    }
}

/// The caller's thread decodes, drops and perhaps clones the value, so it must not be deep.
pub(super) fn decode_typed<T: DeserializeOwned>(subject: &str, bytes: &[u8]) -> Result<T, String> {
    codec::decode(subject, bytes, DEPTH_MAX).map_err(|error| error.to_string())
}

pub(super) fn one_reply<R: DeserializeOwned>(output: Output) -> Result<R, String> {
    match output.replies() {
        [reply] => decode_typed("reply", reply),
        _ => Err("the request ID was first used for another request".to_owned()),
    }
}

pub(super) fn all_replies<R: DeserializeOwned>(output: Output) -> Result<Vec<R>, String> {
    output.replies().iter().map(|reply| decode_typed("reply", reply)).collect()
}

pub(super) fn encoded_page(output: Output) -> Result<EncodedPage, String> {
    let Output::Page(page) = output else { unreachable!("a scan gives a page") };
    Ok(*page)
}

pub(super) fn page<R: DeserializeOwned>(output: Output) -> Result<Page<R>, String> {
    let page = encoded_page(output)?;
    let mut items = Vec::with_capacity(page.items.len());
    for (key, reply) in &page.items {
        items.push((key.to_vec(), decode_typed("reply", reply)?));
    }
    Ok(Page { items, rest: page.rest })
}
