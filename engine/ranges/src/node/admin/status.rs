//! The status of a cluster, and the comparison of its replicas.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{SocketAddr, TcpStream};

use autopilot::Record;
use engine::{AdminStep, GroupId, GroupSpec, NodeId, Op, ReplicaFault};
use flaredb_settings::text::printable;
use serde::{Deserialize, Serialize};

use super::record::Await;
use super::{Admin, AdminIo as _, LastBackup, Result, group_name, scheduled};
use crate::bounds::HOME;
use crate::placement::Placement;
use crate::registry::RangeInfo;
use crate::registry::local_warnings;
use crate::wire::{self, Backlog, Query, Unnamed};

/// A cluster as one node sees it. Its parts are not read at one instant, so during a split or a
/// merge the ranges may overlap or leave a gap. `Display` prints a line for each node and range.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The members, in ascending order of ID.
    pub nodes: Vec<NodeStatus>,
    /// The ranges in key order, after those whose bounds are unknown.
    pub ranges: Vec<RangeStatus>,
    /// The settings in force, or `None` if the autopilot's group does not reply.
    pub placement: Option<Placement>,
    /// A description of each move, split and merge that is running.
    pub changes: Vec<String>,
    /// The conditions that need an operator if they last. Empty in a healthy cluster.
    pub warnings: Vec<String>,
    /// The newest backup that `ranges-server` has scheduled, on the nodes that reply.
    #[serde(default)]
    pub last_backup: Option<LastBackup>,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The node's ID.
    pub id: u64,
    /// Its peer address.
    pub address: SocketAddr,
    /// The zone that it last reported to the autopilot.
    pub zone: Option<String>,
    /// Whether the reporting node is connected to it. Until the cluster has formed, whether its
    /// peer port is open.
    pub is_up: bool,
    /// Its last known [`Service::VERSION`](crate::Service::VERSION).
    pub service_version: Option<u8>,
    /// Whether it has been drained, and gets no replicas.
    pub is_drained: bool,
    /// The number of ranges in which it votes.
    pub ranges: usize,
    /// The size of their rows, locks and receipts, as far as it is known.
    pub bytes: u64,
}

/// A range. Without a leader, its bounds and size are those of the local replica, if there is one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RangeStatus {
    /// The number of its Raft group.
    pub group: u64,
    /// Its first key, or `None` if its bounds and size are unknown.
    pub start: Option<Vec<u8>>,
    /// The first key of the next range, if there is one.
    pub end: Option<Vec<u8>>,
    /// The size of its rows, locks and receipts.
    pub bytes: u64,
    /// Its leader, or `None` if none has replied.
    pub leader: Option<u64>,
    /// The nodes of its voters.
    pub voters: Vec<u64>,
    /// The pending timers of its keys. This and the later fields are zero without a leader.
    #[serde(default)]
    pub timers: u64,
    /// The messages of its keys that have yet to be delivered.
    #[serde(default)]
    pub messages: u64,
    /// The [failed commands](crate::Client::failed_commands) of its keys.
    #[serde(default)]
    pub failed_commands: u64,
    /// How long its oldest due timer or message has waited, in milliseconds.
    #[serde(default)]
    pub overdue_ms: u64,
    /// Its rows without the names of fields and variants: those that release 0.1.4 has
    /// [stored](crate::Rows::store), and all that were [put](crate::Rows::put) or loaded.
    #[serde(default)]
    pub unnamed_rows: u64,
    /// The same, of its timers, messages and failed commands.
    #[serde(default)]
    pub unnamed_commands: u64,
}

/// The comparison of one range's replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RangeCheck {
    /// The number of its Raft group.
    pub group: u64,
    /// The checksum of each node's replica at one log index.
    pub digests: BTreeMap<u64, u64>,
    /// The nodes that were not compared, each with the reason.
    pub unchecked: BTreeMap<u64, String>,
}

impl RangeCheck {
    /// Returns whether two replicas differ, as after a fault of memory.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        self.digests.values().min() != self.digests.values().max()
    }

    /// Returns whether all replicas were compared, and are equal.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.unchecked.is_empty() && !self.has_diverged()
    }
}

