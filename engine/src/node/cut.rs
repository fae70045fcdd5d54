//! Takes a consistent cut and reads the state of its groups, from a thread that may block.

use std::error::Error;
use std::io::{self, Read};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use raft_core::{Entry, GroupId, Index, LogId, NodeId, Term};
use wal::snapshot::FileReader;

use super::client::Client;
use super::rebuilt::{OnDisk, Rebuilt};
use super::reply_size::ReplySize;
use crate::api::admin::SNAPSHOT_PART_BYTES;
use crate::api::cut::{Cut, CutError, CutGroup, CutRequest, MODULUS_MAX, TakeOptions, take_words};
use crate::api::disk_machine::{DiskStateMachine, MachineResult};
use crate::api::request::{Outcome, RequestError};
use crate::api::state_machine::StateMachine;
use crate::telemetry::blocking;

/// The pause between attempts grows by this much, up to [`BACKOFF_MAX`].
const BACKOFF: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The same after a pause that timed out, so that writes stall for a tenth of the time at most.
const STALL_BACKOFF: Duration = Duration::from_secs(1);
const STALL_BACKOFF_MAX: Duration = Duration::from_secs(3);
/// How long to wait for a replica that is behind, before trying another.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a failed read of a snapshot part is repeated.
const PART_RETRIES: usize = 3;
/// How often the pins are renewed while a reader exists.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// Carries the requests of a cut to any node of the cluster.
///
/// [`Client`] implements it. A tool outside the cluster implements it with its own protocol, whose
/// server passes each request on as an [`Op::Read`](crate::Op::Read).
pub trait CutTransport {
    /// Submits `request` as a read of `address`, and waits for its outcome.
    ///
    /// # Errors
    /// The error of the read. [`RequestError::Busy`] and [`RequestError::Replaying`] must be passed
    /// on; any other failure may be reported as [`RequestError::Stopped`].
    fn request(&mut self, address: GroupId, request: Bytes) -> Outcome;

    /// Returns a second transport to the same cluster. A [`CutReader`] uses it on a thread of its
    /// own, to keep the cut readable while the caller's thread is busy, as in a long sync.
    ///
    /// With `None`, the default, a cut expires once the reader has sent no request for 60 election
    /// timeouts.
    fn for_renewals(&self) -> Option<Box<dyn CutTransport + Send>> {
        None
    }
}

impl CutTransport for Client {
    fn request(&mut self, address: GroupId, request: Bytes) -> Outcome {
        self.read(address, request).wait()
    }

    fn for_renewals(&self) -> Option<Box<dyn CutTransport + Send>> {
        Some(Box::new(self.clone()))
    }
}

impl Cut {
    /// Takes a cut of all groups. Writes pause meanwhile for about one commit and two round trips;
    /// reads continue. Failed attempts are repeated until `timeout`.
    ///
    /// The replicas then keep what a [`CutReader`] needs. That ends when the reader is dropped, or
    /// after 60 election timeouts without a reader that [renews](CutTransport::for_renewals) it.
    ///
    /// # Errors
    /// The error of the last attempt. On a shard's thread, [`CutError::Request`] at once.
    pub fn take(transport: &mut impl CutTransport, timeout: Duration) -> Result<Self, CutError> {
        Self::retry(transport, timeout, false)
    }

    /// Like [`Cut::take`], but leaves out the groups that have no leader with a quorum.
    ///
    /// # Errors
    /// The error of the last attempt. On a shard's thread, [`CutError::Request`] at once.
    pub fn take_available(
        transport: &mut impl CutTransport,
        timeout: Duration,
    ) -> Result<Self, CutError> {
        Self::retry(transport, timeout, true)
    }

