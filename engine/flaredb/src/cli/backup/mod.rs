//! `flaredb backup` and `flaredb restore`: all keys of a cluster in one file, and back into one.
//!
//! The file is one of Redis's own (RDB): Redis loads it, and what Redis has saved is restored here.
//! `save` reads the groups, `load` writes the keys like any client. `salvage` has the groups from
//! the folders of stopped nodes instead.

mod load;
mod salvage;
mod save;

pub use salvage::{SalvageOptions, salvage};

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use engine::{GroupId, NodeId, RemainsError};

use crate::cli::admin::remote::{AskError, Cluster, Remote};
use crate::cli::dial::{DialOptions, Dialer};
use crate::cli::load::duration;
use crate::rdb::RdbError;
use crate::resp::reply::Reply;
use crate::slots::SlotMap;
use load::Loader;

/// Says how far it is, now and then.
struct Progress {
    spoke: Instant,
}

impl Progress {
    const PAUSE: Duration = Duration::from_secs(2);

    fn new() -> Self {
        Self { spoke: Instant::now() }
    }

    fn say(&mut self, what: impl FnOnce() -> String) {
        if self.spoke.elapsed() > Self::PAUSE {
            self.spoke = Instant::now();
            eprintln!("{}", what());
        }
    }
}

/// How the cluster is reached.
#[derive(Clone, Debug, Args)]
struct Reach {
    /// The client address of any node; the others are found from it
    #[arg(long, default_value = "127.0.0.1:7001")]
    at: SocketAddr,
    /// Give up when nothing has moved for so long: 30s, 10m
    #[arg(long, default_value = "10m", value_parser = duration)]
    patience: Duration,
    #[command(flatten)]
    dial: DialOptions,
}

/// What `flaredb backup` is to do.
#[derive(Clone, Debug, Args)]
pub struct BackupOptions {
    /// The file to write, or - for the standard output
    file: PathBuf,
    #[command(flatten)]
    reach: Reach,
}

/// What `flaredb restore` is to do.
#[derive(Clone, Debug, Args)]
pub struct RestoreOptions {
    /// The file to read, or - for the standard input
    file: PathBuf,
    #[command(flatten)]
    reach: Reach,
    /// Write although there are keys, and over those of the same names
    #[arg(long)]
    replace: bool,
    /// Which database of the file
    #[arg(long, default_value_t = 0)]
    database: u64,
}

/// Why there is no backup, or why it was not restored as a whole.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// A node does not answer, or refuses.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// The file cannot be read or written.
    #[error("{path}: {error}")]
    File {
        /// The file.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// What was read is no backup. Keys before the damage were restored.
    #[error("the file cannot be restored: {0}")]
    Rdb(#[from] RdbError),
    /// The output ended.
    #[error("the backup cannot be written: {0}")]
    Write(#[from] io::Error),
    /// The node is of an earlier version.
    #[error(
        "the nodes do not say over how many groups they spread keys; they are too old for this"
    )]
    Groups,
    /// A group could not be read. There is no backup.
    #[error("there is no backup: group {group} could not be read for {patience:?}: {why}")]
    Group {
        /// The group.
        group: GroupId,
        /// How long was waited.
        patience: Duration,
        /// What was wrong last.
        why: String,
    },
    /// A folder holds nothing that can be used.
    #[error(transparent)]
    Remains(#[from] RemainsError),
    /// The folders are not of one cluster.
    #[error("the folders {0} and {1} are of different clusters")]
    Strangers(PathBuf, PathBuf),
    /// A folder does not say how keys are spread.
    #[error("none of the folders says over how many groups keys are spread: say it with --groups")]
    Unsaid,
    /// What there is was written.
    #[error(
        "the file is not all there was. Groups of which nothing was found: {missing}. Groups whose \
         last writes are missing: {stale}"
    )]
    Incomplete {
        /// Groups of which there is nothing.
        missing: String,
        /// Groups whose newest replica cannot be read to its end.
        stale: String,
    },
    /// Keys might be lost that nobody meant.
    #[error("the cluster holds {0} keys; say --replace to write over those that the file has too")]
    NotEmpty(u64),
    /// Nothing moves. What was restored stays; the same command with --replace does all again.
    #[error(
        "nothing was taken for {patience:?}: {why}. What was restored stays; begin again with \
         --replace"
    )]
    Stuck {
        /// How long was waited.
        patience: Duration,
        /// What was said last.
        why: String,
    },
    /// All others were restored.
    #[error("{count} keys were not restored, the first, {key}, because: {why}")]
    Partial {
        /// How many.
        count: u64,
        /// The first of them.
        key: String,
        /// What was wrong with it.
        why: String,
    },
}

/// What became of the keys of a file.
#[derive(Clone, Debug, Default)]
struct Restored {
    /// Written.
    keys: u64,
    /// Dead by now.
    expired: u64,
    /// In other databases.
    elsewhere: u64,
    /// How many hold what, that cannot be held here.
    others: BTreeMap<&'static str, u64>,
    /// How many were refused, the first, and why.
    refused: Option<(u64, String, String)>,
}

impl Restored {
    fn refuse(&mut self, key: &[u8], why: &str) {
        let first = || (0, key.escape_ascii().to_string(), why.to_owned());
        self.refused.get_or_insert_with(first).0 += 1;
    }
}

fn at_path(path: &Path) -> impl Fn(io::Error) -> BackupError {
    move |error| BackupError::File { path: path.to_owned(), error }
}

