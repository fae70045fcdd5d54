//! Creates a group from a snapshot file.
//!
//! A voter takes one seed per group, so at most one seed is on a majority. That one is *chosen*,
//! and only its file is uploaded. Every step follows from the nodes' replies, so a repeated call
//! continues where the last one has stopped.

use std::collections::VecDeque;
use std::path::Path;

use raft_core::{GroupId, NodeId};

use super::create::claim;
use super::progress::Progress;
use super::snapshot_file::VerifiedFile;
use super::survey::{Survey, require_quorum};
use super::{ClusterAdminError, Io, Procedures, Result};
use crate::api::admin_step::{AdminStep, AdminStepError};
use crate::api::cut::take_words;
use crate::api::quorum::is_majority;
use crate::api::seeding::{ReplicaSummary, Seed, SeedingOp, Stage};

/// The uploaded parts in flight.
const UPLOAD_WINDOW: usize = 4;

impl<I: Io> Procedures<'_, I> {
    /// Creates a group from a snapshot file, and returns its ID once it serves.
    pub async fn restore_group(
        &self,
        group: GroupId,
        voters: &[NodeId],
        path: &Path,
    ) -> Result<GroupId> {
        let voters = self.check_voters(voters)?;
        let file = VerifiedFile::open(self.io.files(), path);
        let file = file.map_err(|it| ClusterAdminError::of_file(path, it))?;
        let choose_generation = async || {
            let survey = self.survey_all(group).await?;
            let current = survey.current();
            if survey.replicas(current).is_empty() {
                self.check_not_listed(current, &survey.nodes())?;
            } else if current < group {
                return Err(ClusterAdminError::Exists(current));
            }
            Ok(current.max(group))
        };
        let group = self.retry(choose_generation).await?;
        Restore::new(self, group, &voters, (&file, path)).run().await?;
        Ok(group)
    }
}

/// The restore of one file as one generation of a group.
pub(super) struct Restore<'a, I> {
    procedures: &'a Procedures<'a, I>,
    group: GroupId,
    seed: Seed,
    file: &'a VerifiedFile,
    path: &'a Path,
    /// The node that has received the whole file from this call.
    uploaded_to: Option<NodeId>,
}

impl<'a, I: Io> Restore<'a, I> {
    pub(super) fn new(
        procedures: &'a Procedures<'a, I>,
        group: GroupId,
        voters: &[NodeId],
        (file, path): (&'a VerifiedFile, &'a Path),
    ) -> Self {
        Self { procedures, group, seed: file.seed(voters), file, path, uploaded_to: None }
    }

    pub(super) async fn run(mut self) -> Result {
        let procedures = self.procedures;
        procedures.retry(async || self.choose_seed().await).await?;
        procedures.retry_with_progress(async |progress| self.advance(progress).await).await
    }

    /// Keeps other callers from creating the group for a while.
    pub(super) async fn claim(&self, nodes: &[NodeId]) -> Result {
        let op = claim(&self.seed.voters, Some(self.seed.fingerprint));
        for node in nodes {
            self.procedures.ask(*node, self.group, op.clone()).await?;
        }
        Ok(())
    }

    /// Gives the seed to a majority of the voters, and invites the others.
    async fn choose_seed(&self) -> Result {
        let (procedures, group) = (self.procedures, self.group);
        let mut survey = procedures.survey_all(group).await?;
        if !voters_to_seed(&survey, group, &self.seed)?.is_empty() {
            if survey.replicas(group).is_empty() {
                procedures.check_not_listed(group, &survey.nodes())?;
            }
            self.claim(&survey.nodes()).await?;
            survey = procedures.survey(group, &survey.nodes()).await?;
        }
        let mut holders = Vec::from_iter(survey.replicas(group).into_keys());
        for node in voters_to_seed(&survey, group, &self.seed)? {
            procedures.ask(node, group, SeedingOp::Create(self.seed.clone())).await?;
            holders.push(node);
        }
        let absent = self.seed.voters.iter().copied().filter(|node| !holders.contains(node));
        procedures.invite(group, &holders, &Vec::from_iter(absent)).await
    }