    fn retry(
        transport: &mut impl CutTransport,
        timeout: Duration,
        partial: bool,
    ) -> Result<Self, CutError> {
        check_thread("Cut::take")?;
        let (started, mut failures, mut stalls) = (Instant::now(), 0, 0);
        loop {
            let (address, request) = TakeOptions { attempt: stalls.into(), partial }.request();
            let reply = transport.request(address, request);
            let reply = reply.map_err(|error| CutError::Request(error.to_string()));
            let error = match reply.and_then(|reply| Self::parse(&reply)) {
                result @ (Ok(_) | Err(CutError::Unsupported(_))) => return result,
                Err(error) => error,
            };
            if started.elapsed() >= timeout {
                return Err(error);
            }
            thread::sleep(if matches!(error, CutError::TimedOut(_)) {
                stalls += 1u32;
                (STALL_BACKOFF * stalls).min(STALL_BACKOFF_MAX)
            } else {
                failures += 1u32;
                (BACKOFF * failures).min(BACKOFF_MAX)
            });
        }
    }
}

/// An error of the reader's own state machine.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct LocalError(Box<dyn Error + Send + Sync>);

/// Rebuilds the state of groups at a [`Cut`]. Dropping it lets the replicas compact their logs.
#[derive(Debug)]
#[non_exhaustive]
pub struct CutReader<'a, T: CutTransport> {
    cut: &'a Cut,
    transport: &'a mut T,
    renewed: Instant,
    is_pinned: bool,
    /// Dropping it stops the thread that renews the pins.
    renewer: Option<Sender<()>>,
}

impl<'a, T: CutTransport> CutReader<'a, T> {
    /// Creates a reader, which keeps the cut readable until it is dropped if the transport has
    /// [a second one for that](CutTransport::for_renewals), as [`Client`] does.
    pub fn new(cut: &'a Cut, transport: &'a mut T) -> Self {
        let renewer = transport.for_renewals().and_then(|second| start_renewer(cut, second));
        Self { cut, transport, renewed: Instant::now(), is_pinned: true, renewer }
    }

    /// Returns the state of the replica of `group` on `node` at an index that it has applied,
    /// without a cut. No write is paused, and the node needs no free disk space. `shards` is that
    /// node's shard count, and `machine` must be empty.
    ///
    /// # Errors
    /// As for [`CutReader::read_replica`]. Nothing is pinned, so the state is unavailable once the
    /// replica has a later snapshot.
    pub fn read_applied<M: StateMachine>(
        transport: &mut T,
        (node, shards): (NodeId, usize),
        (group, index): (GroupId, Index),
        machine: M,
    ) -> Result<M, CutError> {
        let cut = &Cut::new(0, shards.clamp(1, MODULUS_MAX), Vec::new());
        let renewed = Instant::now();
        let mut reader = CutReader { cut, transport, renewed, is_pinned: false, renewer: None };
        let at = CutGroup { group, last: LogId::new(Term(0), index), replicas: Vec::new() };
        reader.read_replica(&at, node, machine)
    }

    /// Returns the state of one of [`Cut::groups`], built from a replica's snapshot and log.
    /// `machine` creates the group's empty state machine.
    ///
    /// # Errors
    /// [`CutError::Unavailable`] if no replica can serve it: they are down, the group has been
    /// destroyed, or it has written so much since the cut that its log had to be compacted. On a
    /// shard's thread, [`CutError::Request`] at once.
    pub fn read<M: StateMachine>(
        &mut self,
        group: &CutGroup,
        machine: impl Fn() -> M,
    ) -> Result<M, CutError> {
        self.read_any(group, || Ok(machine()))
    }

    /// Like [`CutReader::read`], into an on-disk state machine, which is synced at the end. Each
    /// call of `open` must return an empty one. If `apply` only stages its changes, they must
    /// accumulate: [commit](crate::DiskStore::commit_applied) and sync the result.
    ///
    /// # Errors
    /// As for [`CutReader::read`]. If `open` or the state machine fails, for example on a full
    /// disk, [`CutError::Request`] with that error, and no other replica is tried.
    pub fn read_on_disk<M: DiskStateMachine>(
        &mut self,
        group: &CutGroup,
        mut open: impl FnMut() -> MachineResult<M>,
    ) -> Result<M, CutError> {
        let failed = |error: Box<dyn Error + Send + Sync>| local_failure(group.group, &*error);
        let OnDisk(mut machine) = self.read_any(group, || open().map(OnDisk).map_err(failed))?;
        machine.sync().map(|()| machine).map_err(failed)
    }

