//! Takes a consistent cut, and reads the state of its groups.

use std::collections::VecDeque;
use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{Entry, GroupId, Index, LogId, NodeId, Term};
use wal::snapshot::{FileError, FileReader};

use super::reply_size::ReplySize;
use super::{Clock, Rebuilt, Request, Transport};
use crate::api::admin::SNAPSHOT_PART_BYTES;
use crate::api::cut::{Cut, CutError, CutGroup, CutRequest, TakeOptions, take_words};
use crate::api::disk_machine::MachineResult;
use crate::api::request::{Op, Outcome, RequestError};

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
pub(crate) const RENEW_INTERVAL: Duration = Duration::from_secs(1);
const MALFORMED: &str = "malformed reply";

/// Repeats attempts at a cut until `timeout`. A `partial` cut omits the groups without a leader.
pub async fn take_cut(
    io: &(impl Transport + Clock),
    timeout: Duration,
    partial: bool,
) -> Result<Cut, CutError> {
    let (started, mut failures, mut stalls) = (io.now(), 0, 0);
    loop {
        let reply = read(io, TakeOptions { attempt: stalls.into(), partial }.request()).await;
        let reply = reply.map_err(|error| CutError::Request(error.to_string()));
        let error = match reply.and_then(|reply| Cut::parse(&reply)) {
            Ok(cut) => return Ok(cut),
            Err(error) => error,
        };
        if io.now() - started >= timeout {
            return Err(error);
        }
        let pause = if matches!(error, CutError::TimedOut(_)) {
            stalls += 1u32;
            (STALL_BACKOFF * stalls).min(STALL_BACKOFF_MAX)
        } else {
            failures += 1u32;
            (BACKOFF * failures).min(BACKOFF_MAX)
        };
        io.sleep(pause).await;
    }
}

/// An error of the reader's own state machine.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct LocalError(Box<dyn Error + Send + Sync>);

/// The state of a caller that reads a cut. Its requests renew the pins of the cut.
#[derive(Clone, Copy, Debug)]
pub struct CutReading<'a> {
    cut: &'a Cut,
    /// The time of the last renewal, or `None` if nothing is pinned.
    renewed_at: Option<Duration>,
}

impl<'a> CutReading<'a> {
    /// Begins to read a cut that has just been taken.
    #[must_use]
    pub fn new(cut: &'a Cut, now: Duration) -> Self {
        Self { cut, renewed_at: Some(now) }
    }

    pub(crate) fn unpinned(cut: &'a Cut) -> Self {
        Self { cut, renewed_at: None }
    }

    /// Returns the state of one of [`Cut::groups`], from the first replica that can serve it. Each
    /// call of `open` must return an empty state machine.
    pub async fn read<M: Rebuilt>(
        &mut self,
        io: &(impl Transport + Clock),
        at: &CutGroup,
        mut open: impl FnMut() -> MachineResult<M>,
    ) -> Result<M, CutError> {
        let failed = |cause: Box<dyn Error + Send + Sync>| local_failure(at.group, &*cause);
        // The second pass covers a replica that replaced its snapshot during the first.
        for node in at.replicas.iter().chain(&at.replicas) {
            match self.read_from(io, *node, at, open().map_err(failed)?).await {
                Ok(mut machine) => return machine.make_durable().map(|()| machine).map_err(failed),
                Err(cause) if M::DOES_IO && cause.is::<LocalError>() => return Err(failed(cause)),
                Err(cause) => tracing::debug!(group = %at.group, %node, %cause, "cut read failed"),
            }
        }
        Err(CutError::Unavailable(at.group))
    }

