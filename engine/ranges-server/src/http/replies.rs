//! The budget for large replies that are being written or have not been sent.
//!
//! A reply may grow while the other replies are within the budget. So one of any size can be sent.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use ranges::Failure;
use serde::Serialize;

use super::error::{HttpError, unfit};
use super::json::Style;

const READS_BYTES_MAX: usize = 128 << 20;
/// A write has been applied before its size is known, so slow readers must not cost its reply.
const WRITES_BYTES_MAX: usize = 2 * READS_BYTES_MAX;
/// A reply of this size is always sent. The limit on connections bounds those.
const SMALL_BYTES: usize = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct ReplyBudget {
    bytes: AtomicUsize,
    refusals: AtomicU64,
}

impl ReplyBudget {
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub(super) fn refusals(&self) -> u64 {
        self.refusals.load(Relaxed)
    }

    /// Returns whether the other replies, beside `own_bytes`, leave room for a large one.
    fn admits(&self, own_bytes: usize, bytes_max: usize) -> bool {
        let has_room = self.bytes() - own_bytes < bytes_max;
        self.refusals.fetch_add((!has_room).into(), Relaxed);
        has_room
    }
}

fn overloaded() -> HttpError {
    let mib = READS_BYTES_MAX >> 20;
    HttpError::overloaded(format!("{mib} MiB of replies are unsent on this node; retry later"))
}

/// Bytes that count towards the budget until they are dropped.
struct Counted<T: AsRef<[u8]>> {
    bytes: T,
    budget: Arc<ReplyBudget>,
}

impl<T: AsRef<[u8]>> Counted<T> {
    fn new(bytes: T, budget: &Arc<ReplyBudget>) -> Self {
        budget.bytes.fetch_add(bytes.as_ref().len(), Relaxed);
        Self { bytes, budget: Arc::clone(budget) }
    }
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Counted<T> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

impl<T: AsRef<[u8]>> Drop for Counted<T> {
    fn drop(&mut self) {
        self.budget.bytes.fetch_sub(self.bytes.as_ref().len(), Relaxed);
    }
}

/// The reply to a read while it is being written. It fails early if the budget has no room.
pub(super) struct ReplyWriter {
    text: Counted<Vec<u8>>,
    style: Style,
}

impl ReplyWriter {
    pub(super) fn new(budget: &Arc<ReplyBudget>, style: Style) -> Self {
        Self { text: Counted::new(Vec::new(), budget), style }
    }

    pub(super) fn len(&self) -> usize {
        self.text.bytes.len()
    }

    /// Appends `before`, the value as JSON in one line, and `after`.
    pub(super) fn append(
        &mut self,
        before: &str,
        value: &impl Serialize,
        after: &str,
    ) -> Result<(), HttpError> {
        self.append_text(before)?;
        self.style.write(&mut *self, value).map_err(|error| match error.is_io() {
            true => overloaded(),
            false => Failure::Malformed(unfit("reply", &error)).into(),
        })?;
        self.append_text(after)
    }

    pub(super) fn append_text(&mut self, text: &str) -> Result<(), HttpError> {
        io::Write::write_all(self, text.as_bytes()).map_err(|_| overloaded())
    }

    /// Returns the reply, which [`limit`] counts from then on.
    pub(super) fn finish(mut self) -> Bytes {
        self.text.budget.bytes.fetch_sub(self.len(), Relaxed);
        std::mem::take(&mut self.text.bytes).into_boxed_slice().into()
    }
}

impl io::Write for ReplyWriter {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        let Counted { bytes, budget } = &mut self.text;
        if bytes.len() + more.len() > SMALL_BYTES && !budget.admits(bytes.len(), READS_BYTES_MAX) {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        budget.bytes.fetch_add(more.len(), Relaxed);
        bytes.extend_from_slice(more);
        Ok(more.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Counts each response until its socket has taken it, and replaces a large one beyond the budget.
pub(super) async fn limit(
    State(budget): State<Arc<ReplyBudget>>,
    request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path();
    // Any other route may have changed something, so its caller must not be told to retry.
    let call = path.strip_prefix("/v1/").and_then(|rest| rest.split('/').next());
    let is_read = request.method().is_safe() || matches!(call, Some("read" | "scan" | "watch"));
    let response = next.run(request).await;
    let is_large = response.body().size_hint().lower() > SMALL_BYTES as u64;
    if is_large && is_read && !budget.admits(0, READS_BYTES_MAX) {
        return overloaded().into_response();
    }
    if is_large && !budget.admits(0, WRITES_BYTES_MAX) {
        return HttpError::from(Failure::Uncertain).into_response();
    }
    response.map(|body| Body::new(CountedBody { body, budget }))
}

/// The connection drops a body before it has sent the last frame, so each frame counts by itself.
struct CountedBody {
    body: Body,
    budget: Arc<ReplyBudget>,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self { body, budget } = self.get_mut();
        let count = |data| Bytes::from_owner(Counted::new(data, budget));
        Pin::new(body).poll_frame(context).map_ok(|frame| frame.map_data(count))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
