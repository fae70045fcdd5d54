//! `flaredb backup`, `restore` and `salvage`: export and import all keys as one RDB file.
//!
//! Redis can load a backup, and a Redis dump can be restored. A backup reads every group at a
//! consistent cut, a restore writes keys as an ordinary client, and a salvage reads the data
//! directories of stopped nodes.

mod capacity;
mod chunk;
mod cut;
mod destination;
mod directory;
mod format;
mod input;
mod output;
mod owners;
mod pipeline;
mod replies;
mod restore;
mod salvage;
mod save;
pub(super) mod schedule;
mod selection;
mod user_source;
mod users;
mod validate;

pub(crate) use capacity::{Capacity, Shortfall};
pub(crate) use destination::Destination;
pub(crate) use replies::{is_retryable, leader_in};
pub(crate) use salvage::{SalvageOptions, salvage};
pub(crate) use validate::{Contents, Filter, Skip};

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use engine::{GroupId, NodeId, OfflineError};
use server_common::values::parse_duration;

use crate::cli::admin::plan::Seen;
use crate::cli::admin::remote::{AskError, Cluster, Remote};
use crate::cli::dial::{DialError, DialOptions, Dialer, NodeAddress, STORED_KEYS};
use crate::database::Database;
use crate::rdb::RdbError;
use crate::resp::reply::Reply;
use crate::slots::{SlotMap, SlotRange, SlotSet};
use format::{FormatOptions, Saved};
use input::Input;
use output::Output;
use owners::Owned;
use pipeline::Pipeline;
use restore::Loader;

/// Rate-limited progress output.
pub(crate) struct Progress {
    last_printed: Instant,
}

impl Progress {
    const INTERVAL: Duration = Duration::from_secs(2);

    pub(crate) fn new() -> Self {
        Self { last_printed: Instant::now() }
    }

    pub(crate) fn print(&mut self, what: impl FnOnce() -> String) {
        if self.last_printed.elapsed() > Self::INTERVAL {
            self.last_printed = Instant::now();
            eprintln!("{}", what());
        }
    }
}

/// Connection options shared by `backup`, `restore` and `import`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConnectOptions {
    /// Client address (HOST:PORT) of any node; the other nodes are discovered from it
    #[arg(long, default_value = "127.0.0.1:7001", value_name = "ADDR")]
    #[arg(value_parser = NodeAddress::parse)]
    at: NodeAddress,
    /// Time limit for backing up one group, or for writes to make progress (ms, s or m)
    #[arg(long, value_name = "DURATION")]
    #[arg(default_value = "10m", value_parser = parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    dial: DialOptions,
}

impl ConnectOptions {
    fn dialer(&self) -> Result<Dialer, DialError> {
        Ok(self.dial.dialer()?.with_hostnames(&self.at.hostnames))
    }
}

/// Arguments of `flaredb backup`.
#[derive(Clone, Debug, Args)]
pub(crate) struct BackupOptions {
    #[command(flatten)]
    output: Output,
    /// Save each group at its own point in time, without pausing writes
    #[arg(long)]
    per_group: bool,
    /// Do not save the users
    #[arg(long)]
    skip_users: bool,
    #[command(flatten)]
    format: FormatOptions,
    #[command(flatten)]
    connect: ConnectOptions,
}

/// Arguments of `flaredb restore`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RestoreOptions {
    /// RDB file to read, or - for standard input
    file: PathBuf,
    #[command(flatten)]
    connect: ConnectOptions,
    /// Restore into a non-empty cluster, overwriting keys and users of the same name
    #[arg(long)]
    replace: bool,
    /// Restore only this database of the file, into database 0 [default: all, with their numbers]
    #[arg(long, value_name = "N")]
    database: Option<u64>,
    /// Restore what is supported instead of failing on other types, oversized values,
    /// databases out of range, functions or module data
    #[arg(long)]
    skip_unsupported: bool,
    /// Do not restore the users in the file
    #[arg(long)]
    skip_users: bool,
    /// Write keys even if they will not all fit in the nodes' memory_bytes_max
    #[arg(long)]
    skip_memory_check: bool,
    /// Validate the file and the cluster and report the outcome, without writing
    #[arg(long)]
    dry_run: bool,
}

