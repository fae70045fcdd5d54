//! The names of one node's scheduled backups: `CLUSTER-nodeID-TIME`, and a suffix.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

/// A directory that other nodes, other clusters and other files may share. Times are Unix seconds.
#[derive(Clone, Debug)]
pub struct BackupNames {
    directory: PathBuf,
    prefix: String,
}

impl BackupNames {
    /// Names the backups of `node`.
    #[must_use]
    pub fn new(directory: PathBuf, cluster: &str, node: u64) -> Self {
        let cluster = cluster.replace(|c: char| c == '/' || c.is_control(), "_");
        Self { directory, prefix: format!("{cluster}-node{node}-") }
    }

    /// Creates the directory if it is missing.
    ///
    /// # Errors
    /// The OS error.
    pub fn create_directory(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)
    }

    /// Returns the path of a backup that is taken at `time`.
    #[must_use]
    pub fn path(&self, time: u64, suffix: &str) -> PathBuf {
        let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time));
        // Some tools and file systems reject colons.
        let time = time.to_string().replace(':', "-");
        self.directory.join(format!("{}{time}{suffix}", self.prefix))
    }

    /// Returns the times of the backups up to `now`, oldest first. Later ones were taken while the
    /// clock was ahead, and must neither delay nor displace new ones.
    ///
    /// # Errors
    /// The directory is unreadable.
    pub fn times(&self, now: u64, suffix: &str) -> io::Result<Vec<u64>> {
        let parse = |name: &str| {
            let text = name.strip_prefix(&self.prefix)?.strip_suffix(suffix)?;
            let (day, time) = text.split_once('T')?;
            let time = humantime::parse_rfc3339(&format!("{day}T{}", time.replace('-', ":")));
            Some(time.ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
        };
        let mut times = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            times.extend(entry?.file_name().to_str().and_then(parse).filter(|time| *time <= now));
        }
        times.sort_unstable();
        Ok(times)
    }
}

/// Returns the wall clock, in seconds since 1970.
#[must_use]
pub fn unix_seconds() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
