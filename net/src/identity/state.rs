//! The `CLUSTER` file of a data directory.

use std::fmt::Write as _;
use std::io;
use std::path::Path;

use raft_core::{GroupId, NodeId};

use super::agreement::{Ballot, Founding, Vote};
use super::credentials::Credentials;

/// The name of the file that stores an [`IdentityState`].
pub const IDENTITY_FILE: &str = "CLUSTER";

/// Returns a digest of the initial groups with their voters, and of the number of key groups. Nodes
/// with different digests would create different groups under the same IDs.
pub fn groups_digest(
    key_groups: u32,
    groups: impl IntoIterator<Item = (GroupId, Vec<NodeId>)>,
) -> u64 {
    // FNV-1a (Fowler, Noll, Vo), 64 bits.
    let add_byte = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    let add = |hash, word: u64| word.to_le_bytes().into_iter().fold(hash, add_byte);
    let mut hash = add(0xcbf2_9ce4_8422_2325, key_groups.into());
    for (group, mut voters) in groups {
        voters.sort_unstable();
        hash = add(add(hash, group.0), voters.len() as u64);
        hash = voters.iter().fold(hash, |hash, voter| add(hash, voter.0));
    }
    hash
}

/// The durable knowledge of a node about its cluster. The default is that of a directory from a
/// release without cluster UUIDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IdentityState {
    /// The run that has stored the state.
    pub(super) incarnation: u64,
    pub(super) is_new: bool,
    pub(super) joins: bool,
    /// The node may have voted on a disk that is lost, so it counts only if all members vote.
    pub(super) may_have_voted: bool,
    pub(super) groups: Option<u64>,
    /// The last log index of the backup that the directory, or its cluster, was restored from.
    pub(super) restored_at: Option<u64>,
    pub(super) vote: Vote,
}

impl IdentityState {
    /// Returns the state of an empty directory. `groups` is the [`groups_digest`] of a founder's
    /// configuration, and `None` for a node that joins.
    #[must_use]
    pub fn empty(groups: Option<u64>) -> Self {
        Self { is_new: true, groups, ..Self::default() }
    }

    /// Returns the state of a directory that was just restored from a backup, which ends at the log
    /// index `restored_at`. `digest` identifies the backup and the members.
    ///
    /// The node founds a cluster only with nodes that have the same state, and joins no other.
    #[must_use]
    pub fn restored(digest: u64, restored_at: u64) -> Self {
        Self { restored_at: Some(restored_at), ..Self::empty(Some(digest)) }
    }

    /// Returns whether the directory was [restored](Self::restored), and is still new.
    #[must_use]
    pub fn is_restored(&self) -> bool {
        self.is_new && self.restored_at.is_some()
    }

    /// Reads the state of a data directory whose last run was `previous`.
    ///
    /// # Errors
    /// Fails if the file exists and cannot be read.
    pub fn load(data: &Path, previous: u64) -> io::Result<Self> {
        let path = data.join(IDENTITY_FILE);
        let state = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::default(),
            bytes => Self::decode(&bytes?).unwrap_or_else(|| {
                let file = path.display();
                tracing::warn!(%file, "file is corrupt; the peers supply the cluster UUID again");
                Self::default()
            }),
        };
        // An earlier release may have run on the directory since, and connected to peers.
        Ok(Self { is_new: state.is_new && state.incarnation >= previous, ..state })
    }

    /// Returns the cluster UUID, once the node knows it.
    #[must_use]
    pub fn uuid(&self) -> Option<u128> {
        self.vote.decision().map(|founding| founding.uuid)
    }

    /// Returns whether the node has never been allowed to connect, so that it has committed
    /// nothing. Such a state must be stored again by every run; see [`Self::in_run`].
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Returns whether the node, on an empty directory, has found a running cluster in which it is
    /// not a late founder.
    #[must_use]
    pub fn joins(&self) -> bool {
        self.joins
    }

    /// Returns the digest of the configuration from which the directory has created its groups.
    #[must_use]
    pub fn groups(&self) -> Option<u64> {
        self.groups
    }

    /// Returns whether the node found its cluster only after it had created other groups than the
    /// founders did. It connects to no peer. Its next start must discard those groups.
    #[must_use]
    pub fn needs_restart(&self) -> bool {
        self.is_new && self.joins && self.groups.is_some()
    }

    /// Returns the state of a node that joins, once the host has discarded its groups.
    #[must_use]
    pub fn without_groups(self) -> Self {
        Self { joins: true, groups: None, ..self }
    }

    /// Returns the state of a node that can commit entries without its peers.
    #[must_use]
    pub fn with_data(self) -> Self {
        Self { is_new: false, ..self }
    }

    /// Returns the state as the run `incarnation` stores it.
    #[must_use]
    pub fn in_run(self, incarnation: u64) -> Self {
        Self { incarnation, ..self }
    }

    /// Returns the state of a node that has learned the decision. `is_remembered` says whether a
    /// member has met this node before.
    pub(super) fn adopt(self, founding: Founding, is_remembered: bool) -> Self {
        let is_founder = self.groups.is_some() && self.groups == founding.groups && !is_remembered;
        let joins = self.joins || self.is_new && !is_founder;
        Self { is_new: false, joins, may_have_voted: false, vote: Vote::decided(founding), ..self }
    }

    /// Returns the state of a node that has joined `member`, whose cluster may be a restored one.
    pub(super) fn with_origin_of(self, member: &Credentials) -> Self {
        Self { restored_at: self.restored_at.or(member.restored_at), ..self }
    }

    /// Returns the stored form: one fact per line, then a checksum.
    #[must_use]
    pub fn encode(&self) -> String {
        let Self { incarnation, is_new, joins, may_have_voted, groups, restored_at, vote } = self;
        let mut text = format!("incarnation {incarnation}\nnew {is_new}\njoins {joins}\n");
        // Writing to a string cannot fail.
        if *may_have_voted {
            text += "may-have-voted\n";
        }
        if let Some(groups) = groups {
            let _ = writeln!(text, "groups {groups:016x}");
        }
        if let Some(index) = restored_at {
            let _ = writeln!(text, "restored {index}");
        }
        if !vote.is_decided {
            let _ = writeln!(text, "promised {} {}", vote.promised.round, vote.promised.proposer);
        }
        if let Some((Ballot { round, proposer }, Founding { uuid, groups })) = vote.accepted {
            let groups = groups.map_or_else(|| "-".to_owned(), |groups| format!("{groups:016x}"));
            let _ = match vote.is_decided {
                true => writeln!(text, "uuid {uuid:032x} {groups}"),
                false => writeln!(text, "accepted {round} {proposer} {uuid:032x} {groups}"),
            };
        }
        with_checksum(&text)
    }

    /// Decodes the output of [`Self::encode`]. Returns `None` if it is corrupt. Skips the kinds of
    /// lines that later versions add.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut state = Self::default();
        for line in verified_text(bytes)?.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["incarnation", value] => state.incarnation = value.parse().ok()?,
                ["new", value] => state.is_new = value.parse().ok()?,
                ["joins", value] => state.joins = value.parse().ok()?,
                ["may-have-voted"] => state.may_have_voted = true,
                ["groups", value] => state.groups = Some(u64::from_str_radix(value, 16).ok()?),
                ["restored", index] => state.restored_at = Some(index.parse().ok()?),
                ["promised", round, node] => state.vote.promised = parse_ballot(round, node)?,
                ["accepted", round, node, uuid, groups] => {
                    let accepted = (parse_ballot(round, node)?, parse_founding(uuid, groups)?);
                    state.vote.accepted = Some(accepted);
                }
                ["uuid", uuid, groups] => state.vote = Vote::decided(parse_founding(uuid, groups)?),
                _ => {}
            }
        }
        Some(state)
    }
}

