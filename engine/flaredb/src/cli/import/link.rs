//! Replication links: they copy what a primary sends to files, however slow the target is.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::checkpoint::Position;
use super::error::{ImportError, Result, at_path};
use super::history::Trust;
use super::psync::{AckRequests, Decoder, Event, acknowledged};
use super::source::{Source, failed};
use super::spool::{Spool, sync};
use super::{scan, unique_number};
use crate::cli::backup::Progress;
use crate::cli::dial::Dialed;
use crate::resp::reply::put_command;
use crate::slots::SlotSet;
use crate::sync::lock;

/// The interval of acknowledgements and reconnections.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval of checks for a request to stop, which a cut-over waits for during its pause.
const STOP_INTERVAL: Duration = Duration::from_millis(10);
/// The default `repl-timeout` of Redis. A primary sends a `PING` every ten seconds.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The thread that fills one shard's spool. It reconnects until it is dropped.
pub(super) struct Link {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Result<()>>>,
}

struct Shared {
    spool: Mutex<Spool>,
    is_streaming: AtomicBool,
    must_stop: AtomicBool,
}

impl Link {
    /// `trust` lasts until the link is first established.
    pub(super) fn start(source: Arc<Source>, slots: SlotSet, spool: Spool, trust: Trust) -> Self {
        let (is_streaming, must_stop) = Default::default();
        let shared = Arc::new(Shared { spool: Mutex::new(spool), is_streaming, must_stop });
        let own = Arc::clone(&shared);
        Self { shared, thread: Some(thread::spawn(move || own.run(&source, &slots, trust))) }
    }

    pub(super) fn spool(&self) -> &Mutex<Spool> {
        &self.shared.spool
    }

    pub(super) fn is_streaming(&self) -> bool {
        self.shared.is_streaming.load(Ordering::Relaxed)
    }

    /// Returns the error that has ended the thread, if there is one.
    pub(super) fn check(&mut self) -> Result<()> {
        let Some(thread) = self.thread.take_if(|thread| thread.is_finished()) else {
            return Ok(());
        };
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Asks the thread to stop. Dropping the link waits for that.
    pub(super) fn stop(&self) {
        self.shared.must_stop.store(true, Ordering::Relaxed);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.stop();
        self.thread.take().map(JoinHandle::join);
    }
}

impl Shared {
    fn run(&self, source: &Source, slots: &SlotSet, mut trust: Trust) -> Result<()> {
        let mut progress = Progress::new();
        while !self.must_stop.load(Ordering::Relaxed) {
            let result = self.replicate(source, slots, &mut trust);
            self.is_streaming.store(false, Ordering::Relaxed);
            match &result {
                Err(error) if error.is_transient() => {
                    progress.print(|| format!("slots {slots}: {error}; retrying"));
                    thread::sleep(POLL_INTERVAL);
                }
                _ => result?,
            }
        }
        Ok(())
    }