fn connect(reach: &Reach) -> Result<(Cluster, SlotMap, Dialer), BackupError> {
    let dialer = reach.dial.dialer().map_err(AskError::from)?;
    let cluster = Cluster::find(reach.at, dialer.clone())?;
    let groups = usize::try_from(cluster.who(reach.at)?.groups).unwrap_or(0);
    if groups == 0 {
        return Err(BackupError::Groups);
    }
    Ok((cluster, SlotMap::new(groups), dialer))
}

/// Writes a backup.
///
/// # Errors
/// [`BackupError`]: then there is no new file, and an old one of the name is as it was.
pub fn backup(options: &BackupOptions) -> Result<(), BackupError> {
    let (mut cluster, slots, _) = connect(&options.reach)?;
    let patience = options.reach.patience;
    let keys = write_whole(&options.file, |out| save::save(&mut cluster, slots, patience, out))?;
    eprintln!("{keys} keys of {} groups are in {}", slots.groups(), options.file.display());
    Ok(())
}

/// Has something written to the standard output, or to a file that takes its name when it is whole.
fn write_whole(
    path: &Path,
    write: impl FnOnce(&mut dyn Write) -> Result<u64, BackupError>,
) -> Result<u64, BackupError> {
    if path.as_os_str() == "-" {
        let mut out = io::stdout().lock();
        let keys = write(&mut out)?;
        out.flush()?;
        return Ok(keys);
    }
    let mut partial = path.as_os_str().to_owned();
    partial.push(".partial");
    let mut file = File::create(&partial).map_err(at_path(Path::new(&partial)))?;
    let named = write(&mut file).and_then(|keys| {
        file.sync_all()?;
        fs::rename(&partial, path).map_err(at_path(path))?;
        Ok(keys)
    });
    if named.is_err() {
        let _ = fs::remove_file(&partial);
    }
    named
}

/// Restores a backup, or what Redis has saved.
///
/// # Errors
/// [`BackupError`].
pub fn restore(options: &RestoreOptions) -> Result<(), BackupError> {
    let (mut cluster, slots, dialer) = connect(&options.reach)?;
    if !options.replace {
        let there = keys_of(&mut cluster, slots, options.reach.patience)?;
        if there > 0 {
            return Err(BackupError::NotEmpty(there));
        }
    }
    let records = cluster.records().values().filter(|record| !record.removed);
    let others = records.filter_map(|record| record.spec.client_addr);
    let nodes = std::iter::once(options.reach.at).chain(others).collect();
    let input: Box<dyn Read> = if options.file.as_os_str() == "-" {
        Box::new(io::stdin().lock())
    } else {
        Box::new(File::open(&options.file).map_err(at_path(&options.file))?)
    };
    let patience = options.reach.patience;
    let longest = value_bytes_max(&options.reach, &dialer)?;
    let loader = Loader::new(dialer, slots, nodes, patience, options.replace, longest);
    let restored = loader.load(input, options.database)?;
    report(restored)
}

/// How many keys there are in the cluster. What a node led that is gone, another one leads soon:
/// until then nobody counts it.
fn keys_of(cluster: &mut Cluster, slots: SlotMap, patience: Duration) -> Result<u64, BackupError> {
    let until = Instant::now() + patience;
    let leaders = loop {
        match leaders_of(cluster, slots) {
            Ok(leaders) => break leaders,
            Err(error) if Instant::now() > until => return Err(error.into()),
            Err(_) => thread::sleep(Duration::from_millis(100)),
        }
    };
    let mut keys = 0;
    for node in leaders {
        if let Reply::Integer(held) = cluster.command(node, &[b"DBSIZE"])? {
            keys += u64::try_from(held).unwrap_or(0);
        }
    }
    Ok(keys)
}

/// The nodes that lead all groups together.
fn leaders_of(cluster: &mut Cluster, slots: SlotMap) -> Result<BTreeSet<NodeId>, AskError> {
    let seen = cluster.look();
    let leader_of = |group| {
        let leader = seen.get(&group).and_then(|seen| seen.leader()).map(|(node, _)| node);
        let none = || AskError::Refused(format!("group {group} has no leader that can be reached"));
        leader.ok_or_else(none)
    };
    (1..=slots.groups()).map(|number| leader_of(GroupId(number as u64))).collect()
}

/// The longest value that the nodes take.
fn value_bytes_max(reach: &Reach, dialer: &Dialer) -> Result<usize, AskError> {
    let mut node = Remote::new(reach.at, dialer.clone());
    let told = node.command(&[b"CONFIG", b"GET", b"proto-max-bulk-len"])?;
    let number = |value: &Reply| std::str::from_utf8(value.as_bytes()?).ok()?.parse().ok();
    let Reply::Array(pair) = told else { return Ok(usize::MAX) };
    Ok(pair.last().and_then(number).unwrap_or(usize::MAX))
}

fn report(restored: Restored) -> Result<(), BackupError> {
    let Restored { keys, expired, elsewhere, others, refused } = restored;
    eprintln!("{keys} keys are restored");
    if expired > 0 {
        eprintln!("{expired} had expired by now");
    }
    if elsewhere > 0 {
        eprintln!("{elsewhere} are in other databases of the file; see --database");
    }
    for (kind, count) in others {
        eprintln!("{count} hold a {kind}, which FlareDB does not, and are left out");
    }
    match refused {
        Some((count, key, why)) => Err(BackupError::Partial { count, key, why }),
        None => Ok(()),
    }
}
