//! Implementation of the `flaredb admin` subcommands.

mod moves;
mod retire;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use engine::{AdminStep, GroupId, NodeId, NodeRecord, NodeSpec};
use server_common::address::Address;

use super::error::AdminError;
use super::goals::{GoalError, chosen};
use super::plan::Seen;
use super::remote::{AskError, Cluster, Me, Remote, decode};
use super::reshard::{ReshardError, Resharder};
use super::status::{self, name};
use super::{GroupCommand, NodeCommand, SlotsCommand, autopilot};
use crate::cli::dial::Dialer;
use crate::kv::OLDEST_PEER_VERSION;

/// Interval between polls of group leadership.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

type AdminResult = Result<(), AdminError>;

/// Cluster connections and settings of one admin command.
pub(super) struct AdminSession {
    cluster: Cluster,
    me: Me,
    timeout: Duration,
    at: SocketAddr,
    dialer: Dialer,
}

impl AdminSession {
    pub(super) fn connect(
        at: SocketAddr,
        dialer: Dialer,
        timeout: Duration,
    ) -> Result<Self, AdminError> {
        let cluster = Cluster::find(at, dialer)?;
        let (me, dialer) = (cluster.who(at)?, cluster.dialer());
        Ok(Self { cluster, me, timeout, at, dialer })
    }

    fn autopilot_session(&self) -> autopilot::Session {
        autopilot::Session::new(Remote::new(self.at, self.dialer.clone()), self.timeout)
    }

    pub(super) fn autopilot(&mut self, command: &autopilot::AutopilotCommand) -> AdminResult {
        self.autopilot_session().run(&mut self.cluster, &self.me, command)
    }

    /// Keeps the autopilot from starting anything until the result is dropped.
    pub(super) fn hold_autopilot(&self) -> Result<Option<autopilot::Hold>, AdminError> {
        Ok(self.autopilot_session().hold()?)
    }

