//! `flaredb salvage`: recovers keys from stopped nodes after a permanent loss of quorum.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use engine::{GroupId, OfflineNode, Replayed};

use super::save::write_groups;
use super::{BackupError, write_atomically};
use crate::kv::{COMMAND_VERSION, Kv, KvGauges};
use crate::slots::{SlotMap, SlotRange};

/// Arguments of `flaredb salvage`.
#[derive(Clone, Debug, Args)]
pub struct SalvageOptions {
    /// RDB file to write, or - for standard output
    file: PathBuf,
    /// Data directories of all surviving nodes, which must be stopped
    #[arg(required = true, value_name = "DIR")]
    dirs: Vec<PathBuf>,
    /// Group count of the cluster [default: read from the data directories]
    #[arg(long, value_name = "N")]
    groups: Option<u32>,
}

/// Writes the keys in the data directories of stopped nodes to an RDB file, in the format of
/// [`super::backup`]. The directories are not modified.
///
/// # Errors
/// See [`BackupError`]. After [`BackupError::Incomplete`] the file has still been written.
pub fn salvage(options: &SalvageOptions) -> Result<(), BackupError> {
    let mut nodes: Vec<OfflineNode> = Vec::new();
    for dir in &options.dirs {
        eprintln!("reading {}", dir.display());
        let node = OfflineNode::open(dir)?;
        node.failures().iter().for_each(|error| eprintln!("skipped: {error}"));
        if let Some(first) = nodes.first().filter(|first| first.cluster() != node.cluster()) {
            return Err(BackupError::Strangers(first.path().to_owned(), node.path().to_owned()));
        }
        nodes.push(node);
    }
    let recorded = nodes.iter().map(OfflineNode::key_groups).find(|groups| *groups > 0);
    let groups =
        options.groups.or(recorded).filter(|groups| *groups > 0).ok_or(BackupError::Unsaid)?;
    let (slots, mut missing, mut stale) = (SlotMap::new(groups as usize), Vec::new(), Vec::new());
    let keys = write_atomically(&options.file, |out| {
        write_groups(slots, out, |group| {
            let found = newest(&mut nodes, group, slots);
            match &found {
                None => missing.push(group.to_string()),
                Some(Replayed { error: Some(_), .. }) => stale.push(group.to_string()),
                Some(_) => {}
            }
            Ok(found.map(|found| found.machine))
        })
    })?;
    eprintln!(
        "salvaged {keys} keys to {}; recent writes may be missing from groups that had a majority \
         of their replicas on other nodes",
        options.file.display()
    );
    if missing.is_empty() && stale.is_empty() {
        return Ok(());
    }
    let list = |groups: Vec<String>| match groups.is_empty() {
        true => "none".to_owned(),
        false => groups.join(", "),
    };
    Err(BackupError::Incomplete { missing: list(missing), stale: list(stale) })
}

/// The state of a group on the node that came furthest. If that cannot be read to its end, or is
/// not to be trusted, the best that there is, with what was wrong.
fn newest(nodes: &mut [OfflineNode], number: GroupId, slots: SlotMap) -> Option<Replayed<Kv>> {
    let range = slots.range_of(number).unwrap_or(SlotRange::ALL);
    let empty = || Kv::new(range, 0, Arc::<KvGauges>::default());
    let replicas = nodes.iter_mut().filter_map(|node| Some((node.replica(number.0)?, node)));
    let mut replicas: Vec<_> = replicas.collect();
    // What was destroyed on purpose stays so.
    let generation = replicas.iter().map(|(replica, _)| replica.group).max()?;
    replicas.retain(|(replica, _)| replica.group == generation);
    replicas.sort_by_key(|(replica, _)| Reverse(*replica));
    let (mut best, mut wrong) = (None::<Replayed<Kv>>, None);
    for (replica, node) in replicas {
        match node.replay(replica.group, COMMAND_VERSION, empty) {
            Ok(whole) if whole.error.is_none() && best.is_none() && wrong.is_none() => {
                return Some(whole);
            }
            Ok(mut part) => {
                wrong = wrong.or(part.error.take());
                if best.as_ref().is_none_or(|best| best.last < part.last) {
                    best = Some(part);
                }
            }
            Err(error) => wrong = wrong.or(Some(error)),
        }
    }
    if let Some(error) = &wrong {
        eprintln!("group {number}: {error}");
    }
    best.map(|best| Replayed { error: wrong, ..best })
}
