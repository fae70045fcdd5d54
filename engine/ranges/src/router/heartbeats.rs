//! Keeps waiters from aborting the attempts of this router that hold locks for long.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::link::{Link, Route};
use crate::plant::Plant;
use crate::wire::{Attempt, request};

/// Well below the time after which a waiter challenges a holder.
const INTERVAL_MS: u64 = 300;
/// An attempt sends none while its call takes longer than this, or while it waits for a holder
/// whose commit key is down. That outage would otherwise keep the keys of other ranges locked.
const CALL_MS_MAX: u64 = 3000;

#[derive(Debug)]
struct Schedule {
    attempt: Attempt,
    commit_key: Bytes,
    due_ms: u64,
    /// When its current call began.
    called_ms: Option<u64>,
    /// The commit key of the holder for which it waits.
    awaited: Option<Bytes>,
}

#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    all: BTreeMap<u64, Schedule>,
    last_id: u64,
    /// None is due earlier.
    due_ms: u64,
}

impl Heartbeats {
    pub(super) fn next_timer_ms(&self) -> Option<u64> {
        (!self.all.is_empty()).then_some(self.due_ms)
    }
}

/// Starts a job for each heartbeat that is due.
pub(super) fn send_due(link: &Link) {
    let mut requests = Vec::new();
    {
        let shared = &mut *link.shared();
        let (Heartbeats { all, due_ms, .. }, now_ms) = (&mut shared.heartbeats, shared.now_ms);
        if all.is_empty() || now_ms < *due_ms {
            return;
        }
        for it in all.values_mut().filter(|schedule| schedule.due_ms <= now_ms) {
            it.due_ms = now_ms + INTERVAL_MS;
            let is_stalled = it.called_ms.is_some_and(|at_ms| now_ms - at_ms >= CALL_MS_MAX)
                || it.awaited.as_ref().is_some_and(|key| shared.table.is_down(key));
            if !is_stalled {
                requests
                    .push(request::Heartbeat { key: it.commit_key.clone(), attempt: it.attempt });
            }
        }
        *due_ms = all.values().map(|schedule| schedule.due_ms).min().unwrap_or(now_ms);
    }
    for request in requests.into_iter().filter(|_| !Plant::NoHeartbeats.is_enabled()) {
        let own = link.clone();
        // The next heartbeat replaces one that fails.
        link.spawn(CALL_MS_MAX, async move { drop(own.call(Route::INTERNAL, request).await) });
    }
}

/// Has an attempt send heartbeats until it is dropped.
pub(super) struct Heartbeat {
    link: Link,
    id: u64,
}

impl Heartbeat {
    pub(super) fn start(link: &Link, attempt: Attempt, commit_key: Bytes) -> Self {
        let shared = &mut *link.shared();
        let (heartbeats, due_ms) = (&mut shared.heartbeats, shared.now_ms + INTERVAL_MS);
        if heartbeats.all.is_empty() {
            heartbeats.due_ms = due_ms;
        }
        heartbeats.last_id += 1;
        let schedule = Schedule { attempt, commit_key, due_ms, called_ms: None, awaited: None };
        heartbeats.all.insert(heartbeats.last_id, schedule);
        Self { link: link.clone(), id: heartbeats.last_id }
    }

    /// Notes the commit key of the holder for which the attempt waits.
    pub(super) fn set_awaited(&self, key: Option<Bytes>) {
        self.link.shared().heartbeats.all.entry(self.id).and_modify(|it| it.awaited = key);
    }

    /// Notes whether the attempt is waiting for a range from now on.
    pub(super) fn set_calling(&self, is_calling: bool) {
        let shared = &mut *self.link.shared();
        let called_ms = is_calling.then_some(shared.now_ms);
        shared.heartbeats.all.entry(self.id).and_modify(|schedule| schedule.called_ms = called_ms);
    }
}

impl Drop for Heartbeat {
    fn drop(&mut self) {
        self.link.shared().heartbeats.all.remove(&self.id);
    }
}
