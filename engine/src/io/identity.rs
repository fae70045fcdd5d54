//! The identity of a data directory, written on the first start and checked on later ones.
//!
//! A node must never use the directory of another node or cluster: it would adopt votes and entries
//! that are not its own.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use net::identity::IdentityState;
use rustix::fs::{FlockOperation, flock};

use super::{cluster, layout, quarantine};
use crate::api::config::EngineConfig;
use crate::api::error::{ForeignDirectory, StartError};
use crate::shard::layout::Layout;

const FILE: &str = "NODE";
/// The file that stores the number of key groups.
const KEY_GROUPS: &str = "GROUPS";
/// The file that stores [`Identity::bootstrap_shards`].
const BOOTSTRAP: &str = "BOOTSTRAP";

/// The identity of a data directory and of this run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    /// The store ID, chosen at random on the first start.
    pub(crate) store: u128,
    /// Increases with every start.
    pub(crate) incarnation: u64,
    /// The shard count from which the first start derived the initial voters; otherwise 0.
    pub(crate) bootstrap_shards: u32,
}

/// The contents of the `NODE` file, one `name value` pair per line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) cluster: u128,
    node: u64,
    pub(crate) layout: Layout,
    pub(super) store: u128,
    pub(crate) incarnation: u64,
}

impl Record {
    fn parse(text: &str) -> Option<Self> {
        let mut record = Self::default();
        let mut seen = 0;
        for line in text.lines() {
            let (name, value) = line.split_once(' ')?;
            match name {
                "cluster" => record.cluster = u128::from_str_radix(value, 16).ok()?,
                "node" => record.node = value.parse().ok()?,
                "shards" => record.layout.shards = value.parse().ok()?,
                // Present only during a change of the shard count. Earlier versions reject it.
                "staged" if value == "1" => {
                    record.layout.staged = true;
                    continue;
                }
                "store" => record.store = u128::from_str_radix(value, 16).ok()?,
                "incarnation" => record.incarnation = value.parse().ok()?,
                _ => return None,
            }
            seen += 1;
        }
        (seen == 5).then_some(record)
    }

    fn format(&self) -> String {
        let Self { cluster, node, layout: Layout { shards, staged }, store, incarnation } = self;
        let staged = if *staged { "staged 1\n" } else { "" };
        format!(
            "cluster {cluster:032x}\nnode {node}\nshards {shards}\nstore {store:032x}\n\
             incarnation {incarnation}\n{staged}"
        )
    }

    pub(super) fn write(&self, data: &Path) -> io::Result<()> {
        replace_atomically(data, &self.format())
    }

    pub(super) fn belongs_to(&self, config: &EngineConfig) -> bool {
        (self.cluster, self.node) == (config.cluster_id, config.node.0)
    }

    fn owner(&self) -> String {
        format!("node {} of cluster {:032x}", self.node, self.cluster)
    }
}

/// Checks that a directory is not the data directory of ChainFire or `chainfire::RaftNode`, which
/// has another layout. Any other path passes, even if it does not exist. Only reads.
///
/// # Errors
/// [`ForeignDirectory`], which names the owner.
pub fn check_data_directory(data: &Path) -> Result<(), ForeignDirectory> {
    // With a shard's directory, it is the engine's, and its identity may have lost a line.
    let text = fs::read_to_string(data.join(FILE)).ok().filter(|_| !data.join("core-000").exists());
    match text.as_deref().and_then(raft_node_owner) {
        Some(owner) => Err(ForeignDirectory::of_raft_node(data, &owner)),
        None => Ok(()),
    }
}

/// Describes the node in an identity file of `RaftNode`, which has no shard count.
fn raft_node_owner(text: &str) -> Option<String> {
    let lines: Vec<_> = text.lines().map(|line| line.split_once(' ')).collect::<Option<_>>()?;
    match lines[..] {
        [("cluster", cluster), ("node", node), ("store", _), ("incarnation", _), ..] => {
            Some(format!("node {node} of cluster {cluster}"))
        }
        _ => None,
    }
}

/// Returns the shard count of a data directory, or `None` if it has no valid identity. Starting
/// with another [`EngineConfig::shards`] rewrites its WALs for that count.
#[must_use]
pub fn shards_of(data: &Path) -> Option<usize> {
    of(data).map(|record| record.layout.shards)
}

/// Reads the identity of a data directory, if it has a valid one.
pub(crate) fn of(data: &Path) -> Option<Record> {
    Record::parse(&fs::read_to_string(data.join(FILE)).ok()?)
}

/// Returns the [`EngineConfig::key_groups`] stored in a data directory: 0 if it stores none, and
/// `None` if the engine has not initialized the directory or its peers have not agreed yet.
#[must_use]
pub fn key_groups_of(data: &Path) -> Option<u32> {
    match fs::read_to_string(data.join(KEY_GROUPS)) {
        Ok(text) => Some(text.trim().parse().unwrap_or(0)),
        Err(_) if matches!(cluster::state_of(data), Ok(Some(state)) if state.is_new()) => None,
        Err(_) => (data.join(FILE).exists() && check_data_directory(data).is_ok()).then_some(0),
    }
}

