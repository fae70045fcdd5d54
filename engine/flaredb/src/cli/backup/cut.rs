//! Writes the keys of a cluster as they were at one instant.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use engine::{Cut, CutError, CutReader, GroupId, NodeId};

use super::format::Saved;
use super::save::SlotWriter;
use super::{BackupError, Progress, failed, owners, write_atomically};
use crate::cli::admin::gateway::Gateway;
use crate::cli::admin::remote::{AskError, Cluster};
use crate::kv::Kv;
use crate::rdb::FieldTtl;
use crate::slots::{SlotMap, SlotRange, SlotSet, SlotTable};

/// How long attempts at a cut go on between two progress lines.
const ATTEMPTS_FOR: Duration = Duration::from_secs(4);
/// The pause before more attempts, each of which may stall writes.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Returns a node that replies but does not support cuts, if there is one.
fn outdated_node(cluster: &mut Cluster) -> Option<NodeId> {
    cluster.nodes().into_iter().find(|node| {
        let reply = cluster.ask(*node, &["CUT"]);
        matches!(reply, Err(AskError::Refused(text)) if text.starts_with("ERR unknown subcommand"))
    })
}

/// Writes a consistent backup to `path`, and returns its key counts, or a node that does not
/// support cuts. Starts again if a cut cannot be read, as when one of its groups has been merged
/// away since.
pub(super) fn save(
    cluster: &mut Cluster,
    path: &Path,
    timeout: Duration,
    (initial, cluster_id): (SlotMap, u128),
    field_ttl: FieldTtl,
) -> Result<Result<Saved, NodeId>, BackupError> {
    if let Some(node) = outdated_node(cluster) {
        return Ok(Err(node));
    }
    let mut gateway = Gateway { nodes: cluster.nodes(), cluster };
    let (mut first_failure, mut progress) = (None, Progress::new());
    let (mut take, mut read_first) = (Cut::take as fn(&mut _, _) -> _, BTreeSet::new());
    loop {
        let why = match take(&mut gateway, ATTEMPTS_FOR.min(timeout)) {
            Ok(cut) => {
                let machine = |group| Kv::for_group(group, initial, cluster_id);
                let write = |out: &mut dyn Write| {
                    write_cut(&cut, &mut gateway, machine, &mut read_first, field_ttl, out)
                };
                match write_atomically(path, write) {
                    // Standard output cannot be rewound.
                    Err(BackupError::Ask(why)) if path.as_os_str() != "-" => why.to_string(),
                    result => return result.map(Ok),
                }
            }
            Err(CutError::Unsupported(node)) => return Ok(Err(node)),
            Err(error) => {
                if let CutError::NoLeader(group) = error {
                    let table = SlotTable::new(initial);
                    owners::refresh(gateway.cluster, &table);
                    if table.slots_of(group).is_empty() {
                        take = Cut::take_available;
                    }
                }
                format!("no consistent cut: {error}")
            }
        };
        if first_failure.get_or_insert_with(Instant::now).elapsed() >= timeout {
            return Err(failed(format!(
                "backup timed out after {timeout:?}: {why}. With --per-group, each group is saved \
                 at its own point in time"
            )));
        }
        progress.print(|| format!("retrying: {why}"));
        // The node may be cut off from the others.
        let step = gateway.nodes.len().min(1);
        gateway.nodes.rotate_left(step);
        thread::sleep(RETRY_DELAY);
    }
}

/// Calls a function before each write, which may block for long on a pipe.
struct Renewing<'o, F>(&'o mut dyn Write, F);

impl<F: FnMut()> Write for Renewing<'_, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (self.1)();
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A busy group may not keep its state for long, so one that fails is added to `read_first`.
fn write_cut(
    cut: &Cut,
    gateway: &mut Gateway<'_>,
    machine: impl Fn(GroupId) -> Kv,
    read_first: &mut BTreeSet<GroupId>,
    field_ttl: FieldTtl,
    out: &mut dyn Write,
) -> Result<Saved, BackupError> {
    let reader = RefCell::new(CutReader::new(cut, gateway));
    let mut out = Renewing(out, || reader.borrow_mut().renew());
    let mut file = SlotWriter::new(&mut out, field_ttl)?;
    let mut missing = SlotSet::from(SlotRange::ALL);
    let mut groups = Vec::from_iter(cut.groups());
    groups.sort_by_key(|at| !read_first.contains(&at.group));
    for at in groups {
        let kv = reader.borrow_mut().read(at, || machine(at.group)).map_err(|error| {
            read_first.insert(at.group);
            failed(error.to_string())
        })?;
        let slots = kv.ownership().slots();
        let twice = slots.difference(&missing);
        if !twice.is_empty() {
            return Err(failed(format!(
                "group {} and another one both own slots {twice}",
                at.group
            )));
        }
        file.write(&kv, &slots)?;
        missing = missing.difference(&slots);
    }
    if !missing.is_empty() {
        return Err(failed(format!("no reachable group owns slots {missing}")));
    }
    Ok(file.finish()?)
}
