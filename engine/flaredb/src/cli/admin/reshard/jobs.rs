//! Starts handoff jobs and follows them to their end.

use std::time::{Duration, Instant};

use engine::GroupId;
use engine::internal::RateMeter;

use super::client::{Client, rejection};
use super::error::ReshardError;
use super::plan::{Job, JobState};
use crate::kv::handoff::{OutgoingInfo, Ownership};
use crate::slots::SlotRange;

/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Follows one job. The source's ownership decides every step, so a lost reply does no harm.
struct Tracker {
    job: Job,
    /// Whether the source is known to have accepted the job.
    started: bool,
    /// The last progress message.
    progress: String,
    /// The rate and the remaining time, which also change without progress.
    estimate: String,
    meter: RateMeter,
    created: Instant,
    done: bool,
}

impl Tracker {
    fn new(job: &Job) -> Self {
        let (progress, estimate, meter) = Default::default();
        let created = Instant::now();
        Self { job: *job, started: false, progress, estimate, meter, created, done: false }
    }

    fn update_estimate(&mut self, outgoing: &OutgoingInfo) {
        self.meter.record(self.created.elapsed(), outgoing.copied_bytes);
        let rate = self.meter.bytes_per_second();
        let left = outgoing.remaining_seconds(rate).map(|seconds| format!(", {seconds} s left"));
        let mib = rate as f64 / f64::from(1 << 20);
        self.estimate = format!(", {mib:.1} MiB/s{}", left.unwrap_or_default());
    }

    /// Polls the source, and starts the job if necessary. Returns whether there was progress.
    fn poll(&mut self, client: &mut Client<'_>) -> Result<bool, ReshardError> {
        let Job { from, retire, .. } = self.job;
        let source = match client.ownership_if_exists(from)? {
            Some(source) => source,
            // The nodes destroy a retired group themselves.
            None if retire => return Ok(self.finish()),
            None => client.ownership(from)?,
        };
        match self.job.state(&source) {
            JobState::Done => Ok(self.finish()),
            JobState::Running(outgoing) => {
                self.note_started();
                self.update_estimate(outgoing);
                let progress = describe(from, outgoing);
                let before = std::mem::replace(&mut self.progress, progress);
                Ok(before != self.progress)
            }
            state @ (JobState::NotRunning | JobState::Blocked(_)) if self.started => {
                let usual = match state {
                    JobState::NotRunning => "the group received more slots after its start",
                    _ => "it was cancelled",
                };
                let remaining = self.job.remaining(&source);
                let reason = source.failure.unwrap_or_else(|| usual.into());
                Err(ReshardError::Ended { group: from.number(), reason, remaining })
            }
            JobState::NotRunning | JobState::Blocked(_) => {
                self.job.check(&source)?;
                if start(client, self.job)? {
                    self.note_started();
                }
                Ok(self.started)
            }
        }
    }

    fn note_started(&mut self) {
        if !std::mem::replace(&mut self.started, true) {
            let group = self.job.from.number();
            println!(
                "group {group}: handoff running; interrupting this command does not stop it, \
                 `flaredb admin slots cancel {group}` does"
            );
        }
    }

    fn finish(&mut self) -> bool {
        self.done = true;
        true
    }
}

/// Asks the source to start a job. Returns false if the outcome is unknown or a retry may succeed.
fn start(client: &mut Client<'_>, job: Job) -> Result<bool, ReshardError> {
    let Job { from, to, range, retire } = job;
    let numbers = [from.0, range.first.into(), range.last.into(), to.0].map(|n| n.to_string());
    let mut words = vec!["HANDOFF"];
    words.extend(numbers.iter().map(String::as_str).chain(retire.then_some("RETIRE")));
    let mut rejected = None;
    // A node may reject the job because it has not yet heard of a new group.
    for _ in 0..client.reachable().len().max(1) {
        match client.ask(&words).map_err(|error| rejection(&error)) {
            Ok(_) => return Ok(true),
            Err(None) => return Ok(false),
            Err(Some(reason)) => rejected = rejected.or(Some(reason)),
        }
    }
    // An earlier attempt with an unknown outcome may have taken effect in the meantime.
    let Some(source) = client.ownership_if_exists(from)? else { return Ok(false) };
    match (job.state(&source), rejected) {
        (JobState::NotRunning, Some(reason)) => {
            Err(ReshardError::Rejected { group: from.number(), reason })
        }
        _ => Ok(false),
    }
}