impl Admin {
    /// Describes the nodes and ranges. Those that are down delay it by some election timeouts, but
    /// it fails only if this node has stopped, or on a shard's thread.
    pub fn status(&self) -> Result<Status> {
        self.check_caller()?;
        let record = self.read_record().ok().map(|(_, record)| record);
        let ranges = self.describe_ranges();
        let led = ranges.iter().filter(|(_, info)| info.is_some()).map(|(group, _)| *group);
        let led = Vec::from_iter(led);
        let mut backlogs = self.ask_ranges(&led, &Query::Backlog);
        let mut unnamed = self.ask_ranges(&led, &Query::Unnamed);
        let describe = |(group, info)| {
            let backlog = backlogs.remove(&group).flatten().unwrap_or_default();
            self.range_status(
                group,
                info,
                backlog,
                unnamed.remove(&group).flatten().unwrap_or_default(),
            )
        };
        let mut ranges = Vec::from_iter(ranges.into_iter().filter_map(describe));
        ranges.sort_by(|a, b| a.start.cmp(&b.start));
        let view = self.client.view();
        // The nodes of a new cluster do not connect until they have agreed on its UUID.
        let is_forming = record.is_none() && view.cluster_uuid().is_none();
        let listens = |address| TcpStream::connect_timeout(&address, self.reply_timeout()).is_ok();
        let nodes = Vec::from_iter(view.nodes().iter().map(|node| {
            let held = || ranges.iter().filter(|range| range.voters.contains(&node.id.0));
            NodeStatus {
                id: node.id.0,
                address: node.peer_addr,
                zone: record.as_ref().and_then(|record| record.zones.get(&node.id.0).cloned()),
                is_up: view.is_connected(node.id) || is_forming && listens(node.peer_addr),
                service_version: match node.id == view.node() {
                    true => Some(self.service_version),
                    false => view.command_version(node.id),
                },
                is_drained: record.as_ref().is_some_and(|it| it.drained.contains(&node.id.0)),
                ranges: held().count(),
                bytes: held().map(|range| range.bytes).sum(),
            }
        }));
        let down = Vec::from_iter(nodes.iter().filter(|node| !node.is_up).map(|node| node.id));
        let backups = self.backup_reports();
        let mut warnings = match is_forming {
            true => vec![self.forming_warning(&down)],
            false => self.warnings(&down, &ranges, record.as_ref()),
        };
        warnings.extend(scheduled::warnings(&backups).filter(|_| !is_forming));
        Ok(Status {
            warnings,
            last_backup: LastBackup::of(&backups),
            placement: record.as_ref().map(Placement::of),
            changes: record.as_ref().map(Record::changes).unwrap_or_default(),
            nodes,
            ranges,
        })
    }

    /// Compares the replicas of every range, one range at a time. Requests to a range wait while
    /// its rows are read. Fails if a range has no leader.
    pub fn check(&self) -> Result<Vec<RangeCheck>> {
        let compare = |group: GroupId| {
            let found = self.cluster().compare_replicas(group)?;
            Ok(RangeCheck {
                group: group.number(),
                digests: found.digests.into_iter().map(|(node, it)| (node.0, it)).collect(),
                unchecked: found.unchecked.into_iter().map(|(node, it)| (node.0, it)).collect(),
            })
        };
        // A replica that is moved away meanwhile would count as unchecked.
        self.holding(Await::AllChanges, || {
            let mut ranges = self.describe_ranges();
            ranges.retain(|_, info| !info.as_ref().is_some_and(|info| info.is_retired));
            ranges.into_keys().map(compare).collect()
        })
    }

    /// Returns `None` for a range that has been merged away.
    fn range_status(
        &self,
        group: GroupId,
        of_leader: Option<RangeInfo>,
        Backlog { timers, messages, failed_commands, overdue_ms }: Backlog,
        unnamed: Unnamed,
    ) -> Option<RangeStatus> {
        let view = self.client.view();
        let voters = view.with_group(group, GroupSpec::clone)?.replicas;
        let leader = view.leader(group).filter(|_| of_leader.is_some());
        let info = of_leader.or_else(|| {
            wire::decode(&self.request(group, Op::ReadHere(Query::Describe.encode())).ok()?)
        });
        if info.as_ref().is_some_and(|info| info.is_retired) {
            return None;
        }
        let bounds = info.as_ref().and_then(|info| info.bounds.as_ref());
        Some(RangeStatus {
            group: group.number(),
            start: bounds.map(|bounds| bounds.start().to_vec()),
            end: bounds.and_then(|bounds| Some(bounds.end()?.to_vec())),
            bytes: info.as_ref().map_or(0, |info| info.bytes),
            leader: leader.map(|node| node.0),
            voters: voters.iter().map(|node| node.0).collect(),
            timers,
            messages,
            failed_commands,
            overdue_ms,
            unnamed_rows: unnamed.rows,
            unnamed_commands: unnamed.timers + unnamed.messages + unnamed.failed_commands,
        })
    }

    /// Says why this node is not part of a cluster yet.
    fn forming_warning(&self, down: &[u64]) -> String {
        let check = "check that all nodes agree on `cluster`, `nodes`, and the secret or `tls`";
        match down {
            _ if self.config.joins() => {
                format!("this node has not joined; call `add_node`, and {check}")
            }
            [] => format!("the cluster has not formed; {check}"),
            [node] => format!("the new cluster waits for founder {node} to start"),
            nodes => format!("the new cluster waits for founders {nodes:?} to start"),
        }
    }

