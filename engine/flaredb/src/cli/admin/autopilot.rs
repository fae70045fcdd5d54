//! `flaredb admin autopilot`, and the hold that keeps the autopilot away from other commands.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use autopilot::host;
use autopilot::message::Report;
use autopilot::observer::Observer;
use autopilot::planner::{self, Observation, Proposal, Status};
use clap::{Args, Subcommand};
use engine::GroupId;
use server_common::values::{parse_duration, parse_size};

use super::error::AdminError;
use super::plan::Step;
use super::remote::{AskError, Cluster, Me, Remote};
use super::reshard::Resharder;
use crate::autopilot::{Policy, Record, check_policy};
use crate::register::HeartbeatReply;
use crate::slots::SlotSet;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between renewals of a hold, which lasts five seconds.
const HOLD_INTERVAL: Duration = Duration::from_secs(1);
/// Interval over which `plan` measures the operations of each group.
const SAMPLE_MS: u64 = 1000;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum AutopilotCommand {
    /// Turn the autopilot on, or change its settings
    On(Settings),
    /// Turn the autopilot off, and wait for its running changes to finish
    Off {
        /// Abandon the running changes; they may leave learners, or a group with one voter fewer
        #[arg(long)]
        now: bool,
    },
    /// Show the settings, the nodes, the running changes and what needs an operator
    Status,
    /// Print what the autopilot would do now, with these settings, without changing anything
    Plan(Settings),
}

#[derive(Clone, Debug, Args)]
pub(super) struct Settings {
    /// Replace the replicas of a node that is absent for this long (ms, s or m) [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    grace: Option<Duration>,
    /// Split or merge a group only if it is unchanged for this long (ms, s or m) [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    cooldown: Option<Duration>,
    /// Balance when a node holds this many percent more bytes than another [default: 20]
    #[arg(long, value_name = "PERCENT")]
    tolerance: Option<u64>,
    /// Split larger groups; 0 for no limit [default: 1GiB]
    #[arg(long, value_name = "BYTES", value_parser = parse_size::<u64>)]
    split_bytes: Option<u64>,
    /// Split groups with more operations per second; 0 for no limit [default: 200000]
    #[arg(long, value_name = "N")]
    split_ops: Option<u64>,
    /// Merge smaller groups; 0 disables merges [default: 64MiB]
    #[arg(long, value_name = "BYTES", value_parser = parse_size::<u64>)]
    merge_bytes: Option<u64>,
    /// Never merge below this many groups; 0 for two per core of the cluster [default: 0]
    #[arg(long, value_name = "N")]
    min_groups: Option<u64>,
}

impl Settings {
    fn apply(&self, old: &Policy) -> Result<Policy, AskError> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let mut policy = old.clone();
        policy.grace_ms = self.grace.map_or(old.grace_ms, millis);
        policy.cooldown_ms = self.cooldown.map_or(old.cooldown_ms, millis);
        policy.tolerance_percent = self.tolerance.unwrap_or(old.tolerance_percent);
        policy.split_bytes = self.split_bytes.unwrap_or(old.split_bytes);
        policy.split_ops = self.split_ops.unwrap_or(old.split_ops);
        policy.merge_bytes = self.merge_bytes.unwrap_or(old.merge_bytes);
        policy.min_groups = self.min_groups.unwrap_or(old.min_groups);
        check_policy(&policy).map(|()| policy).map_err(AskError::Refused)
    }
}

/// Renews a hold until it is dropped.
pub(super) struct Hold {
    _stop: Sender<()>,
}

/// Reads and writes the record through one node.
pub(super) struct Session {
    remote: Remote,
    timeout: Duration,
}

impl Session {
    pub(super) fn new(remote: Remote, timeout: Duration) -> Self {
        Self { remote, timeout }
    }

    pub(super) fn run(
        &mut self,
        cluster: &mut Cluster,
        me: &Me,
        command: &AutopilotCommand,
    ) -> Result<(), AdminError> {
        let facts = host::Cluster {
            home: None,
            initial_groups: me.groups as usize,
            replicas: cluster.configured_replicas(me.node).unwrap_or(1),
        };
        let has_group_1 = self.remote.ask(&["AUTOPILOT", "HOME"]).is_ok_and(|home| home == "1");
        let seen = if has_group_1 { BTreeMap::new() } else { cluster.look() };
        let lacks_home =
            !has_group_1 && Resharder::new(cluster, seen.clone(), me, self.timeout).lacks_home();
        let current = |session: &mut Self| match lacks_home {
            true => Ok(Record::default()),
            false => session.read().map(|(_, record)| record),
        };
        match command {
            AutopilotCommand::On(settings) => {
                if lacks_home {
                    settings.apply(&Policy::default())?;
                    Resharder::new(cluster, seen, me, self.timeout).create_home()?;
                }
                let record = self.update(|record| {
                    (record.enabled, record.policy) = (true, settings.apply(&record.policy)?);
                    Ok(())
                })?;
                print_settings(&record);
            }
            AutopilotCommand::Off { .. } if lacks_home => println!("autopilot: off"),
            AutopilotCommand::Off { now } => self.turn_off(*now)?,
            AutopilotCommand::Status => print_status(cluster, &current(self)?, &facts),
            AutopilotCommand::Plan(settings) => {
                let mut record = current(self)?;
                let policy = settings.apply(&record.policy)?;
                (record.enabled, record.holds, record.policy) = (true, 0, policy);
                print_plan(cluster, &record, &facts);
            }
        }
        Ok(())
    }

