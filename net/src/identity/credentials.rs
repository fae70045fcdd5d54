//! The record with which a node shows a peer which cluster it belongs to.

use std::net::{Ipv6Addr, SocketAddr};

use bytes::{Buf, BufMut, BytesMut};
use raft_core::NodeId;

use super::RunStatus;
use super::agreement::{Ballot, Founding, Vote};
use crate::error::Refusal;
use crate::tls::Channel;

const MAGIC: [u8; 8] = *b"FLRCREDS";
/// The magic number, the length of the body and its checksum.
const HEADER_BYTES: usize = 16;
const BODY_BYTES_MAX: usize = 1 << 17;
/// The body is padded to exceed a jumbo frame. A path that drops full packets, as with a wrong MTU,
/// then fails the handshake and counts as cut.
const PADDED_BYTES: usize = 9216;

const NEW: u64 = 1;
const HAS_GROUPS: u64 = 1 << 1;
const HAS_ACCEPTED: u64 = 1 << 2;
const HAS_ACCEPTED_GROUPS: u64 = 1 << 3;
const DECIDED: u64 = 1 << 4;
const MAY_HAVE_VOTED: u64 = 1 << 5;
/// Negated, because release 0.1.3 does not check its own address and must be able to move.
const HAS_NOT_MOVED: u64 = 1 << 6;
const LACKS_PEER_PORT: u64 = 1 << 7;
const RESTORED: u64 = 1 << 8;
const AUTHENTICATES: u64 = 1 << 9;
const HAS_PEER_ADDR: u64 = 1 << 10;

/// The sender's answer to the receiver's credentials.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It has not seen them, or cannot decide yet.
    #[default]
    Pending,
    Accepted,
    Refused,
    /// Refused, because another run has answered at the receiver's address.
    Copy,
    /// Refused, because neither of the two has found the receiver at its address.
    NotAtAddress,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Credentials {
    pub(super) node: NodeId,
    /// Zero from a node that has not started yet.
    pub(super) incarnation: u64,
    pub(super) is_new: bool,
    pub(super) may_have_voted: bool,
    /// The sender has found itself at its configured address, and knows of no other run.
    pub(super) may_have_moved: bool,
    pub(super) lacks_peer_port: bool,
    /// The sender has a cluster secret or a certificate.
    pub(super) authenticates: bool,
    /// How the record has arrived. The receiver sets this; it is not sent.
    pub(super) channel: Channel,
    /// The receiver's latest incarnation that the sender has recorded; zero if none.
    pub(super) seen: u64,
    /// What the sender makes of the receiver's `seen`.
    pub(super) status: RunStatus,
    pub(super) verdict: Verdict,
    /// The number of nodes in the sender's cluster.
    pub(super) members: u64,
    pub(super) key_groups: u32,
    /// The digest of the configuration from which the sender has created its groups.
    pub(super) groups: Option<u64>,
    /// The last log index of the backup that the sender, or its cluster, was restored from.
    pub(super) restored_at: Option<u64>,
    pub(super) vote: Vote,
    /// The address at which the sender's configuration says that it can be dialed.
    pub(super) peer_addr: Option<SocketAddr>,
}

impl Credentials {
    pub(super) fn uuid(&self) -> Option<u128> {
        self.vote.decision().map(|founding| founding.uuid)
    }

    /// Whether the sender belongs to a running cluster, and has met the receiver's node before.
    pub(super) fn remembers(&self) -> bool {
        !self.is_new && self.seen > 0
    }

