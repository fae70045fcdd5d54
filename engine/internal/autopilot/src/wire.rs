//! The encoding of a [`Report`].

use engine::{AdminStep, ConfState, GroupId, GroupReport, Index, NodeId, PeerReport, Term};
use serde::{Deserialize, Serialize};

use crate::host::Keys;
use crate::message::Report;
use crate::plant::AutopilotPlant;

/// The first byte of a compact report, which continues in the `postcard` format.
const COMPACT: u8 = 1;

/// A report with parsed replicas, and whether the node is draining.
pub(crate) type Parsed<K> = Report<K, (Vec<GroupReport>, bool)>;
type Compact<K> = Report<K, (Vec<Row>, bool)>;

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

impl<K, R> Report<K, R> {
    fn convert<T>(self, convert: impl FnOnce(R) -> Option<T>) -> Option<Report<K, T>> {
        let Self { stamp, replicas, usage, next_id } = self;
        Some(Report { stamp, replicas: convert(replicas)?, usage, next_id })
    }
}

impl<K: Keys> Report<K> {
    /// Parses the text about the replicas.
    pub fn parse(self) -> Option<Parsed<K>> {
        let parse = |text: String| AdminStep::groups().decode(Ok(text.into())).ok();
        self.convert(|text| parse(text).map(|shards| (shards.groups, shards.draining)))
    }

    /// Returns the bytes for a heartbeat, or `None` if that text is malformed.
    pub fn encode(self) -> Option<Vec<u8>> {
        let compact: Compact<K> = self
            .parse()?
            .convert(|(all, drains)| Some((all.iter().map(Row::of).collect(), drains)))?;
        postcard::to_extend(&compact, vec![COMPACT]).ok()
    }

    /// Decodes a report. Release 0.1.4 sends JSON while it does not know the version of a node.
    pub fn decode(bytes: &[u8]) -> Option<Parsed<K>> {
        let [COMPACT, rest @ ..] = bytes else {
            return serde_json::from_slice::<Self>(bytes).ok()?.parse();
        };
        let report: Compact<K> = postcard::from_bytes(rest).ok()?;
        report.convert(|(all, drains)| Some((all.into_iter().map(Row::expand).collect(), drains)))
    }
}