/// Why a backup, restore or salvage failed or is incomplete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    /// A node is unreachable or rejected a request.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// The file cannot be read or written.
    #[error("cannot access {path}: {error}")]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The input is not a valid RDB file.
    #[error("restore failed: {0}")]
    Rdb(#[from] RdbError),
    /// Writing the output failed.
    #[error("cannot write the backup: {0}")]
    Write(#[from] io::Error),
    /// The new file would replace one with over twice as many keys. That one is kept.
    #[error(
        "{path} is kept: it has {earlier} keys, and the new file would have only {keys}. To load \
         it, run `flaredb restore`. Otherwise choose another name, or pass --replace"
    )]
    FewerKeys {
        /// The existing file.
        path: PathBuf,
        /// Its keys.
        earlier: u64,
        /// The keys of the new file.
        keys: u64,
    },
    /// The new file would replace one of another kind. That one is kept.
    #[error("{0} is kept: it is not an RDB file; choose another name, or pass --replace")]
    NotABackup(PathBuf),
    /// A group could not be read before the timeout. No backup was created.
    #[error("backup failed: could not read group {group} within {patience:?}: {why}")]
    Group {
        /// The group.
        group: GroupId,
        /// The timeout that expired.
        patience: Duration,
        /// The last error.
        why: String,
    },
    /// A data directory cannot be opened.
    #[error(transparent)]
    Remains(#[from] OfflineError),
    /// The data directories belong to different clusters.
    #[error("data directories {0} and {1} belong to different clusters")]
    Strangers(PathBuf, PathBuf),
    /// No data directory records the group count.
    #[error("no data directory records the cluster's group count; pass it with --groups")]
    Unsaid,
    /// The salvage file was written, but some slots are missing or out of date.
    #[error(
        "the file was written but is incomplete. Not found: {missing}. Possibly out of date: \
         {stale}"
    )]
    Incomplete {
        /// The slots that no readable replica holds, and their likely groups, or `none`.
        missing: String,
        /// Groups whose newest replica cannot be read to its end, and slots that may have moved
        /// to a group that was not found, or `none`.
        stale: String,
    },
    /// The cluster holds this many keys and `--replace` was not given. Nothing was written.
    #[error(
        "the cluster is not empty ({0} keys); pass --replace to overwrite keys that are also in \
         the file"
    )]
    NotEmpty(u64),
    /// The restore made no progress before the timeout. Keys already restored are kept.
    #[error(
        "restore timed out after {patience:?} without progress: {why}. Restored keys are kept; \
         retry with --replace"
    )]
    Stuck {
        /// The timeout that expired.
        patience: Duration,
        /// The last error.
        why: String,
    },
    /// Some keys were rejected. The rest were restored.
    #[error("{count} keys were not restored; the first was `{key}`: {why}")]
    Partial {
        /// The number of rejected keys.
        count: u64,
        /// The first rejected key.
        key: String,
        /// The reason it was rejected.
        why: String,
    },
}

/// Key counts of a restore, by outcome.
#[derive(Clone, Debug, Default)]
struct RestoreStats {
    /// Written.
    keys: u64,
    /// How many were refused, the first, and why.
    refused: Option<(u64, String, String)>,
}

impl RestoreStats {
    fn refuse(&mut self, key: &[u8], why: &str) {
        let (database, name) = (Database::split(key).0.number(), validate::name_of(key));
        eprintln!("cannot restore key `{name}` in database {database}: {why}");
        let first = || (0, name, why.to_owned());
        self.refused.get_or_insert_with(first).0 += 1;
    }
}

fn failed(why: String) -> BackupError {
    AskError::Refused(why).into()
}

fn at_path(path: &Path) -> impl Fn(io::Error) -> BackupError {
    move |error| BackupError::File { path: path.to_owned(), error }
}

fn connect(connect: &ConnectOptions) -> Result<(Cluster, SlotMap, Dialer), BackupError> {
    discover(connect, connect.dialer().map_err(AskError::from)?)
}

