//! The incarnations that have run on a data directory, and the latest one seen of each peer.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::NodeId;

use crate::plant::Plant;
use std::fmt::Write as _;

/// The incarnations up to the floor that stay listed.
const OLD_RUNS_MAX: usize = 64;

/// The durable state of rollback detection. The default is that of a directory from a release that
/// kept none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IncarnationHistory {
    /// The directory is new, and not every peer has said yet whether the node has run before.
    pub(super) is_founding: bool,
    /// Incarnations up to this one are accounted for: they ran here, or no replica relies on them.
    floor: u64,
    /// The later incarnations that ran on this directory, and the last few up to the floor. A peer
    /// that reports one of them shows that it belongs to this cluster.
    own: BTreeSet<u64>,
    peers: BTreeMap<NodeId, u64>,
    /// The first run since which the directory is known to have lost no record of a replica.
    intact_since: Option<u64>,
}

impl IncarnationHistory {
    /// The history of an empty directory that may belong to a new cluster or replace a lost one.
    #[must_use]
    pub fn founding() -> Self {
        Self { is_founding: true, ..Self::default() }
    }

    /// A history that accepts every incarnation up to `incarnation` without a record of it.
    #[must_use]
    pub fn since(incarnation: u64) -> Self {
        Self { floor: incarnation, ..Self::default() }
    }

    /// Whether the node is still waiting to learn if its cluster is new.
    #[must_use]
    pub(crate) fn is_founding(&self) -> bool {
        self.is_founding
    }

    /// Whether the node has taken part in a cluster from this directory.
    #[must_use]
    pub(crate) fn has_met_peers(&self) -> bool {
        !self.is_founding && !self.peers.is_empty()
    }

    /// Records that `incarnation` runs on this directory.
    pub fn add(&mut self, incarnation: u64) {
        self.own.insert(incarnation);
        self.intact_since.get_or_insert(incarnation);
    }

    /// Records that the run `incarnation` has found records of replicas to be missing. Returns true
    /// on a change.
    pub(super) fn note_loss(&mut self, incarnation: u64) -> bool {
        let before = self.intact_since;
        self.intact_since = before.max(Some(incarnation));
        self.intact_since != before
    }

    /// Whether `incarnation` ran on this directory, and every replica that it or a later run has
    /// created still has its record or its tombstone.
    pub(super) fn is_intact_since(&self, incarnation: u64) -> bool {
        self.own.contains(&incarnation) && self.intact_since.is_some_and(|it| it <= incarnation)
    }

    /// Whether the history has the run `incarnation`, but no loss that was found in it.
    pub(crate) fn lacks_loss_in(&self, incarnation: u64) -> bool {
        self.own.contains(&incarnation) && self.intact_since.is_some_and(|it| it < incarnation)
    }

    /// The highest incarnation that is accounted for. The next run needs a higher one.
    pub(crate) fn latest(&self) -> u64 {
        self.own.last().map_or(self.floor, |last| self.floor.max(*last))
    }

    /// Takes account of the directory's last run. If an earlier release made that run, peers may
    /// have been given new disks without this history learning of it, so their records are dropped.
    pub(crate) fn follow_run(&mut self, previous: u64) {
        if !self.includes(previous) {
            self.peers.clear();
            self.intact_since = None;
        }
    }

    /// Accepts the directory as current, whichever runs up to `incarnation` it lacks.
    pub(crate) fn accept_until(&mut self, incarnation: u64) {
        let is_own = self.own.contains(&incarnation);
        self.note_loss(incarnation.saturating_add(u64::from(!is_own)));
        self.raise_floor(incarnation);
        self.is_founding = false;
    }

    /// Whether this directory contains the effects of `incarnation`. The test is membership, not
    /// order: an old copy gets ever higher incarnations by restarting, but never the missing one.
    pub(super) fn includes(&self, incarnation: u64) -> bool {
        if Plant::IncarnationsComparedByOrder.is_enabled() {
            return self.own.iter().nth_back(1).is_some_and(|previous| incarnation <= *previous)
                || self.own.contains(&incarnation)
                || incarnation <= self.floor;
        }
        incarnation <= self.floor || self.own.contains(&incarnation)
    }

    /// Whether `incarnation` is known to have run on this directory. The floor is such a run too.
    pub(super) fn lists(&self, incarnation: u64) -> bool {
        incarnation == self.floor || self.own.contains(&incarnation)
    }

    /// Accepts every incarnation up to `floor` from now on.
    pub(super) fn raise_floor(&mut self, floor: u64) {
        // Earlier releases list no run up to the floor.
        self.own.extend(Some(self.floor).filter(|previous| (1..floor).contains(previous)));
        self.floor = self.floor.max(floor);
        if let Some(oldest) = self.own.range(..=self.floor).nth_back(OLD_RUNS_MAX - 1).copied() {
            self.own.retain(|incarnation| *incarnation >= oldest);
        }
    }