/// Checks the number of key groups against the stored one. If there is none, stores it once it
/// `is_agreed`.
pub(crate) fn keep_key_groups(
    data: &Path,
    expected: u32,
    is_agreed: bool,
) -> Result<(), StartError> {
    let path = data.to_owned();
    match key_groups_of(&path).unwrap_or(0) {
        0 if !is_agreed => Ok(()),
        0 if expected > 0 => {
            let kept = write_in_place(&path.join(KEY_GROUPS), &format!("{expected}\n"));
            match kept.and_then(|()| File::open(&path)?.sync_all()) {
                // A node must start on a full disk. The next start retries.
                Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
                kept => kept.map_err(|error| StartError::Folder { path, error }),
            }
        }
        found if found != expected => Err(StartError::KeyGroups { path, found, expected }),
        _ => Ok(()),
    }
}

/// Keeps other processes from starting on a data directory, so that none opens the shards while
/// another changes their number. Afterwards, the locks of the WALs do that.
pub(crate) struct StartLock(File);

impl StartLock {
    /// Waits for the lock. Returns `None` if the directory is unusable, which [`open`] reports.
    pub(crate) fn acquire(data: &Path) -> Option<Self> {
        let dir = File::open(data).ok()?;
        rustix::io::retry_on_intr(|| flock(&dir, FlockOperation::LockExclusive)).ok()?;
        Some(Self(dir))
    }
}

