//! Creates the second home group when the users change after group 1 was removed.

use std::thread::{self, JoinHandle};
use std::time::Duration;

use engine::{AdminStep, Client, ClusterAdminError, Index, NodeSpec};

use crate::register::{FIRST_HOME, SECOND_HOME, home};

/// The time limit of each step.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between attempts.
const RETRY: Duration = Duration::from_millis(500);

/// Runs one attempt at a time, on a thread that may wait for the disks of other nodes.
pub(super) struct HomeCreator {
    client: Client,
    attempt: Option<JoinHandle<()>>,
}

impl HomeCreator {
    pub(super) fn new(client: Client) -> Self {
        Self { client, attempt: None }
    }

    /// Starts an attempt if the home group may be missing or incomplete.
    pub(super) fn poll(&mut self) {
        let view = self.client.view();
        let exists = home(view).is_some_and(|id| id == FIRST_HOME || view.leader(id).is_some());
        if exists || self.attempt.as_ref().is_some_and(|it| !it.is_finished()) {
            return;
        }
        let client = self.client.clone();
        let attempt = move || {
            if let Err(error) = create(&client) {
                tracing::warn!(%error, "failed to create group {SECOND_HOME} for the users");
            }
            thread::sleep(RETRY);
        };
        // The next call tries again.
        self.attempt = thread::Builder::new().name("users-home".into()).spawn(attempt).ok();
    }
}

/// Creates the group on the voters of the first group, or finishes an earlier attempt. Other nodes
/// and `flaredb admin autopilot on` choose the same voters, so concurrent attempts agree.
fn create(client: &Client) -> Result<(), ClusterAdminError> {
    let admin = client.cluster_admin(TIMEOUT);
    let seen = admin.observe()?;
    let reports = |number| {
        let groups = seen.iter().filter(move |(id, _)| id.number() == number);
        groups.flat_map(|(_, group)| group.reports.values())
    };
    let has_tombstone = |node: &NodeSpec| {
        let next = client.admin_step(FIRST_HOME, AdminStep::generation().on(node.id));
        matches!(next.wait_timeout(TIMEOUT), Some(Ok(id)) if id.generation() > 0)
    };
    let is_needed = reports(FIRST_HOME.number()).next().is_none()
        && reports(SECOND_HOME.number()).all(|report| report.last == Index(0))
        && client.view().nodes().iter().any(has_tombstone);
    let first = seen.values().next().and_then(|group| Some(group.leader()?.1));
    if let Some(model) = reports(SECOND_HOME.number()).next().or(first).filter(|_| is_needed) {
        let voters = &model.conf.voters;
        admin.create_group(SECOND_HOME.number(), voters)?;
        tracing::info!(?voters, "created group {SECOND_HOME} for the users");
    }
    Ok(())
}