/// Appends a line with the checksum of `text`.
pub(super) fn with_checksum(text: &str) -> String {
    format!("{text}crc32c {:08x}\n", flaredb_checksum::crc32c(text.as_bytes()))
}

/// Returns the text in the output of [`with_checksum`], or `None` if that is corrupt.
pub(super) fn verified_text(bytes: &[u8]) -> Option<&str> {
    let (text, _) = std::str::from_utf8(bytes).ok()?.rsplit_once("crc32c ")?;
    (with_checksum(text).as_bytes() == bytes).then_some(text)
}

fn parse_ballot(round: &str, proposer: &str) -> Option<Ballot> {
    Some(Ballot { round: round.parse().ok()?, proposer: NodeId(proposer.parse().ok()?) })
}

fn parse_founding(uuid: &str, groups: &str) -> Option<Founding> {
    let groups = match groups {
        "-" => None,
        digest => Some(u64::from_str_radix(digest, 16).ok()?),
    };
    Some(Founding { uuid: u128::from_str_radix(uuid, 16).ok()?, groups })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_state_does_not_change_and_every_flipped_bit_is_detected() {
        let ballot = Ballot { round: 2, proposer: NodeId(3) };
        let founding = Founding { uuid: 0xC0FFEE, groups: None };
        let vote = Vote { promised: ballot, accepted: Some((ballot, founding)), is_decided: false };
        let open = IdentityState { vote, ..IdentityState::empty(Some(0xAB)).in_run(10) };
        let decided = open.adopt(Founding { groups: Some(0xAB), ..founding }, false);
        let texts = [
            "incarnation 10\nnew true\njoins false\ngroups 00000000000000ab\npromised 2 3\n\
             accepted 2 3 00000000000000000000000000c0ffee -\ncrc32c 7062d170\n",
            "incarnation 10\nnew false\njoins false\ngroups 00000000000000ab\n\
             uuid 00000000000000000000000000c0ffee 00000000000000ab\ncrc32c b2e99baf\n",
            "incarnation 10\nnew true\njoins false\ngroups 00000000000000ab\nrestored 77\n\
             promised 0 0\ncrc32c 95ad90bb\n",
        ];
        let restored = IdentityState::restored(0xAB, 77).in_run(10);
        for (state, text) in [open, decided, restored].into_iter().zip(texts) {
            assert_eq!(state.encode(), text);
            assert_eq!(IdentityState::decode(text.as_bytes()), Some(state));
            for bit in 0..8 * text.len() {
                let mut corrupt = text.as_bytes().to_vec();
                corrupt[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(IdentityState::decode(&corrupt), None, "bit {bit}");
            }
        }
    }

    #[test]
    fn the_digest_is_fixed_and_ignores_the_order_of_voters() {
        let digest = |key_groups, voters: [u64; 2]| {
            groups_digest(key_groups, [(GroupId(1), voters.map(NodeId).to_vec())])
        };
        assert_eq!([digest(6, [1, 2]), digest(6, [2, 1])], [0x3dea_2af4_167a_be43; 2]);
        assert!(digest(6, [1, 3]) != digest(6, [1, 2]) && digest(7, [1, 2]) != digest(6, [1, 2]));
    }

    #[test]
    fn a_directory_is_not_new_after_a_run_that_did_not_store_its_state() {
        let dir = test_support::temp_dir();
        let state = IdentityState::empty(Some(1)).in_run(10);
        std::fs::write(dir.path().join(IDENTITY_FILE), state.encode()).unwrap();
        let is_new = |previous| IdentityState::load(dir.path(), previous).unwrap().is_new();
        assert_eq!((is_new(10), is_new(20)), (true, false));
    }
}
