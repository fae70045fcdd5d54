//! Fires the timers and ships the messages of the ranges that this node leads, and tells
//! subscribers of their changes. It performs no I/O, and does nothing for a range without work.
//!
//! Each step is checked by the range that applies it, so two nodes may do this at once.

mod shipments;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use engine::{GroupId, NodeId, NodeView, Op, Outcome};

use self::shipments::Shipments;
use crate::limits::VALUE_BYTES_MAX;
use crate::registry::{Agenda, AgendaHandle, Gauges, Registry};
use crate::router::{Errand, Maintenance, Router, hosted_group};
use crate::sync::lock;
use crate::wire::{Notice, Query};

/// A timer that is due within this time cannot wait for the next check.
const SOON_MS: u64 = 300;
/// An agenda has room for one hint per this many bytes of a full range, within these bounds. It
/// grows with the timers, so that a load reads a bounded number of them for each that fires.
const BYTES_PER_HINT: u64 = 4096;
const HINTS: (u64, u64) = (8, 16_384);
const TIMERS_PER_HINT: u64 = 32;
/// The timers in flight, for one range and for all together. They leave room for clients.
const RANGE_TIMERS_MAX: usize = 256;
const NODE_TIMERS_MAX: usize = 8192;
/// Up to this many of a range's timers do not count while they wait for a lock.
const LOCK_WAITS_MAX: usize = 4096;
/// The memory of shipments, for one range and for all together. Those to one range get half.
const RANGE_SHIPPING_BYTES: u64 = 32 << 20;
const NODE_SHIPPING_BYTES: u64 = 64 << 20;
/// The smallest and the largest size for which a shipment asks.
const SHIPMENT_BYTES: (u64, u64) = (16 << 10, 256 << 10);
const NOTICES_MAX: usize = 1024;
/// The pause before a load that follows a failure, and between two searches for channels.
const RETRY_MS: u64 = 1000;
/// A search rests this many times as long as it has taken, within these bounds. It rests less if it
/// has left channels without a hint.
const SEARCH_REST_RATIO: u64 = 4;
const SEARCH_REST_MS: (u64, u64) = (20, 10_000);

/// A job of the router.
enum Job {
    Fire {
        due_ms: u64,
    },
    /// `probed` is the target's range, if that was known to be down.
    Ship {
        target: Bytes,
        probed: Option<GroupId>,
    },
    Load,
    Search {
        began_ms: u64,
    },
    Notify,
}

/// A range that this node leads.
struct Led {
    /// Tells its jobs from those of an earlier leadership.
    number: u64,
    gauges: Weak<Gauges>,
    agenda: Arc<Mutex<Agenda>>,
    firing: usize,
    shipments: Shipments,
    next_load_ms: u64,
    /// `None` while a search runs.
    next_search_ms: Option<u64>,
}

pub(crate) struct Courier {
    /// Its callers are a range, the number of the leadership and a job.
    router: Router<(GroupId, u64, Job)>,
    registry: Arc<Registry>,
    hints: u64,
    led: BTreeMap<GroupId, Led>,
    last_number: u64,
    /// The led ranges that had timers or messages at the last check.
    busy_count: usize,
    /// The ranges that have a timer before the next check, each with its monotonic time.
    due: BTreeSet<(u64, GroupId)>,
    /// The ranges that are down, and are being asked whether they are back.
    probed: BTreeSet<GroupId>,
    notices: usize,
    is_check_due: bool,
}

impl Courier {
    pub(crate) fn new(nonce: u64, registry: Arc<Registry>, split_bytes: u64) -> Self {
        let hints = (split_bytes > 0).then_some(split_bytes / BYTES_PER_HINT);
        Self {
            // It leaves the expiry of receipts to the routers of clients.
            router: Router::new(nonce, Duration::MAX).with_registry(Arc::clone(&registry)),
            registry,
            hints: hints.unwrap_or(u64::MAX).clamp(HINTS.0, HINTS.1),
            led: BTreeMap::new(),
            last_number: 0,
            busy_count: 0,
            due: BTreeSet::new(),
            probed: BTreeSet::new(),
            notices: 0,
            is_check_due: false,
        }
    }

    /// Has the next poll look for new leaderships and timers. Call it four times a second.
    pub(crate) fn check_now(&mut self) {
        self.is_check_due = true;
    }