    /// Appends the record to `out`. `PROTOCOL.md` has the layout.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.encode_padded(PADDED_BYTES, out);
    }

    fn encode_padded(&self, body_bytes_min: usize, out: &mut Vec<u8>) {
        let Vote { promised, accepted, is_decided } = self.vote;
        let flag = |is_set: bool, bit: u64| if is_set { bit } else { 0 };
        let (ballot, founding) = accepted.unzip();
        let (ballot, uuid) = (ballot.unwrap_or_default(), founding.map_or(0, |it| it.uuid));
        let accepted_groups = founding.and_then(|founding| founding.groups);
        let flags = flag(self.is_new, NEW)
            | flag(self.groups.is_some(), HAS_GROUPS)
            | flag(accepted.is_some(), HAS_ACCEPTED)
            | flag(accepted_groups.is_some(), HAS_ACCEPTED_GROUPS)
            | flag(is_decided, DECIDED)
            | flag(self.may_have_voted, MAY_HAVE_VOTED)
            | flag(!self.may_have_moved, HAS_NOT_MOVED)
            | flag(self.lacks_peer_port, LACKS_PEER_PORT)
            | flag(self.authenticates, AUTHENTICATES)
            | flag(self.restored_at.is_some(), RESTORED)
            | flag(self.peer_addr.is_some(), HAS_PEER_ADDR);
        let words = [
            [self.node.0, self.incarnation, flags, self.seen],
            [self.status as u64, self.verdict as u64, self.members, self.key_groups.into()],
            [self.groups.unwrap_or(0), promised.round, promised.proposer.0, ballot.round],
            [ballot.proposer.0, uuid as u64, (uuid >> 64) as u64, accepted_groups.unwrap_or(0)],
        ];
        let mut body = Vec::new();
        words.as_flattened().iter().for_each(|word| body.put_u64_le(*word));
        // The length of a retired list; see `decode`.
        body.put_u64_le(0);
        self.restored_at.into_iter().for_each(|index| body.put_u64_le(index));
        self.peer_addr.into_iter().flat_map(addr_words).for_each(|word| body.put_u64_le(word));
        body.resize(body.len().max(body_bytes_min), 0);
        out.put_slice(&MAGIC);
        out.put_u32_le(body.len() as u32);
        out.put_u32_le(flaredb_checksum::crc32c(&body));
        out.append(&mut body);
    }

    /// Returns whether `input` may start with credentials, as opposed to a hello.
    pub(super) fn may_start(input: &[u8]) -> bool {
        input.iter().zip(MAGIC).all(|(byte, expected)| *byte == expected)
    }

    /// Consumes a record from the front of `input`. Returns `None` if more bytes are needed.
    pub(super) fn take(input: &mut BytesMut) -> Result<Option<Self>, Refusal> {
        if !Self::may_start(input) {
            return Err(Refusal::NotOurs);
        }
        let Some(mut header) = input.get(MAGIC.len()..HEADER_BYTES) else { return Ok(None) };
        let (length, checksum) = (header.get_u32_le() as usize, header.get_u32_le());
        if length > BODY_BYTES_MAX {
            return Err(Refusal::NotOurs);
        }
        let Some(body) = input.get(HEADER_BYTES..HEADER_BYTES + length) else { return Ok(None) };
        let decoded = Self::decode(body).filter(|_| flaredb_checksum::crc32c(body) == checksum);
        input.advance(HEADER_BYTES + length);
        decoded.map(Some).ok_or(Refusal::NotOurs)
    }

    /// Ignores the flags and the trailing bytes that later versions add.
    fn decode(mut body: &[u8]) -> Option<Self> {
        let mut word = || body.try_get_u64_le().ok();
        let (node, incarnation, flags, seen) = (NodeId(word()?), word()?, word()?, word()?);
        let is_set = |bit| flags & bit != 0;
        let status = match word()? {
            0 => RunStatus::Unrecorded,
            1 => RunStatus::Listed,
            2 => RunStatus::Unlisted,
            _ => RunStatus::Missing,
        };
        let verdict = match word()? {
            0 => Verdict::Pending,
            1 => Verdict::Accepted,
            3 => Verdict::Copy,
            4 => Verdict::NotAtAddress,
            _ => Verdict::Refused,
        };
        let (members, key_groups) = (word()?, u32::try_from(word()?).ok()?);
        let groups = is_set(HAS_GROUPS).then_some(word()?);
        let promised = Ballot { round: word()?, proposer: NodeId(word()?) };
        let ballot = Ballot { round: word()?, proposer: NodeId(word()?) };
        let uuid = u128::from(word()?) | u128::from(word()?) << 64;
        let founding = Founding { uuid, groups: is_set(HAS_ACCEPTED_GROUPS).then_some(word()?) };
        let accepted = is_set(HAS_ACCEPTED).then_some((ballot, founding));
        let vote = Vote { promised, accepted, is_decided: is_set(DECIDED) && accepted.is_some() };
        // Release 0.1.4 lists its peers that have no credentials here, with two words for each.
        for _ in 0..word()? {
            word().and(word())?;
        }
        let restored_at = if is_set(RESTORED) { Some(word()?) } else { None };
        let peer_addr = match is_set(HAS_PEER_ADDR) {
            true => Some(addr_of_words([word()?, word()?, word()?])?),
            false => None,
        };
        Some(Self {
            node,
            incarnation,
            is_new: is_set(NEW),
            may_have_voted: is_set(MAY_HAVE_VOTED),
            may_have_moved: !is_set(HAS_NOT_MOVED),
            lacks_peer_port: is_set(LACKS_PEER_PORT),
            authenticates: is_set(AUTHENTICATES),
            channel: Channel::Plaintext,
            seen,
            status,
            verdict,
            members,
            key_groups,
            groups,
            restored_at,
            vote,
            peer_addr,
        })
    }
}

