//! Chooses the node that all Sentinels name as the master. See decision 0182.
//!
//! Every node serves all keys, so the choice protects no data. It only has to converge, and to stay
//! the same while the master is healthy, because some clients reconnect whenever it changes.
//!
//! Each node sends its peers a [`Report`] when that changes. It adopts any newer [`Choice`] that it
//! receives. It makes the next choice itself once a majority has reported the master as down.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use engine::NodeId;

use crate::plant::SentinelPlant as Plant;

/// How long a node must be down before it is reported. A redial then moves no client.
pub(crate) const DOWN_AFTER_MS: u64 = 1000;
/// The same without a majority. A node that is cut off must notice that before it calls clients to
/// itself.
pub(crate) const MINORITY_DOWN_AFTER_MS: u64 = 5000;

/// How long after its start a node waits for the reports of its peers.
const FIRST_REPORTS_MS: u64 = 500;

/// The result of an election. The default, with epoch 0, names no master.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Choice {
    epoch: u64,
    master: u64,
}

impl Choice {
    /// Of two choices in one epoch, the lower node ID wins.
    fn supersedes(self, other: Self) -> bool {
        if Plant::TieNotBroken.is_enabled() {
            return self.epoch > other.epoch;
        }
        (self.epoch, Reverse(self.master)) > (other.epoch, Reverse(other.master))
    }
}

/// The state of one node, as it tells its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Report {
    choice: Choice,
    is_master_down: bool,
    is_serving: bool,
}

impl Report {
    /// Returns the epoch and the master as 8 bytes each, and one byte for each flag.
    pub(crate) fn encode(self) -> Vec<u8> {
        let flags = [self.is_master_down, self.is_serving].map(u8::from);
        [&self.choice.epoch.to_le_bytes()[..], &self.choice.master.to_le_bytes(), &flags].concat()
    }

    /// Ignores further bytes, which a later version may append.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (epoch, rest) = bytes.split_first_chunk()?;
        let (master, rest) = rest.split_first_chunk()?;
        let [is_master_down, is_serving] = rest.first_chunk()?.map(|byte| byte != 0);
        let [epoch, master] = [*epoch, *master].map(u64::from_le_bytes);
        Some(Self { choice: Choice { epoch, master }, is_master_down, is_serving })
    }
}

/// What a node knows of the cluster at one moment.
#[derive(Debug)]
pub(crate) struct Observation {
    pub(crate) own: NodeId,
    /// Whether clients should use this node.
    pub(crate) is_serving: bool,
    pub(crate) node_count: usize,
    /// The peers to which it is connected.
    pub(crate) connected: Vec<NodeId>,
    /// The connected and unimpaired nodes that have a standalone port, including this one.
    pub(crate) eligible: Vec<NodeId>,
}

/// One node's part in the election.
#[derive(Debug, Default)]
pub(crate) struct Election {
    choice: Choice,
    /// How long the master has been down. Counted in polls, so that a pause of this process does
    /// not count.
    down_ms: u64,
    /// The last part of that time in which this node was serving, and no peer reported otherwise.
    unopposed_ms: u64,
    /// How long this node has been serving since its start.
    served_ms: u64,
    /// The latest report of each peer.
    reports: BTreeMap<NodeId, Report>,
    sent: Option<Report>,
}

impl Election {
    /// Returns the master, which may be down, or `None` before the first election.
    pub(crate) fn master(&self) -> Option<NodeId> {
        (self.choice.epoch > 0).then_some(NodeId(self.choice.master))
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.choice.epoch
    }

    /// Returns whether a peer has reported that clients should not use it.
    pub(crate) fn has_declined(&self, peer: NodeId) -> bool {
        self.reports.get(&peer).is_some_and(|report| !report.is_serving)
    }

    /// Returns the master if it is up, or else the node that an election would choose now.
    pub(crate) fn best(&self, seen: &Observation) -> Option<NodeId> {
        let is_serving = |node: &NodeId| match *node == seen.own {
            true => seen.is_serving,
            false => self.reports.get(node).is_some_and(|report| report.is_serving),
        };
        let candidates = seen.eligible.iter().copied().filter(is_serving);
        candidates.min_by_key(|node| (Some(*node) != self.master(), *node))
    }

    /// Returns whether this node has only just started, so that [`Election::best`] may still differ
    /// from the master of its peers.
    pub(crate) fn awaits_reports(&self, seen: &Observation) -> bool {
        let has_master = self.master().is_some() && self.best(seen) == self.master();
        !has_master && self.served_ms < FIRST_REPORTS_MS && self.reports.len() + 1 < seen.node_count
    }

