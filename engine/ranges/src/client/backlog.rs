//! Bounds the replies to reads that have arrived, and that their callers have not taken yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;

use super::Client;
use super::inbox::Reply;
use crate::error::Failure;
use crate::router::Output;

/// A reply of this size does not count.
const SMALL_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub(super) struct ReplyBacklog {
    bytes: AtomicUsize,
    bytes_max: usize,
}

impl<S> Client<S> {
    /// Returns a client whose large reads fail with [`Failure::Overloaded`] while it and its clones
    /// have this many bytes of replies waiting. A server may be slower than its routers.
    #[doc(hidden)]
    #[must_use]
    pub fn with_reply_backlog_max(&self, bytes_max: usize) -> Self {
        let backlog = ReplyBacklog { bytes: AtomicUsize::new(0), bytes_max };
        Self { backlog: Some(Arc::new(backlog)), ..self.clone() }
    }
}

impl ReplyBacklog {
    /// Counts a reply until its last part is dropped, or replaces it if there is no room.
    pub(super) fn admit(self: &Arc<Self>, mut reply: Reply) -> Reply {
        let (bytes, last) = match &mut reply {
            Ok(Output::Reply(reply)) => (reply.len(), Some(reply)),
            Ok(Output::Replies(all)) => (all.iter().map(Bytes::len).sum(), all.last_mut()),
            Ok(Output::Page(page)) => {
                let bytes = page.items.iter().map(|(key, reply)| key.len() + reply.len()).sum();
                (bytes, page.items.last_mut().map(|(_, reply)| reply))
            }
            _ => (0, None),
        };
        let Some(last) = last.filter(|_| bytes > SMALL_BYTES) else { return reply };
        let counted = Counted { part: std::mem::take(last), bytes, backlog: Arc::clone(self) };
        if self.bytes.fetch_add(bytes, Relaxed) >= self.bytes_max {
            return Err(Failure::Overloaded.into());
        }
        *last = Bytes::from_owner(counted);
        reply
    }
}

/// A part of a reply, with the size of the whole.
struct Counted {
    part: Bytes,
    bytes: usize,
    backlog: Arc<ReplyBacklog>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.part
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.backlog.bytes.fetch_sub(self.bytes, Relaxed);
    }
}
