//! The rule that keeps leaders away from a slow, lossy or half-reachable node.
//!
//! Each shard has a [`Monitor`]. It exchanges measurements with its peers, compares its own with
//! theirs, and announces the result as a [`Penalty`]. A leader belongs on a voter with the lowest
//! penalty. The module performs no I/O, and every `now` is the time since a fixed instant.

mod disk;
mod link;
mod report;
#[cfg(test)]
mod tests;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_core::NodeId;

pub use self::disk::DiskTimer;
use self::link::Link;
pub use self::link::Segments;
use self::report::Report;
use self::verdict::{Hold, Signal};
pub use self::verdict::{Impairment, Penalty};

/// The first byte of a control message that is a health report.
pub const HEALTH_TAG: u8 = 0x48;

/// The least time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(400);
/// A check may be this late, so that it can share the wakeup and the frame of a heartbeat.
const CHECK_SLACK: Duration = Duration::from_millis(120);
/// The checks between two reports of a shard that has measured nothing new.
const IDLE_CHECKS: u64 = 4;
/// The checks for which a peer's disk latency is current enough to find this disk slow.
const DISK_CURRENT_CHECKS: u64 = 3;
/// The checks for which a shard reports that it has lagged.
const LAG_MEMORY_CHECKS: u64 = 75;
/// The share of lost segments, in thousandths, from which one connection counts as lossy.
const LOSSY_PER_MILLE: u64 = 20;
/// The distance that a node adds if not even a relay reaches it. A relayed one adds 1.
const UNREACHABLE_DISTANCE: usize = 256;

/// The node and the shard at the other end of a peer connection.
pub type LinkId = (NodeId, u32);

/// The current measurements of a node, as this node knows them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeCondition {
    /// The node.
    pub node: NodeId,
    /// The node's current impairment, if any.
    pub impairment: Option<Impairment>,
    /// Whether leaders are kept away from it. That outlasts the cause by at least 20 seconds.
    pub avoids_leading: bool,
    /// The mean time of its latest WAL writes, or zero before the first.
    pub disk_latency: Duration,
    /// The share of TCP segments that most of its peer connections lose, in thousandths.
    pub loss_per_mille: u64,
    /// The round-trip time from this node, or zero if it is unknown.
    pub round_trip: Duration,
    /// Whether this node reaches it through a third node.
    pub is_relayed: bool,
}

impl NodeCondition {
    /// Combines the conditions of two shards of a node into the worse of each measurement.
    #[must_use]
    pub fn worst(self, other: Self) -> Self {
        Self {
            node: self.node,
            impairment: self.impairment.max(other.impairment),
            avoids_leading: self.avoids_leading || other.avoids_leading,
            disk_latency: self.disk_latency.max(other.disk_latency),
            loss_per_mille: self.loss_per_mille.max(other.loss_per_mille),
            round_trip: self.round_trip.max(other.round_trip),
            is_relayed: self.is_relayed || other.is_relayed,
        }
    }

    fn of(node: NodeId, report: &Report) -> Self {
        Self {
            node,
            impairment: report.impairment,
            avoids_leading: report.penalty != Penalty::default(),
            disk_latency: Duration::from_micros(report.disk_micros),
            loss_per_mille: report.loss_per_mille,
            ..Self::default()
        }
    }
}

/// The health of one shard and of its peers.
#[derive(Debug, Default)]
pub struct Monitor {
    links: BTreeMap<LinkId, Link>,
    disk: DiskTimer,
    own: Report,
    /// The value for the next report.
    lacks_space: bool,
    slow_disk: Signal,
    loss: Signal,
    lag: Signal,
    impaired: Hold,
    distant: Hold,
    /// The number of checks so far.
    checks: u64,
    /// The first check whose report no longer mentions the latest lag.
    lag_forgotten_at: u64,
    next_check: Duration,
}

impl Monitor {
    /// Records a new connection.
    pub fn connected(&mut self, id: LinkId, is_relayed: bool) {
        self.links.insert(id, Link::new(is_relayed));
    }

    /// Forgets a closed connection.
    pub fn disconnected(&mut self, id: LinkId) {
        self.links.remove(&id);
    }

    /// Returns the timer to which the caller reports its WAL writes.
    #[inline]
    pub fn disk(&mut self) -> &mut DiskTimer {
        &mut self.disk
    }

    /// Sets whether this shard's state machines lack disk space. The next check reports it.
    #[inline]
    pub fn set_lacks_space(&mut self, lacks_space: bool) {
        self.lacks_space = lacks_space;
    }

    /// Returns the node of each connected peer shard whose state machines lack disk space.
    pub fn peers_without_space(&self) -> impl Iterator<Item = NodeId> {
        self.reporting().filter_map(|((node, _), link)| link.peer()?.lacks_space.then_some(node))
    }