    /// Drops the reports of all other peers. One that returns repeats its report, unless it has
    /// been downgraded.
    pub(crate) fn keep_reports_of(&mut self, connected: &[NodeId]) {
        if !Plant::StaleReportKept.is_enabled() {
            self.reports.retain(|peer, _| connected.contains(peer));
        }
    }

    pub(crate) fn receive(&mut self, from: NodeId, report: Report) {
        self.reports.insert(from, report);
        if report.choice.supersedes(self.choice) {
            self.adopt(report.choice);
        }
    }

    /// Call it when a peer has connected, which may have missed the last report.
    pub(crate) fn repeat_report(&mut self) {
        if !Plant::ReportNotRepeated.is_enabled() {
            self.sent = None;
        }
    }

    /// Counts an interval. Returns a report to send to all peers.
    pub(crate) fn poll(&mut self, seen: &Observation, interval_ms: u64) -> Option<Report> {
        self.served_ms += if seen.is_serving { interval_ms } else { 0 };
        let best = self.best(seen);
        let is_up = best.is_some() && best == self.master();
        self.down_ms = if is_up { 0 } else { self.down_ms.saturating_add(interval_ms) };
        let (agreeing, opposing) = self.count_votes(seen);
        let is_unopposed = !is_up && seen.is_serving && opposing == 0;
        self.unopposed_ms = if is_unopposed { self.unopposed_ms + interval_ms } else { 0 };
        if let Some(next) = best.filter(|_| seen.is_serving && self.is_failover_due(agreeing, seen))
        {
            self.adopt(Choice { epoch: self.choice.epoch.saturating_add(1), master: next.0 });
        }
        let (choice, is_master_down) = (self.choice, self.is_master_down());
        let report = Report { choice, is_master_down, is_serving: seen.is_serving };
        (self.sent.replace(report) != Some(report)).then_some(report)
    }

    fn is_master_down(&self) -> bool {
        self.master().is_none() || self.down_ms >= DOWN_AFTER_MS
    }

    fn adopt(&mut self, choice: Choice) {
        (self.choice, self.down_ms, self.unopposed_ms) = (choice, 0, 0);
    }

    /// Counts the peers that report the master as down, and those that report anything else.
    fn count_votes(&self, seen: &Observation) -> (usize, usize) {
        let reports = seen.connected.iter().filter_map(|peer| self.reports.get(peer));
        let agrees = |report: &&Report| report.choice == self.choice && report.is_master_down;
        let agreeing = reports.clone().filter(agrees).count();
        (agreeing, reports.count() - agreeing)
    }

    fn is_failover_due(&self, agreeing: usize, seen: &Observation) -> bool {
        let has_majority =
            2 * (agreeing + 1) > seen.node_count || Plant::OneVoteSuffices.is_enabled();
        // A majority may be down, or too old to vote, while this node can still serve.
        let wait_ms =
            if Plant::MinorityDoesNotWait.is_enabled() { 1 } else { MINORITY_DOWN_AFTER_MS };
        self.is_master_down() && (has_majority || self.unopposed_ms >= wait_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_report_do_not_change() {
        let bytes = b"\x07\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\0\x01";
        let choice = Choice { epoch: 7, master: 2 };
        let report = Report { choice, is_master_down: false, is_serving: true };
        assert_eq!((Report::decode(bytes), report.encode()), (Some(report), bytes.to_vec()));
        assert_eq!(Report::decode(&[&bytes[..], b"later"].concat()), Some(report));
        assert_eq!(Report::decode(&bytes[1..]), None);
    }

    #[test]
    fn a_restarted_node_names_no_master_before_that_of_its_peers() {
        let (own, connected) = (NodeId(3), vec![NodeId(1), NodeId(2)]);
        let eligible = [&connected[..], &[own]].concat();
        let seen = Observation { own, is_serving: true, node_count: 3, connected, eligible };
        let choice = Choice { epoch: 7, master: 2 };
        let mut election = Election::default();
        for peer in [1, 2] {
            assert!(election.awaits_reports(&seen));
            let report = Report { choice, is_master_down: false, is_serving: true };
            election.receive(NodeId(peer), report);
        }
        assert_eq!(
            (election.awaits_reports(&seen), election.best(&seen)),
            (false, Some(NodeId(2)))
        );
    }

    #[test]
    fn a_node_whose_peers_are_too_old_to_vote_chooses_itself() {
        let (own, connected) = (NodeId(3), vec![NodeId(1), NodeId(2)]);
        let eligible = [&connected[..], &[own]].concat();
        let seen = Observation { own, is_serving: true, node_count: 3, connected, eligible };
        let mut election = Election::default();
        election.poll(&seen, MINORITY_DOWN_AFTER_MS - 1);
        assert_eq!((election.master(), election.best(&seen)), (None, Some(own)));
        election.poll(&seen, 1);
        assert_eq!(election.master(), Some(own));
    }
}
