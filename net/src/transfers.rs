//! The progress of the snapshots that a node is creating, sending, receiving or restoring.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use raft_core::{GroupId, NodeId};

use crate::prometheus::{Kind, describe, sample};

/// A rate covers between one and two of these periods.
const RATE_PERIOD: Duration = Duration::from_secs(2);
/// A partly received file is kept for its sender to resume, but is not listed after this time.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);
/// Precedes each transfer in the reply to `AdminOp::Status`.
const KEY: &str = "transfer=";

/// A step on a snapshot's way from one replica to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum TransferPhase {
    /// This node writes a state to a file, for a peer, a backup or log compaction.
    Creating,
    /// This node sends the file to a peer.
    Sending,
    /// This node receives the file from a peer.
    Receiving,
    /// This node checks the file before it discards an on-disk state.
    Verifying,
    /// This node reads the file into a state machine.
    Restoring,
}

impl TransferPhase {
    /// Returns the name in lower case, such as `sending`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Creating => "creating",
            Self::Sending => "sending",
            Self::Receiving => "receiving",
            Self::Verifying => "verifying",
            Self::Restoring => "restoring",
        }
    }
}

/// The progress of one snapshot in one phase. The engine's `NodeView::transfers` returns it.
///
/// It displays as `sending to node 3: 120.0 of 512.0 MiB at 98.0 MiB/s, 4 s left`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotTransfer {
    /// The group.
    pub group: GroupId,
    /// The current step.
    pub phase: TransferPhase,
    /// The other node, while the file is being sent or received.
    pub peer: Option<NodeId>,
    /// The bytes that are done.
    pub bytes: u64,
    /// The size of the file, which is unknown while it is being created.
    pub total_bytes: Option<u64>,
    /// The rate over the last few seconds.
    pub bytes_per_second: u64,
}

impl SnapshotTransfer {
    /// Returns the time that this phase still takes at its current rate, if that is known.
    #[must_use]
    pub fn remaining(&self) -> Option<Duration> {
        let bytes = self.total_bytes?.saturating_sub(self.bytes);
        Duration::try_from_secs_f64(bytes as f64 / self.bytes_per_second as f64).ok()
    }

    /// Returns the word for a status line, with a leading space. Unknown numbers are empty.
    #[doc(hidden)]
    pub fn encode(&self) -> String {
        let Self { bytes, bytes_per_second, .. } = self;
        let [peer, total] = [self.peer.map(|node| node.0), self.total_bytes]
            .map(|number| number.map(|it| it.to_string()).unwrap_or_default());
        format!(" {KEY}{}:{peer}:{bytes}:{total}:{bytes_per_second}", self.phase.name())
    }

    /// Returns `None` for any other word, and for the phases that later versions add.
    #[doc(hidden)]
    pub fn decode(group: GroupId, word: &str) -> Option<Self> {
        use TransferPhase::{Creating, Receiving, Restoring, Sending, Verifying};

        let mut parts = word.strip_prefix(KEY)?.split(':');
        let name = parts.next()?;
        let mut number = || parts.next()?.parse().ok();
        Some(Self {
            group,
            phase: [Creating, Sending, Receiving, Verifying, Restoring]
                .into_iter()
                .find(|it| it.name() == name)?,
            peer: number().map(NodeId),
            bytes: number()?,
            total_bytes: number(),
            bytes_per_second: number()?,
        })
    }
}

impl fmt::Display for SnapshotTransfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        f.write_str(self.phase.name())?;
        if let Some(peer) = self.peer {
            let direction = if self.phase == TransferPhase::Sending { "to" } else { "from" };
            write!(f, " {direction} node {peer}")?;
        }
        write!(f, ": {:.1}", mib(self.bytes))?;
        if let Some(total) = self.total_bytes {
            write!(f, " of {:.1}", mib(total))?;
        }
        write!(f, " MiB at {:.1} MiB/s", mib(self.bytes_per_second))?;
        self.remaining().map_or(Ok(()), |time| write!(f, ", {} s left", time.as_secs_f64().ceil()))
    }
}

/// Appends the gauges of `transfers` to a Prometheus page. Their names start with `prefix`.
pub fn render_gauges(page: &mut String, prefix: &str, transfers: &[SnapshotTransfer]) {
    let mut gauge = |name: &str, help: &str, value: fn(&SnapshotTransfer) -> Option<u64>| {
        let name = format!("{prefix}_transfer_{name}");
        describe(page, &name, Kind::Gauge, help);
        for (transfer, value) in transfers.iter().filter_map(|it| Some((it, value(it)?))) {
            let (group, phase) = (transfer.group.number(), transfer.phase.name());
            let peer = transfer.peer.map(|peer| peer.to_string()).unwrap_or_default();
            sample(page, &name, &[("group", &group), ("phase", &phase), ("peer", &peer)], value);
        }
    };
    gauge("done_bytes", "Bytes of a snapshot transfer that are done.", |it| Some(it.bytes));
    gauge("size_bytes", "Size of the snapshot of a transfer.", |it| it.total_bytes);
    gauge("bytes_per_second", "Recent rate of a snapshot transfer.", |it| {
        Some(it.bytes_per_second)
    });
    gauge("remaining_seconds", "Time left in the phase of a transfer.", |it| {
        Some(it.remaining()?.as_secs_f64().ceil() as u64)
    });
}

/// The rate at which a byte count has grown over the last few seconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct RateMeter {
    /// The start of the previous and of the current period, with the count at that time.
    periods: Option<[(Duration, u64); 2]>,
    latest: (Duration, u64),
}

