//! Hardware baselines: durable writes and loopback round trips.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::error::{BenchError, Context};
use crate::files;
use crate::load::histogram;
use crate::wait::in_parallel;

const BLOCK_BYTES: usize = 4096;
/// Each writer cycles through a prefilled region of this size.
const REGION_BYTES: usize = 16 << 20;

/// Durable writes of 4 KiB at one depth.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct DiskRate {
    /// Writes in flight.
    pub(crate) depth: usize,
    /// Durable writes per second.
    pub(crate) per_second: f64,
    /// Median latency, in microseconds.
    pub(crate) p50_micros: f64,
    /// 99th percentile, in microseconds.
    pub(crate) p99_micros: f64,
}

/// Round trips of 64 bytes over loopback TCP between two threads.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Loopback {
    /// Round trips per second, one at a time.
    pub(crate) per_second: f64,
    /// Median latency, in microseconds.
    pub(crate) p50_micros: f64,
}

/// Measures 4 KiB writes with O_DIRECT and O_DSYNC, using one thread per write in flight.
pub(crate) fn disk(dir: &Path, depth: usize, measured: Duration) -> Result<DiskRate, BenchError> {
    let path = dir.join("bench-disk");
    files::fill(&path, (depth * REGION_BYTES) as u64, &vec![0; 1 << 20])?;
    let file = files::open_direct(&path)?;
    let started = Instant::now();
    let until = started + measured;
    let mut all = histogram()?;
    for part in in_parallel(0..depth, |writer| write_until(&file, writer * REGION_BYTES, until))? {
        all += part;
    }
    let elapsed = started.elapsed().as_secs_f64();
    std::fs::remove_file(&path).context(format!("removing {}", path.display()))?;
    Ok(DiskRate {
        depth,
        per_second: all.len() as f64 / elapsed,
        p50_micros: all.value_at_quantile(0.5) as f64 / 1e3,
        p99_micros: all.value_at_quantile(0.99) as f64 / 1e3,
    })
}

fn write_until(file: &File, region: usize, until: Instant) -> Result<Histogram<u64>, BenchError> {
    // O_DIRECT needs an aligned buffer. A vector of two blocks contains an aligned one.
    let memory = vec![0xa5u8; 2 * BLOCK_BYTES];
    let skip = memory.as_ptr().align_offset(BLOCK_BYTES);
    let block = memory
        .get(skip..skip + BLOCK_BYTES)
        .ok_or_else(|| BenchError::Usage("failed to align a buffer for O_DIRECT".to_owned()))?;
    let mut latency = histogram()?;
    let mut at = 0;
    while Instant::now() < until {
        let started = Instant::now();
        file.write_all_at(block, (region + at) as u64).context("writing the test file")?;
        let nanos = started.elapsed().as_nanos() as u64;
        latency.saturating_record(nanos);
        at = (at + BLOCK_BYTES) % REGION_BYTES;
    }
    Ok(latency)
}

/// Measures round trips over loopback TCP.
pub(crate) fn loopback(measured: Duration) -> Result<Loopback, BenchError> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("listening on loopback")?;
    let address = listener.local_addr().context("reading the listener's address")?;
    let echo = thread::spawn(move || -> std::io::Result<()> {
        let (mut stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        let mut message = [0u8; 64];
        while stream.read_exact(&mut message).is_ok() {
            stream.write_all(&message)?;
        }
        Ok(())
    });
    let mut stream = TcpStream::connect(address).context("connecting over loopback")?;
    stream.set_nodelay(true).context("setting TCP_NODELAY")?;
    let mut latency = histogram()?;
    let mut message = [7u8; 64];
    let started = Instant::now();
    while started.elapsed() < measured {
        let sent = Instant::now();
        stream.write_all(&message).context("sending over loopback")?;
        stream.read_exact(&mut message).context("receiving over loopback")?;
        latency.saturating_record(sent.elapsed().as_nanos() as u64);
    }
    let elapsed = started.elapsed().as_secs_f64();
    drop(stream);
    echo.join()
        .map_err(|_| BenchError::Usage("the echo thread panicked".to_owned()))?
        .context("echoing over loopback")?;
    Ok(Loopback {
        per_second: latency.len() as f64 / elapsed,
        p50_micros: latency.value_at_quantile(0.5) as f64 / 1e3,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_measured() {
        let short = Duration::from_millis(50);
        assert!(loopback(short).unwrap().per_second > 10.0);
        let dir = crate::process::Scratch::new(Path::new("."), "limits").unwrap();
        let rate = disk(dir.path(), 2, short).unwrap();
        assert!(rate.per_second > 1.0 && rate.p50_micros <= rate.p99_micros);
    }
}