    fn read_any<M: Rebuilt>(
        &mut self,
        group: &CutGroup,
        mut machine: impl FnMut() -> Result<M, CutError>,
    ) -> Result<M, CutError> {
        check_thread("CutReader::read")?;
        // The second pass covers a replica that replaced its snapshot during the first.
        for node in group.replicas.iter().chain(&group.replicas) {
            match self.read_from(*node, group, machine()?) {
                Ok(machine) => return Ok(machine),
                Err(cause) if M::DOES_IO && cause.is::<LocalError>() => {
                    return Err(local_failure(group.group, &*cause));
                }
                Err(cause) => {
                    tracing::debug!(group = %group.group, %node, %cause, "cut read failed")
                }
            }
        }
        Err(CutError::Unavailable(group.group))
    }

    /// Like [`CutReader::read`], but uses only the snapshot and log of the replica on `node`, so
    /// that replicas can be compared. `machine` must be empty.
    ///
    /// # Errors
    /// [`CutError::Unavailable`] if that replica cannot serve the state, and [`CutError::Request`]
    /// if it is behind or its data is invalid.
    pub fn read_replica<M: StateMachine>(
        &mut self,
        group: &CutGroup,
        node: NodeId,
        machine: M,
    ) -> Result<M, CutError> {
        check_thread("CutReader::read_replica")?;
        self.read_from(node, group, machine).map_err(|cause| match cause.downcast_ref() {
            Some(RequestError::Busy { .. }) => CutError::Request("the replica is behind".into()),
            Some(_) => CutError::Unavailable(group.group),
            None => CutError::Request(cause.to_string()),
        })
    }

    /// Keeps the cut readable, also if [`CutTransport::for_renewals`] is missing or fails. Call it
    /// during long work between two reads; it sends at most one request per second.
    pub fn renew(&mut self) {
        if self.renewed.elapsed() > RENEW_INTERVAL {
            self.renewed = Instant::now();
            self.pin(true);
        }
    }

    fn read_from<M: Rebuilt>(
        &mut self,
        node: NodeId,
        &CutGroup { group, last: LogId { index: last, .. }, .. }: &CutGroup,
        mut machine: M,
    ) -> MachineResult<M> {
        const MALFORMED: &str = "malformed reply";
        let mut reply = self.ask(node, group, CutRequest::Base { group, last })?;
        let [mut applied] = take_words(&mut reply).ok_or(MALFORMED)?.map(Index);
        if applied > Index(0) {
            let (snapshot, mut size) = (applied, ReplySize::new());
            let mut file = FileReader::new(Parts::new(|offset| {
                // A slow disk can exceed the timeout of one request. Do not lose the whole file.
                let request = |bytes| CutRequest::Part { group, snapshot, offset, bytes };
                let mut ask = || self.ask_sized(node, group, &mut size, request);
                (0..PART_RETRIES).fold(ask(), |outcome, _| outcome.or_else(|_| ask()))
            }))?;
            let mut chunk = Vec::new();
            while file.next(&mut chunk)? {
                machine.load_chunk(&chunk).map_err(LocalError)?;
            }
            machine.end_restore().map_err(LocalError)?;
        }
        let mut size = ReplySize::new();
        while applied < last {
            let request = |bytes| CutRequest::Entries { group, first: applied.next(), last, bytes };
            let mut reply = self.ask_sized(node, group, &mut size, request)?;
            let end = take_words(&mut reply).map(|[end]| Index(end));
            applied = end.filter(|end| applied < *end && *end <= last).ok_or(MALFORMED)?;
            let mut commands = Vec::new();
            while let Some([term, index, length]) = take_words(&mut reply) {
                let length = usize::try_from(length).ok().filter(|length| *length <= reply.len());
                let command = reply.split_to(length.ok_or(MALFORMED)?);
                if machine.version_of(&command) == u8::MAX {
                    return Err("the log has a command from a newer version".into());
                }
                commands.push(Entry::command(LogId::new(Term(term), Index(index)), command));
            }
            machine.apply_all(&commands).map_err(LocalError)?;
        }
        Ok(machine)
    }