    /// Like [`Router::poll`].
    pub(crate) fn poll(
        &mut self,
        view: &NodeView,
        now_ms: u64,
        unix_ms: u64,
    ) -> Vec<(u64, GroupId, Op)> {
        let time_ms = self.registry.log_time(now_ms, unix_ms);
        let mut ready = self.registry.mail().take_ranges();
        ready.iter().for_each(|group| self.notify(view, *group));
        if std::mem::take(&mut self.is_check_due) {
            ready.extend(self.check(view, now_ms, time_ms));
        }
        while let Some((_, group)) = self.due.first().filter(|(at_ms, _)| *at_ms <= now_ms) {
            ready.insert(*group);
            self.due.pop_first();
        }
        let mut requests = Vec::new();
        loop {
            for (group, time_ms) in
                std::mem::take(&mut ready).into_iter().zip(time_ms.iter().cycle())
            {
                self.serve(group, now_ms, *time_ms);
            }
            requests.extend(self.router.poll(view, now_ms, unix_ms));
            for ((group, number, job), completion) in self.router.take_finished() {
                self.finish((group, number), job, completion.failure().is_none(), now_ms);
                ready.insert(group);
            }
            if ready.is_empty() {
                return requests;
            }
        }
    }

    pub(crate) fn outcome(&mut self, ticket: u64, outcome: Outcome) {
        self.router.outcome(ticket, outcome);
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        let deadlines = [self.router.next_deadline_ms(), self.due.first().map(|(ms, _)| *ms)];
        deadlines.into_iter().flatten().min()
    }

    /// Follows the changes of leadership. Returns the led ranges that have timers or messages.
    fn check(&mut self, view: &NodeView, now_ms: u64, time_ms: Option<u64>) -> Vec<GroupId> {
        let (mut earlier, mut busy) = (std::mem::take(&mut self.led), Vec::new());
        for (group, gauges) in self.registry.gauges() {
            gauges.history().expire();
            gauges.compare_time(time_ms);
            if view.leader(group) != Some(view.node()) {
                gauges.set_overdue_ms(0);
                continue;
            }
            let is_current = |led: &Led| led.gauges.as_ptr() == Arc::as_ptr(&gauges);
            let led =
                earlier.remove(&group).filter(is_current).unwrap_or_else(|| self.lead(&gauges));
            let (backlog, mut agenda) = (gauges.backlog(), lock(&led.agenda));
            agenda.set_capacity(self.hints.max(backlog.timers / TIMERS_PER_HINT) as usize);
            if backlog.timers == 0 {
                agenda.drop_timers();
            }
            if backlog.messages == 0 {
                agenda.set_oldest_message(None);
            }
            led.shipments.stalled(now_ms).for_each(|target| agenda.stall_target(target));
            let times = time_ms.zip(agenda.oldest_ms());
            gauges.set_overdue_ms(times.map_or(0, |(now, oldest)| now.saturating_sub(oldest)));
            busy.extend((backlog.timers + backlog.messages > 0).then_some(group));
            drop(agenda);
            self.led.insert(group, led);
        }
        self.busy_count = busy.len();
        busy
    }

    fn lead(&mut self, gauges: &Arc<Gauges>) -> Led {
        let agenda = Arc::new(Mutex::new(Agenda::new(self.hints as usize)));
        gauges.set_agenda(AgendaHandle::new(&agenda));
        self.last_number += 1;
        Led {
            number: self.last_number,
            gauges: Arc::downgrade(gauges),
            agenda,
            firing: 0,
            shipments: Shipments::default(),
            next_load_ms: 0,
            next_search_ms: Some(0),
        }
    }

