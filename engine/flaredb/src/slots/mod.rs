//! Maps keys to hash slots, slots to groups, and groups to nodes.

mod set;
mod table;

use engine::{GroupId, GroupSpec, NodeId};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

pub use set::SlotSet;
pub(crate) use table::Route;
pub use table::{Assignment, SlotTable};

/// Number of hash slots, fixed by the Redis Cluster specification.
pub const SLOTS: u16 = 16_384;

/// The slots of a request, which usually has one.
pub(crate) type SlotList = SmallVec<u16, 8>;

/// A range of slots, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRange {
    /// The first slot.
    pub first: u16,
    /// The last slot.
    pub last: u16,
}

impl SlotRange {
    /// All slots.
    pub const ALL: Self = Self { first: 0, last: SLOTS - 1 };

    /// Returns the number of slots in the range.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a range has at least one slot")]
    pub fn len(self) -> usize {
        usize::from(self.last - self.first) + 1
    }

    pub(crate) fn is_valid(self) -> bool {
        self.first <= self.last && self.last < SLOTS
    }

    pub(crate) fn overlap(self, other: Self) -> Option<Self> {
        let (first, last) = (self.first.max(other.first), self.last.min(other.last));
        (first <= last).then_some(Self { first, last })
    }
}

/// Returns the slot of a key: the CRC16 of its hash tag, modulo [`SLOTS`]. The tag is the text
/// between the first `{` and the next `}`. If it is missing or empty, the whole key is hashed.
#[must_use]
pub fn slot_of(key: &[u8]) -> u16 {
    crc16(if has_brace(key) { hashed_part(key) } else { key }) % SLOTS
}

/// Whether a key contains `{`. Most keys are too short for a call of `memchr` to pay off.
#[inline]
fn has_brace(key: &[u8]) -> bool {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let is_in = |word: &[u8; 8]| {
        // A brace becomes zero. Only a zero byte starts a borrow, which sets its top bit.
        let word = u64::from_le_bytes(*word) ^ u64::from_le_bytes([b'{'; 8]);
        word.wrapping_sub(ONES) & !word & (ONES << 7) != 0
    };
    let Some(last) = key.last_chunk::<8>() else { return key.contains(&b'{') };
    let mut rest = key;
    while let Some((word, tail @ [_, ..])) = rest.split_first_chunk::<8>() {
        if is_in(word) {
            return true;
        }
        rest = tail;
    }
    is_in(last)
}

#[inline(never)]
fn hashed_part(key: &[u8]) -> &[u8] {
    let Some(open) = memchr::memchr(b'{', key) else { return key };
    match key[open + 1..].iter().position(|b| *b == b'}') {
        Some(length) if length > 0 => &key[open + 1..open + 1 + length],
        _ => key,
    }
}

/// CRC-16/XMODEM: polynomial 0x1021, starting at 0, four bytes per step.
#[must_use]
pub(crate) fn crc16(bytes: &[u8]) -> u16 {
    let (mut crc, mut rest) = (0u16, bytes);
    while let [a, b, c, d, tail @ ..] = rest {
        crc = TABLES[3][(*a ^ (crc >> 8) as u8) as usize]
            ^ TABLES[2][(*b ^ crc as u8) as usize]
            ^ TABLES[1][*c as usize]
            ^ TABLES[0][*d as usize];
        rest = tail;
    }
    let extend = |crc: u16, byte: &u8| (crc << 8) ^ TABLES[0][usize::from((crc >> 8) as u8 ^ byte)];
    rest.iter().fold(crc, extend)
}

/// The CRC of each byte, followed by no zero byte and by up to three.
static TABLES: [[u16; 256]; 4] = tables();

const fn tables() -> [[u16; 256]; 4] {
    let mut tables = [[0u16; 256]; 4];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 32 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
            tables[bit / 8][byte] = crc;
            bit += 1;
        }
        byte += 1;
    }
    tables
}

/// The initial assignment of slots to groups: contiguous ranges of nearly equal length. See
/// [`SlotTable`] for the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotMap {
    groups: u16,
}

impl SlotMap {
    /// Creates a map for `groups` groups, clamped to between 1 and [`SLOTS`].
    #[must_use]
    pub fn new(groups: usize) -> Self {
        Self { groups: u16::try_from(groups).unwrap_or(SLOTS).clamp(1, SLOTS) }
    }

    /// Returns the number of groups.
    #[must_use]
    pub fn groups(self) -> usize {
        usize::from(self.groups)
    }

