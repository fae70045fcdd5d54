//! The health report that a shard sends to each peer. `PROTOCOL.md` has the layout.

use bytes::Buf;
use raft_core::NodeId;

use super::{HEALTH_TAG, Impairment, Penalty};

/// A bit of the optional last word.
const FLAG_LACKS_SPACE: u64 = 1;

/// What a shard tells all its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) impairment: Option<Impairment>,
    pub(super) penalty: Penalty,
    pub(super) disk_micros: u64,
    pub(super) disk_peak_micros: u64,
    /// The checks since these two were measured.
    pub(super) disk_age: u64,
    pub(super) loss_per_mille: u64,
    pub(super) has_lagged: bool,
    pub(super) load: u64,
    /// The nodes to which it can relay a connection, in ascending order.
    pub(super) direct: Vec<NodeId>,
    pub(super) lacks_space: bool,
}

/// What it adds about the connection that carries the report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LinkReport {
    pub(super) sent: u64,
    pub(super) lost: u64,
    pub(super) clock_micros: u64,
    /// The clock in the receiver's last report, plus the time since it arrived. Zero without one.
    pub(super) echo_micros: u64,
}

impl Report {
    pub(super) fn encode(&self, link: LinkReport) -> Vec<u8> {
        let blocks = self.direct.chunk_by(|a, b| a.0 / 64 == b.0 / 64).map(|nodes| {
            [nodes[0].0 & !63, nodes.iter().fold(0, |bits, node| bits | (1 << (node.0 % 64)))]
        });
        let blocks = Vec::from_iter(blocks);
        let fixed = [
            link.sent,
            link.lost,
            link.clock_micros,
            link.echo_micros,
            self.impairment.map_or(0, |impairment| impairment as u64),
            self.penalty.is_impaired.into(),
            self.penalty.distance,
            self.disk_micros,
            self.disk_peak_micros,
            self.disk_age,
            self.loss_per_mille,
            self.has_lagged.into(),
            self.load,
            blocks.len() as u64,
        ];
        let mut out = Vec::with_capacity(1 + 8 * (fixed.len() + 2 * blocks.len()));
        out.push(HEALTH_TAG);
        let flags = self.lacks_space.then_some(FLAG_LACKS_SPACE);
        for word in fixed.into_iter().chain(blocks.into_iter().flatten()).chain(flags) {
            out.extend_from_slice(&word.to_le_bytes());
        }
        out
    }

    /// Ignores trailing bytes and unknown impairments, which a later version may add.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Self, LinkReport)> {
        use Impairment::{PacketLoss, SlowDisk, StalledDisk, UnappliedLog};

        let mut rest = bytes.strip_prefix(&[HEALTH_TAG])?;
        let mut word = || rest.try_get_u64_le().ok();
        let link = LinkReport {
            sent: word()?,
            lost: word()?,
            clock_micros: word()?,
            echo_micros: word()?,
        };
        let (code, known) = (word()?, [UnappliedLog, PacketLoss, SlowDisk, StalledDisk]);
        let mut report = Self {
            impairment: known.into_iter().find(|impairment| *impairment as u64 == code),
            penalty: Penalty { is_impaired: word()? != 0, distance: word()? },
            disk_micros: word()?,
            disk_peak_micros: word()?,
            disk_age: word()?,
            loss_per_mille: word()?,
            has_lagged: word()? != 0,
            load: word()?,
            direct: Vec::new(),
            lacks_space: false,
        };
        for _ in 0..word()? {
            let (first, bits) = (word()?, word()?);
            let offsets = (0..64).filter(|offset| (bits >> offset) & 1 == 1);
            report.direct.extend(offsets.map(|offset| NodeId(first | offset)));
        }
        report.lacks_space = word().is_some_and(|flags| flags & FLAG_LACKS_SPACE != 0);
        Some((report, link))
    }
}
