//! Takes a consistent cut and reads the state of its groups, from a thread that may block.

use std::cell::RefCell;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::block_on;
use raft_core::{GroupId, Index, LogId, NodeId, Term};

use super::client::Client;
use crate::api::cut::{Cut, CutError, CutGroup, MODULUS_MAX};
use crate::api::disk_machine::{DiskStateMachine, MachineResult};
use crate::api::request::{Outcome, RequestError};
use crate::api::state_machine::StateMachine;
use crate::procedure::cut::{RENEW_INTERVAL, pin_request};
use crate::procedure::rebuilt::{OnDisk, Rebuilt};
use crate::procedure::{Clock, CutReading, Request, Transport, take_cut};
use crate::telemetry::blocking;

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
        block_on(take_cut(&Blocking::new(transport, Instant::now()), timeout, partial))
    }
}

/// Lets a procedure use a [`CutTransport`]. Its futures block in their first poll.
struct Blocking<'a, T> {
    transport: RefCell<&'a mut T>,
    epoch: Instant,
}

impl<'a, T> Blocking<'a, T> {
    fn new(transport: &'a mut T, epoch: Instant) -> Self {
        Self { transport: RefCell::new(transport), epoch }
    }
}

impl<T: CutTransport> Transport for Blocking<'_, T> {
    type Pending = Outcome;

    fn ask(&self, request: Request) -> Outcome {
        let Some((address, request)) = request.into_read() else {
            unreachable!("a cut sends only reads of shard addresses");
        };
        self.transport.borrow_mut().request(address, request)
    }

    async fn wait(&self, outcome: Outcome, _: Duration) -> Option<Outcome> {
        Some(outcome)
    }
}

impl<T> Clock for Blocking<'_, T> {
    fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    async fn sleep(&self, duration: Duration) {
        thread::sleep(duration);
    }
}

/// Rebuilds the state of groups at a [`Cut`]. Dropping it lets the replicas compact their logs.
#[derive(Debug)]
#[non_exhaustive]
pub struct CutReader<'a, T: CutTransport> {
    reading: CutReading<'a>,
    transport: &'a mut T,
    /// The origin of the times in `reading`.
    epoch: Instant,
    /// Dropping it stops the thread that renews the pins.
    renewer: Option<Sender<()>>,
}

impl<'a, T: CutTransport> CutReader<'a, T> {
    /// Creates a reader, which keeps the cut readable until it is dropped if the transport has
    /// [a second one for that](CutTransport::for_renewals), as [`Client`] does.
    pub fn new(cut: &'a Cut, transport: &'a mut T) -> Self {
        let renewer = transport.for_renewals().and_then(|second| start_renewer(cut, second));
        let reading = CutReading::new(cut, Duration::ZERO);
        Self { reading, transport, epoch: Instant::now(), renewer }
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
        let reading = CutReading::unpinned(cut);
        let mut reader = CutReader { reading, transport, epoch: Instant::now(), renewer: None };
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
        self.read_any(group, || open().map(OnDisk)).map(|OnDisk(machine)| machine)
    }

    fn read_any<M: Rebuilt>(
        &mut self,
        group: &CutGroup,
        machine: impl FnMut() -> MachineResult<M>,
    ) -> Result<M, CutError> {
        check_thread("CutReader::read")?;
        block_on(self.reading.read(&Blocking::new(self.transport, self.epoch), group, machine))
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
        let io = Blocking::new(self.transport, self.epoch);
        block_on(self.reading.read_from(&io, node, group, machine)).map_err(|cause| {
            match cause.downcast_ref() {
                Some(RequestError::Busy { .. }) => {
                    CutError::Request("the replica is behind".into())
                }
                Some(_) => CutError::Unavailable(group.group),
                None => CutError::Request(cause.to_string()),
            }
        })
    }

    /// Keeps the cut readable, also if [`CutTransport::for_renewals`] is missing or fails. Call it
    /// during long work between two reads; it sends at most one request per second.
    pub fn renew(&mut self) {
        block_on(self.reading.renew(&Blocking::new(self.transport, self.epoch)));
    }
}

impl<T: CutTransport> Drop for CutReader<'_, T> {
    fn drop(&mut self) {
        self.renewer = None;
        block_on(self.reading.release(&Blocking::new(self.transport, self.epoch)));
    }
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

fn check_thread(call: &str) -> Result<(), CutError> {
    if blocking::refuse(call) {
        let cause = format!("{call} would block a shard's thread; call it from another thread");
        return Err(CutError::Request(cause));
    }
    Ok(())
}