    /// Returns the state of a group, from the snapshot and the log of its replica on `node`.
    pub(crate) async fn read_from<M: Rebuilt>(
        &mut self,
        io: &(impl Transport + Clock),
        node: NodeId,
        &CutGroup { group, last: LogId { index: last, .. }, .. }: &CutGroup,
        mut machine: M,
    ) -> MachineResult<M> {
        let replica = (node, group);
        let mut reply = self.ask(io, replica, CutRequest::Base { group, last }).await?;
        let [mut applied] = take_words(&mut reply).ok_or(MALFORMED)?.map(Index);
        if applied > Index(0) {
            self.load_snapshot(io, replica, applied, &mut machine).await?;
        }
        let mut size = ReplySize::new();
        while applied < last {
            let request = |bytes| CutRequest::Entries { group, first: applied.next(), last, bytes };
            let mut reply = self.ask_sized(io, replica, &mut size, request).await?;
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

    /// Downloads a snapshot file part by part, and passes each chunk on as soon as it is verified.
    async fn load_snapshot(
        &mut self,
        io: &(impl Transport + Clock),
        replica @ (_, group): (NodeId, GroupId),
        snapshot: Index,
        machine: &mut impl Rebuilt,
    ) -> MachineResult {
        let (mut size, mut offset) = (ReplySize::new(), 0);
        let mut fetch = async || {
            let request = |bytes| CutRequest::Part { group, snapshot, offset, bytes };
            let mut outcome = self.ask_sized(io, replica, &mut size, request).await;
            // A slow disk can exceed the timeout of one request. Do not lose the whole file.
            for _ in 0..PART_RETRIES {
                if outcome.is_err() {
                    outcome = self.ask_sized(io, replica, &mut size, request).await;
                }
            }
            let part = outcome.map_err(|error| FileError::Io(io::Error::other(error)))?;
            offset += part.len() as u64;
            let is_last = part.is_empty() || part.len() % SNAPSHOT_PART_BYTES != 0;
            Ok::<_, FileError>((part, is_last))
        };
        // The first part has the whole header.
        let (first, mut is_last) = fetch().await?;
        let (mut file, mut chunk) =
            (FileReader::new(VecDeque::from(Vec::from(first)))?, Vec::new());
        loop {
            while !is_last && !file.holds_next() {
                let part;
                (part, is_last) = fetch().await?;
                file.append(&part);
            }
            if !file.next(&mut chunk)? {
                return Ok(machine.end_restore().map_err(LocalError)?);
            }
            machine.load_chunk(&chunk).map_err(LocalError)?;
        }
    }

    /// Like [`Self::ask`], for a request that can name the size of its reply.
    async fn ask_sized(
        &mut self,
        io: &(impl Transport + Clock),
        replica: (NodeId, GroupId),
        size: &mut ReplySize,
        request: impl Fn(Option<usize>) -> CutRequest,
    ) -> Outcome {
        let started = io.now();
        match self.ask(io, replica, request(size.bytes())).await {
            Err(_) if size.bytes().is_some() => {
                size.disable();
                self.ask(io, replica, request(None)).await
            }
            outcome => outcome.inspect(|_| size.record(io.now() - started)),
        }
    }

    /// Asks the shard of a replica, and waits while it is busy or exports its state.
    async fn ask(
        &mut self,
        io: &(impl Transport + Clock),
        (node, group): (NodeId, GroupId),
        request: CutRequest,
    ) -> Outcome {
        self.renew(io).await;
        let deadline = io.now() + REPLICA_TIMEOUT;
        loop {
            match read(io, (self.cut.address_of(group), request.encode(node))).await {
                Err(RequestError::Busy { retry_after }) if io.now() < deadline => {
                    io.sleep(retry_after).await;
                }
                Err(RequestError::Replaying) => {
                    self.renew(io).await;
                    io.sleep(BACKOFF).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Renews the pins, unless that was done within the last second.
    pub(crate) async fn renew(&mut self, io: &(impl Transport + Clock)) {
        if self.renewed_at.is_some_and(|at| io.now() - at > RENEW_INTERVAL) {
            self.renewed_at = Some(io.now());
            self.renew_now(io).await;
        }
    }

    /// Renews the pins. The next renewal makes up for a failure.
    pub async fn renew_now(&self, io: &impl Transport) {
        let _ = read(io, pin_request(self.cut, true)).await;
    }

    /// Lets the replicas compact their logs. After a failure, the pins expire by themselves.
    pub async fn release(&mut self, io: &impl Transport) {
        if self.renewed_at.take().is_some() {
            let _ = read(io, pin_request(self.cut, false)).await;
        }
    }

    /// Like [`CutReading::release`], for a destructor, which cannot wait for the outcome.
    pub fn begin_release(&mut self, io: &impl Transport) {
        if self.renewed_at.take().is_some() {
            let (address, request) = pin_request(self.cut, false);
            io.ask(Request::new(address, Op::Read(request)));
        }
    }
}

/// Reads a shard address. It needs no timeout, because the node limits the time of each request.
async fn read(io: &impl Transport, (address, request): (GroupId, Bytes)) -> Outcome {
    let pending = io.ask(Request::new(address, Op::Read(request)));
    io.wait(pending, Duration::MAX).await.unwrap_or(Err(RequestError::LOST))
}

/// Returns the request that renews or releases the pins of a cut on all shards.
pub(crate) fn pin_request(cut: &Cut, keep: bool) -> (GroupId, Bytes) {
    (cut.address_of(GroupId(0)), CutRequest::PinAll { cut: cut.id(), keep }.encode(NodeId(0)))
}

fn local_failure(group: GroupId, cause: &dyn Error) -> CutError {
    CutError::Request(format!("the reader cannot store the state of group {group}: {cause}"))
}