impl RateMeter {
    /// Takes the count at `now`, the time since a fixed instant. A lower count starts again.
    pub fn record(&mut self, now: Duration, bytes: u64) {
        self.periods = Some(match self.periods.filter(|_| bytes >= self.latest.1) {
            Some([_, current]) if now >= current.0 + RATE_PERIOD => [current, (now, bytes)],
            Some(periods) => periods,
            None => [(now, bytes); 2],
        });
        self.latest = (now, bytes);
    }

    /// Returns the rate at the latest count, or 0 before the second one.
    #[must_use]
    pub fn bytes_per_second(&self) -> u64 {
        let (since, bytes) = self.periods.map_or(self.latest, |[previous, _]| previous);
        let seconds = self.latest.0.saturating_sub(since).as_secs_f64().max(1e-3);
        ((self.latest.1 - bytes) as f64 / seconds) as u64
    }
}

#[derive(Debug)]
struct State {
    transfer: SnapshotTransfer,
    began: Instant,
    meter: RateMeter,
}

impl State {
    fn new(transfer: SnapshotTransfer) -> Self {
        let mut meter = RateMeter::default();
        meter.record(Duration::ZERO, transfer.bytes);
        Self { transfer, began: Instant::now(), meter }
    }

    fn report(&self, now: Instant) -> Option<SnapshotTransfer> {
        let (now, mut meter) = (now.saturating_duration_since(self.began), self.meter);
        let silence = now.saturating_sub(meter.latest.0);
        if self.transfer.phase == TransferPhase::Receiving && silence > ABANDONED_AFTER {
            return None;
        }
        meter.record(now, self.transfer.bytes);
        let is_stalled = silence > 2 * RATE_PERIOD;
        let bytes_per_second = if is_stalled { 0 } else { meter.bytes_per_second() };
        Some(SnapshotTransfer { bytes_per_second, ..self.transfer })
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An entry of a [`TransferTable`]. Dropping it removes the entry.
#[derive(Debug)]
pub struct Progress(Arc<Mutex<State>>);

impl Progress {
    /// Starts at `bytes`, which do not count toward the rate.
    pub fn resumed_at(self, bytes: u64) -> Self {
        let mut state = lock(&self.0);
        *state = State::new(SnapshotTransfer { bytes, ..state.transfer });
        drop(state);
        self
    }

    /// Counts further bytes as done.
    pub fn add(&self, bytes: u64) {
        let State { transfer, began, meter } = &mut *lock(&self.0);
        transfer.bytes += bytes;
        meter.record(began.elapsed(), transfer.bytes);
    }
}

/// The transfers of a node. Its clones share the entries.
#[derive(Clone, Debug, Default)]
pub struct TransferTable(Arc<Mutex<Vec<Weak<Mutex<State>>>>>);

impl TransferTable {
    /// Lists a transfer until the result is dropped.
    pub fn begin(
        &self,
        group: GroupId,
        phase: TransferPhase,
        peer: Option<NodeId>,
        total_bytes: Option<u64>,
    ) -> Progress {
        let transfer =
            SnapshotTransfer { group, phase, peer, bytes: 0, total_bytes, bytes_per_second: 0 };
        let state = Arc::new(Mutex::new(State::new(transfer)));
        let mut entries = lock(&self.0);
        entries.retain(|entry| entry.strong_count() > 0);
        entries.push(Arc::downgrade(&state));
        Progress(state)
    }

    /// Returns the transfers in the order of group, phase and peer.
    pub fn list(&self) -> Vec<SnapshotTransfer> {
        let entries = Vec::from_iter(lock(&self.0).iter().filter_map(Weak::upgrade));
        let reports = entries.iter().filter_map(|state| lock(state).report(Instant::now()));
        let mut all = Vec::from_iter(reports);
        all.sort_by_key(|it| (it.group, it.phase, it.peer));
        all.dedup_by_key(|it| (it.group, it.phase, it.peer));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_covers_the_last_seconds_and_starts_again_with_its_count() {
        let (mut meter, mut now) = (RateMeter::default(), Duration::ZERO);
        let rates = [500, 560, 620, 620, 620, 10, 30].map(|bytes| {
            now += Duration::from_secs(1);
            meter.record(now, bytes);
            meter.bytes_per_second()
        });
        assert_eq!(rates, [0, 60, 60, 40, 0, 0, 20]);
    }

    #[test]
    fn a_transfer_is_listed_while_it_runs_and_its_text_does_not_change() {
        let (table, group) = (TransferTable::default(), GroupId(7));
        let progress = table.begin(group, TransferPhase::Sending, Some(NodeId(3)), Some(9 << 20));
        let progress = progress.resumed_at(1 << 20);
        let began = lock(&progress.0).began;
        progress.add(2 << 20);
        let report = |after| lock(&progress.0).report(began + Duration::from_secs(after)).unwrap();
        let transfer = report(1);
        assert_eq!(
            transfer.to_string(),
            "sending to node 3: 3.0 of 9.0 MiB at 2.0 MiB/s, 3 s left"
        );
        assert_eq!(transfer.encode(), " transfer=sending:3:3145728:9437184:2097152");
        for transfer in [transfer, SnapshotTransfer { peer: None, total_bytes: None, ..transfer }] {
            assert_eq!(SnapshotTransfer::decode(group, transfer.encode().trim()), Some(transfer));
        }
        assert_eq!((report(3600).remaining(), table.list().len()), (None, 1));
        drop(progress);
        assert_eq!(table.list(), []);
    }
}