/// Returns the low and the high word of the address in IPv6 form, and the port.
fn addr_words(addr: SocketAddr) -> [u64; 3] {
    let ip = match addr {
        SocketAddr::V4(addr) => addr.ip().to_ipv6_mapped().to_bits(),
        SocketAddr::V6(addr) => addr.ip().to_bits(),
    };
    [ip as u64, (ip >> 64) as u64, addr.port().into()]
}

fn addr_of_words([low, high, port]: [u64; 3]) -> Option<SocketAddr> {
    let ip = Ipv6Addr::from_bits(u128::from(low) | u128::from(high) << 64);
    Some(SocketAddr::new(ip.to_canonical(), u16::try_from(port).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_credentials_do_not_change_and_every_corruption_is_detected() {
        let founding = Founding { uuid: 7 << 64 | 8, groups: Some(9) };
        let accepted = Some((Ballot { round: 4, proposer: NodeId(3) }, founding));
        let promised = Ballot { round: 5, proposer: NodeId(2) };
        let credentials = Credentials {
            node: NodeId(1),
            incarnation: 10,
            is_new: true,
            may_have_voted: true,
            may_have_moved: true,
            lacks_peer_port: false,
            authenticates: false,
            channel: Channel::Plaintext,
            seen: 20,
            status: RunStatus::Missing,
            verdict: Verdict::Accepted,
            members: 3,
            key_groups: 6,
            groups: Some(9),
            restored_at: None,
            vote: Vote { promised, accepted, is_decided: false },
            peer_addr: None,
        };
        let mut bytes = Vec::new();
        credentials.encode_padded(0, &mut bytes);
        let words = [1, 10, 47, 20, 3, 1, 3, 6, 9, 5, 2, 4, 3, 8, 7, 9, 0];
        assert_eq!(&bytes[..12], b"FLRCREDS\x88\0\0\0");
        assert_eq!(&bytes[16..], words.map(u64::to_le_bytes).as_flattened());
        let take = |bytes: &[u8]| Credentials::take(&mut bytes.into());
        assert_eq!(take(&bytes), Ok(Some(credentials.clone())));
        let credentials = Credentials {
            may_have_moved: false,
            lacks_peer_port: true,
            authenticates: true,
            verdict: Verdict::NotAtAddress,
            restored_at: Some(77),
            ..credentials
        };
        bytes.clear();
        credentials.encode_padded(0, &mut bytes);
        let words = [1, 10, 1007, 20, 3, 4, 3, 6, 9, 5, 2, 4, 3, 8, 7, 9, 0, 77];
        assert_eq!(&bytes[16..], words.map(u64::to_le_bytes).as_flattened());
        let with_list = [&words[..16], &[1, 2, 30, 77]].concat();
        let body = Vec::from_iter(with_list.into_iter().flat_map(u64::to_le_bytes));
        assert_eq!(Credentials::decode(&body).as_ref(), Some(&credentials));
        assert_eq!(take(&bytes), Ok(Some(credentials.clone())));
        let credentials = Credentials { peer_addr: "10.0.0.4:7100".parse().ok(), ..credentials };
        bytes.clear();
        credentials.encode_padded(0, &mut bytes);
        let words = [&[1, 10, 2031][..], &words[3..], &[0xffff_0a00_0004, 0, 7100]].concat();
        assert_eq!(bytes[16..], Vec::from_iter(words.into_iter().flat_map(u64::to_le_bytes)));
        assert_eq!(take(&bytes), Ok(Some(credentials)));
        for bit in 0..8 * bytes.len() {
            let mut corrupt = bytes.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(!matches!(take(&corrupt), Ok(Some(_))), "bit {bit}");
            assert_eq!(take(&bytes[..bit / 8]), Ok(None), "{} bytes", bit / 8);
        }
    }
}
