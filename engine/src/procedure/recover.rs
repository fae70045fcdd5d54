//! Recovers a group that has lost its quorum: saves the state of the most advanced survivor to a
//! file, destroys the group, and restores the file as the next generation.

use std::fmt;
use std::io::ErrorKind;
use std::path::Path;

use raft_core::{GroupId, Index, LogId, NodeId};
use wal::snapshot::{FileError, FileReader};

use super::progress::Progress;
use super::restore::Restore;
use super::snapshot_file::{PartialFile, VerifiedFile};
use super::survey::{Survey, require_quorum};
use super::{ClusterAdminError, Files, Io, Procedures, Result};
use crate::api::quorum::is_majority;
use crate::api::seeding::{ReplicaSummary, SeedingOp, Stage};
use crate::placement::POLL_INTERVAL;

/// A quorum counts as lost once it has been missing for this many election timeouts. A node that
/// has just started needs some time to connect, and a leader to step down.
const GRACE_TIMEOUTS: u32 = 4;

/// The outcome of a recovery. It displays as a sentence that says which writes may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupRecovery {
    /// The new generation of the group.
    pub group: GroupId,
    /// The survivor's last entry. Acknowledged writes that are not in its log are lost. All writes
    /// in its log take effect, even those that were never acknowledged.
    pub last: LogId,
}

impl fmt::Display for GroupRecovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "generation {} of group {} has the surviving log up to entry {}; acknowledged writes \
             that reached only the other replicas are lost",
            self.group.generation(),
            self.group.number(),
            self.last
        )
    }
}

impl<I: Io> Procedures<'_, I> {
    pub(crate) async fn preview_recovery(&self, group: GroupId) -> Result<GroupRecovery> {
        self.retry(async || {
            let survey = self.survey_all(group).await?;
            let (_, survivor) = choose_survivor(&survey, group)?;
            Ok(GroupRecovery { group: successor(group)?, last: survivor.last })
        })
        .await
    }

    /// Replaces a group that has lost its quorum. The file at `path` is durable before the group is
    /// destroyed, and is all that a repeated call needs after that.
    pub async fn recover_group(
        &self,
        group: GroupId,
        voters: &[NodeId],
        path: &Path,
    ) -> Result<GroupRecovery> {
        let (voters, next) = (self.check_voters(voters)?, successor(group)?);
        let file = match self.save_survivor(group, &voters, path).await {
            Err(ClusterAdminError::Destroyed(_)) => open_saved(self.io.files(), group, path),
            saved => saved,
        }?;
        let recovery = GroupRecovery { group: next, last: file.last() };
        tracing::warn!(file = %path.display(), "recovering a group: {recovery}");
        self.destroy_group(group).await?;
        Restore::new(self, next, &voters, (&file, path)).run().await?;
        Ok(recovery)
    }

    /// Returns the saved state, once the group may be destroyed.
    async fn save_survivor(
        &self,
        group: GroupId,
        voters: &[NodeId],
        path: &Path,
    ) -> Result<VerifiedFile> {
        self.retry(async || self.confirm_loss(group, voters).await).await?;
        // A wrong path must fail before a replica is sealed.
        check_target(self.io.files(), group, path)?;
        loop {
            let export = async |it: &mut Progress| self.try_export_survivor(group, path, it).await;
            let file = self.retry_with_progress(export).await?;
            // Replicas may have returned meanwhile.
            let claim_if_latest = async || {
                let survey = self.survey_all(group).await?;
                require_quorum(voters, &survey.nodes())?;
                if choose_survivor(&survey, group)?.1.last > file.last() {
                    return Ok(false);
                }
                let restore = Restore::new(self, successor(group)?, voters, (&file, path));
                restore.claim(&survey.nodes()).await.map(|()| true)
            };
            if self.retry(claim_if_latest).await? {
                return Ok(file);
            }
        }
    }

    /// Watches the group for the grace period, and fails as soon as it cannot be recovered.
    async fn confirm_loss(&self, group: GroupId, voters: &[NodeId]) -> Result {
        let started = self.io.now();
        loop {
            let survey = self.survey_all(group).await?;
            choose_survivor(&survey, group)?;
            require_quorum(voters, &survey.nodes())?;
            if self.io.now() - started >= survey.election_timeout() * GRACE_TIMEOUTS {
                return Ok(());
            }
            self.io.sleep(POLL_INTERVAL).await;
        }
    }

    async fn try_export_survivor(
        &self,
        group: GroupId,
        path: &Path,
        progress: &mut Progress,
    ) -> Result<VerifiedFile> {
        let survey = self.survey_all(group).await?;
        let (node, survivor) = choose_survivor(&survey, group)?;
        check_not_newer(self.io.files(), group, path, survivor.last)?;
        match self.ask(node, group, SeedingOp::Seal).await {
            Err(error) if error.is_local_failure() => {
                Err(ClusterAdminError::Usage("a recovery needs a state machine with snapshots"))
            }
            Err(error) => Err(error),
            Ok(_) => self.try_export(node, (group, survivor.last.index), path, progress).await,
        }
    }
}