/// Returns a dialer for requests to all databases.
fn dialer_for_all(connect: &ConnectOptions) -> Result<Dialer, BackupError> {
    let dialer = connect.dialer().map_err(AskError::from)?;
    let reply = Remote::new(connect.at.addr, dialer.clone()).command(&[STORED_KEYS]);
    match reply {
        Ok(Reply::Integer(count)) => Ok(dialer.with_databases(count.unsigned_abs())),
        // A restricted user has only database 0.
        Ok(_) | Err(AskError::Refused(_)) => Ok(dialer),
        Err(error) => Err(error.into()),
    }
}

fn discover(
    connect: &ConnectOptions,
    dialer: Dialer,
) -> Result<(Cluster, SlotMap, Dialer), BackupError> {
    let cluster = Cluster::find(connect.at.addr, dialer)?;
    let dialer = cluster.dialer();
    let groups = cluster.who(connect.at.addr)?.groups as usize;
    Ok((cluster, SlotMap::new(groups), dialer))
}

/// Writes all keys of a running cluster to an RDB file.
///
/// # Errors
/// See [`BackupError`]. On failure no file is created and an existing file is unchanged.
pub(crate) fn backup(options: &BackupOptions) -> Result<(), BackupError> {
    let saved = write_backup(options)?;
    eprintln!("saved {} keys to {}", saved.keys, options.output.file.display());
    eprintln!("{}", options.format.compatibility(saved));
    Ok(())
}

fn write_backup(options: &BackupOptions) -> Result<Saved, BackupError> {
    let (mut cluster, initial, _) = connect(&options.connect)?;
    let cluster_id = u128::from_str_radix(&cluster.who(options.connect.at.addr)?.cluster, 16)
        .map_err(|error| AskError::Refused(format!("malformed cluster ID: {error}")))?;
    if !options.per_group {
        return cut::save(&mut cluster, options, (initial, cluster_id));
    }
    let mut source = save::Source::new(cluster, cluster_id, initial);
    options.output.write(|out| source.save(options, out))
}

/// Validates a FlareDB backup or a Redis dump, then loads it into a running cluster.
///
/// # Errors
/// See [`BackupError`]. Nothing is written if the file is invalid, exceeds a node's memory limit,
/// or has unsupported data and `--skip-unsupported` was not given. Keys restored before a later
/// failure are kept.
pub(crate) fn restore(options: &RestoreOptions) -> Result<(), BackupError> {
    let mut input = Input::open(&options.file, !options.dry_run || options.replace)?;
    let filter = Filter::new(options.database, value_bytes_max(&options.connect)?);
    let dialer = dialer_for_all(&options.connect)?;
    let filter = filter.with_databases(dialer.databases());
    let name = |key: &str| {
        if options.skip_unsupported {
            eprintln!("{} key {key}", if options.dry_run { "would drop" } else { "dropping" });
        }
    };
    let contents = Contents::read_naming(&mut input, filter, name)
        .inspect_err(|_| eprintln!("validation failed; no keys were written"))?;
    report_skipped(&contents, options)?;
    let (mut cluster, slots, dialer) = discover(&options.connect, dialer)?;
    let timeout = options.connect.timeout;
    if !options.replace {
        let there = keys_of(&mut cluster, timeout)?;
        if there > 0 {
            return Err(BackupError::NotEmpty(there));
        }
    }
    let capacity = match options.skip_memory_check {
        true => Capacity::default(),
        false => Capacity::read(&mut cluster, slots, &SlotSet::all()),
    };
    let mut pipeline =
        Pipeline::new(dialer.clone(), cluster, slots, options.connect.at.addr, timeout);
    let fits = if options.replace {
        let file = input.rewind().map_err(at_path(&options.file))?;
        capacity.check_replacing((file, filter, contents.memory()), &mut pipeline)?
    } else {
        capacity.check_added(contents.memory())
    };
    fits.map_err(|shortfall| failed(format!("no keys were written, because {shortfall}")))?;
    let users = Some(contents.users()).filter(|users| users.len() > 0 && !options.skip_users);
    if options.dry_run {
        users.inspect(|users| eprintln!("dry run: the file has {} users", users.len()));
        eprintln!(
            "dry run: would restore {} keys{}; no keys were written",
            contents.keys(),
            contents.dropped()
        );
        return Ok(());
    }
    let loader = Loader::new(pipeline, options.replace);
    let restored = loader.load(input.rewind().map_err(at_path(&options.file))?, filter)?;
    // Last, because they may lock this tool out.
    let result = users.map_or(Ok(()), |users| {
        users.restore((options.connect.at.addr, dialer), options.replace, timeout)
    });
    eprintln!("restored {} keys{}", restored.keys, contents.dropped());
    result?;
    restored
        .refused
        .map_or(Ok(()), |(count, key, why)| Err(BackupError::Partial { count, key, why }))
}