    /// Starts the jobs of a range that are due and have room.
    fn serve(&mut self, group: GroupId, now_ms: u64, time_ms: u64) {
        let Some(led) = self.led.get_mut(&group) else { return };
        let Some(gauges) = led.gauges.upgrade() else { return };
        let (mut agenda, handle) = (lock(&led.agenda), || AgendaHandle::new(&led.agenda));
        let (backlog, shares, mut jobs) = (gauges.backlog(), self.busy_count.max(1), Vec::new());
        if backlog.timers > 0 && now_ms >= led.next_load_ms && agenda.begin_load(time_ms) {
            jobs.push((Errand::LoadTimers(handle()), Job::Load));
        }
        if backlog.messages > 0 && led.next_search_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
            jobs.push((Errand::SearchChannels(handle()), Job::Search { began_ms: now_ms }));
        }
        let timers_max = (NODE_TIMERS_MAX / shares).clamp(1, RANGE_TIMERS_MAX);
        while led.firing < timers_max + agenda.lock_waits().min(LOCK_WAITS_MAX)
            && let Some((timer, frees_space)) = agenda.take_timer(time_ms)
        {
            led.firing += 1;
            let job = Job::Fire { due_ms: timer.due_ms };
            jobs.push((Errand::Fire { key: timer.key, frees_space, agenda: handle() }, job));
        }
        let wait_ms = agenda.next_due_ms().map_or(0, |due_ms| due_ms.saturating_sub(time_ms));
        if (1..=SOON_MS).contains(&wait_ms) {
            self.due.insert((now_ms + wait_ms, group));
        }
        let bytes_max = (NODE_SHIPPING_BYTES / shares as u64).min(RANGE_SHIPPING_BYTES);
        let table = self.router.table();
        led.shipments.begin_ready(&mut agenda, &table, (bytes_max, now_ms), |target, channels| {
            let probed = table.is_down(target).then(|| table.owner(target));
            if probed.is_some_and(|range| !self.probed.insert(range)) {
                // A later search finds these channels again.
                return None;
            }
            let (errand, bytes) = shipment(target.clone(), channels);
            jobs.push((errand, Job::Ship { target: target.clone(), probed }));
            Some(bytes)
        });
        drop(table);
        for (errand, job) in jobs {
            self.router.maintain(group, Maintenance::Errand(errand), (group, led.number, job));
        }
    }

    fn finish(&mut self, (group, number): (GroupId, u64), job: Job, is_ok: bool, now_ms: u64) {
        match &job {
            Job::Notify => self.notices -= 1,
            Job::Ship { probed: Some(range), .. } => _ = self.probed.remove(range),
            _ => {}
        }
        let Some(led) = self.led.get_mut(&group).filter(|led| led.number == number) else { return };
        let mut agenda = lock(&led.agenda);
        if !is_ok && matches!(job, Job::Fire { .. } | Job::Load) {
            led.next_load_ms = now_ms + RETRY_MS;
        }
        match job {
            Job::Fire { due_ms } => {
                led.firing -= 1;
                agenda.finish_timer(due_ms, is_ok);
            }
            Job::Ship { target, .. } => {
                led.shipments.finish(&target);
                // The stall has ended, and a search must replace the hints that it has cost.
                if agenda.finish_target(target) && is_ok {
                    match &mut led.next_search_ms {
                        Some(at_ms) => *at_ms = now_ms,
                        None => agenda.note_overflow(),
                    }
                }
            }
            Job::Load => agenda.finish_load(is_ok),
            Job::Search { began_ms } => {
                let rest_ms = match agenda.take_overflow() {
                    true => (now_ms - began_ms).max(SEARCH_REST_MS.0),
                    false => (SEARCH_REST_RATIO * (now_ms - began_ms)).max(RETRY_MS),
                };
                led.next_search_ms = Some(now_ms + rest_ms.min(SEARCH_REST_MS.1));
            }
            Job::Notify => {}
        }
    }

    /// Tells the subscribers of a range of its latest writes. Their renewals replace lost notices.
    fn notify(&mut self, view: &NodeView, group: GroupId) {
        let Some(gauges) = self.registry.gauges_of(group) else { return };
        for (subscriber, keys) in gauges.history().take_news() {
            let (router, range, node) =
                (subscriber.router, group.number(), NodeId(subscriber.node));
            let notice = Notice { router, node: view.node().0, range, keys };
            if node == view.node() {
                self.registry.mail().post(notice);
            } else if self.notices < NOTICES_MAX
                && view.is_connected(node)
                && let Some(hosted) = hosted_group(view, node, GroupId(range))
            {
                self.notices += 1;
                let errand = Errand::Notify(node, Query::Changed(notice).encode());
                self.router.maintain(hosted, Maintenance::Errand(errand), (group, 0, Job::Notify));
            }
        }
    }
}

/// Returns the errand for the channels to one target, and the memory that it may take.
fn shipment(target: Bytes, channels: BTreeMap<Bytes, u64>) -> (Errand, u64) {
    let queued: u64 = channels.values().sum();
    let bytes = queued.clamp(SHIPMENT_BYTES.0, SHIPMENT_BYTES.1);
    let senders = Vec::from_iter(channels.into_keys());
    let names: usize = senders.iter().map(|sender| size_of::<Bytes>() + sender.len()).sum();
    let memory = queued.clamp(bytes, bytes + VALUE_BYTES_MAX as u64) + names as u64;
    (Errand::Ship { target, senders, bytes }, memory)
}
