//! `flaredb salvage`: what stopped nodes still hold, when too few are left for a cluster.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use engine::{GroupId, Remains, Replayed};

use super::save::write_groups;
use super::{BackupError, write_whole};
use crate::kv::{COMMAND_VERSION, Kv, KvGauges};
use crate::slots::{SlotMap, SlotRange};

/// What `flaredb salvage` is to do.
#[derive(Clone, Debug, Args)]
pub struct SalvageOptions {
    /// The file to write, or - for the standard output
    file: PathBuf,
    /// The data folders of all nodes that are left, none of them running
    #[arg(required = true)]
    folders: Vec<PathBuf>,
    /// Over how many groups the cluster spreads keys, if the folders do not say
    #[arg(long)]
    groups: Option<u32>,
}

/// Writes what the folders of stopped nodes hold, as [`super::backup`] does for a cluster. Nothing
/// in them is changed.
///
/// # Errors
/// [`BackupError`]; after [`BackupError::Incomplete`] there is a file nevertheless.
pub fn salvage(options: &SalvageOptions) -> Result<(), BackupError> {
    let mut nodes: Vec<Remains> = Vec::new();
    for folder in &options.folders {
        eprintln!("reading {}", folder.display());
        let node = Remains::open(folder)?;
        node.failures().iter().for_each(|error| eprintln!("passed over: {error}"));
        if let Some(first) = nodes.first().filter(|first| first.cluster() != node.cluster()) {
            return Err(BackupError::Strangers(first.path().to_owned(), node.path().to_owned()));
        }
        nodes.push(node);
    }
    let said = nodes.iter().map(Remains::key_groups).find(|groups| *groups > 0);
    let groups = options.groups.or(said).filter(|groups| *groups > 0).ok_or(BackupError::Unsaid)?;
    let (slots, mut missing, mut stale) = (SlotMap::new(groups as usize), Vec::new(), Vec::new());
    let keys = write_whole(&options.file, |out| {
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
        "{keys} keys are in {}; what was written last may be missing where most replicas of a \
         group were on other nodes",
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
fn newest(nodes: &mut [Remains], number: GroupId, slots: SlotMap) -> Option<Replayed<Kv>> {
    let range = slots.range_of(number).unwrap_or(SlotRange::ALL);
    let empty = || Kv::new(range, 0, Arc::<KvGauges>::default());
    let replicas = nodes.iter_mut().filter_map(|node| Some((node.replica(number.0)?, node)));
    let mut replicas: Vec<_> = replicas.collect();
    // What was destroyed on purpose stays so.
    let life = replicas.iter().map(|(replica, _)| replica.group).max()?;
    replicas.retain(|(replica, _)| replica.group == life);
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
