//! The database of `ranges` on its own, with group commit.
//!
//! It leaves durability to the Raft log, and its own sync writes a whole sorted file. A sync per
//! commit would be a needlessly slow baseline, so commits go to a journal. Nothing replays that.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use ranges::storage::{DiskStorage, Pair, Storage};

use crate::error::{BenchError, Context};
use crate::files;
use crate::load::{Errors, Measured, Request, command, histogram};
use crate::meter::Meter;

/// The journal is preallocated, and reused after a sync of the database.
const JOURNAL_BYTES: u64 = 32 << 20;

pub(super) struct Database {
    storage: DiskStorage,
    journal: File,
}

impl Database {
    pub(super) fn create(dir: &Path, cache_bytes: u64) -> Result<Self, BenchError> {
        let storage =
            DiskStorage::open(dir.join("db"), cache_bytes).context("opening the database")?;
        let path = dir.join("journal");
        files::fill(&path, JOURNAL_BYTES, &[0; 4096])?;
        let journal = File::options().write(true).open(path).context("opening the journal")?;
        Ok(Self { storage, journal })
    }

    /// Makes writes durable with one flush, and then visible. Calls must not overlap.
    pub(super) fn commit(&self, writes: Vec<Pair>) -> io::Result<()> {
        let (mut journal, mut record) = (&self.journal, Vec::new());
        writes.iter().for_each(|(key, value)| command(&[key, value], &mut record));
        record.extend(crc32c::crc32c(&record).to_le_bytes());
        if journal.stream_position()? + record.len() as u64 > JOURNAL_BYTES {
            self.storage.sync()?;
            journal.rewind()?;
        }
        journal.write_all(&record)?;
        journal.sync_data()?;
        let latest = BTreeMap::from_iter(writes);
        self.storage.write(latest.into_iter().map(|(key, value)| (key, Some(value))).collect())
    }

    /// Returns the records that a request reads.
    pub(super) fn read(&self, request: &Request) -> io::Result<Vec<Pair>> {
        let snapshot = self.storage.snapshot()?;
        match request {
            Request::Put { .. } => Ok(Vec::new()),
            Request::Get { key } => {
                Ok(Vec::from_iter(snapshot.get(key)?.map(|it| (key.clone(), it))))
            }
            Request::Scan { start, end, limit } => {
                snapshot.range(start, end).take(*limit).collect()
            }
        }
    }

    /// Runs requests on this thread, until they end or `duration` has passed. It commits once all
    /// `clients` wait for a write, which takes the fewest flushes.
    pub(super) fn run(
        &self,
        requests: impl Iterator<Item = Request>,
        clients: usize,
        duration: Duration,
    ) -> Result<Measured, BenchError> {
        let (mut latency, meter, start) =
            (histogram()?, Meter::start(Path::new(".")), Instant::now());
        let mut record =
            |since: Instant| latency.saturating_record(since.elapsed().as_nanos() as u64);
        let timed = requests.map(|request| (request, Instant::now()));
        let mut timed = timed.take_while(|(_, now)| *now - start < duration).peekable();
        let (mut writes, mut write_times) = (Vec::new(), Vec::new());
        while let Some((request, since)) = timed.next() {
            if let Request::Put { key, value } = request {
                writes.push((key, value));
                write_times.push(since);
            } else {
                let records = self.read(&request).context("reading the database")?;
                request.check(&records).map_err(BenchError::Reply)?;
                record(since);
            }
            if writes.len() == clients || timed.peek().is_none() {
                self.commit(std::mem::take(&mut writes)).context("committing writes")?;
                write_times.drain(..).for_each(&mut record);
            }
        }
        let usage = meter.stop();
        Ok(Measured {
            ops: latency.len(),
            latency,
            elapsed: Duration::from_secs_f64(usage.seconds),
            server_cpu: usage.own_cores * usage.seconds,
            client_cpu: 0.0,
            other_cpu: usage.other_cores * usage.seconds,
            steal: usage.stolen_cores * usage.seconds,
            slowest_client: 1.0,
            control_millis: None,
            errors: Errors::default(),
        })
    }
}
