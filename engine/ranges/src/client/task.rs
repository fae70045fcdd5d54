//! Runs a router on a shard.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use engine::{GroupId, Op, Outcome, ShardHandle, Sleep};

use super::inbox::{Caller, Inbox};
use crate::registry::Registry;
use crate::request_id::random;
use crate::router::Router;

/// While a router has work, it looks for callers that have left this often.
const CANCEL_INTERVAL_MS: u64 = 50;

thread_local! {
    static SHARD: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Returns the index of the shard that runs on this thread, if any.
pub(super) fn own_shard() -> Option<usize> {
    SHARD.get()
}

pub(crate) fn is_shard_thread() -> bool {
    own_shard().is_some()
}

/// Runs until the node shuts down.
pub(super) struct RouterTask {
    shard: ShardHandle,
    /// Its reads do not wait for the router's writes in flight.
    reader: ShardHandle,
    inbox: Inbox,
    registry: Arc<Registry>,
    router: Router<Caller>,
    outcomes: Rc<RefCell<Vec<(u64, Outcome)>>>,
    /// The time at which it fires. It may be early, so that most polls leave it alone.
    timer: Option<(u64, Sleep)>,
    next_cancel_ms: u64,
    has_waker: bool,
}

impl RouterTask {
    pub(super) fn new(
        shard: &ShardHandle,
        inbox: Inbox,
        registry: Arc<Registry>,
        retention: Duration,
    ) -> Self {
        SHARD.set(Some(shard.shard()));
        let counters = inbox.queue().counters().clone();
        Self {
            shard: shard.forwarding(),
            router: Router::new(random(), retention)
                .with_registry(Arc::clone(&registry))
                .with_counters(counters),
            registry,
            reader: shard.forwarding().unordered(),
            inbox,
            outcomes: Rc::default(),
            timer: None,
            next_cancel_ms: 0,
            has_waker: false,
        }
    }

    fn submit(&self, (ticket, group, op): (u64, GroupId, Op), waker: Waker) {
        let outcomes = Rc::clone(&self.outcomes);
        let then = move |outcome| {
            outcomes.borrow_mut().push((ticket, outcome));
            waker.wake();
        };
        match op {
            Op::Write(command) => self.shard.write(group, command, then),
            Op::Read(query) | Op::ReadHere(query) => self.reader.read(group, query, then),
            Op::Admin(step) => self.shard.admin(group, *step, then),
        }
    }

    fn set_timer(&mut self, now_ms: u64, context: &mut Context<'_>) {
        self.timer.take_if(|(at_ms, _)| *at_ms <= now_ms);
        let Some(due_ms) = self.router.next_deadline_ms() else { return };
        let due_ms = due_ms.min(self.next_cancel_ms);
        if self.timer.as_ref().is_none_or(|(at_ms, _)| due_ms < *at_ms) {
            let mut timer = self.shard.sleep(Duration::from_millis(due_ms.saturating_sub(now_ms)));
            if Pin::new(&mut timer).poll(context).is_ready() {
                context.waker().wake_by_ref();
            }
            self.timer = Some((due_ms, timer));
        }
    }
}

impl Future for RouterTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let task = self.get_mut();
        let now_ms = task.shard.view().uptime().as_millis() as u64;
        if !std::mem::replace(&mut task.has_waker, true) {
            task.router.set_waker(context.waker().clone());
        }
        task.inbox.deliver(&mut task.router);
        for (ticket, outcome) in task.outcomes.borrow_mut().drain(..) {
            task.router.outcome(ticket, outcome);
        }
        if now_ms >= task.next_cancel_ms {
            task.next_cancel_ms = now_ms + CANCEL_INTERVAL_MS;
            task.router.cancel_where(Caller::has_left);
        }
        for request in task.router.poll(task.shard.view(), now_ms, task.registry.unix_ms()) {
            task.submit(request, context.waker().clone());
        }
        for (caller, completion) in task.router.drain_finished() {
            caller.complete(completion);
        }
        task.set_timer(now_ms, context);
        task.inbox.notify(context.waker());
        Poll::Pending
    }
}