    /// Like [`Self::ask`], for a request that can name the size of its reply.
    fn ask_sized(
        &mut self,
        node: NodeId,
        group: GroupId,
        size: &mut ReplySize,
        request: impl Fn(Option<usize>) -> CutRequest,
    ) -> Outcome {
        let started = Instant::now();
        match self.ask(node, group, request(size.bytes())) {
            Err(_) if size.bytes().is_some() => {
                size.disable();
                self.ask(node, group, request(None))
            }
            outcome => outcome.inspect(|_| size.record(started.elapsed())),
        }
    }

    /// Asks the shard of `group` on `node`, and waits while it is busy or exports its state.
    fn ask(&mut self, node: NodeId, group: GroupId, request: CutRequest) -> Outcome {
        self.renew();
        let started = Instant::now();
        loop {
            match self.transport.request(self.cut.address_of(group), request.encode(node)) {
                Err(RequestError::Busy { retry_after }) if started.elapsed() < REPLICA_TIMEOUT => {
                    thread::sleep(retry_after);
                }
                Err(RequestError::Replaying) => {
                    self.renew();
                    thread::sleep(BACKOFF);
                }
                outcome => return outcome,
            }
        }
    }

    fn pin(&mut self, keep: bool) {
        if !self.is_pinned {
            return;
        }
        let (address, request) = pin_request(self.cut, keep);
        // After a failure the pins expire by themselves.
        let _ = self.transport.request(address, request);
    }
}

impl<T: CutTransport> Drop for CutReader<'_, T> {
    fn drop(&mut self) {
        self.renewer = None;
        self.pin(false);
    }
}

/// Returns the request that renews or releases the pins of a cut on all shards.
fn pin_request(cut: &Cut, keep: bool) -> (GroupId, Bytes) {
    (cut.address_of(GroupId(0)), CutRequest::PinAll { cut: cut.id(), keep }.encode(NodeId(0)))
}

/// Starts a thread that renews the pins of a cut until the result is dropped.
///
/// Nobody joins it, because its request may wait for an unreachable node. A renewal that arrives
/// after the release finds no pin.
fn start_renewer(cut: &Cut, mut transport: Box<dyn CutTransport + Send>) -> Option<Sender<()>> {
    let ((address, request), (running, stopped)) = (pin_request(cut, true), mpsc::channel());
    let started = thread::Builder::new().name("cut-renewer".into()).spawn(move || {
        while stopped.recv_timeout(RENEW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            // The next renewal makes up for a failure.
            let _ = transport.request(address, request.clone());
        }
    });
    if let Err(error) = &started {
        tracing::warn!(%error, "failed to start a thread; only requests renew the cut");
    }
    started.ok().map(|_| running)
}

fn local_failure(group: GroupId, cause: &dyn Error) -> CutError {
    CutError::Request(format!("the reader cannot store the state of group {group}: {cause}"))
}

fn check_thread(call: &str) -> Result<(), CutError> {
    if blocking::refuse(call) {
        let cause = format!("{call} would block a shard's thread; call it from another thread");
        return Err(CutError::Request(cause));
    }
    Ok(())
}

/// Reads a snapshot file part by part. `fetch` returns the part at an offset.
struct Parts<F> {
    fetch: F,
    /// The offset of the next part, or `None` after the last one.
    next: Option<u64>,
    part: Bytes,
}

impl<F> Parts<F> {
    fn new(fetch: F) -> Self {
        Self { fetch, next: Some(0), part: Bytes::new() }
    }
}

impl<F: FnMut(u64) -> Outcome> Read for Parts<F> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if let Some(offset) = self.next.filter(|_| self.part.is_empty()) {
            self.part = (self.fetch)(offset).map_err(io::Error::other)?;
            let length = self.part.len();
            let has_whole_chunks = length > 0 && length % SNAPSHOT_PART_BYTES == 0;
            self.next = has_whole_chunks.then_some(offset + length as u64);
        }
        let length = self.part.as_ref().read(out)?;
        self.part.advance(length);
        Ok(length)
    }
}