    /// Returns the group that owns a slot.
    #[must_use]
    pub fn group_of(self, slot: u16) -> GroupId {
        let ordinal = u32::from(slot % SLOTS) * u32::from(self.groups) / u32::from(SLOTS);
        GroupId(u64::from(ordinal) + 1)
    }

    /// Returns the slots of a group, or `None` if the group is not in the map.
    #[must_use]
    pub(crate) fn range_of(self, group: GroupId) -> Option<SlotRange> {
        let ordinal = u32::try_from(group.number().checked_sub(1)?).ok()?;
        let groups = u32::from(self.groups);
        if ordinal >= groups {
            return None;
        }
        let first_of = |ordinal: u32| (ordinal * u32::from(SLOTS)).div_ceil(groups);
        Some(SlotRange {
            first: first_of(ordinal) as u16,
            last: (first_of(ordinal + 1) - 1) as u16,
        })
    }
}

/// Places groups on nodes. The first replica of the group with ordinal `k` is node `(k / shards) %
/// nodes`, so that every shard of every node leads its share; the nodes after it hold the other
/// replicas.
#[must_use]
pub fn placement(
    nodes: &[NodeId],
    shards: usize,
    groups: usize,
    replicas: usize,
) -> Vec<GroupSpec> {
    let mut nodes = nodes.to_vec();
    nodes.sort_unstable();
    let replicas = replicas.clamp(1, nodes.len().max(1));
    (0..groups)
        .map(|ordinal| GroupSpec {
            id: GroupId(ordinal as u64 + 1),
            replicas: nodes
                .iter()
                .cycle()
                .skip(ordinal / shards.max(1) % nodes.len().max(1))
                .take(replicas)
                .copied()
                .collect(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc_is_xmodem() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        assert_eq!(crc16(b""), 0);
        assert_eq!(crc16(b"a"), 0x7c87);
    }

    #[test]
    fn tags_choose_the_slot() {
        assert_eq!(slot_of(b"foo"), 12_182);
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"user1000"));
        assert_eq!(slot_of(b"foo{}{bar}"), crc16(b"foo{}{bar}") % SLOTS);
        assert_eq!(slot_of(b"foo{{bar}}zap"), slot_of(b"{bar"));
        assert_eq!(slot_of(b"foo{bar}{zap}"), slot_of(b"bar"));
        assert_eq!(slot_of(b"foo{bar"), crc16(b"foo{bar") % SLOTS);
    }

    #[test]
    fn every_slot_has_one_group_and_ranges_join_up() {
        for groups in [1, 2, 3, 6, 7, 12, 1000, 16_384] {
            let map = SlotMap::new(groups);
            let mut next = 0;
            for ordinal in 0..groups as u64 {
                let range = map.range_of(GroupId(ordinal + 1)).unwrap();
                assert_eq!(u32::from(range.first), next, "{groups} groups");
                for slot in [range.first, range.last] {
                    assert_eq!(map.group_of(slot), GroupId(ordinal + 1));
                }
                next = u32::from(range.last) + 1;
            }
            assert_eq!(next, u32::from(SLOTS));
            assert_eq!(map.range_of(GroupId(groups as u64 + 1)), None);
        }
    }

    #[test]
    fn placement_gives_every_shard_of_every_node_its_share() {
        let nodes = [NodeId(3), NodeId(1), NodeId(2)];
        let groups = placement(&nodes, 2, 12, 3);
        for node in nodes {
            for shard in 0..2 {
                let led = groups
                    .iter()
                    .filter(|g| g.replicas[0] == node && engine::shard_of(g.id, 2) == shard);
                assert_eq!(led.count(), 2, "{node} {shard}");
            }
        }
        assert_eq!(groups[0].replicas, [NodeId(1), NodeId(2), NodeId(3)]);
        assert_eq!(groups[2].replicas, [NodeId(2), NodeId(3), NodeId(1)]);
        assert_eq!(placement(&nodes[..1], 1, 2, 3)[1].replicas, [NodeId(3)]);
    }

    #[test]
    fn a_brace_is_found_at_every_position() {
        for other in (0..=u8::MAX).filter(|byte| *byte != b'{') {
            for length in 0..26 {
                let mut key = vec![other; length];
                assert!(!has_brace(&key));
                for place in 0..length {
                    key[place] = b'{';
                    assert!(has_brace(&key), "{key:?}");
                    key[place] = other;
                }
            }
        }
    }
}