    /// Whether the node knows the autopilot to be active. This needs no quorum.
    pub(super) fn is_on(&mut self) -> bool {
        let text = self.remote.ask(&["AUTOPILOT", "LOCAL"]).unwrap_or_default();
        Record::parse(&text).is_ok_and(|record| record.is_active())
    }

    /// Stops the autopilot from starting changes, and waits for its running ones.
    pub(super) fn hold(mut self) -> Result<Option<Hold>, AskError> {
        if !self.is_on() {
            return Ok(None);
        }
        if let Err(error) = self.renew_hold() {
            // Without a quorum in the record's group, the autopilot does nothing.
            eprintln!("flaredb: failed to pause the autopilot: {error}");
        } else {
            self.wait_until_idle(Self::renew_hold)?;
        }
        let (stop, stopped) = mpsc::channel();
        std::thread::spawn(move || {
            while stopped.recv_timeout(HOLD_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // The next renewal may succeed.
                let _ = self.renew_hold();
            }
        });
        Ok(Some(Hold { _stop: stop }))
    }

    fn renew_hold(&mut self) -> Result<Record, AskError> {
        self.update(|record| {
            record.holds += 1;
            Ok(())
        })
    }

    fn turn_off(&mut self, now: bool) -> Result<(), AskError> {
        let mut abandoned = Vec::new();
        self.update(|record| {
            record.enabled = false;
            if now {
                abandoned = record.changes();
                let split = record.reshard.take().filter(|reshard| reshard.split.is_some());
                record.abandoned.extend(split.map(|split| split.to));
                record.moves.clear();
            }
            Ok(())
        })?;
        abandoned.iter().for_each(|change| println!("abandoned: {change}"));
        self.wait_until_idle(|session| Ok(session.read()?.1))?;
        println!("autopilot: off");
        Ok(())
    }

    /// Repeats `poll` until it returns a record without running changes.
    fn wait_until_idle(
        &mut self,
        poll: impl Fn(&mut Self) -> Result<Record, AskError>,
    ) -> Result<(), AskError> {
        let (mut left, mut progressed) = (0, Instant::now());
        loop {
            let changes = poll(self)?.changes();
            let Some(first) = changes.first() else { return Ok(()) };
            if std::mem::replace(&mut left, changes.len()) != left {
                println!("waiting for {left} running changes of the autopilot");
                progressed = Instant::now();
            } else if progressed.elapsed() > self.timeout {
                return Err(AskError::Refused(format!(
                    "timed out waiting for the autopilot ({first}); retry, or run `flaredb admin \
                     autopilot off --now`"
                )));
            }
            std::thread::sleep(5 * POLL_INTERVAL);
        }
    }

