//! `flaredb selftest`: measures disk and network performance before a deployment relies on them.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use hdrhistogram::Histogram;
use wal::{ProbeError, SyncSpeed};

use crate::cli::dial::{DialError, DialOptions, Dialer, NodeAddress};

/// How long the round trips to a node are measured.
const NET_TIME: Duration = Duration::from_secs(1);
/// Bytes of the messages that the network's throughput is measured with.
const MESSAGE_BYTES: usize = 256 << 10;
/// A disk that needs longer for a durable write makes every write wait noticeably.
const SLOW_DISK: Duration = Duration::from_millis(10);
/// A round trip beyond this comes near to the time after which a leader is given up.
const SLOW_NET: Duration = Duration::from_millis(50);

/// Arguments of `flaredb selftest`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SelftestOptions {
    #[command(subcommand)]
    command: Test,
}

#[derive(Clone, Debug, Subcommand)]
enum Test {
    /// Measure the latency and throughput of durable writes
    Disk {
        /// Writable directory on the disk to measure
        #[arg(default_value = ".", value_name = "DIR")]
        folder: PathBuf,
    },
    /// Measure round-trip time and throughput to running nodes
    #[command(after_help = "Environment:
  FLAREDB_PASSWORD  Client password, if the nodes require one

Append _FILE to the name of a password variable to read the password from a file.")]
    Net {
        /// Client addresses (HOST:PORT) of the nodes
        #[arg(required = true, value_name = "ADDR")]
        #[arg(value_parser = NodeAddress::parse)]
        nodes: Vec<NodeAddress>,
        #[command(flatten)]
        dial: DialOptions,
    },
}

/// Why a measurement failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SelftestError {
    /// The directory is not writable.
    #[error("cannot write to directory {folder}: {error}")]
    Folder {
        /// The directory.
        folder: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The disk cannot be measured.
    #[error(transparent)]
    Disk(#[from] ProbeError),
    /// The TLS options are invalid.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// A node is unreachable or rejected a command.
    #[error("network test to {addr} failed: {error}")]
    Net {
        /// The node.
        addr: SocketAddr,
        /// The cause.
        error: io::Error,
    },
}

/// Runs a measurement and prints the result.
///
/// # Errors
/// See [`SelftestError`].
pub(crate) fn run(options: &SelftestOptions) -> Result<(), SelftestError> {
    match &options.command {
        Test::Disk { folder } => disk(folder),
        Test::Net { nodes, dial } => {
            let dialer = dial.dialer()?;
            nodes.iter().try_for_each(|NodeAddress { addr, hostnames }| {
                let text = net(*addr, &dialer.clone().with_hostnames(hostnames));
                println!("{}", text.map_err(|error| SelftestError::Net { addr: *addr, error })?);
                Ok(())
            })
        }
    }
}

fn disk(folder: &Path) -> Result<(), SelftestError> {
    // Use a separate directory, to preserve the sync method that a node has chosen for its data.
    let own = folder.join(format!("flaredb-selftest-{}", std::process::id()));
    let failed = |error| SelftestError::Folder { folder: folder.to_owned(), error };
    std::fs::create_dir(&own).map_err(failed)?;
    let measured = wal::choose_sync(&own);
    std::fs::remove_dir_all(&own).map_err(failed)?;
    let measured = match measured {
        Err(ProbeError::NoDirectIo { .. }) => {
            println!(
                "{} does not support direct I/O of 4 KiB blocks: the WAL would use the page cache, \
                 which is slow, and an in-memory file system is not durable. Use ext4 or XFS on a \
                 local disk with sectors of at most 4 KiB.",
                folder.display()
            );
            return Ok(());
        }
        measured => measured?,
    };
    let (dsync, flush) = measured.measured.unwrap_or_default();
    let line = |name: &str, speed: &SyncSpeed| {
        let (lone, many) = (speed.lone.as_micros(), speed.per_second);
        println!("{name:<24} {lone:>8} us median (1 writer) {many:>8} entries/s (64 writers)");
    };
    line("dsync (sync each write)", &dsync);
    line("flush (shared flush)", &flush);
    println!("the WAL would use: {}", measured.method);
    if dsync.lone.min(flush.lone) > SLOW_DISK {
        println!("warning: slow disk; every write will take at least the latency shown above");
    }
    Ok(())
}

fn net(addr: SocketAddr, dialer: &Dialer) -> io::Result<String> {
    let mut node = dialer.dial(addr)?;
    let mut trips = Histogram::<u64>::new(3).map_err(io::Error::other)?;
    let begun = Instant::now();
    while begun.elapsed() < NET_TIME {
        let sent = Instant::now();
        node.tell(&[b"PING"])?;
        trips.record(sent.elapsed().as_nanos() as u64).map_err(io::Error::other)?;
    }
    let message = vec![b'x'; MESSAGE_BYTES];
    let (begun, mut bytes) = (Instant::now(), 0);
    while begun.elapsed() < NET_TIME {
        node.tell(&[b"ECHO", &message])?;
        bytes += 2 * MESSAGE_BYTES;
    }
    let rate = bytes as f64 / begun.elapsed().as_secs_f64() / 1e6;
    let [p50, p99, max] = [0.5, 0.99, 1.0].map(|part| trips.value_at_quantile(part) as f64 / 1e3);
    let slow = trips.value_at_quantile(0.99) > SLOW_NET.as_nanos() as u64;
    let warning = if slow { "\n  warning: high latency may cause needless elections" } else { "" };
    Ok(format!(
        "{addr}: round trip p50 {p50:.0} us, p99 {p99:.0} us, max {max:.0} us; throughput \
         {rate:.0} MB/s (sent + received){warning}"
    ))
}
