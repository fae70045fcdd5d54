//! Serves queries from a pinned state, on any thread.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use engine::{GroupId, ReadView};

use super::execute::Executor;
use super::items::median;
use super::locks::Locks;
use super::read_batch::ReadBatch;
use super::sums::Sums;
use super::{Descriptor, Machine, Store, outbox, pauses, scrub, snapshot};
use crate::keys::{Layout, Space, parse_path};
use crate::limits::DEPTH_MAX;
use crate::plant::Plant;
use crate::registry::{Call, Damage, Gauges, Kind, RunningGuard};
use crate::rows::RangeFacts;
use crate::storage::Snapshot;
use crate::view::View;
use crate::wire::{
    self, Attempt, BatchReply, Class, Condition, Digest, HOLDERS_MAX, Horizons, MergeState,
    PinnedBatch, Query, Response, StepError, Version,
};

/// The smaller half of a split gets at least one of this many parts.
const SPLIT_PARTS: u64 = 8;

pub(super) struct Reader {
    pub(super) snapshot: Box<dyn Snapshot>,
    store: Store,
    pub(super) group: GroupId,
    pub(super) descriptor: Arc<Descriptor>,
    pub(super) layout: Arc<Layout>,
    locks: Arc<Locks>,
    facts: RangeFacts,
    horizons: Horizons,
    pub(super) applied: u64,
    pub(super) total: Sums,
    pub(super) gauges: Arc<Gauges>,
    pub(super) damage: Damage,
}

/// Returns the reply for a batch whose current query has taken too long.
pub(super) fn expire(machine: &Machine, query: &[u8]) -> Option<Vec<u8>> {
    let supervisor = machine.store.registry().supervisor();
    let call = machine.gauges.activity().expire_reads(query, supervisor)?;
    Some(expired_reply(&call))
}

/// Fails the request of `call`. The other requests of its batch are sent again.
fn expired_reply(call: &Call) -> Vec<u8> {
    let error = StepError { position: call.position, fault: call.violation.fault(&call.key) };
    let earlier = std::iter::repeat_with(|| Response::Moved).take(call.request);
    let responses = earlier.chain([Response::Finished(Err(error))]).collect();
    wire::encode(&BatchReply::Served { responses, bounds: None })
}

/// Serves a batch, whose use of the database fails once it has expired. It then gives the same
/// reply as [`expire`], because either may reach the shard first, and a failed read would be
/// repeated.
#[inline]
fn serve_until_expiry(
    running: &RunningGuard<'_>,
    reply: &mut Vec<u8>,
    serve: impl FnOnce(&mut Vec<u8>) -> io::Result<()>,
) -> io::Result<()> {
    let start = reply.len();
    serve(reply).or_else(|error| {
        let call = running.expired_call().ok_or(error)?;
        reply.truncate(start);
        reply.extend(expired_reply(&call));
        Ok(())
    })
}

impl Reader {
    pub(super) fn pin(machine: &Machine) -> io::Result<Self> {
        Ok(Self::new(machine, machine.pin()?))
    }

    /// `snapshot` must have the current state of `machine`.
    pub(super) fn new(machine: &Machine, snapshot: Box<dyn Snapshot>) -> Self {
        let ignores_locks = Plant::ReadIgnoresLocks.is_enabled();
        Self {
            snapshot,
            store: machine.store.clone(),
            group: machine.group,
            facts: machine.facts(Some(machine.progress.time_ms)),
            descriptor: Arc::clone(&machine.descriptor),
            layout: Arc::clone(machine.items.layout()),
            locks: if ignores_locks { Arc::default() } else { Arc::clone(machine.items.locks()) },
            horizons: machine.progress.expiry.horizons(),
            applied: machine.progress.applied,
            total: *machine.items.total(),
            gauges: Arc::clone(&machine.gauges),
            damage: machine.damage.clone(),
        }
    }

    pub(super) fn into_view(self) -> ReadView {
        Box::new(move |query, reply| Ok(self.read(query, true, reply)?))
    }

