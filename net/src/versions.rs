//! The latest known incarnation and command version of each node. Nodes store this table and send
//! it to each other, so that they also know the peers that are down.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use raft_core::NodeId;

use crate::session::Hello;

/// The feature bit with which an inquiry asks for [`NodeVersions`].
pub(crate) const FEATURE_VERSIONS: u32 = 1 << 9;
/// The first byte of encoded [`NodeVersions`], which tells it from other control messages.
pub(crate) const VERSIONS_TAG: u8 = 0x56;

/// Maximum nodes in a table. The encoding fits in one control message.
const NODES_MAX: usize = 4096;
/// Higher incarnations are not taken from another table, so that a successor always exists.
const INCARNATION_MAX: u64 = u64::MAX / 2;
/// The low bits of a marked incarnation. They are odd, so that a coarse clock never has them.
const MARK: u16 = 0x9E37;

/// Returns the incarnation of a starting node: `clock`, in Unix nanoseconds, unless it is not above
/// `latest`, the highest incarnation that the node is known to have had.
///
/// The step above `latest` is random. Otherwise an old copy of a data directory would repeat the
/// incarnations that it lacks, and its rollback would go undetected.
#[must_use]
pub fn next_incarnation(clock: u64, latest: u64, random: u32) -> u64 {
    if clock > latest { clock } else { latest.saturating_add(2 + u64::from(random)) }
}

/// Returns the lowest *marked* incarnation from `incarnation` on.
///
/// The mark tells an engine that evaluates writes from one of release 0.1.4. A hello has no free
/// feature bit, and that release stores and passes on incarnations, also of nodes that are down.
#[must_use]
pub const fn mark_incarnation(incarnation: u64) -> u64 {
    incarnation.saturating_add(MARK.wrapping_sub(incarnation as u16) as u64)
}

/// Returns whether an incarnation has the [mark](mark_incarnation). One in 65,536 of release 0.1.4
/// has it by chance.
#[must_use]
pub const fn is_marked(incarnation: u64) -> bool {
    incarnation as u16 == MARK
}

/// One start of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    incarnation: u64,
    command_version: u8,
}

/// The latest known incarnation and command version of each node, including the local one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeVersions {
    runs: BTreeMap<NodeId, Run>,
}

impl NodeVersions {
    /// Returns the table of the starting node `own`, from the one it `stored` and the one that its
    /// peers have `reported`. `previous` is the last incarnation of its data directory.
    ///
    /// The stored table counts only if that incarnation wrote it. While a release without the
    /// table ran, the peers may have been downgraded too.
    #[must_use]
    pub fn resume(own: &Hello, previous: Option<u64>, stored: &[u8], reported: &Self) -> Self {
        let is_current = |table: &Self| Some(table.incarnation(own.node)) == previous;
        let mut table = Self::decode(stored).filter(is_current).unwrap_or_default();
        table.merge(reported, |_| false);
        table.observe(own);
        table
    }

    /// Returns the latest known incarnation of `node`; zero if none.
    #[must_use]
    pub fn incarnation(&self, node: NodeId) -> u64 {
        self.runs.get(&node).map_or(0, |run| run.incarnation)
    }

    /// Returns the command version of that incarnation.
    #[must_use]
    pub fn command_version(&self, node: NodeId) -> Option<u8> {
        self.runs.get(&node).map(|run| run.command_version)
    }

    /// Records the sender of an accepted hello. Returns whether the table changed.
    pub fn observe(&mut self, hello: &Hello) -> bool {
        let run = Run { incarnation: hello.incarnation, command_version: hello.command_version };
        self.insert(hello.node, run)
    }

    /// Takes the later incarnations from `other`, except for the nodes that are known first-hand:
    /// the local one and those that are connected. Returns whether the table changed.
    pub fn merge(&mut self, other: &Self, is_first_hand: impl Fn(NodeId) -> bool) -> bool {
        let mut changed = false;
        for (node, run) in other.runs.iter().filter(|(node, _)| !is_first_hand(**node)) {
            if run.incarnation > self.incarnation(*node) && run.incarnation <= INCARNATION_MAX {
                changed |= self.insert(*node, *run);
            }
        }
        changed
    }