    fn warnings(
        &self,
        down: &[u64],
        ranges: &[RangeStatus],
        record: Option<&Record>,
    ) -> Vec<String> {
        let health = self.client.health(self.reply_timeout());
        let mut warnings = Vec::from_iter(down.iter().map(|node| format!("node {node} is down")));
        warnings.extend(health.full_disks.iter().map(|it| format!("node {it} has a full disk")));
        for group in &health.groups {
            let name = group_name(group.group);
            if group.leader.is_none() || !group.has_quorum {
                warnings.push(format!("{name} has no leader with a quorum"));
            }
            for (node, fault) in group.voter_faults.iter().filter(|(it, _)| !down.contains(&it.0)) {
                let fault = self.describe_fault(*node, group.group, *fault);
                warnings.push(format!("{name}: the replica on node {node} is {fault}"));
            }
        }
        let view = self.client.view();
        let wanted = self.config.replicas.min(view.nodes().len());
        // A replica that is joining knows no voters yet.
        for group in view.groups().iter().filter(|it| (1..wanted).contains(&it.replicas.len())) {
            let (name, voters) = (group_name(group.id), group.replicas.len());
            warnings.push(format!("{name} has {voters} of {wanted} voters"));
        }
        warnings.extend(record.iter().flat_map(|record| self.oversized_warnings(ranges, record)));
        if let Some(operation) = record.and_then(|record| record.paused_by.as_ref()) {
            warnings.push(format!("{operation} is unfinished; repeat it unless it is running"));
        }
        // Without the record, the home group would not reply now either.
        let reply =
            record.and_then(|_| self.request(HOME, Op::Read(Query::Warnings(None).encode())).ok());
        let mut by_node: BTreeMap<u64, Vec<String>> =
            reply.and_then(|it| wire::decode(&it)).unwrap_or_default();
        by_node.insert(view.node().0, local_warnings(&self.registry, view));
        warnings.extend(by_node.into_values().flatten());
        warnings
    }

    fn describe_fault(&self, node: NodeId, group: GroupId, fault: ReplicaFault) -> String {
        match (fault == ReplicaFault::Stopped).then(|| self.step(node, group, AdminStep::fault())) {
            Some(Ok(Some(cause))) => format!("{fault}: {cause}"),
            _ => fault.to_string(),
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = |bytes: u64, is_known| match is_known {
            true => format!("{bytes} bytes"),
            false => "unknown size".to_owned(),
        };
        for node @ NodeStatus { id, address, zone, ranges, .. } in &self.nodes {
            let zone =
                zone.as_ref().map(|zone| format!(" in {}", printable(zone))).unwrap_or_default();
            let state = if node.is_up { "up" } else { "down" };
            let version = node.service_version.map_or("unknown".to_owned(), |it| it.to_string());
            let mut held = self.ranges.iter().filter(|range| range.voters.contains(id));
            let size = size(node.bytes, held.all(|range| range.start.is_some()));
            let drained = if node.is_drained { ", drained" } else { "" };
            write!(f, "node {id} at {address}{zone}: {state}, {ranges} ranges, {size}")?;
            writeln!(f, ", service version {version}{drained}")?;
        }
        for range @ RangeStatus { group, start, end, bytes, leader, voters, .. } in &self.ranges {
            let size = size(*bytes, start.is_some());
            let quote = |key: &Vec<u8>| format!("\"{}\"", key.escape_ascii());
            let start = start.as_ref().map_or("?".to_owned(), quote);
            let end = end.as_ref().map(quote).unwrap_or_default();
            let leader = leader.map_or("no leader".to_owned(), |node| format!("leader {node}"));
            write!(f, "range {group} {start}..{end}: {size}, voters {voters:?}, {leader}")?;
            for (count, unit) in [
                (range.timers, "timers"),
                (range.messages, "messages"),
                (range.failed_commands, "failed commands"),
                (range.overdue_ms / 1000, "s overdue"),
            ] {
                if count > 0 {
                    write!(f, ", {count} {unit}")?;
                }
            }
            writeln!(f)?;
        }
        let total = |count: fn(&RangeStatus) -> u64| self.ranges.iter().map(count).sum::<u64>();
        let (rows, commands) = (total(|it| it.unnamed_rows), total(|it| it.unnamed_commands));
        if rows + commands > 0 {
            writeln!(f, "stored without names: {rows} rows, {commands} commands")?;
        }
        match &self.last_backup {
            Some(LastBackup { node, age_seconds, directory }) => {
                let place = format!("{} on node {node}", printable(directory));
                writeln!(f, "last scheduled backup: {age_seconds} s ago, in {place}")?;
            }
            None => writeln!(f, "last scheduled backup: none")?,
        }
        self.changes.iter().try_for_each(|it| writeln!(f, "running: {}", printable(it)))?;
        self.warnings.iter().try_for_each(|it| writeln!(f, "warning: {}", printable(it)))
    }
}