    /// Repeats a request through conflicts and elections.
    fn retry<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Remote) -> Result<T, AskError>,
    ) -> Result<T, AskError> {
        let until = Instant::now() + self.timeout.min(Duration::from_secs(15));
        let is_temporary = |text: &str| {
            let code = text.split(' ').next().unwrap_or_default();
            code != "ERR" && code.bytes().all(|byte| byte.is_ascii_uppercase())
        };
        loop {
            match attempt(&mut self.remote) {
                Err(AskError::Refused(text)) if is_temporary(&text) && Instant::now() < until => {}
                result => return result,
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn read(&mut self) -> Result<(u64, Record), AskError> {
        self.retry(read)
    }

    /// Applies `change` to the latest record, and stores the result if it differs or is the first.
    fn update(
        &mut self,
        mut change: impl FnMut(&mut Record) -> Result<(), AskError>,
    ) -> Result<Record, AskError> {
        self.retry(|remote| {
            let (version, old) = read(remote)?;
            let mut new = old.clone();
            change(&mut new)?;
            // The founders of a new cluster turn the autopilot on unless it has a record.
            if new != old || version == 0 {
                remote.ask(&["AUTOPILOT", "SET", &version.to_string(), &new.encode()])?;
            }
            Ok(new)
        })
    }
}

fn read(remote: &mut Remote) -> Result<(u64, Record), AskError> {
    let malformed = |why| AskError::Refused(format!("malformed autopilot record: {why}"));
    let reply = serde_json::from_str(&remote.ask(&["AUTOPILOT", "GET"])?);
    let HeartbeatReply { register, .. } = reply.map_err(|error| malformed(error.to_string()))?;
    Ok((register.version, Record::parse(&register.value).map_err(malformed)?))
}

/// Polls every node, as its heartbeat would, and describes the cluster as if it had long been so.
fn observe(
    observer: &mut Observer<SlotSet>,
    cluster: &mut Cluster,
    record: &Record,
    facts: &host::Cluster,
    now_ms: u64,
) -> Observation<SlotSet> {
    for node in cluster.nodes() {
        let Ok(replicas) = cluster.ask(node, &["GROUPS"]) else { continue };
        let usage = cluster.ask(node, &["AUTOPILOT", "USAGE"]).unwrap_or_default();
        let Ok(usage) = serde_json::from_str(&usage) else { continue };
        let Some(report) = Report { replicas, usage, ..Report::default() }.parse() else {
            continue;
        };
        observer.receive(node, report, now_ms);
    }
    let mut record = record.clone();
    record.policy.cooldown_ms = SAMPLE_MS;
    let mut observation = observer.observe(cluster.nodes().into_iter(), &record, facts, now_ms);
    observation.groups.iter_mut().for_each(|group| group.quiet_ms = u64::MAX);
    observation
}

fn print_settings(record: &Record) {
    let state = match (record.enabled, record.holds > 0) {
        (true, false) => "on",
        (true, true) => "on, paused for an admin command",
        (false, _) if record.is_active() => "off, finishing its running changes",
        (false, _) => "off",
    };
    let Policy { tolerance_percent, split_bytes, split_ops, merge_bytes, min_groups, .. } =
        record.policy;
    let [grace, cooldown] =
        [record.policy.grace_ms, record.policy.cooldown_ms].map(|ms| match ms {
            _ if ms % 60_000 == 0 => format!("{}m", ms / 60_000),
            _ if ms % 1000 == 0 => format!("{}s", ms / 1000),
            _ => format!("{ms}ms"),
        });
    println!("autopilot: {state}");
    println!(
        "settings: --grace {grace} --cooldown {cooldown} --tolerance {tolerance_percent} \
         --split-bytes {split_bytes} --split-ops {split_ops} --merge-bytes {merge_bytes} \
         --min-groups {min_groups}"
    );
}

fn print_status(cluster: &mut Cluster, record: &Record, facts: &host::Cluster) {
    let mut observer = Observer::default();
    let observation = observe(&mut observer, cluster, record, facts, 0);
    print_settings(record);
    let Record { moves_done, splits_done, merges_done, .. } = record;
    println!("finished: {moves_done} moves, {splits_done} splits, {merges_done} merges");
    println!("\n{:<6} {:<16} {:<9} {:>8} {:>14}", "node", "zone", "state", "voters", "bytes");
    for node in &observation.nodes {
        let state = match node.status {
            Status::Up => "up",
            Status::Draining => "draining",
            Status::Absent => "absent",
            Status::Dead => "dead",
        };
        let groups = || observation.groups.iter().filter(|group| group.voters.contains(&node.id));
        let (zone, bytes) = (node.zone.as_deref(), groups().map(|group| group.bytes).sum::<u64>());
        let (id, zone, voters) = (node.id, zone.unwrap_or("-"), groups().count());
        let zone = server_common::text::printable(zone);
        println!("{id:<6} {zone:<16} {state:<9} {voters:>8} {bytes:>14}");
    }
    println!("\nrunning: {}", record.running());
    for (id, change) in &record.moves {
        let waits = match observer.seen(GroupId(*id)).towards(&change.goal()) {
            Step::Wait(why) | Step::Blocked(why) => format!("; {why}"),
            _ => String::new(),
        };
        println!("group {}: {change}{waits}", GroupId(*id).number());
    }
    record.reshard.iter().for_each(|reshard| println!("{reshard}"));
    for warning in planner::plan(&observation, record, usize::MAX).warnings {
        println!("warning: {warning}");
    }
}

fn print_plan(cluster: &mut Cluster, record: &Record, facts: &host::Cluster) {
    let (mut observer, started) = (Observer::default(), Instant::now());
    observe(&mut observer, cluster, record, facts, 0);
    std::thread::sleep(Duration::from_millis(SAMPLE_MS));
    let now_ms = started.elapsed().as_millis() as u64;
    let mut observation = observe(&mut observer, cluster, record, facts, now_ms);
    for node in observation.nodes.iter_mut().filter(|node| node.status == Status::Absent) {
        println!("node {} is absent; the plan assumes that its grace period has expired", node.id);
        node.status = Status::Dead;
    }
    let plan = planner::plan(&observation, record, usize::MAX);
    record.changes().iter().for_each(|change| println!("running: {change}"));
    let number = |id: u64| GroupId(id).number();
    plan.moves.iter().for_each(|(id, change)| println!("group {}: {change}", number(*id)));
    match plan.reshard {
        Some(Proposal::Split { from, number: new }) => {
            println!("group {}: split into group {new}", number(from));
        }
        Some(Proposal::Merge { from, to }) => {
            println!("group {}: merge into group {}", number(from), number(to));
        }
        None => {}
    }
    plan.warnings.iter().for_each(|warning| println!("warning: {warning}"));
    let changes = plan.moves.len() + usize::from(plan.reshard.is_some());
    println!("{changes} changes planned; nothing was changed");
}