    fn insert(&mut self, node: NodeId, run: Run) -> bool {
        let fits = self.runs.len() < NODES_MAX || self.runs.contains_key(&node);
        fits && self.runs.insert(node, run) != Some(run)
    }

    /// Returns each node with its command version.
    pub fn command_versions(&self) -> impl Iterator<Item = (NodeId, u8)> {
        self.runs.iter().map(|(node, run)| (*node, run.command_version))
    }

    /// Returns the form that is stored and sent. `PROTOCOL.md` has the layout.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSIONS_TAG];
        for (node, run) in &self.runs {
            out.put_u64_le(node.0);
            out.put_u64_le(run.incarnation);
            out.put_u8(run.command_version);
        }
        out.put_u32_le(flaredb_checksum::crc32c(&out));
        out
    }

    /// Decodes the output of [`NodeVersions::encode`]. Returns `None` if it is incomplete or
    /// corrupt.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, checksum) = bytes.split_last_chunk()?;
        let mut rest = body.strip_prefix(&[VERSIONS_TAG])?;
        if u32::from_le_bytes(*checksum) != flaredb_checksum::crc32c(body) {
            return None;
        }
        let mut table = Self::default();
        while !rest.is_empty() {
            let (node, incarnation) = (rest.try_get_u64_le().ok()?, rest.try_get_u64_le().ok()?);
            let command_version = rest.try_get_u8().ok()?;
            table.insert(NodeId(node), Run { incarnation, command_version });
        }
        Some(table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(node: u64, incarnation: u64, command_version: u8) -> Hello {
        Hello { incarnation, command_version, ..Hello::inquiry(7, NodeId(node)) }
    }

    fn table(runs: &[(u64, u64, u8)]) -> NodeVersions {
        let mut table = NodeVersions::default();
        for (node, incarnation, version) in runs {
            table.observe(&hello(*node, *incarnation, *version));
        }
        table
    }

    #[test]
    fn the_encoding_is_fixed_and_every_corruption_is_detected() {
        let bytes = b"V\x02\0\0\0\0\0\0\0\x09\x01\0\0\0\0\0\0\x05\xe7\x07\xfe\x47";
        assert_eq!(table(&[(2, 265, 5)]).encode(), bytes);
        assert_eq!(NodeVersions::decode(bytes), Some(table(&[(2, 265, 5)])));
        for bit in 0..8 * bytes.len() {
            let mut corrupt = bytes.to_vec();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(NodeVersions::decode(&corrupt), None, "bit {bit}");
            assert_eq!(NodeVersions::decode(&bytes[..bit / 8]), None, "{} bytes", bit / 8);
        }
    }

    #[test]
    fn a_mark_raises_an_incarnation_as_little_as_possible() {
        let marked = [0, 0x9E37, 0x9E38, 0x7_0000].map(mark_incarnation);
        assert_eq!(marked, [0x9E37, 0x9E37, 0x1_9E37, 0x7_9E37]);
        assert!(marked.into_iter().all(is_marked) && !is_marked(0x9E38));
    }

    #[test]
    fn the_later_incarnation_wins_whether_it_is_an_upgrade_or_a_downgrade() {
        let mut own = table(&[(1, 10, 5), (2, 10, 5), (3, 10, 5), (4, 10, 5)]);
        let other = table(&[(1, 20, 1), (2, 20, 6), (3, 20, 1), (4, 9, 6), (5, 1, 6)]);
        assert!(own.merge(&other, |node| node == NodeId(1)));
        assert_eq!(own, table(&[(1, 10, 5), (2, 20, 6), (3, 20, 1), (4, 10, 5), (5, 1, 6)]));
        assert!(!own.merge(&other, |node| node == NodeId(1)));
        assert!(!own.merge(&table(&[(2, u64::MAX, 9)]), |_| false));
    }

    #[test]
    fn a_stored_table_is_dropped_after_a_run_that_did_not_write_it() {
        let (stored, reported) = (table(&[(1, 10, 5), (2, 10, 5)]).encode(), table(&[(3, 7, 5)]));
        let resume =
            |previous| NodeVersions::resume(&hello(1, 30, 6), previous, &stored, &reported);
        assert_eq!(resume(Some(10)), table(&[(1, 30, 6), (2, 10, 5), (3, 7, 5)]));
        assert_eq!(resume(Some(20)), table(&[(1, 30, 6), (3, 7, 5)]));
    }
}
