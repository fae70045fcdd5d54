//! Creates the second home group when the users change after group 1 was removed.

use std::collections::BTreeSet;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use engine::{
    AdminStep, AdminStepError, Client, ClusterAdminError, GroupId, Index, NodeId, NodeSpec,
    RequestError,
};

use crate::register::{FIRST_HOME, SECOND_HOME, home, second_home_voters};

/// The time limit of each step.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit for adding a voter, which is removed from the group meanwhile.
const ADD_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between attempts.
const RETRY: Duration = Duration::from_millis(500);

/// Runs one attempt at a time, on a thread that may wait for the disks of other nodes.
pub(super) struct HomeCreator {
    client: Client,
    /// Returns whether every voter has a replica.
    attempt: Option<JoinHandle<bool>>,
    /// The group was needed since it was last seen complete.
    is_unchecked: bool,
}

impl HomeCreator {
    pub(super) fn new(client: Client) -> Self {
        Self { client, attempt: None, is_unchecked: false }
    }

    /// Creates the group while it is needed, and then keeps trying until it is complete.
    pub(super) fn poll(&mut self, is_needed: bool) {
        if let Some(attempt) = self.attempt.take_if(|it| it.is_finished()) {
            self.is_unchecked = !attempt.join().unwrap_or(false);
        }
        self.is_unchecked |= is_needed;
        if !self.is_unchecked || self.attempt.is_some() {
            return;
        }
        let view = self.client.view();
        let home = home(view);
        let second = home.filter(|id| id.number() == SECOND_HOME.number());
        let led = second.and_then(|id| Some((id, view.leader(id)?)));
        if home == Some(FIRST_HOME) || led.is_none() && !is_needed {
            return;
        }
        let client = self.client.clone();
        let attempt = move || {
            let result = match led {
                Some((group, leader)) => complete(&client, group, leader),
                None => create(&client).map(|()| false),
            };
            if let Err(error) = &result {
                tracing::warn!(%error, "failed to create group {SECOND_HOME} for the users");
            }
            thread::sleep(RETRY);
            result.unwrap_or(false)
        };
        // The next call tries again.
        self.attempt = thread::Builder::new().name("users-home".into()).spawn(attempt).ok();
    }
}

/// Adds the voters without a replica as new members. Returns whether all voters have one.
fn complete(client: &Client, group: GroupId, leader: NodeId) -> Result<bool, ClusterAdminError> {
    let status =
        |node| client.admin_step(group, AdminStep::status().on(node)).wait_timeout(TIMEOUT);
    let Some(Ok(report)) = status(leader) else { return Ok(false) };
    let mut is_complete = true;
    for voter in &report.conf.voters {
        match status(*voter) {
            Some(Ok(_)) => {}
            Some(Err(AdminStepError::Request(RequestError::UnknownGroup(_)))) => {
                client.cluster_admin(ADD_TIMEOUT).change_replicas(group, Some(*voter), None)?;
            }
            _ => is_complete = false,
        }
    }
    Ok(is_complete)
}

/// Creates the group, or finishes an earlier attempt that has not led to an election.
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
    let begun = reports(SECOND_HOME.number()).next();
    if let Some(model) = begun.or(first).filter(|_| is_needed) {
        let mut voters = BTreeSet::from_iter(model.conf.voters.iter().copied());
        if begun.is_none() {
            voters = second_home_voters(voters, client.view().nodes().iter().map(|node| node.id));
        }
        // The number is fixed, so both sides of a partition could otherwise create the group.
        let is_silent = |node: &NodeId| seen.values().all(|it| !it.reachable.contains(node));
        if let Some(node) = client.view().nodes().iter().map(|node| node.id).find(is_silent) {
            return Err(ClusterAdminError::Unreachable(node));
        }
        let voters = Vec::from_iter(voters);
        admin.create_group(SECOND_HOME.number(), &voters)?;
        tracing::info!(?voters, "created group {SECOND_HOME} for the users");
    }
    Ok(())
}