fn successor(group: GroupId) -> Result<GroupId> {
    group.next_generation().ok_or(ClusterAdminError::Usage("the group is in its last generation"))
}

/// Fails unless the state of `group` may be saved to `path`.
fn check_target(files: &dyn Files, group: GroupId, path: &Path) -> Result {
    last_saved(files, group, path)?;
    PartialFile::create(files, path).map(drop).map_err(|it| ClusterAdminError::of_file(path, it))
}

/// Fails if `path` has a later state than the survivor's. An earlier call may have saved it from a
/// replica that has been lost since. It may also be from another cluster, so the caller chooses.
fn check_not_newer(files: &dyn Files, group: GroupId, path: &Path, survivor: LogId) -> Result {
    let Some(saved) = last_saved(files, group, path)?.filter(|saved| *saved > survivor) else {
        return Ok(());
    };
    let cause = format!(
        "it has group {group} up to entry {saved}, but the best survivor only up to {survivor}; to \
         recover from the file, destroy the group and repeat the call; to recover from the \
         survivor, choose another path"
    );
    Err(ClusterAdminError::File(path.to_owned(), cause))
}

/// Returns the last entry of the snapshot at `path`, if there is one. Fails if that is of another
/// group.
fn last_saved(files: &dyn Files, group: GroupId, path: &Path) -> Result<Option<LogId>> {
    match files.open(path).map_err(FileError::Io).and_then(FileReader::new) {
        Ok(existing) if existing.group() == group => Ok(Some(existing.meta().last)),
        Ok(existing) => {
            let cause = format!(
                "it may be the only copy of group {}; choose another path, or delete the file if \
                 that group's recovery has succeeded",
                existing.group()
            );
            Err(ClusterAdminError::File(path.to_owned(), cause))
        }
        Err(FileError::Io(error)) if error.kind() != ErrorKind::NotFound => {
            Err(ClusterAdminError::of_file(path, error))
        }
        Err(_) => Ok(None),
    }
}

/// Opens the file that an earlier call has saved before it destroyed the group.
fn open_saved(files: &dyn Files, group: GroupId, path: &Path) -> Result<VerifiedFile> {
    match VerifiedFile::open(files, path) {
        Ok(file) if file.group() == group => Ok(file),
        Ok(_) => Err(ClusterAdminError::Destroyed(group)),
        Err(FileError::Io(error)) if error.kind() == ErrorKind::NotFound => {
            Err(ClusterAdminError::Destroyed(group))
        }
        Err(error) => Err(ClusterAdminError::of_file(path, error)),
    }
}