    fn view(&self) -> View<'_> {
        View::new(&*self.snapshot, &self.layout)
    }

    /// Fails only if the database does, or the replica is damaged. A malformed query gets an empty
    /// reply. Only the batches of a read view `may_expire`.
    pub(super) fn read(
        &self,
        query: &[u8],
        may_expire: bool,
        reply: &mut Vec<u8>,
    ) -> io::Result<()> {
        self.damage.check(self.dispatch(query, may_expire, reply))
    }

    fn dispatch(&self, query: &[u8], may_expire: bool, reply: &mut Vec<u8>) -> io::Result<()> {
        let Some((class, mut body)) = Class::of(query) else { return Ok(()) };
        match wire::take(&mut body) {
            Some(batch @ (Query::Batch | Query::TimedBatch(_))) => {
                self.damage.require_none()?;
                let is_recent =
                    |ms: &u64| matches!(batch, Query::TimedBatch(oldest) if *ms >= oldest);
                let running = self.begin(query, may_expire);
                let time_ms = self.facts.time_ms.filter(is_recent);
                self.serve_batch((class, body), time_ms, &running, reply)?;
            }
            Some(Query::Pinned(batch)) => {
                let running = self.begin(query, may_expire);
                self.serve_pinned((class, body), batch, &running, reply);
            }
            Some(Query::Unpin(snapshot)) => self.store.registry().pins().release(snapshot.0),
            Some(Query::KeepPins(snapshot)) => self.store.registry().pins().renew(snapshot.0),
            Some(Query::Timers { start, limit, before_ms }) => {
                let (service, at) = (self.store.service(), (&start[..], limit));
                wire::append(reply, &outbox::timers(self.view(), service, at, before_ms)?);
            }
            Some(Query::Channels { start, limit }) => {
                wire::append(reply, &outbox::channels(self.view(), (&start, limit))?);
            }
            Some(Query::Backlog) => wire::append(reply, &self.gauges.backlog()),
            Some(Query::Unnamed) => wire::append(reply, &self.gauges.unnamed()),
            Some(Query::Subscribe(subscriber, since)) => {
                wire::append(reply, &self.gauges.history().subscribe(subscriber, since));
            }
            Some(Query::Changed(notice)) => self.store.registry().mail().post(notice),
            Some(Query::Describe) => wire::append(reply, &self.gauges.info()),
            Some(Query::SplitKey { by_load }) => wire::append(reply, &self.split_key(by_load)?),
            Some(Query::Home(query)) => {
                self.store.registry().home().read(&self.descriptor.home, &query, reply);
            }
            Some(Query::Holders) => {
                let after = wire::take::<Option<Attempt>>(&mut body).flatten();
                let later = self.locks.iter().filter(|(_, it)| Some(it.attempt) > after);
                let by_age = BTreeMap::from_iter(later.map(|lock| (lock.1.attempt, lock)));
                wire::append(reply, &Vec::from_iter(by_age.into_values().take(HOLDERS_MAX)));
            }
            Some(Query::Report(report)) => {
                wire::append(reply, &self.store.registry().agreement().receive(report));
            }
            Some(Query::Horizons) => wire::append(reply, &self.horizons),
            Some(Query::Time) => wire::append(reply, &self.facts.time_ms.unwrap_or(0)),
            Some(Query::Digest(index)) => {
                let digest = |hash| Digest { hash, is_copy: self.gauges.is_copy() };
                wire::append(reply, &self.gauges.digest(index).map(digest));
            }
            Some(Query::Confirmed { index, digest }) if self.has_digest(index, digest) => {
                self.gauges.set_copy(false);
            }
            Some(Query::Diverged { index, digest, cause }) if self.has_digest(index, digest) => {
                self.damage.report(Kind::Diverged, cause);
            }
            Some(Query::Condition) if self.applied == 0 => {
                wire::append(reply, &Condition::Rebuilding)
            }
            Some(Query::Condition) => {
                // The agent may be unable to read this replica's layout.
                let lost = self.store.storage().lost_spans();
                self.store.report_if_lost(self.group, &self.layout, &lost);
                self.append_condition(self.group, reply);
            }
            Some(Query::ConditionOf(group)) => self.append_condition(GroupId(group), reply),
            Some(Query::Outvoted { leader }) => self.save_outvoted(leader),
            Some(Query::MergeState) => wire::append(reply, &self.merge_state()),
            Some(Query::Applied) => wire::append(reply, &self.applied),
            Some(Query::Page) => wire::append(reply, &self.descriptor.in_transit),
            Some(Query::PageEnd(bytes)) => {
                let end = match &self.descriptor.bounds {
                    Some(bounds) => super::merge::page_end(self.view(), bounds, bytes)?,
                    None => None,
                };
                wire::append(reply, &(wire::BATCH_FORMAT, end));
            }
            Some(Query::Scrub(start)) => {
                wire::append(reply, &scrub::step(self.view(), &self.total, &start)?)
            }
            Some(Query::Warnings(own)) => {
                let cluster_warnings = self.store.registry().cluster_warnings();
                match own {
                    Some((node, warnings)) => cluster_warnings.post(node, warnings),
                    None => wire::append(reply, &cluster_warnings.read()),
                }
            }
            Some(Query::Backups) => wire::append(reply, &self.store.registry().backups().report()),
            Some(Query::ReclaimSpace) => {
                wire::append(reply, &self.store.storage().reclaim_space().map(|()| true)?)
            }
            Some(Query::Confirmed { .. } | Query::Diverged { .. }) | None => {}
        }
        Ok(())
    }

    fn begin(&self, query: &[u8], may_expire: bool) -> RunningGuard<'_> {
        match may_expire {
            true => self.gauges.activity().begin_reads(query, self.store.registry().supervisor()),
            false => self.gauges.activity().begin(),
        }
    }

    /// A replica that was rebuilt since a comparison has no digest of it.
    fn has_digest(&self, index: u64, digest: u64) -> bool {
        self.gauges.digest(index) == Some(digest)
    }

    fn append_condition(&self, group: GroupId, reply: &mut Vec<u8>) {
        wire::append(reply, &self.store.registry().incidents().condition(group));
    }

    /// A failure is only reported, because the keys of the page must get an owner.
    fn save_outvoted(&self, leader: u64) {
        let dir = self.store.quarantine().ok_or_else(|| "it has no quarantine".into());
        let result = match dir.and_then(|dir| snapshot::save_outvoted(self, dir)) {
            Ok(path) => format!("were saved in {}", path.display()),
            Err(error) => format!("could not be saved: {error}"),
        };
        let report = format!("the merge took the rows of node {leader}, and its own {result}");
        self.store.registry().incidents().note_outvoted(self.group, report);
    }

    fn merge_state(&self) -> MergeState {
        match &self.descriptor.in_transit {
            Some(page) => MergeState::of_page(page),
            None if self.descriptor.is_retired => MergeState::Retired,
            None => MergeState::NotMerging,
        }
    }

    fn serve_batch(
        &self,
        (class, requests): (Class, &[u8]),
        time_ms: Option<u64>,
        running: &RunningGuard<'_>,
        reply: &mut Vec<u8>,
    ) -> io::Result<()> {
        let Some(own) = &self.descriptor.bounds else {
            wire::append(reply, &BatchReply::<Response>::Moved(None));
            return Ok(());
        };
        let snapshot = running.watch(&*self.snapshot);
        let version = Version { range: self.group.number(), index: self.applied };
        let batch = ReadBatch {
            executor: self.executor(View::new(&snapshot, &self.layout), time_ms, running),
            own,
            locks: &self.locks,
            writes: Some((version, self.gauges.history())),
        };
        let tally = self.gauges.tally();
        serve_until_expiry(running, reply, |reply| batch.serve(class, requests, tally, reply))
    }

    /// The pin may be that of another range, so its failure is not that of this replica.
    fn serve_pinned(
        &self,
        (class, requests): (Class, &[u8]),
        PinnedBatch { snapshot, range, committed, time_ms }: PinnedBatch,
        running: &RunningGuard<'_>,
        reply: &mut Vec<u8>,
    ) {
        let (registry, start) = (self.store.registry(), reply.len());
        let is_damaged = registry.damaged().iter().any(|group| group.number() == range);
        let Some(pin) = registry.pins().get(snapshot.0, range).filter(|_| !is_damaged) else {
            registry.pins().limit_of(snapshot.0).into_iter().for_each(|it| it.append_to(reply));
            return;
        };
        let served = pauses::resolved(&pin, &committed).and_then(|changes| {
            let snapshot = running.watch(&*pin.snapshot);
            let view = View::new(&snapshot, &pin.layout).with_changes(changes);
            let time_ms = Some(time_ms.max(pin.time_ms));
            let (executor, locks) = (self.executor(view, time_ms, running), &Locks::default());
            let batch = ReadBatch { executor, own: &pin.bounds, locks, writes: None };
            let tally = self.gauges.tally();
            serve_until_expiry(running, reply, |reply| batch.serve(class, requests, tally, reply))
        });
        if let Err(error) = served {
            tracing::warn!(range, %error, "failed to read the state of a snapshot");
            reply.truncate(start);
        }
    }

    fn executor<'a>(
        &'a self,
        view: View<'a>,
        time_ms: Option<u64>,
        running: &'a RunningGuard<'a>,
    ) -> Executor<'a> {
        let facts = RangeFacts { time_ms, ..self.facts };
        Executor { service: self.store.service(), view, facts, depth_max: DEPTH_MAX, running }
    }

    fn split_key(&self, by_load: bool) -> io::Result<Option<Bytes>> {
        if by_load {
            return Ok(self.gauges.split_key_by_load(|key| self.descriptor.owns(key)));
        }
        let mut weighted = Vec::new();
        for bucket in self.view().range(Space::Buckets, &[], None) {
            let (fence, sums) = bucket?;
            weighted.push((parse_path(&fence).0, Sums::decode(&sums)?.bytes()));
        }
        Ok(median(&weighted, SPLIT_PARTS))
    }
}