    /// Takes the next step after the seed is chosen. Succeeds once the group serves.
    async fn advance(&mut self, progress: &mut Progress) -> Result {
        let (procedures, group, base) = (self.procedures, self.group, self.seed.last);
        let survey = procedures.survey_all(group).await?;
        if survey.current() > group {
            return Err(ClusterAdminError::Destroyed(group));
        }
        require_quorum(&self.seed.voters, &survey.nodes())?;
        let replicas = survey.replicas(group);
        let (mut ready, mut waiting, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        let mut is_loading = false;
        for (&node, replica) in &replicas {
            procedures.record_transfers(progress, node, group).await;
            match replica.stage {
                stage if stage.takes_part() && replica.applied >= base.index => ready.push(node),
                _ if replica.seed.as_ref() != Some(&self.seed) => {}
                Stage::Running | Stage::Following | Stage::Leading | Stage::Loading => {
                    is_loading = true;
                }
                Stage::Waiting if self.uploaded_to != Some(node) => waiting.push(node),
                Stage::Waiting | Stage::Sealed | Stage::Stopped => failed.push(node),
            }
        }
        let can_finish =
            !ready.is_empty() && is_majority(&self.seed.voters, |node| !failed.contains(node));
        if let Some(node) = failed.first().filter(|_| !can_finish) {
            return Err(procedures.replica_failure(*node, group).await);
        }
        let has_leader = replicas.values().any(|replica| replica.stage == Stage::Leading);
        if has_leader && is_majority(&self.seed.voters, |node| ready.contains(node)) {
            return Ok(());
        }
        let local = procedures.io.view().node();
        if let Some(first) = ready.first() {
            // A campaign makes the waiting voters request the state.
            if procedures.record(progress, local, "ready replicas", ready.len() as u64)
                && !has_leader
            {
                procedures.run(*first, group, AdminStep::campaign()).await?;
            }
        } else if let Some(first) = waiting.first().filter(|_| !is_loading) {
            let target = if waiting.contains(&local) { local } else { *first };
            self.upload(target, progress).await?;
            self.uploaded_to = Some(target);
        }
        Err(ClusterAdminError::Stalled(group, "a majority of its voters to restore the state"))
    }

    async fn upload(&self, node: NodeId, progress: &mut Progress) -> Result {
        let (procedures, group) = (self.procedures, self.group);
        let (mut offset, mut in_flight) = (0, VecDeque::new());
        loop {
            while in_flight.len() < UPLOAD_WINDOW {
                let part = self.file.part(group, &self.seed, offset, I::UPLOAD_PART_BYTES);
                let part = part.map_err(|it| ClusterAdminError::of_file(self.path, it))?;
                let Some(part) = part else { break };
                offset += part.data.len() as u64;
                in_flight
                    .push_back((offset, procedures.send_op(node, group, SeedingOp::Upload(part))));
            }
            let Some((end, pending)) = in_flight.pop_front() else { return Ok(()) };
            let mut reply = match procedures.receive(node, pending).await {
                Err(error) if error.is_local_failure() => Err(ClusterAdminError::Upload(node)),
                reply => reply,
            }?;
            let malformed = ClusterAdminError::Step(node, AdminStepError::MalformedReply);
            let [stored] = take_words(&mut reply).ok_or(malformed)?;
            if stored < end {
                return Err(ClusterAdminError::Stalled(group, "the upload of its file"));
            }
            procedures.record(progress, node, "uploaded", stored);
            // An earlier or concurrent call may have sent more.
            offset = stored.max(offset);
        }
    }
}

/// Returns the voters that should get the seed now. Once they have it, it is chosen.
fn voters_to_seed(survey: &Survey, group: GroupId, seed: &Seed) -> Result<Vec<NodeId>> {
    if survey.current() > group {
        return Err(ClusterAdminError::Destroyed(group));
    }
    let (replicas, responding) = (survey.replicas(group), survey.nodes());
    require_quorum(&seed.voters, &responding)?;
    let has_seed = |replica: &ReplicaSummary| replica.seed.as_ref() == Some(seed);
    // Once the group has entries, a voter without a replica may have lost one that had voted.
    if replicas.values().all(|replica| has_seed(replica) && replica.last <= seed.last) {
        let is_missing = |node: &NodeId| responding.contains(node) && !replicas.contains_key(node);
        return Ok(seed.voters.iter().copied().filter(is_missing).collect());
    }
    let holds = |node: &NodeId| replicas.get(node).copied().is_some_and(has_seed);
    if is_majority(&seed.voters, holds) {
        return Ok(Vec::new());
    }
    let may_be_chosen = is_majority(&seed.voters, |node| holds(node) || !responding.contains(node));
    Err(match seed.voters.iter().find(|node| !responding.contains(node)) {
        Some(silent) if may_be_chosen => ClusterAdminError::Unreachable(*silent),
        _ => ClusterAdminError::Exists(group),
    })
}

#[cfg(test)]
mod tests {
    use raft_core::{Index, LogId, Term};

    use super::*;
    use crate::api::seeding::NumberState;

    const GROUP: GroupId = GroupId(7);
    const OURS: Option<(u64, u64)> = Some((1, 0));
    const WITH_ENTRIES: Option<(u64, u64)> = Some((1, 10));
    const THEIRS: Option<(u64, u64)> = Some((2, 0));

    /// Each node that responds may have a replica, with a fingerprint and a last index.
    fn decide(nodes: &[Option<(u64, u64)>]) -> String {
        let at = |index| LogId::new(Term(1), Index(index));
        let seed =
            |fingerprint| Seed { last: at(9), fingerprint, voters: (1..=3).map(NodeId).collect() };
        let states = nodes.iter().map(|node| NumberState {
            current: GROUP,
            election_timeout_micros: 0,
            replica: node.map(|(fingerprint, last)| ReplicaSummary {
                group: GROUP,
                stage: Stage::Waiting,
                last: at(last),
                applied: Index(0),
                voters: Default::default(),
                seed: Some(seed(fingerprint)),
            }),
        });
        let survey = Survey::new((1..).map(NodeId).zip(states).collect());
        format!("{:?}", voters_to_seed(&survey, GROUP, &seed(1)))
    }

    #[test]
    fn a_restore_continues_only_if_its_seed_gets_a_majority() {
        assert_eq!(decide(&[OURS, None]), "Ok([NodeId(2)])");
        assert_eq!(decide(&[OURS, OURS, THEIRS]), "Ok([])");
        assert_eq!(decide(&[None]), "Err(Unreachable(NodeId(2)))");
        assert_eq!(decide(&[OURS, THEIRS]), "Err(Unreachable(NodeId(3)))");
        assert_eq!(decide(&[OURS, THEIRS, THEIRS]), "Err(Exists(GroupId(7)))");
    }

    #[test]
    fn no_voter_is_seeded_once_the_group_has_entries() {
        assert_eq!(decide(&[WITH_ENTRIES, OURS, None]), "Ok([])");
        assert_eq!(decide(&[WITH_ENTRIES, None, None]), "Err(Exists(GroupId(7)))");
    }
}