    fn resharder(&mut self) -> Resharder<'_> {
        let seen = self.cluster.look();
        self.resharder_from(&seen)
    }

    fn resharder_from(&mut self, seen: &BTreeMap<GroupId, Seen>) -> Resharder<'_> {
        Resharder::new(&mut self.cluster, seen.clone(), &self.me, self.timeout)
    }

    pub(super) fn status(&mut self) -> AdminResult {
        let seen = self.cluster.look();
        self.list(&seen);
        let mut resharder = self.resharder_from(&seen);
        status::print_groups(&seen, &resharder.slot_table());
        resharder.print_handoffs();
        Ok(())
    }

    pub(super) fn check(&mut self) -> AdminResult {
        let table = self.resharder().slot_table();
        super::check::run(&mut self.cluster, &self.me, &table, self.timeout)
    }

    /// Fails if a node that does not answer may hold the last replica of a group.
    fn check_last(&mut self, seen: &BTreeMap<GroupId, Seen>, node: NodeId) -> AdminResult {
        let answers = seen.values().any(|seen| seen.reachable.contains(&node));
        let table = self.resharder_from(seen).slot_table();
        match status::unseen(seen, &table).first() {
            Some(&group) if !answers => Err(AdminError::Last { node, group }),
            _ => Ok(()),
        }
    }

    fn list(&self, seen: &BTreeMap<GroupId, Seen>) {
        println!(
            "{:<6} {:<22} {:<22} {:<11} {:>8} {:>6}",
            "node", "peer address", "client address", "state", "replicas", "leads"
        );
        for record in self.cluster.records().values() {
            let NodeRecord { spec, removed, .. } = record;
            let reports = || seen.values().filter_map(|seen| seen.reports.get(&spec.id));
            let answers = seen.values().any(|seen| seen.reachable.contains(&spec.id));
            let state = match (removed, answers || spec.id == self.me.node) {
                (true, _) => "removed",
                (false, true) => "up",
                (false, false) => "unreachable",
            };
            let client = spec.client_addr.map_or_else(|| "-".to_owned(), |addr| addr.to_string());
            println!(
                "{:<6} {:<22} {client:<22} {state:<11} {:>8} {:>6}",
                spec.id,
                spec.peer_addr.to_string(),
                reports().count(),
                reports().filter(|report| report.leads).count()
            );
        }
    }

    pub(super) fn group(&mut self, command: &GroupCommand) -> AdminResult {
        match command {
            GroupCommand::Split { group, slot, dry_run } => {
                Ok(self.resharder().split(*group, *slot, *dry_run)?)
            }
            GroupCommand::Merge { from, into, dry_run } => {
                Ok(self.resharder().merge(*from, *into, *dry_run)?)
            }
            GroupCommand::Resize { count, dry_run } => {
                if self.autopilot_session().is_on() {
                    println!(
                        "note: the autopilot may split or merge groups afterwards; to make {count} \
                         its minimum, run `flaredb admin autopilot on --min-groups {count}`"
                    );
                }
                Ok(self.resharder().resize(*count, *dry_run)?)
            }
            GroupCommand::AddReplica { group, node } => {
                let node = self.known(*node)?;
                self.change_replicas(group, Some(node), None)
            }
            GroupCommand::RemoveReplica { group, node } => {
                self.change_replicas(group, None, Some(NodeId(*node)))
            }
            GroupCommand::Transfer { group, node } => {
                let node = self.known(*node)?;
                let (_, groups) = self.named(group)?;
                groups.into_iter().try_for_each(|group| self.transfer(group, node))
            }
            GroupCommand::Create { group, on } => self.create(GroupId(*group), on),
            GroupCommand::Destroy { group, yes } => self.destroy(GroupId(*group), *yes),
        }
    }

    pub(super) fn slots(&mut self, command: &SlotsCommand) -> AdminResult {
        let mut resharder = self.resharder();
        match *command {
            SlotsCommand::List => resharder.list(),
            SlotsCommand::Move { range, group, dry_run } => {
                resharder.move_slots(range, group, dry_run)?;
            }
            SlotsCommand::Cancel { group } => resharder.cancel(group)?,
            SlotsCommand::Assign { range, group, yes } => resharder.assign(range, group, yes)?,
        }
        Ok(())
    }

    pub(super) fn node(&mut self, command: &NodeCommand) -> AdminResult {
        match command {
            NodeCommand::SafeToStop { node } => {
                let table = self.resharder().slot_table();
                super::safe_to_stop::run(&mut self.cluster, &table, NodeId(*node))
            }
            NodeCommand::List => {
                let seen = self.cluster.look();
                self.list(&seen);
                Ok(())
            }
            NodeCommand::Add { node, peer, client } => self.add(NodeId(*node), peer, client.addr),
            NodeCommand::Drain { node, undo: true, .. } => self.draining(self.known(*node)?, "OFF"),
            NodeCommand::Drain { node, leaders_only, shrink, .. } => {
                self.drain(self.known(*node)?, *leaders_only, *shrink)
            }
            NodeCommand::Replace { old, new, shrink } => {
                let new = self.known(*new)?;
                self.check_drain(NodeId(*old), Some(new), *shrink)?;
                if self.autopilot_session().is_on() {
                    // Otherwise the autopilot would fill the node again. It may be down.
                    let _ = self.draining(NodeId(*old), "ON");
                }
                self.leave(NodeId(*old), Some(new), *shrink)
            }
            NodeCommand::Retire { nodes } => self.retire(nodes),
            NodeCommand::Remove { node, lost } => self.remove(NodeId(*node), *lost),
        }
    }

    fn known(&self, node: u64) -> Result<NodeId, AdminError> {
        let known = self.cluster.records().get(&NodeId(node)).filter(|record| !record.removed);
        known.map(|record| record.spec.id).ok_or(AdminError::NoNode(NodeId(node)))
    }

    fn named(&mut self, word: &str) -> Result<(BTreeMap<GroupId, Seen>, Vec<GroupId>), AdminError> {
        let number = match word {
            "all" => None,
            word => Some(word.parse().map_err(|_| AdminError::Group(word.to_owned()))?),
        };
        let seen = self.cluster.look();
        let groups = chosen(&seen, number)?;
        Ok((seen, groups))
    }

    fn transfer(&mut self, group: GroupId, node: NodeId) -> AdminResult {
        let until = Instant::now() + self.timeout;
        loop {
            let seen = self.cluster.look();
            if seen.get(&group).is_some_and(|seen| seen.draining.contains(&node)) {
                return Err(AdminError::Unwilling(node));
            }
            let leader = seen.get(&group).and_then(Seen::leader).map(|(leader, _)| leader);
            let leader = leader.ok_or(GoalError::NoLeader(group));
            match leader {
                Ok(leader) if leader == node => {
                    println!("group {}: node {node} is the leader", name(group));
                    return Ok(());
                }
                Ok(leader) => {
                    let words = ["TRANSFER", &group.to_string(), &node.to_string()];
                    match self.cluster.ask(leader, &words) {
                        Err(error @ AskError::Refused(_)) if Instant::now() > until => {
                            return Err(error.into());
                        }
                        _ => {}
                    }
                }
                Err(error) if Instant::now() > until => return Err(error.into()),
                Err(_) => {}
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn create(&mut self, number: GroupId, on: &[u64]) -> AdminResult {
        let voters: Vec<NodeId> = on.iter().map(|id| self.known(*id)).collect::<Result<_, _>>()?;
        let seen = self.cluster.look();
        let initial = self.me.groups;
        if (1..=initial).contains(&number.number()) && self.slots_have_moved(&seen) {
            return Err(ReshardError::InitialNumber { group: number.number(), initial }.into());
        }
        let wanted: BTreeSet<NodeId> = voters.iter().copied().collect();
        // Any node may have a tombstone for this group number, so every node must reply.
        let mut group = number;
        for node in self.cluster.nodes() {
            let life = match self.cluster.ask(node, &["LIFE", &number.to_string()]) {
                Ok(text) => decode(&AdminStep::generation(), text)?,
                Err(AskError::Unreachable { .. }) => return Err(AdminError::Silent(node)),
                Err(error) => return Err(error.into()),
            };
            group = group.max(life);
        }
        let there = seen.keys().filter(|there| there.number() == number.number()).max().copied();
        if let Some(there) = there {
            let begun = seen[&there].reports.values().all(|report| {
                report.conf.voters.iter().copied().collect::<BTreeSet<_>>() == wanted
            });
            if !begun || there != group {
                return Err(AdminError::There(there));
            }
        }
        let id = group.to_string();
        let mut words = vec!["CREATE".to_owned(), id.clone()];
        words.extend(voters.iter().map(NodeId::to_string));
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        for node in &voters {
            self.cluster.ask(*node, &words)?;
            println!("group {}: replica created on node {node}", name(group));
        }
        if let Some(first) = voters.first() {
            self.cluster.ask(*first, &["CAMPAIGN", &id])?;
            println!("group {} created; node {first} is starting an election", name(group));
        }
        Ok(())
    }

    fn slots_have_moved(&mut self, seen: &BTreeMap<GroupId, Seen>) -> bool {
        !self.resharder_from(seen).slot_table().is_initial()
    }

    fn destroy(&mut self, number: GroupId, yes: bool) -> AdminResult {
        let seen = self.cluster.look();
        let slots = self.resharder_from(&seen).slot_table().slots_of(number);
        if !slots.is_empty() && chosen(&seen, Some(number.number())).is_ok() {
            println!(
                "destroying group {number} leaves slots {slots} without an owner until `flaredb \
                 admin slots assign`; `flaredb admin group merge` would keep its keys"
            );
        }
        if !yes {
            return Err(AdminError::Sure(number.0));
        }
        let group = chosen(&seen, Some(number.number()))?.into_iter().next().unwrap_or(number);
        let holders: BTreeSet<NodeId> =
            seen.get(&group).map(|seen| seen.reports.keys().copied().collect()).unwrap_or_default();
        // Also notify the nodes without a replica, so that they do not consider the group alive.
        let others = self.cluster.nodes().into_iter().filter(|node| !holders.contains(node));
        let mut silent = None;
        for node in holders.iter().copied().chain(others.collect::<Vec<_>>()) {
            match self.cluster.ask(node, &["DESTROY", &group.to_string()]) {
                Ok(_) => println!("group {}: destroyed on node {node}", name(group)),
                Err(error) => silent = silent.or(Some(error)),
            }
        }
        match silent {
            None => Ok(()),
            Some(error) => {
                println!("unreachable nodes will destroy the group when they reconnect");
                Err(error.into())
            }
        }
    }

    fn add(&mut self, node: NodeId, peer: &Address, client: SocketAddr) -> AdminResult {
        let found = self.cluster.who(client)?;
        let cores_fit = engine::shard_counts_fit(found.cores as u32, self.me.cores as u32);
        if (found.node, &found.cluster) != (node, &self.me.cluster) || !cores_fit {
            let Me { node: found, cluster, cores, .. } = found;
            return Err(AdminError::Other { at: client, found, cluster, cores });
        }
        if found.groups != self.me.groups {
            return Err(AdminError::Groups { node, found: found.groups, wanted: self.me.groups });
        }
        if found.command_version < OLDEST_PEER_VERSION {
            return Err(AdminError::TooOld(node));
        }
        let addrs = peer.resolve();
        let chosen = found.peer.filter(|found| addrs.contains(found)).or(addrs.first().copied());
        let unresolved = || super::remote::AskError::Refused(format!("{peer} does not resolve"));
        let peer = chosen.ok_or_else(unresolved)?;
        // A node that listens on a wildcard address does not know its external address.
        let elsewhere = |found: &SocketAddr| !found.ip().is_unspecified() && *found != peer;
        if let Some(found) = found.peer.filter(elsewhere) {
            return Err(AdminError::Peer { node, found, given: peer });
        }
        let spec = NodeSpec { id: node, peer_addr: peer, client_addr: Some(client) };
        let known = self.cluster.records().get(&node).cloned();
        let record = match known {
            Some(known) if known.spec == spec && !known.removed && known.version > 0 => known,
            known => {
                let version = known.map_or(0, |known| known.version) + 1;
                NodeRecord { spec, version, removed: false }
            }
        };
        // Tell the new node about all nodes, including those known only from the configuration.
        let mut records: Vec<NodeRecord> = self.cluster.records().values().cloned().collect();
        records.retain(|known| known.spec.id != node);
        records.iter_mut().for_each(|record| record.version = record.version.max(1));
        records.push(record);
        for record in records {
            let taken = self.cluster.declare(&record)?;
            if record.spec.id == node {
                println!("node {node} added; acknowledged by {taken} nodes");
            }
        }
        Ok(())
    }

    fn draining(&mut self, node: NodeId, word: &str) -> AdminResult {
        self.cluster.ask(node, &["DRAIN", word])?;
        println!("node {node}: draining is {}", word.to_lowercase());
        Ok(())
    }

    fn drain(&mut self, node: NodeId, leaders_only: bool, shrink: bool) -> AdminResult {
        // Reject an impossible drain before changing anything.
        if !leaders_only {
            self.check_drain(node, None, shrink)?;
        }
        let up = self.draining(node, "ON");
        if up.is_ok() {
            self.wait_until_led_elsewhere(node)?;
        } else if leaders_only {
            return up;
        }
        if leaders_only {
            return Ok(());
        }
        // All nodes can now see that this one is draining. Others may have started draining too.
        self.leave(node, None, shrink).inspect_err(|_| {
            println!("node {node} is still draining; undo: flaredb admin node drain {node} --undo");
        })
    }

    fn wait_until_led_elsewhere(&mut self, node: NodeId) -> AdminResult {
        let until = Instant::now() + self.timeout;
        loop {
            let seen = self.cluster.look();
            let leads = |seen: &&Seen| {
                let alone = |r: &engine::GroupReport| r.conf.voters == [node];
                seen.reports.get(&node).is_some_and(|report| report.leads && !alone(report))
            };
            match seen.values().filter(leads).count() {
                0 => {
                    println!(
                        "node {node}: leadership transferred for all groups with other voters"
                    );
                    return Ok(());
                }
                left if Instant::now() > until => {
                    return Err(AdminError::Leads { node, left, patience: self.timeout });
                }
                _ => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    fn remove(&mut self, node: NodeId, lost: bool) -> AdminResult {
        let known = self.cluster.records().get(&node).cloned();
        let known = known.ok_or(AdminError::NoNode(node))?;
        if known.removed {
            println!("node {node} was already removed");
            return Ok(());
        }
        let seen = self.cluster.look();
        if !lost {
            self.check_last(&seen, node)?;
        }
        let member = |seen: &&Seen| match seen.leader() {
            Some((_, report)) => report.conf.contains(node),
            None => seen.reports.values().any(|report| report.conf.contains(node)),
        };
        let groups = seen.values().filter(member).count();
        if groups > 0 {
            return Err(AdminError::Holds { node, groups });
        }
        let record = NodeRecord { version: known.version + 1, removed: true, ..known };
        let taken = self.cluster.declare(&record)?;
        println!("node {node} removed; acknowledged by {taken} nodes. You can stop it now");
        Ok(())
    }
}
