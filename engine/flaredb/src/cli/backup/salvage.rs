//! `flaredb salvage`: recovers keys from stopped nodes after a permanent loss of quorum.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use engine::{GroupId, OfflineError, OfflineNode, Replayed};

use super::format::{FormatOptions, Saved};
use super::output::Output;
use super::save::SlotWriter;
use super::selection::{Condition, Found, Selection};
use super::user_source::table_of;
use super::users::UserList;
use super::{BackupError, Progress, failed};
use crate::kv::users::Table;
use crate::kv::{COMMAND_VERSION, Kv};
use crate::server::users;
use crate::slots::{SlotMap, SlotSet, SlotTable};

/// Arguments of `flaredb salvage`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SalvageOptions {
    #[command(flatten)]
    output: Output,
    /// Data directories of all surviving nodes, which must be stopped
    #[arg(required = true, value_name = "DIR")]
    dirs: Vec<PathBuf>,
    /// Initial group count of the cluster [default: read from the data directories]
    #[arg(long, value_name = "N")]
    groups: Option<u32>,
    #[command(flatten)]
    format: FormatOptions,
}

/// Writes the keys in the data directories of stopped nodes to an RDB file, in the format of
/// [`super::backup`]. The directories are not modified.
///
/// # Errors
/// See [`BackupError`]. After [`BackupError::Incomplete`] the file has still been written.
pub(crate) fn salvage(options: &SalvageOptions) -> Result<(), BackupError> {
    let mut nodes: Vec<OfflineNode> = Vec::new();
    for dir in &options.dirs {
        eprintln!("reading {}", dir.display());
        let node = OfflineNode::open(dir)?;
        node.failures().iter().for_each(|error| eprintln!("skipped: {error}"));
        let is_of_other_cluster = |other: &&OfflineNode| {
            let uuids = other.cluster_uuid().zip(node.cluster_uuid());
            other.cluster() != node.cluster() || uuids.is_some_and(|(one, other)| one != other)
        };
        if let Some(first) = nodes.iter().find(is_of_other_cluster) {
            return Err(BackupError::Strangers(first.path().to_owned(), node.path().to_owned()));
        }
        nodes.push(node);
    }
    let recorded = nodes.iter().map(OfflineNode::key_groups).find(|groups| *groups > 0);
    let groups =
        options.groups.or(recorded).filter(|groups| *groups > 0).ok_or(BackupError::Unsaid)?;
    let mut directories = Directories { nodes, initial: SlotMap::new(groups as usize) };
    let (found, tables) = directories.survey();
    let selection = Selection::of(&found);
    let completeness = directories.check_complete(&found, &selection);
    if completeness.is_err() && options.output.file.metadata().is_ok_and(|file| file.len() > 0) {
        return Err(failed(format!(
            "the salvage is incomplete, so it does not replace {}; choose a new file name",
            options.output.file.display()
        )));
    }
    let cluster_id = directories.nodes.first().map_or(0, OfflineNode::cluster);
    let users = users::salvage(directories.nodes.iter().map(OfflineNode::path), cluster_id, tables);
    let users = UserList::of(&users);
    let saved =
        options.output.write(|out| directories.write(&selection, options.format, &users, out))?;
    eprintln!(
        "salvaged {} keys to {}; recent writes may be missing from groups that had a majority \
         of their replicas on other nodes",
        saved.keys,
        options.output.file.display()
    );
    if users.len() > 0 {
        eprintln!(
            "salvaged {} users; if these nodes were cut off or down, that may include deleted \
             users and old passwords, so check ACL LIST after the restore",
            users.len()
        );
    }
    eprintln!("{}", options.format.compatibility(saved));
    completeness
}

/// The data directories of one cluster.
struct Directories {
    nodes: Vec<OfflineNode>,
    initial: SlotMap,
}

impl Directories {
    /// Returns the latest generation of every group that has a replica.
    fn groups(&self) -> BTreeMap<u64, GroupId> {
        let replicas = self.nodes.iter().flat_map(OfflineNode::replicas);
        let ascending: BTreeSet<GroupId> = replicas.map(|replica| replica.group).collect();
        ascending.into_iter().map(|group| (group.number(), group)).collect()
    }

    /// Returns the latest destroyed generation of each group number.
    fn destroyed(&self) -> BTreeMap<u64, GroupId> {
        let ascending: BTreeSet<_> = self.nodes.iter().flat_map(OfflineNode::destroyed).collect();
        ascending.into_iter().map(|group| (group.number(), group)).collect()
    }

