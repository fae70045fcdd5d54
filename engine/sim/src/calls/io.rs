//! The requests and the clock of a call.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use engine::internal::procedure::{Clock, Files, Io, Request, RequestSummary, Transport};
use engine::{NodeView, Outcome};
use futures_lite::future;

use super::MemoryFiles;
use crate::Nanos;

/// Something that a call needs the simulator to do.
pub(super) enum Wait {
    /// Submit a request, whose outcome has this ticket.
    Request(u64, Request),
    /// Poll it after this time.
    Sleep(Nanos),
    /// Poll it after this time, because it stops waiting for a request then.
    Timeout(Nanos),
}

impl Wait {
    pub(super) fn request(&self) -> Option<RequestSummary> {
        let Self::Request(_, request) = self else { return None };
        Some(request.summary())
    }
}

#[derive(Default)]
struct Shared {
    /// The uptime of the node.
    now: Nanos,
    last_ticket: u64,
    /// The waits that the simulator has not seen yet.
    waits: Vec<Wait>,
    outcomes: BTreeMap<u64, Outcome>,
}

/// The state that a call shares with the simulator.
#[derive(Clone, Default)]
pub(super) struct Link(Rc<RefCell<Shared>>);

impl Link {
    pub(super) fn set_time(&self, now: Nanos) {
        self.0.borrow_mut().now = now;
    }

    pub(super) fn take_waits(&self) -> Vec<Wait> {
        std::mem::take(&mut self.0.borrow_mut().waits)
    }

    pub(super) fn deliver(&self, ticket: u64, outcome: Outcome) {
        self.0.borrow_mut().outcomes.insert(ticket, outcome);
    }

    /// Completes after `duration`, or never if that exceeds any run.
    async fn timer(&self, duration: Duration, wait: fn(Nanos) -> Wait) {
        let Ok(nanos) = Nanos::try_from(duration.as_nanos()) else {
            return future::pending().await;
        };
        // Time must pass, or a loop of sleeps would stop the cluster.
        let nanos = nanos.max(1000);
        let end = self.0.borrow().now + nanos;
        self.0.borrow_mut().waits.push(wait(nanos));
        let has_ended = || self.0.borrow().now >= end;
        future::poll_fn(|_| if has_ended() { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

/// The node and the files of a call. The simulator polls the call whenever it may continue, so its
/// futures need no waker.
pub(crate) struct CallIo {
    view: Arc<NodeView>,
    link: Link,
    files: MemoryFiles,
}

impl CallIo {
    pub(super) fn new(view: Arc<NodeView>, link: Link, files: MemoryFiles) -> Self {
        Self { view, link, files }
    }
}

impl Transport for CallIo {
    type Pending = u64;

    fn ask(&self, request: Request) -> u64 {
        let shared = &mut *self.link.0.borrow_mut();
        shared.last_ticket += 1;
        shared.waits.push(Wait::Request(shared.last_ticket, request));
        shared.last_ticket
    }

    async fn wait(&self, ticket: u64, timeout: Duration) -> Option<Outcome> {
        let outcome =
            future::poll_fn(|_| match self.link.0.borrow_mut().outcomes.remove(&ticket) {
                None => Poll::Pending,
                outcome => Poll::Ready(outcome),
            });
        let timeout = async {
            self.link.timer(timeout, Wait::Timeout).await;
            None
        };
        future::or(outcome, timeout).await
    }
}

impl Clock for CallIo {
    fn now(&self) -> Duration {
        Duration::from_nanos(self.link.0.borrow().now)
    }

    async fn sleep(&self, duration: Duration) {
        self.link.timer(duration, Wait::Sleep).await;
    }
}

impl Io for CallIo {
    const UPLOAD_PART_BYTES: usize = 200;

    fn view(&self) -> &NodeView {
        &self.view
    }

    fn files(&self) -> &dyn Files {
        &self.files
    }
}