    /// The latest recorded incarnation of `peer`; zero if none.
    pub(super) fn seen(&self, peer: NodeId) -> u64 {
        self.peers.get(&peer).copied().unwrap_or(0)
    }

    /// Records the incarnation of `peer`, or with zero forgets it. Returns true on a change.
    pub(super) fn see(&mut self, peer: NodeId, incarnation: u64) -> bool {
        let before = match incarnation {
            0 => self.peers.remove(&peer),
            _ => self.peers.insert(peer, incarnation),
        };
        before.unwrap_or(0) != incarnation
    }

    /// Returns the stored form: one fact per line, then a checksum.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut text = format!("founding {}\nfloor {}\n", self.is_founding, self.floor);
        // Writing to a string cannot fail.
        for incarnation in &self.own {
            let _ = writeln!(text, "own {incarnation}");
        }
        // Earlier releases reject unknown lines. They read this one as a peer to forget, and drop
        // it, as they must: they record no losses.
        if let Some(incarnation) = self.intact_since {
            let _ = writeln!(text, "peer {incarnation} 0");
        }
        for (peer, incarnation) in &self.peers {
            let _ = writeln!(text, "peer {peer} {incarnation}");
        }
        format!("{text}crc32c {:08x}\n", crc32c::crc32c(text.as_bytes()))
    }

    /// Decodes the output of [`IncarnationHistory::encode`]. Returns `None` if it is corrupt.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (text, checksum) = std::str::from_utf8(bytes).ok()?.rsplit_once("crc32c ")?;
        if checksum != format!("{:08x}\n", crc32c::crc32c(text.as_bytes())) {
            return None;
        }
        let mut history = Self::default();
        for line in text.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["founding", value] => history.is_founding = value.parse().ok()?,
                ["floor", value] => history.floor = value.parse().ok()?,
                ["own", value] => _ = history.own.insert(value.parse().ok()?),
                ["peer", value, "0"] => history.intact_since = Some(value.parse().ok()?),
                ["peer", peer, value] => {
                    history.see(NodeId(peer.parse().ok()?), value.parse().ok()?);
                }
                _ => return None,
            }
        }
        Some(history)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_round_trips_and_every_flipped_bit_is_detected() {
        let mut history = IncarnationHistory::since(5);
        history.add(9);
        history.see(NodeId(2), 77);
        let bytes = history.encode().into_bytes();
        assert_eq!(IncarnationHistory::decode(&bytes), Some(history));
        for bit in 0..8 * bytes.len() {
            let mut corrupt = bytes.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(IncarnationHistory::decode(&corrupt), None, "bit {bit}");
        }
    }

    #[test]
    fn peers_are_forgotten_after_a_run_of_an_earlier_release() {
        let mut history = IncarnationHistory::default();
        history.add(10);
        history.see(NodeId(2), 7);
        history.follow_run(10);
        assert_eq!(history.seen(NodeId(2)), 7);
        history.follow_run(20);
        assert_eq!(history.seen(NodeId(2)), 0);
    }

    #[test]
    fn the_last_runs_stay_listed_below_the_floor() {
        let mut history = IncarnationHistory::since(5);
        history.raise_floor(10);
        assert!(history.lists(5) && history.lists(10) && !history.lists(7));
        (11..=100).for_each(|incarnation| history.add(incarnation));
        history.raise_floor(100);
        assert!(history.lists(37) && !history.lists(36) && history.includes(36));
    }

    #[test]
    fn a_directory_is_intact_only_since_a_run_after_its_last_loss() {
        let decode = |text: &str| {
            let checksum = crc32c::crc32c(text.as_bytes());
            IncarnationHistory::decode(format!("{text}crc32c {checksum:08x}\n").as_bytes()).unwrap()
        };
        let intact = |history: &IncarnationHistory| {
            Vec::from_iter((0..50).filter(|run| history.is_intact_since(*run)))
        };
        // Release 0.1.3 records no losses.
        let mut history = decode("founding false\nfloor 0\nown 5\n");
        [10, 20].into_iter().for_each(|run| history.add(run));
        assert_eq!(history, decode("founding false\nfloor 0\nown 5\nown 10\nown 20\npeer 10 0\n"));
        assert_eq!(intact(&history), [10, 20]);
        history.accept_until(20);
        history.add(30);
        assert_eq!(intact(&history), [20, 30]);
        assert!(history.lacks_loss_in(30));
        history.note_loss(30);
        assert!(!history.lacks_loss_in(30));
        assert_eq!(intact(&history), [30]);
    }

    #[test]
    fn restarts_do_not_supply_a_missing_incarnation() {
        let mut copy = IncarnationHistory::since(10);
        (30..1000).for_each(|incarnation| copy.add(incarnation));
        assert!(copy.includes(10) && copy.includes(30) && !copy.includes(20));
    }
}