/// Returns the replica with the latest log, unless the group must not be recovered from it.
fn choose_survivor(survey: &Survey, group: GroupId) -> Result<(NodeId, &ReplicaSummary)> {
    if survey.current() > group {
        return Err(ClusterAdminError::Destroyed(group));
    }
    let mut replicas = survey.replicas(group);
    replicas.retain(|_, replica| replica.last.index > Index(0));
    if replicas.values().any(|replica| replica.stage == Stage::Loading) {
        return Err(ClusterAdminError::Stalled(group, "a replica to load its state"));
    }
    let has_state = |it: &ReplicaSummary| it.stage.takes_part() || it.stage == Stage::Sealed;
    let best =
        replicas.iter().max_by_key(|(_, it)| (it.last, has_state(it), it.stage == Stage::Sealed));
    let (&node, &survivor) = best.ok_or(ClusterAdminError::NoSurvivor(group))?;
    // A replica that waits for a snapshot gets it from any other.
    let is_alive = |node: &NodeId| {
        replicas.get(node).is_some_and(|it| !matches!(it.stage, Stage::Sealed | Stage::Stopped))
    };
    let [voters, outgoing] = &survivor.voters;
    if is_majority(voters, is_alive) && (outgoing.is_empty() || is_majority(outgoing, is_alive)) {
        return Err(ClusterAdminError::HasQuorum(group));
    }
    // A follower may reach nodes that the caller cannot.
    if replicas.values().any(|it| matches!(it.stage, Stage::Leading | Stage::Following)) {
        let awaited = "its leader to step down, which it does only without a quorum";
        return Err(ClusterAdminError::Stalled(group, awaited));
    }
    if !has_state(survivor) {
        return Err(ClusterAdminError::SurvivorStopped(node, group));
    }
    Ok((node, survivor))
}

#[cfg(test)]
mod tests {
    use raft_core::Term;

    use super::*;
    use crate::api::seeding::NumberState;
    use crate::api::seeding::Stage::{Following, Leading, Running, Sealed, Stopped, Waiting};

    const GROUP: GroupId = GroupId(7);

    /// The first nodes of `voters` respond, each with a stage and a last term and index.
    fn choose(voters: u64, replicas: &[(Stage, u64, u64)]) -> Result<u64> {
        let states = replicas.iter().map(|&(stage, term, index)| NumberState {
            current: GROUP,
            election_timeout_micros: 0,
            replica: Some(ReplicaSummary {
                group: GROUP,
                stage,
                last: LogId::new(Term(term), Index(index)),
                applied: Index(0),
                voters: [(1..=voters).map(NodeId).collect(), Vec::new()],
                seed: None,
            }),
        });
        let survey = Survey::new((1..).map(NodeId).zip(states).collect());
        choose_survivor(&survey, GROUP).map(|(node, _)| node.0)
    }

    #[test]
    fn the_latest_log_survives() {
        assert_eq!(choose(5, &[(Running, 3, 5), (Running, 2, 9)]).unwrap(), 1);
        assert_eq!(choose(3, &[(Sealed, 2, 9), (Running, 2, 9)]).unwrap(), 1);
        assert_eq!(choose(3, &[(Sealed, 2, 8), (Running, 2, 9)]).unwrap(), 2);
        assert_eq!(choose(3, &[(Running, 2, 9), (Stopped, 2, 9), (Running, 0, 0)]).unwrap(), 1);
    }

    #[test]
    fn a_recovery_that_would_lose_writes_needlessly_is_refused() {
        use ClusterAdminError::{HasQuorum, NoSurvivor, Stalled, SurvivorStopped};

        assert!(matches!(choose(3, &[(Running, 2, 9), (Running, 1, 1)]), Err(HasQuorum(_))));
        assert!(matches!(choose(3, &[(Running, 2, 9), (Waiting, 2, 9)]), Err(HasQuorum(_))));
        assert!(matches!(choose(3, &[(Following, 2, 9)]), Err(Stalled(..))));
        assert!(matches!(choose(3, &[(Leading, 2, 9)]), Err(Stalled(..))));
        assert!(matches!(choose(3, &[(Running, 2, 8), (Stopped, 2, 9)]), Err(SurvivorStopped(..))));
        assert!(matches!(choose(3, &[(Running, 0, 0)]), Err(NoSurvivor(_))));
    }
}
