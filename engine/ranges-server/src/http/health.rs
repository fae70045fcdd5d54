//! The probes and the metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use engine::internal::prometheus::{Kind, describe, sample};
use engine::{ClusterHealth, GroupSpec, NodeId, NodeView, ReplicaFault};
use ranges::bare::{HOME, metric_prefix};
use ranges::{LastBackup, Service};
use server_common::backup_names::unix_seconds;
use server_common::http::readiness::{Observation, REPLY_TIMEOUT, Readiness, Verdict};
use server_common::text::named;

use super::error::HttpError;
use super::{Shared, blocking};
use crate::backups::Schedule;

const STOPPING: &str = "the node is stopping";

type Probed = Result<(StatusCode, String), HttpError>;

impl<S: Service> Shared<S> {
    /// Asks all nodes about their replicas. Blocks.
    fn observe(&self) -> Result<(Arc<NodeView>, ClusterHealth), &'static str> {
        let engine = self.with_node(|node| (node.engine().view(), node.engine().client()));
        let (view, client) = engine.ok_or(STOPPING)?;
        Ok((view, client.health(REPLY_TIMEOUT)))
    }

    fn judge_readiness(&self, readiness: &mut Readiness) -> (Verdict, String) {
        let (view, health) = match self.observe() {
            Ok(observed) => observed,
            Err(cause) => return (Verdict::default(), format!("{cause}\n")),
        };
        let groups = view.groups();
        let ranges = groups.iter().map(|it| it.id.number()).filter(|it| *it != HOME.number());
        let mut owners = Vec::from_iter(ranges);
        owners.sort_unstable();
        let is_serving = view.cluster_uuid().is_some() && !owners.is_empty();
        let (node, health, owners) = (view.node(), &health, &owners);
        let seen = Observation { node, health, owners, is_serving, is_replaying: false };
        let verdict = readiness.observe(&seen, Instant::now());
        let summary = match (verdict.is_ready, is_serving) {
            (true, _) => "ready",
            (false, true) => "not ready",
            (false, false) => "not ready: the node has not found its cluster",
        };
        let text = format!("{summary}\n{}", verdict.reasons);
        (verdict, text)
    }

    /// Fails unless every group has a leader and a quorum of working voters without `node`. Blocks.
    pub(super) fn check_stop(&self, node: u64) -> Result<(), String> {
        let ((view, health), node) = (self.observe()?, NodeId(node));
        if view.node_spec(node).is_none() {
            return Err(format!("node {node} is no member of the cluster"));
        }
        let groups = view.groups();
        let needing = groups.iter().filter(|group| needs_voter(group, node, &health));
        match &Vec::from_iter(needing.map(|group| group.id.number()))[..] {
            [] => Ok(()),
            groups => Err(format!(
                "node {node} is not safe to stop: {} would have no working quorum",
                named("group", groups)
            )),
        }
    }

    fn render_metrics(&self) -> Result<String, &'static str> {
        let (_, health) = self.observe()?;
        let mut page = self.with_node(|node| node.prometheus(&self.program)).ok_or(STOPPING)?;
        let mut add = |name: &str, kind, help: &str, value: u64| {
            let name = metric_prefix(&self.program) + name;
            describe(&mut page, &name, kind, help);
            sample(&mut page, &name, &[], value);
        };
        let leaderless = health.groups.iter().filter(|it| it.leader.is_none()).count() as u64;
        add(
            "groups_without_leader",
            Kind::Gauge,
            "Groups of the cluster without a leader.",
            leaderless,
        );
        let degraded = health.groups.iter().filter(|it| !it.voter_faults.is_empty()).count() as u64;
        add(
            "groups_under_replicated",
            Kind::Gauge,
            "Groups with a voter that does not work.",
            degraded,
        );
        let in_flight = self.admission.in_flight() as u64;
        let refusals = self.admission.refusals() + self.replies.refusals();
        add(
            "http_requests",
            Kind::Gauge,
            "HTTP requests and watches of clients in flight.",
            in_flight,
        );
        add("http_refusals_total", Kind::Counter, "HTTP requests refused at a limit.", refusals);
        let help = "Bytes of HTTP replies that clients have not read.";
        add("http_unsent_bytes", Kind::Gauge, help, self.replies.bytes() as u64);
        let age = LastBackup::of(&self.admin.backup_reports()).map(|last| last.age_seconds);
        let Schedule { interval, started_at, failures } = &*self.backups;
        let help = "Unix time of the newest scheduled backup on a running node; 0 without one.";
        let time = age.map_or(0, |age| unix_seconds().saturating_sub(age));
        add("backup_timestamp_seconds", Kind::Gauge, help, time);
        let help = "Age of that backup or, without one, of the process.";
        add("backup_age_seconds", Kind::Gauge, help, age.unwrap_or(started_at.elapsed().as_secs()));
        let help = "Interval of the cluster's scheduled backups.";
        add("backup_interval_seconds", Kind::Gauge, help, interval.as_secs());
        let help = "Scheduled backups that have failed on this node.";
        add("backup_failures_total", Kind::Counter, help, failures.load(Relaxed));
        Ok(page)
    }
}

fn needs_voter(group: &GroupSpec, node: NodeId, health: &ClusterHealth) -> bool {
    let problem = health.groups.iter().find(|it| it.group.number() == group.id.number());
    let works = |voter: &&NodeId| {
        let fault = problem.and_then(|problem| problem.voter_faults.get(voter));
        **voter != node && fault.is_none_or(|fault| *fault == ReplicaFault::SnapshotFailed)
    };
    let is_leaderless = problem.is_some_and(|problem| problem.leader.is_none());
    group.replicas.contains(&node)
        && (is_leaderless
            || 2 * group.replicas.iter().filter(works).count() <= group.replicas.len())
}

pub(super) async fn ready<S: Service>(State(shared): State<Arc<Shared<S>>>) -> Probed {
    blocking(move || shared.readiness.respond(|readiness| shared.judge_readiness(readiness))).await
}

pub(super) async fn safe_to_stop<S: Service>(State(shared): State<Arc<Shared<S>>>) -> Probed {
    let judge = |shared: &Shared<S>| {
        let checked = shared.check_stop(shared.config.node);
        let verdict = Verdict { is_ready: checked.is_ok(), ..Verdict::default() };
        (verdict, checked.err().unwrap_or_else(|| "safe to stop".to_owned()) + "\n")
    };
    blocking(move || shared.safety.respond(|_| judge(&shared))).await
}

pub(super) async fn metrics<S: Service>(
    State(shared): State<Arc<Shared<S>>>,
) -> Result<Response, HttpError> {
    let stopped = |cause| HttpError::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", cause);
    let page = blocking(move || shared.render_metrics()).await?.map_err(stopped)?;
    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], page).into_response())
}
