//! The two encodings of a [`Report`]: JSON, and a compact one from [`COMPACT_VERSION`] on.

use engine::{AdminStep, ConfState, GroupId, GroupReport, Index, NodeId, PeerReport, Term};
use serde::{Deserialize, Serialize};

use super::message::Report;
use crate::plant::AutopilotPlant;

/// The command version that every node needs before compact reports are sent.
const COMPACT_VERSION: u8 = 14;
/// The first byte of a compact report, which continues in the `postcard` format.
const COMPACT: u8 = 1;

/// A report with parsed replicas, and whether the node is draining.
pub(crate) type Parsed = Report<(Vec<GroupReport>, bool)>;
type Compact = Report<(Vec<Row>, bool)>;

/// A [`GroupReport`]. `commit`, `applied` and the matched indexes count back from `last`.
#[derive(Serialize, Deserialize)]
struct Row {
    group: u64,
    /// From bit 0: leads, established, stopped, leaves a joint configuration automatically.
    flags: u8,
    leader: u64,
    term: u64,
    epoch: u64,
    last: u64,
    commit: u64,
    applied: u64,
    /// Voters, outgoing voters, learners and demoted voters.
    members: [Vec<u64>; 4],
    peers: Vec<(u64, u64, bool, bool)>,
}

impl Row {
    fn of(report: &GroupReport) -> Self {
        let (conf, back) = (&report.conf, |index: Index| report.last.0.wrapping_sub(index.0));
        let flags = [report.leads, report.established, report.stopped, conf.auto_leave];
        let members = [&conf.voters, &conf.voters_outgoing, &conf.learners, &conf.learners_next];
        let peer = |it: &PeerReport| (it.node.0, back(it.matched), it.active, it.replicates);
        Self {
            group: report.group.0,
            flags: flags.into_iter().rfold(0, |bits, flag| 2 * bits + u8::from(flag)),
            leader: report.leader.map_or(0, |node| node.0),
            term: report.term.0,
            epoch: report.epoch.0,
            last: report.last.0,
            commit: back(report.commit),
            applied: back(report.applied),
            members: members.map(|nodes| nodes.iter().map(|node| node.0).collect()),
            peers: report.peers.iter().map(peer).collect(),
        }
    }

    fn expand(mut self) -> GroupReport {
        if AutopilotPlant::MemberListsSwapped.is_enabled() {
            self.members.swap(1, 2);
        }
        let index = |back| Index(self.last.wrapping_sub(back));
        let [leads, established, stopped, auto_leave] = [1, 2, 4, 8].map(|it| self.flags & it != 0);
        let [voters, voters_outgoing, learners, learners_next] =
            self.members.map(|nodes| nodes.into_iter().map(NodeId).collect());
        let peer = |(node, back, active, replicates)| PeerReport {
            node: NodeId(node),
            matched: index(back),
            active,
            replicates,
        };
        GroupReport {
            group: GroupId(self.group),
            leads,
            leader: (self.leader != 0).then_some(NodeId(self.leader)),
            established,
            stopped,
            term: Term(self.term),
            commit: index(self.commit),
            applied: index(self.applied),
            last: Index(self.last),
            epoch: Index(self.epoch),
            conf: ConfState { voters, voters_outgoing, learners, learners_next, auto_leave },
            peers: self.peers.into_iter().map(peer).collect(),
        }
    }
}

impl<R> Report<R> {
    fn convert<T>(self, convert: impl FnOnce(R) -> Option<T>) -> Option<Report<T>> {
        let Self { stamp, replicas, usage, next_id } = self;
        Some(Report { stamp, replicas: convert(replicas)?, usage, next_id })
    }
}

impl Report {
    pub(crate) fn parse(self) -> Option<Parsed> {
        let parse = |text: String| AdminStep::groups().decode(Ok(text.into())).ok();
        self.convert(|text| parse(text).map(|shards| (shards.groups, shards.draining)))
    }

    /// Encodes the report for a cluster of this command version.
    pub(super) fn encode(self, command_version: u8) -> Option<Vec<u8>> {
        if command_version < COMPACT_VERSION {
            return serde_json::to_vec(&self).ok();
        }
        let compact: Compact = self
            .parse()?
            .convert(|(all, drains)| Some((all.iter().map(Row::of).collect(), drains)))?;
        postcard::to_extend(&compact, vec![COMPACT]).ok()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Parsed> {
        let [COMPACT, rest @ ..] = bytes else {
            return serde_json::from_slice::<Self>(bytes).ok()?.parse();
        };
        let report: Compact = postcard::from_bytes(rest).ok()?;
        report.convert(|(all, drains)| Some((all.into_iter().map(Row::expand).collect(), drains)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::autopilot::message::{GroupUsage, Stamp};
    use crate::slots::SlotRange;

    fn usage(bytes: u64, lookups: u64, first: u16) -> GroupUsage {
        let slots = SlotRange { first, last: first + 1 }.into();
        GroupUsage { bytes, lookups, slots, is_sending: false, is_busy: true }
    }

    #[test]
    fn both_encodings_carry_the_same_report_and_the_compact_bytes_do_not_change() {
        let [json, compact] = [13, 14].map(|version| {
            let replicas = "group=5 leads=1 leader=1 established=1 stopped=0 term=7 commit=42 \
                            applied=40 last=43 epoch=12 voters=1,2 outgoing=3 learners=4 demoted=6 \
                            leaving=1 peers=2:41:1:0\ndraining";
            let (stamp, replicas) = (Stamp { process: 8, at_ms: 9 }, replicas.to_owned());
            let mut report = Report { stamp, replicas, next_id: Some(6), ..Report::default() };
            (report.usage.zone, report.usage.cores) = (Some("z".into()), 4);
            report.usage.groups.insert(5, usage(16, 17, 18));
            report.encode(version).unwrap()
        });
        let (row, usage) = ("050b01070c2b01030201020103010401060102020100", "0510110112130001");
        assert_eq!(hex::encode(&compact), format!("01080901{row}0101017a040001{usage}0106"));
        assert!(json.starts_with(br#"{"stamp":{"process":8,"at_ms":9},"replicas":"group=5 "#));
        let decoded = |bytes| format!("{:?}", Report::decode(bytes).unwrap());
        assert_eq!(decoded(&compact), decoded(&json));
        assert!((0..compact.len()).all(|end| Report::decode(&compact[..end]).is_none()));
    }

    #[test]
    fn a_busy_replica_takes_an_eighth_of_the_bytes() {
        let sizes = [13, 14].map(|version| {
            let mut report: Report = Report::default();
            for group in 9000..9300 {
                let leads = u8::from(group % 3 == 0);
                let peers = "72:50000000:1:1,73:49999990:1:1".repeat(leads.into());
                report.replicas += &format!(
                    "group={group} leads={leads} leader=71 established={leads} stopped=0 term=20 \
                     commit=50000000 applied=49999990 last=50000010 epoch=1000 voters=71,72,73 \
                     outgoing= learners= demoted= leaving=0 peers={peers}\n"
                );
                report.usage.groups.insert(group / 3 * 3, usage(1 << 29, 1 << 30, 9000));
            }
            report.encode(version).unwrap().len() / 300
        });
        assert_eq!(sizes, [232, 30]);
    }
}