/// Starts all jobs that are not running yet, and waits until each has finished or failed.
///
/// # Errors
/// Returns the first failure, after the other jobs have ended.
pub(super) fn run(client: &mut Client<'_>, jobs: &[Job]) -> Result<(), ReshardError> {
    let mut trackers: Vec<Tracker> = jobs.iter().map(Tracker::new).collect();
    let mut poller = client.poller();
    let mut last_printed = Instant::now();
    let mut result = Ok(());
    loop {
        trackers.retain_mut(|tracker| match tracker.poll(client) {
            Ok(progressed) => {
                if progressed {
                    poller.note_progress();
                }
                !tracker.done
            }
            Err(error) => {
                match result {
                    Ok(()) => result = Err(error),
                    Err(_) => eprintln!("flaredb: {error}"),
                }
                false
            }
        });
        let Some(first) = trackers.first() else { break };
        if last_printed.elapsed() > PROGRESS_INTERVAL {
            last_printed = Instant::now();
            for tracker in trackers.iter().filter(|tracker| !tracker.progress.is_empty()) {
                println!("{}{}", tracker.progress, tracker.estimate);
            }
        }
        if !poller.wait() {
            let (group, timeout) = (first.job.from.number(), client.timeout());
            return result.and(Err(ReshardError::Stalled { group, timeout }));
        }
    }
    // Some slots may have moved even if a job failed.
    if let Some(job) = jobs.first() {
        client.sync(job.to);
    }
    result
}

/// Waits until `holds` is true of a group's ownership. Returns `None` if the group is destroyed.
pub(super) fn wait_for(
    client: &mut Client<'_>,
    group: GroupId,
    holds: impl Fn(&Ownership) -> bool,
) -> Result<Option<Ownership>, ReshardError> {
    let poller = client.poller();
    loop {
        match client.ownership_if_exists(group)? {
            Some(ownership) if !holds(&ownership) => {}
            ownership => return Ok(ownership),
        }
        if !poller.wait() {
            return Err(ReshardError::Stalled { group: group.number(), timeout: client.timeout() });
        }
    }
}

/// Waits until a retiring group has nothing left to do, and destroys it on all reachable nodes. The
/// others destroy it when they reconnect.
pub(super) fn destroy_retired(client: &mut Client<'_>, group: GroupId) -> Result<(), ReshardError> {
    wait_for(client, group, Ownership::is_retired)?;
    client.survey();
    for node in client.reachable() {
        // The nodes destroy a retired group themselves if this request fails.
        let _ = client.ask_node(node, &["DESTROY", &group.to_string()]);
    }
    Ok(())
}

/// Removes the target of a split that ended early, unless it has received slots.
pub(super) fn remove_empty_target(client: &mut Client<'_>, split: Job) -> Result<(), ReshardError> {
    let Job { from, to, .. } = split;
    let aborted = |target: &Ownership| target.incoming.iter().all(|copy| copy.from != from.0);
    let Some(target) = wait_for(client, to, aborted)? else { return Ok(()) };
    if !target.slots().is_empty() {
        println!("group {}: kept, because it already owns slots {}", to.number(), target.slots());
        return Ok(());
    }
    if !target.incoming.is_empty() {
        return Ok(());
    }
    // Retiring the group first makes it refuse any handoff that starts in the meantime.
    let retirement = Job { from: to, to: from, range: SlotRange::ALL, retire: true };
    let poller = client.poller();
    while client.ownership_if_exists(to)?.is_some_and(|target| !target.retiring) {
        start(client, retirement)?;
        if !poller.wait() {
            return Err(ReshardError::Stalled { group: to.number(), timeout: client.timeout() });
        }
    }
    destroy_retired(client, to)?;
    println!("group {}: removed, because it received no slots", to.number());
    Ok(())
}

/// Describes a running handoff in one line.
pub(super) fn describe(from: GroupId, outgoing: &OutgoingInfo) -> String {
    let OutgoingInfo { slots, percent, copied_bytes, .. } = outgoing;
    let state = match (outgoing.released, outgoing.throttled) {
        (true, _) => ", committed",
        (false, true) => ", writes throttled",
        (false, false) => "",
    };
    format!(
        "group {}: moving slots {slots} to group {}: {percent}%, {copied_bytes} bytes sent{state}",
        from.number(),
        GroupId(outgoing.to).number()
    )
}