    /// Replays every group to learn its slots and users. The states are dropped, and replayed again
    /// by `write`, so that only one is in memory at a time.
    fn survey(&mut self) -> (Vec<Found>, Vec<Table>) {
        let mut tables = Vec::new();
        let (destroyed, mut found, mut progress) = (self.destroyed(), Vec::new(), Progress::new());
        for (number, group) in self.groups() {
            progress.print(|| format!("examining group {number}"));
            let replayed = self.newest(group);
            let error = replayed.as_ref().map_or_else(Some, |replayed| replayed.error.as_ref());
            error.iter().for_each(|error| eprintln!("group {number}: {error}"));
            let Ok(Replayed { mut machine, error, .. }) = replayed else { continue };
            tables.extend(table_of(group, &mut machine));
            let condition = match error {
                _ if destroyed.get(&number) >= Some(&group) => Condition::Destroyed,
                Some(_) => Condition::Truncated,
                None => Condition::Whole,
            };
            found.push(Found::new(group, &machine.ownership(), condition));
        }
        (found, tables)
    }

    fn write(
        &mut self,
        selection: &Selection,
        format: FormatOptions,
        users: &UserList,
        out: &mut dyn Write,
    ) -> Result<Saved, BackupError> {
        let mut file = SlotWriter::new(out, format.field_ttl())?;
        for (group, slots) in selection.sources() {
            file.write(&self.newest(*group)?.machine, slots)?;
        }
        if let open @ 1.. = file.transactions_in_progress() {
            eprintln!(
                "warning: {open} cross-slot transactions were in progress; those whose commit was \
                 lost with a replica may be incomplete"
            );
        }
        Ok(file.finish(users)?)
    }

    /// Replays the most advanced replica of a group. If that one is untrusted or cannot be read to
    /// its end, returns the most advanced state available, with the first error.
    fn newest(&mut self, group: GroupId) -> Result<Replayed<Kv>, OfflineError> {
        let (initial, cluster) = (self.initial, self.nodes.first().map_or(0, OfflineNode::cluster));
        let empty = || Kv::for_group(group, initial, cluster);
        let nodes = self.nodes.iter_mut();
        let replicas = nodes.filter_map(|node| Some((node.replica(group.number())?, node)));
        let mut replicas: Vec<_> = replicas.filter(|(replica, _)| replica.group == group).collect();
        replicas.sort_by_key(|(replica, _)| Reverse(*replica));
        let (mut best, mut error) = (None::<Replayed<Kv>>, None);
        for (_, node) in replicas {
            match node.replay(group, COMMAND_VERSION, empty) {
                Ok(whole) if whole.error.is_none() && error.is_none() => return Ok(whole),
                Ok(mut part) => {
                    error = error.or(part.error.take());
                    if best.as_ref().is_none_or(|best| best.last < part.last) {
                        best = Some(part);
                    }
                }
                Err(cause) => error = error.or(Some(cause)),
            }
        }
        match (best, error) {
            (Some(best), error) => Ok(Replayed { error, ..best }),
            (None, Some(error)) => Err(error),
            (None, None) => unreachable!("only groups with a replica are replayed"),
        }
    }

    fn check_complete(&self, found: &[Found], selection: &Selection) -> Result<(), BackupError> {
        let truncated = found.iter().filter(|found| found.condition() == Condition::Truncated);
        let mut stale: Vec<_> =
            truncated.map(|f| format!("group {}", f.group().number())).collect();
        if !selection.superseded().is_empty() {
            stale.push(format!("slots {} (moved to a lost replica)", selection.superseded()));
        }
        let slots = selection.missing();
        if slots.is_empty() && stale.is_empty() {
            return Ok(());
        }
        let groups: Vec<_> = self.lost_groups(found, slots).iter().map(u64::to_string).collect();
        let missing = match (slots.is_empty(), groups.is_empty()) {
            (true, _) => "none".to_owned(),
            (false, true) => format!("slots {slots}"),
            (false, false) => {
                format!("slots {slots} (last known in group {})", groups.join(", "))
            }
        };
        let stale = if stale.is_empty() { "none".to_owned() } else { stale.join(", ") };
        Err(BackupError::Incomplete { missing, stale })
    }

    /// Returns the last known owners of the `missing` slots, except for destroyed groups.
    fn lost_groups(&self, found: &[Found], missing: &SlotSet) -> BTreeSet<u64> {
        let table = SlotTable::new(self.initial);
        found.iter().for_each(|found| table.merge(found.released()));
        let (groups, destroyed) = (self.groups(), self.destroyed());
        let exists =
            |number: &u64| destroyed.get(number).is_none_or(|d| Some(d) < groups.get(number));
        let slots = missing.ranges().iter().flat_map(|range| range.first..=range.last);
        slots.map(|slot| table.group_of(slot).number()).filter(exists).collect()
    }
}
