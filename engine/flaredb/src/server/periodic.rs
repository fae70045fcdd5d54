//! Background threads, and the requests that periodic tasks send.

use std::time::Duration;

use engine::{Client, GroupId, Op, Outcome, Pending};
pub(crate) use server_common::threads::{Periodic, Thread};

/// The requests in flight of a periodic task, each with its ticket.
#[derive(Default)]
pub(crate) struct InFlight(Vec<(u64, Pending)>);

impl InFlight {
    pub(crate) fn send(&mut self, client: &Client, requests: Vec<(u64, GroupId, Op)>) {
        self.0.extend(requests.into_iter().map(|(ticket, group, op)| match op {
            Op::Write(entry) => (ticket, client.write(group, entry)),
            Op::Read(query) | Op::ReadHere(query) => (ticket, client.read(group, query)),
            Op::Admin(step) => (ticket, client.admin(group, *step)),
        }));
    }

    /// Reports the outcomes that have arrived, after waiting up to `wait` for the first.
    pub(crate) fn collect(&mut self, mut wait: Duration, mut report: impl FnMut(u64, Outcome)) {
        self.0.retain(|(ticket, pending)| {
            let outcome = pending.wait_timeout(std::mem::take(&mut wait));
            outcome.map(|outcome| report(*ticket, outcome)).is_none()
        });
    }
}