/// Lists what a restore leaves out, and fails if that would lose data without the user's consent.
fn report_skipped(contents: &Contents, options: &RestoreOptions) -> Result<(), BackupError> {
    let unsupported = contents.unsupported();
    if !unsupported.is_empty() && !options.skip_unsupported {
        return Err(failed(format!(
            "the file has data that cannot be restored:\n  {}\nno keys were written; pass \
             --skip-unsupported to restore {} keys without that data",
            unsupported.join("\n  "),
            contents.keys()
        )));
    }
    let verb = if options.dry_run { "would skip" } else { "skipping" };
    contents.ignored().iter().chain(&unsupported).for_each(|line| eprintln!("{verb} {line}"));
    Ok(())
}

/// Counts the keys of the cluster. The count is zero only if every slot was seen empty, so it waits
/// for slots that have no leader or are in transit.
fn keys_of(cluster: &mut Cluster, timeout: Duration) -> Result<u64, BackupError> {
    let until = Instant::now() + timeout;
    let (mut unchecked, mut keys) = (SlotSet::from(SlotRange::ALL), BTreeMap::new());
    loop {
        let mut why = "no reachable group owns them".to_owned();
        for (group, seen) in cluster.look() {
            match count_keys(cluster, group, &seen, &mut keys) {
                Ok(checked) => unchecked = unchecked.difference(&checked),
                Err(error) => why = format!("group {group}: {error}"),
            }
            if unchecked.is_empty() {
                return Ok(keys.values().sum());
            }
        }
        if Instant::now() > until {
            let text = format!("cannot check whether slots {unchecked} are empty: {why}");
            return Err(AskError::Refused(text).into());
        }
        thread::sleep(Duration::from_millis(100));
    }
}

/// Records in `keys` how many keys the group's leader serves. Returns the group's slots that are
/// certainly included.
fn count_keys(
    cluster: &mut Cluster,
    group: GroupId,
    seen: &Seen,
    keys: &mut BTreeMap<NodeId, u64>,
) -> Result<SlotSet, Box<dyn Error>> {
    let (leader, _) = seen.leader().ok_or("no reachable leader")?;
    let before = Owned::read(cluster, leader, group)?;
    let count = keys.entry(leader).or_default();
    if before.has_no_keys() || *count > 0 {
        return Ok(before.slots());
    }
    if let Reply::Integer(held) = cluster.command(leader, &[b"DBSIZE"])? {
        *count = u64::try_from(held).unwrap_or(0);
    }
    Ok(before.kept_until(&Owned::read(cluster, leader, group)?))
}

/// The longest value that the nodes take.
fn value_bytes_max(connect: &ConnectOptions) -> Result<usize, AskError> {
    let mut node = Remote::new(connect.at.addr, connect.dialer()?);
    let told = node.command(&[b"CONFIG", b"GET", b"proto-max-bulk-len"])?;
    Ok(number_in(&told).map_or(usize::MAX, |bytes| bytes as usize))
}

/// Returns the value in a reply to `CONFIG GET` of one numeric parameter.
fn number_in(reply: &Reply) -> Option<u64> {
    let Reply::Array(pair) = reply else { return None };
    std::str::from_utf8(pair.last()?.as_bytes()?).ok()?.parse().ok()
}