    /// Processes a peer's report. Returns false if it is malformed or unexpected.
    pub fn receive(&mut self, from: LinkId, bytes: &[u8], now: Duration) -> bool {
        let link = self.links.get_mut(&from);
        link.zip(Report::decode(bytes)).map(|(link, report)| link.receive(report, now)).is_some()
    }

    /// Returns whether [`Monitor::check`] should be called.
    #[inline]
    #[must_use]
    pub fn is_due(&self, now: Duration) -> bool {
        now >= self.next_check
    }

    /// Returns the latest time for the next check, or `None` if there is nothing to watch.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Duration> {
        let is_needed =
            !self.links.is_empty() || self.disk.has_news() || self.own.impairment.is_some();
        is_needed.then(|| self.next_check + CHECK_SLACK)
    }

    /// Updates this shard's penalty, and returns the reports to send.
    ///
    /// `is_lagging` says that many committed entries wait to be applied. `load` is the requests per
    /// second of the groups that it leads. `segments` returns the totals of a connection.
    pub fn check(
        &mut self,
        now: Duration,
        is_lagging: bool,
        load: u64,
        segments: impl Fn(LinkId) -> Option<Segments>,
    ) -> Vec<(LinkId, Vec<u8>)> {
        (self.checks, self.next_check) = (self.checks + 1, now + CHECK_INTERVAL);
        for (id, link) in &mut self.links {
            link.check(|| segments(*id));
        }
        let before = (self.own.impairment, self.own.penalty);
        self.compare_disk(now);
        self.compare_loss();
        self.compare_lag(is_lagging);
        self.decide(now);
        self.own.load = load;
        let lacked_space = std::mem::replace(&mut self.own.lacks_space, self.lacks_space);
        let is_due = self.checks.is_multiple_of(IDLE_CHECKS)
            || self.own.disk_age == 0
            || lacked_space != self.lacks_space
            || before != (self.own.impairment, self.own.penalty)
            || self.reporting().any(|(_, link)| link.has_news());
        if !is_due {
            return Vec::new();
        }
        let direct = self.nodes().filter(|(_, link)| link.can_carry_relays());
        self.own.direct = direct.map(|(node, _)| node).collect();
        self.reporting().map(|(id, link)| (id, self.own.encode(link.report(now)))).collect()
    }

    fn compare_disk(&mut self, now: Duration) {
        let Some((latest, peak)) = self.disk.take_sample(now) else {
            let is_unknown = self.own.disk_peak_micros == 0;
            self.own.disk_age = if is_unknown { u64::MAX } else { self.own.disk_age + 1 };
            return;
        };
        (self.own.disk_micros, self.own.disk_peak_micros, self.own.disk_age) = (latest, peak, 0);
        // An idle peer may have become slow as well, but it can still show that this disk is fast.
        let age_max = if self.slow_disk.is_set() { u64::MAX } else { DISK_CURRENT_CHECKS };
        let usual = self.usual(|report, age| {
            (report.disk_age.saturating_add(age) <= age_max).then_some(report.disk_peak_micros)
        });
        self.slow_disk.update(latest, usual, verdict::DISK);
    }

    /// One lossy connection could be the fault of either end, so most of them must be.
    fn compare_loss(&mut self) {
        let mut rates = Vec::from_iter(self.nodes().map(|(_, link)| link.loss_per_mille()));
        rates.sort_unstable();
        self.own.loss_per_mille = if rates.len() < 2 { 0 } else { rates[(rates.len() - 1) / 2] };
        let usual = self.usual(|report, _| Some(report.loss_per_mille));
        self.loss.update(self.own.loss_per_mille, usual, verdict::LOSS);
    }

    fn compare_lag(&mut self, is_lagging: bool) {
        if is_lagging {
            self.lag_forgotten_at = self.checks + LAG_MEMORY_CHECKS;
        }
        self.own.has_lagged = self.checks < self.lag_forgotten_at;
        let usual = self.usual(|report, _| Some(report.has_lagged.into()));
        self.lag.update(is_lagging.into(), usual, verdict::LAG);
    }

    fn decide(&mut self, now: Duration) {
        let signals = [
            (self.slow_disk, Impairment::SlowDisk),
            (self.loss, Impairment::PacketLoss),
            (self.lag, Impairment::UnappliedLog),
        ];
        let relative = signals.into_iter().find(|(signal, _)| signal.is_set()).map(|(_, it)| it);
        let impairment = self.disk.is_stalled(now).then_some(Impairment::StalledDisk).or(relative);
        match (std::mem::replace(&mut self.own.impairment, impairment), impairment) {
            (before, Some(cause)) if before != impairment => tracing::warn!(
                disk_micros = self.own.disk_micros,
                loss_per_mille = self.own.loss_per_mille,
                "this node is impaired: {cause}"
            ),
            (Some(_), None) => tracing::info!("this node is no longer impaired"),
            _ => {}
        }
        let distance = self.distance();
        self.own.penalty = Penalty {
            is_impaired: self.impaired.update(relative.is_some().into(), self.checks) > 0,
            distance: self.distant.update(distance, self.checks),
        };
    }

    fn distance(&self) -> u64 {
        let neighbours = |is_relayed: bool| {
            let links = self.nodes().filter(move |(_, link)| link.is_relayed() == is_relayed);
            links.filter_map(|(_, link)| link.peer()).flat_map(|report| &report.direct)
        };
        let mut beyond = BTreeSet::from_iter(neighbours(true));
        beyond.retain(|node| {
            self.links.keys().all(|(peer, _)| peer != *node)
                && neighbours(false).all(|other| other != *node)
        });
        let relayed = self.nodes().filter(|(_, link)| link.is_relayed_to_healthy_peer());
        (relayed.count() + UNREACHABLE_DISTANCE * beyond.len()) as u64
    }

    /// The upper median of a measurement over the peers. `value` also gets the report's age.
    fn usual(&self, value: impl Fn(&Report, u64) -> Option<u64>) -> Option<u64> {
        let values = self.nodes().filter_map(|(_, link)| value(link.peer()?, link.report_age()));
        let mut values = Vec::from_iter(values);
        values.sort_unstable();
        values.get(values.len() / 2).copied()
    }

    fn reporting(&self) -> impl Iterator<Item = (LinkId, &Link)> {
        self.links.iter().map(|(id, link)| (*id, link))
    }

    /// One link per node, so that a node with more shards does not count more.
    fn nodes(&self) -> impl Iterator<Item = (NodeId, &Link)> {
        let mut previous = None;
        let all = self.reporting().map(|((node, _), link)| (node, link));
        all.filter(move |(node, _)| previous.replace(*node) != Some(*node))
    }

    fn report_of(&self, id: LinkId) -> Option<&Report> {
        self.links.get(&id)?.peer()
    }

    /// Returns this shard's current impairment, if any.
    #[must_use]
    pub fn impairment(&self) -> Option<Impairment> {
        self.own.impairment
    }

    /// Returns this shard's penalty.
    #[must_use]
    pub fn penalty(&self) -> Penalty {
        self.own.penalty
    }

    /// Returns the penalty of a peer. It is the highest if the peer could not persist a new term,
    /// or has yet to report.
    #[must_use]
    pub fn penalty_of(&self, id: LinkId) -> Penalty {
        let Some(link) = self.links.get(&id) else { return Penalty::default() };
        let report = link.peer().filter(|it| it.impairment != Some(Impairment::StalledDisk));
        report.map_or(Penalty::MAX, |report| report.penalty)
    }

    /// Returns whether a connected peer has missed several reports.
    #[must_use]
    pub fn is_silent(&self, id: LinkId) -> bool {
        self.links.get(&id).is_some_and(Link::is_silent)
    }

    /// Returns whether the connection to a peer loses so many segments that it often stalls.
    #[must_use]
    pub fn is_lossy(&self, id: LinkId) -> bool {
        self.links.get(&id).is_some_and(|it| it.loss_per_mille() >= LOSSY_PER_MILLE)
    }

    /// Returns the `load` of a peer's last check.
    #[must_use]
    pub fn load_of(&self, id: LinkId) -> Option<u64> {
        Some(self.report_of(id)?.load)
    }

    /// Returns whether the caller should write to its WAL. An idle disk cannot show its recovery.
    #[must_use]
    pub fn wants_disk_probe(&self) -> bool {
        self.slow_disk.is_set() && self.own.disk_age > 0 && !self.disk.has_news()
    }

    /// Returns a peer that has direct connections to this node and to `target`. Successive attempts
    /// try them in turn, the impaired ones last.
    #[must_use]
    pub fn relay_for(&self, target: NodeId, attempt: usize) -> Option<NodeId> {
        let candidates = self.nodes().filter_map(|(node, link)| {
            let is_usable = !link.is_relayed() && !link.is_silent();
            let report = link.peer().filter(|it| is_usable && it.direct.contains(&target));
            Some((report?.penalty.is_impaired, node))
        });
        let mut candidates = Vec::from_iter(candidates);
        candidates.sort_unstable();
        Some(candidates[attempt.checked_rem(candidates.len())?].1)
    }

    /// Returns the conditions of this shard, whose node is `own`, and of each peer shard.
    pub fn conditions(&self, own: NodeId) -> impl Iterator<Item = NodeCondition> {
        let peers = self.reporting().filter_map(|((node, _), link)| {
            let (round_trip, is_relayed) = (link.round_trip(), link.is_relayed());
            Some(NodeCondition { round_trip, is_relayed, ..NodeCondition::of(node, link.peer()?) })
        });
        std::iter::once(NodeCondition::of(own, &self.own)).chain(peers)
    }
}