impl Drop for StartLock {
    fn drop(&mut self) {
        // Closing would not release it while a forked child has the descriptor.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

/// Fails if the directory has data but no identity. Call it before anything is written: a new
/// identity would overwrite the spare file, and hide an interrupted change of the shard count.
pub(crate) fn check_not_lost(data: &Path) -> Result<(), StartError> {
    if matches!(data.join(FILE).try_exists(), Ok(false)) && layout::has_any_wal(data) {
        return Err(StartError::incomplete_directory(data, format!("the file {FILE} is missing")));
    }
    Ok(())
}

/// Stores [`Identity::bootstrap_shards`] if the directory lacks it. Call it before [`open`].
pub(crate) fn record_bootstrap(config: &EngineConfig) -> Result<(), StartError> {
    let shards = match of(&config.data) {
        None if !config.data.join(FILE).exists() => config.shards,
        // An earlier version created it, so its count has never changed.
        Some(record) if record.belongs_to(config) && bootstrap_of(&config.data).is_none() => {
            record.layout.shards
        }
        _ => return Ok(()),
    };
    let is_partial = config.groups.iter().any(|group| group.replicas.len() < config.nodes.len());
    let text = format!("{}\n", if is_partial && !config.join { shards } else { 0 });
    let written = wal::private::create_dir(&config.data)
        .and_then(|()| write_in_place(&config.data.join(BOOTSTRAP), &text));
    match written {
        // A node must start on a full disk. The next start retries.
        Err(error) if error.kind() == io::ErrorKind::StorageFull && shards == config.shards => {
            Ok(())
        }
        written => written.map_err(|error| StartError::Folder { path: config.data.clone(), error }),
    }
}

fn bootstrap_of(data: &Path) -> Option<u32> {
    fs::read_to_string(data.join(BOOTSTRAP)).ok()?.trim().parse().ok()
}

/// Makes a new directory empty again, because it has created other groups than it should have. They
/// have never had a quorum; their shards are moved into the quarantine all the same.
pub(crate) fn reset(data: &Path) -> Result<(), StartError> {
    let Some(record) = of(data) else { return Ok(()) };
    let reset = || {
        for shard in layout::unmark_started(data)? {
            quarantine::move_dir(data, &shard, record.incarnation)?;
        }
        // The identity is last, so that the next start repeats an interrupted reset.
        for name in [KEY_GROUPS, BOOTSTRAP, super::incarnations::FILE, FILE] {
            super::remove_durably(data, name)?;
        }
        Ok(())
    };
    reset().map_err(|error| StartError::Folder { path: data.to_owned(), error })?;
    tracing::warn!("the initial groups of an earlier start were never used, and are quarantined");
    Ok(())
}

/// Creates or validates the data directory, brings it to the configured shard count, and records a
/// new incarnation. That exceeds `latest`, the highest one known from other sources. Also stores
/// `state`, if that has changed or is new.
pub(crate) fn open(
    config: &EngineConfig,
    mut latest: u64,
    state: IdentityState,
) -> Result<Identity, StartError> {
    check_data_directory(&config.data)?;
    let failed = |error| StartError::Folder { path: config.data.clone(), error };
    wal::private::create_dir(&config.data).map_err(failed)?;
    let path = config.data.join(FILE);
    let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let clock = u64::try_from(clock.as_nanos()).unwrap_or(u64::MAX / 2);
    let mut record = Record {
        cluster: config.cluster_id,
        node: config.node.0,
        layout: Layout::new(config.shards),
        store: random_id().map_err(failed)?,
        incarnation: clock,
    };
    match fs::read_to_string(&path) {
        Ok(text) => {
            let found = Record::parse(&text);
            let Some(before) = found.as_ref().filter(|found| found.belongs_to(config)) else {
                let found = found
                    .map_or_else(|| format!("an unknown node ({FILE} is corrupt)"), |f| f.owner());
                let path = config.data.clone();
                return Err(StartError::Foreign { path, found, expected: record.owner() });
            };
            keep_key_groups(&config.data, config.key_groups, !state.is_new())?;
            layout::change(config, before.clone())?;
            record.store = before.store;
            latest = latest.max(before.incarnation);
        }
        // This comes first, because the `NODE` file marks the directory as initialized.
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            keep_key_groups(&config.data, config.key_groups, !state.is_new())?
        }
        Err(e) => return Err(failed(e)),
    }
    let step = random_id().map_err(failed)? as u32;
    record.incarnation = net::mark_incarnation(net::next_incarnation(clock, latest, step));
    if state.is_new() || cluster::state_of(&config.data).map_err(failed)? != Some(state) {
        cluster::store(&config.data, &state.in_run(record.incarnation)).map_err(failed)?;
    }
    record.write(&config.data).map_err(failed)?;
    let bootstrap_shards = bootstrap_of(&config.data).unwrap_or(0);
    Ok(Identity { store: record.store, incarnation: record.incarnation, bootstrap_shards })
}

/// Replaces the `NODE` file so that a crash leaves either the old or the new contents. It needs no
/// free space, so the node can start on a full disk.
fn replace_atomically(dir: &Path, text: &str) -> io::Result<()> {
    wal::small_file::replace(dir, FILE, text.as_bytes())
}

/// Overwrites a file without releasing its allocated space.
fn write_in_place(path: &Path, text: &str) -> io::Result<()> {
    wal::small_file::overwrite(path, text.as_bytes())
}

pub(crate) fn random_id() -> io::Result<u128> {
    let mut bytes = [0u8; 16];
    io::Read::read_exact(&mut File::open("/dev/urandom")?, &mut bytes)?;
    Ok(u128::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;
    use crate::api::config::EngineConfig;

    fn open(config: &EngineConfig) -> Result<Identity, StartError> {
        super::open(config, 0, IdentityState::default())
    }

    #[test]
    fn a_record_survives_its_text() {
        for staged in [false, true] {
            let layout = Layout { shards: 2, staged };
            let record = Record { cluster: 7, node: 3, layout, store: 1 << 90, incarnation: 99 };
            assert_eq!(record.format().lines().count(), 5 + usize::from(staged));
            assert_eq!(Record::parse(&record.format()), Some(record));
        }
        assert_eq!(Record::parse("node 1\n"), None);
        assert_eq!(Record::parse("garbage"), None);
    }

    #[test]
    fn a_folder_remembers_over_how_many_groups_it_spreads_keys() {
        let dir = tempfile::tempdir().unwrap();
        let spread =
            |key_groups| EngineConfig { key_groups, ..EngineConfig::single(dir.path(), 1) };
        assert_eq!(key_groups_of(dir.path()), None);
        open(&spread(0)).unwrap();
        assert_eq!(key_groups_of(dir.path()), Some(0), "as one of an earlier version");
        open(&spread(6)).unwrap();
        open(&spread(6)).unwrap();
        assert_eq!(key_groups_of(dir.path()), Some(6));
        for other in [0, 8] {
            let error = open(&spread(other)).unwrap_err().to_string();
            assert!(error.contains("set it to 6"), "{error}");
        }
    }

    #[test]
    fn an_identity_without_its_shard_count_is_corrupt() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), "cluster 7\nnode 3\nstore 1\nincarnation 9\n").unwrap();
        let error = || open(&EngineConfig::single(dir.path(), 1)).unwrap_err().to_string();
        assert!(error().contains("RaftNode program (node 3 of cluster 7)"), "{}", error());
        fs::create_dir(dir.path().join("core-000")).unwrap();
        assert!(error().contains("corrupt"), "{}", error());
    }

    #[test]
    fn a_folder_remembers_its_node() {
        let dir = tempfile::tempdir().unwrap();
        let config = EngineConfig::single(dir.path(), 1);
        let first = open(&config).unwrap();
        let second = open(&config).unwrap();
        assert_eq!(first.store, second.store);
        assert!(second.incarnation > first.incarnation);
        // The spare file from the last run is overwritten, not recreated.
        let spare = fs::metadata(dir.path().join("NODE.new")).unwrap().ino();
        open(&config).unwrap();
        assert_eq!(fs::metadata(dir.path().join(FILE)).unwrap().ino(), spare);
        let other = EngineConfig { cluster_id: 5, ..config.clone() };
        assert!(matches!(open(&other), Err(StartError::Foreign { .. })));
        let other = EngineConfig { shards: 2, ..config.clone() };
        let error = open(&other).unwrap_err().to_string();
        assert!(error.contains("with 1 cores") && error.contains("has 2"), "{error}");
        assert_eq!((shards_of(dir.path()), shards_of(&dir.path().join("new"))), (Some(1), None));
        fs::write(dir.path().join(FILE), "scribble").unwrap();
        assert!(open(&config).unwrap_err().to_string().contains("corrupt"));
    }
}
