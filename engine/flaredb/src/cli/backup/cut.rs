//! Writes the keys of a cluster as they were at one instant.

use std::collections::BTreeSet;
use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use engine::{Cut, CutError, CutReader, CutTransport, GroupId};

use super::format::Saved;
use super::save::SlotWriter;
use super::user_source::UserSource;
use super::{BackupError, BackupOptions, Progress, failed, owners};
use crate::cli::admin::gateway::Gateway;
use crate::cli::admin::remote::Cluster;
use crate::kv::Kv;
use crate::rdb::FieldTtl;
use crate::register::may_be_home;
use crate::slots::{SlotMap, SlotRange, SlotSet, SlotTable};

/// How long attempts at a cut go on between two progress lines.
pub(super) const ATTEMPTS_FOR: Duration = Duration::from_secs(4);
/// The pause before more attempts, each of which may stall writes.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Writes a consistent backup, and returns its key counts. Starts again if a cut cannot be read, as
/// when one of its groups has been merged away since.
pub(super) fn save(
    cluster: &mut Cluster,
    options: &BackupOptions,
    (initial, cluster_id): (SlotMap, u128),
) -> Result<Saved, BackupError> {
    let mut gateway = Gateway { nodes: cluster.nodes(), cluster };
    let (mut first_failure, mut progress) = (None, Progress::new());
    let (output, timeout, mut is_partial) = (&options.output, options.connect.timeout, false);
    let mut writer =
        CutWriter::new(initial, cluster_id, options.format.field_ttl()).with_progress();
    loop {
        let mut users = UserSource::of_cluster(gateway.cluster, options.skip_users)?;
        let cut = if is_partial {
            Cut::take_available(&mut gateway, ATTEMPTS_FOR.min(timeout))
        } else {
            users.expect_all_groups();
            Cut::take(&mut gateway, ATTEMPTS_FOR.min(timeout))
        };
        let why = match cut {
            Ok(cut) => {
                is_partial = false;
                let write = |out: &mut dyn Write| writer.write(&cut, &mut gateway, &mut users, out);
                match output.write(write) {
                    // Standard output cannot be rewound.
                    Err(BackupError::Ask(why)) if !output.is_stdout() => why.to_string(),
                    result => return result,
                }
            }
            Err(error) => {
                if let CutError::NoLeader(group) = error {
                    let table = SlotTable::new(initial);
                    owners::refresh(gateway.cluster, &table);
                    is_partial |= table.slots_of(group).is_empty();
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

/// Writes the cuts of one cluster as RDB files.
pub(super) struct CutWriter {
    initial: SlotMap,
    cluster_id: u128,
    field_ttl: FieldTtl,
    shows_progress: bool,
    /// The groups that could not be read. A busy group may not keep its state for long.
    read_first: BTreeSet<GroupId>,
}

impl CutWriter {
    pub(super) fn new(initial: SlotMap, cluster_id: u128, field_ttl: FieldTtl) -> Self {
        Self { initial, cluster_id, field_ttl, shows_progress: false, read_first: BTreeSet::new() }
    }

    fn with_progress(self) -> Self {
        Self { shows_progress: true, ..self }
    }

    pub(super) fn write(
        &mut self,
        cut: &Cut,
        transport: &mut impl CutTransport,
        users: &mut UserSource,
        out: &mut dyn Write,
    ) -> Result<Saved, BackupError> {
        let Self { initial, cluster_id, .. } = *self;
        let mut reader = CutReader::new(cut, transport);
        let mut file = SlotWriter::new(out, self.field_ttl)?;
        file.show_progress(self.shows_progress);
        let mut missing = SlotSet::from(SlotRange::ALL);
        let mut groups = Vec::from_iter(cut.groups());
        // A backup that cannot get the users must fail before it reads the other groups.
        let needs_home = users.users().is_err();
        let is_needed = |group| needs_home && may_be_home(group);
        groups.sort_by_key(|at| (!is_needed(at.group), !self.read_first.contains(&at.group)));
        let homes = groups.partition_point(|at| is_needed(at.group));
        for (position, at) in groups.into_iter().enumerate() {
            if position == homes {
                users.users()?;
            }
            let machine = || Kv::for_group(at.group, initial, cluster_id);
            let mut kv = reader.read(at, machine).map_err(|error| {
                self.read_first.insert(at.group);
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
            users.add_group(at.group, &mut kv);
            file.write(&kv, &slots)?;
            missing = missing.difference(&slots);
        }
        if !missing.is_empty() {
            return Err(failed(format!("no reachable group owns slots {missing}")));
        }
        Ok(file.finish(&users.users()?)?)
    }
}
