//! `flaredb selftest`: whether this machine's disk and network are good enough, before anything
//! depends on them.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use hdrhistogram::Histogram;
use wal::{ProbeError, SyncSpeed};

use crate::cli::dial::{DialError, DialOptions, Dialer};

/// How long the round trips to a node are measured.
const NET_TIME: Duration = Duration::from_secs(1);
/// Bytes of the messages that the network's throughput is measured with.
const MESSAGE_BYTES: usize = 256 << 10;
/// A disk that needs longer for a durable write makes every write wait noticeably.
const SLOW_DISK: Duration = Duration::from_millis(10);
/// A round trip beyond this comes near to the time after which a leader is given up.
const SLOW_NET: Duration = Duration::from_millis(50);

/// What `flaredb selftest` is given.
#[derive(Clone, Debug, Args)]
pub struct SelftestOptions {
    #[command(subcommand)]
    verb: Test,
}

#[derive(Clone, Debug, Subcommand)]
enum Test {
    /// Measure durable writes where the data is to be
    Disk {
        /// A folder on that disk
        #[arg(default_value = ".")]
        folder: PathBuf,
    },
    /// Measure round trips and throughput to running nodes
    Net {
        /// Client addresses; the password is taken from FLAREDB_PASSWORD
        #[arg(required = true)]
        nodes: Vec<SocketAddr>,
        #[command(flatten)]
        dial: DialOptions,
    },
}

/// Why a test could not be made.
#[derive(Debug, thiserror::Error)]
pub enum SelftestError {
    /// The folder cannot be written to.
    #[error("{folder} cannot be written to: {error}")]
    Folder {
        /// The folder.
        folder: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// The disk cannot be measured.
    #[error(transparent)]
    Disk(#[from] ProbeError),
    /// Nodes cannot be spoken to as they should be.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// A node does not answer as it should.
    #[error("{addr} does not answer as a node: {error}")]
    Net {
        /// The node.
        addr: SocketAddr,
        /// What went wrong.
        error: io::Error,
    },
}

/// Makes a test and prints what it found.
///
/// # Errors
/// [`SelftestError`], one sentence.
pub fn run(options: &SelftestOptions) -> Result<(), SelftestError> {
    match &options.verb {
        Test::Disk { folder } => disk(folder),
        Test::Net { nodes, dial } => {
            let dialer = dial.dialer()?;
            nodes.iter().try_for_each(|addr| {
                let text = net(*addr, &dialer);
                println!("{}", text.map_err(|error| SelftestError::Net { addr: *addr, error })?);
                Ok(())
            })
        }
    }
}

fn disk(folder: &Path) -> Result<(), SelftestError> {
    // Of its own: what a node has decided for its data folder stays as it is.
    let own = folder.join(format!("flaredb-selftest-{}", std::process::id()));
    let failed = |error| SelftestError::Folder { folder: folder.to_owned(), error };
    std::fs::create_dir(&own).map_err(failed)?;
    let measured = wal::choose_sync(&own);
    std::fs::remove_dir_all(&own).map_err(failed)?;
    let measured = match measured {
        Err(ProbeError::NoDirectIo { .. }) => {
            println!(
                "{} has no direct I/O: the log would be written through the page cache, which is \
                 slow, and in memory nothing survives. Use ext4 or xfs on a local disk.",
                folder.display()
            );
            return Ok(());
        }
        measured => measured?,
    };
    let (dsync, flush) = measured.measured.unwrap_or_default();
    let line = |name: &str, speed: &SyncSpeed| {
        let (lone, many) = (speed.lone.as_micros(), speed.per_second);
        println!("{name:<28} {lone:>8} us alone {many:>8} per second together");
    };
    line("each write durable by itself", &dsync);
    line("one flush for several", &flush);
    println!("the log would use: {}", measured.method);
    if dsync.lone.min(flush.lone) > SLOW_DISK {
        println!("this disk is slow: every write will wait at least that long");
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
    let [half, most, all] = [0.5, 0.99, 1.0].map(|part| trips.value_at_quantile(part) as f64 / 1e3);
    let slow = trips.value_at_quantile(0.99) > SLOW_NET.as_nanos() as u64;
    let warning = if slow { "\n  slow: leaders may be given up that are well" } else { "" };
    Ok(format!(
        "{addr}: round trip {half:.0} us, 99 of 100 within {most:.0} us, all within {all:.0} us; \
         {rate:.0} MB/s both ways together{warning}"
    ))
}
