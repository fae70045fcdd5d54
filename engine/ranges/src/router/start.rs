//! Chooses the job for each kind of operation.

use engine::NodeView;

use super::jobs::{JobFuture, Jobs};
use super::link::Link;
use super::{Completion, Operation, Output};
use super::{clear, failures, read, scan, session, snapshot, transaction, watch};

/// Starts the job of an operation.
#[inline]
pub(super) fn start<T>(
    jobs: &mut Jobs<T>,
    link: &Link,
    view: &NodeView,
    operation: Operation,
    timeout_ms: u64,
    caller: T,
) {
    let (admitted, own) = (operation.check_version(view).map(|()| operation), || link.clone());
    let future: JobFuture = match admitted {
        Ok(Operation::Single(single, class)) => {
            return jobs.start_single((single, class), timeout_ms, caller);
        }
        Ok(Operation::Steps { steps, id, class }) => {
            Box::pin(transaction::run(own(), steps, id, class, None))
        }
        Ok(Operation::Scan(scan)) => {
            let link = own();
            Box::pin(async move { link.complete(Completion::new(scan::run(&link, *scan).await)) })
        }
        Ok(Operation::Clear(range)) => {
            let link = own();
            Box::pin(
                async move { link.complete(Completion::empty(clear::run(&link, *range).await)) },
            )
        }
        Ok(Operation::Read(read)) => {
            let (link, (source, steps, class)) = (own(), *read);
            Box::pin(async move {
                let replies = read::run(&link, source, steps, class).await;
                link.complete(Completion::new(replies.map(Output::Replies)));
            })
        }
        Ok(Operation::Closure(submission)) => Box::pin(session::run(own(), *submission)),
        Ok(Operation::Snapshot { life_ms }) => {
            let link = own();
            Box::pin(async move {
                let cut = snapshot::take(&link, life_ms).await;
                link.complete(Completion::new(cut.map(Output::Snapshot).map_err(Into::into)));
            })
        }
        Ok(Operation::Waiting(waiting)) => {
            let presence = waiting.until.presence();
            let future = Box::pin(watch::run(own(), *waiting));
            return jobs.start_attended(future, timeout_ms, caller, presence);
        }
        Ok(Operation::Failures(keys)) => {
            let link = own();
            Box::pin(async move {
                let items = failures::list(&link, *keys).await;
                link.complete(Completion::new(items.map(Output::Failures).map_err(Into::into)));
            })
        }
        Ok(Operation::Discard(failed)) => {
            let (link, (key, name)) = (own(), *failed);
            Box::pin(async move {
                link.complete(Completion::empty(failures::discard(&link, key, name).await))
            })
        }
        Err(failure) => {
            let link = own();
            Box::pin(async move { link.complete(Completion::empty(Err(failure))) })
        }
    };
    jobs.start(future, timeout_ms, caller);
}