    fn replicate(&self, source: &Source, slots: &SlotSet, trust: &mut Trust) -> Result<()> {
        let addr = source.primary(slots)?;
        let mut connection = source.dial(addr)?;
        let history = source.read_history(&mut connection, addr)?;
        let held = lock(&self.spool).end();
        let from = held.clone().filter(|_| !lock(&self.spool).is_refused());
        let path = lock(&self.spool).partial_path();
        let mut synced = 0;
        let sync_tail = || {
            let tail = lock(&self.spool).tail();
            if let Some((path, end)) = tail.filter(|(_, end)| *end > synced) {
                synced = sync(&path).map(|()| end)?;
            }
            Ok(synced)
        };
        let must_stop = || self.must_stop.load(Ordering::Relaxed);
        let mut handle = |event| {
            match event {
                Some(Event::Continue(at)) => {
                    eprintln!("slots {slots}: resuming from {addr} at offset {}", at.offset());
                    lock(&self.spool).continue_at(at)?;
                }
                Some(Event::SnapshotEnd(at)) => {
                    if !history.may_replace(held.as_ref(), &at, trust) {
                        fs::remove_file(&path).map_err(at_path(&path))?;
                        return Err(ImportError::Diverged(format!("slots {slots}")));
                    }
                    sync(&path)?;
                    lock(&self.spool).install(at, unique_number())?;
                    eprintln!("slots {slots}: received a snapshot from {addr}");
                }
                Some(Event::Stream(bytes)) => lock(&self.spool).append(&bytes)?,
                _ => return Ok(must_stop().then_some(())),
            }
            *trust = Trust::None;
            self.is_streaming.store(true, Ordering::Relaxed);
            Ok(None)
        };
        match history.end().filter(|_| source.is_scanned()) {
            None => psync(connection, addr, from, &path, sync_tail, handle),
            Some(end) => {
                if from.as_ref() != Some(&end) {
                    scan::save(connection, addr, &path, must_stop)?;
                    handle(Some(Event::SnapshotEnd(end.clone())))?;
                }
                // As a broken link does, a restart or a failover leads to a new snapshot.
                while !must_stop() && source.position(slots)? == end {
                    thread::sleep(POLL_INTERVAL);
                }
                Ok(())
            }
        }
    }
}

/// Writes a new snapshot of a shard to `path`, and returns its position.
pub(super) fn fetch_snapshot(source: &Source, slots: &SlotSet, path: &Path) -> Result<Position> {
    let addr = source.primary(slots)?;
    if source.is_scanned() {
        scan::save(source.dial(addr)?, addr, path, || false)?;
        return source.position(slots);
    }
    // The link ends with the snapshot, so it never counts as a second copy.
    let sync_nothing = || Ok(0);
    psync(source.dial(addr)?, addr, None, path, sync_nothing, |event| match event {
        Some(Event::SnapshotEnd(position)) => Ok(Some(position)),
        _ => Ok(None),
    })
}

/// Requests the stream after `from`, and writes a snapshot to `path` if the source sends one.
/// Passes the other events to `handle`, and `None` at intervals, until it returns a value.
/// `sync_stream` makes the handled stream durable, and returns its end.
fn psync<T>(
    mut connection: Dialed,
    addr: SocketAddr,
    from: Option<Position>,
    path: &Path,
    mut sync_stream: impl FnMut() -> Result<u64>,
    mut handle: impl FnMut(Option<Event>) -> Result<Option<T>>,
) -> Result<T> {
    let broken = |error| failed(addr, error);
    connection.tell(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"]).map_err(broken)?;
    // Valkey sends hash field TTLs only to a replica of version 9 or later. Redis rejects this.
    connection.ask(&[b"REPLCONF", b"version", b"9.1.0"]).map_err(broken)?;
    let (mut request, mut ack_requests) = (Vec::new(), AckRequests::default());
    let next = from.as_ref().map_or("-1".to_owned(), |at| (at.offset() + 1).to_string());
    let id = from.as_ref().map_or("?", Position::id);
    put_command(&mut request, &[b"PSYNC", id.as_bytes(), next.as_bytes()]);
    connection
        .send(&request)
        .and_then(|()| connection.set_timeout(STOP_INTERVAL))
        .map_err(broken)?;
    let (mut decoder, mut file, mut progress) = (Decoder::Status(from), None, Progress::new());
    let (mut received_at, mut polled_at, mut bytes) = (Instant::now(), Instant::now(), 0);
    loop {
        let mut is_ack_due = false;
        match connection.receive() {
            Ok(input) => {
                while let Some(event) = decoder.decode(input).map_err(|why| failed(addr, why))? {
                    if let Event::Snapshot(part) = event {
                        let open = file.take().map_or_else(|| File::create(path), Ok);
                        open.and_then(|open| file.insert(open).write_all(&part))
                            .map_err(at_path(path))?;
                        bytes += part.len();
                        progress
                            .print(|| format!("received {bytes} bytes of a snapshot from {addr}"));
                        continue;
                    }
                    // An open file would keep its space after the snapshot is deleted.
                    file = None;
                    is_ack_due |= match &event {
                        Event::Stream(bytes) => ack_requests.is_due_after(bytes),
                        _ => true,
                    };
                    if let Some(result) = handle(Some(event))? {
                        return Ok(result);
                    }
                }
                received_at = Instant::now();
            }
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                return Err(failed(addr, "it has closed the connection; its log may say why"));
            }
            Err(error) if !matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::Interrupted) => {
                return Err(broken(error));
            }
            Err(_) if received_at.elapsed() > SILENCE_MAX => {
                return Err(failed(addr, format!("it has sent nothing for {SILENCE_MAX:?}")));
            }
            Err(_) => {}
        }
        if let Some(result) = handle(None)? {
            return Ok(result);
        } else if is_ack_due || polled_at.elapsed() >= POLL_INTERVAL {
            polled_at = Instant::now();
            if decoder.is_streaming() {
                let (offset, mut ack) = (acknowledged(sync_stream()?).to_string(), Vec::new());
                // FACK is for WAITAOF. Servers without that command ignore it.
                let offset = offset.as_bytes();
                put_command(&mut ack, &[b"REPLCONF", b"ACK", offset, b"FACK", offset]);
                connection.send(&ack).map_err(broken)?;
            }
        }
    }
}
