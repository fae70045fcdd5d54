//! Splits a group in place. See decision 0168.
//!
//! `Procedures::attempt_split` has the steps. It keeps three invariants:
//!
//! - No replica is reserved once the split is known to have a verdict. It could replace one that
//!   has voted and was then lost.
//! - The split is proposed only after its leader and a majority of its voters have reserved the
//!   child, and have invited the other voters.
//! - The first verdict is final, so any number of attempts may run, one after another or at once.

use bytes::Bytes;
use raft_core::{GroupId, NodeId};

use super::create::claim;
use super::survey::{Survey, require_quorum};
use super::{ClusterAdminError, Io, Procedures, Result, Transport};
use crate::api::admin_step::AdminStepError;
use crate::api::quorum::is_majority;
use crate::api::seeding::{Seed, SeedingOp, Stage};
use crate::api::splits::Verdict;
use crate::api::splits::request::{SplitOp, is_of_call, reservation};
use crate::placement::goals::GoalError;
use crate::plant::Plant;

/// A split, and the leader of its parent during one attempt.
#[derive(Clone, Debug)]
pub struct Split {
    parent: GroupId,
    child: GroupId,
    argument: Bytes,
    /// The parent's voters, in ascending order.
    voters: Vec<NodeId>,
    leader: NodeId,
}

impl Split {
    /// `voters` are the parent's, in ascending order.
    #[must_use]
    pub fn new(
        parent: GroupId,
        child: GroupId,
        argument: Bytes,
        voters: Vec<NodeId>,
        leader: NodeId,
    ) -> Self {
        Self { parent, child, argument, voters, leader }
    }
}

/// The reaction to a voter that fails to reserve the child.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnFailure {
    /// The attempt ends with the error, for a caller that can report it.
    Stop,
    /// The voter counts as absent.
    Skip,
}

impl<I: Transport> Procedures<'_, I> {
    /// Makes one attempt at a split whose child has its number from a replicated record, and so
    /// needs no claim. Returns whether the parent has accepted it.
    ///
    /// Unless there is a verdict, `available` returns the nodes that may get the child. If those
    /// are too few, the parent logs a refusal. The caller must destroy a refused child.
    pub async fn attempt_recorded_split(
        &self,
        split: &Split,
        available: impl AsyncFnOnce() -> Result<Vec<NodeId>>,
    ) -> Result<bool> {
        let seed = reservation(split.parent, &split.argument, &split.voters);
        let prepare = async { Ok((seed, available().await?)) };
        Ok(self.attempt_split(split, prepare, OnFailure::Skip).await?.is_accepted)
    }

    /// Returns the verdict on a split. Unless it has one, `prepare` is awaited for the child's seed
    /// and the nodes that may get a replica.
    async fn attempt_split(
        &self,
        split: &Split,
        prepare: impl Future<Output = Result<(Seed, Vec<NodeId>)>>,
        on_failure: OnFailure,
    ) -> Result<Verdict> {
        let Split { child, leader, .. } = *split;
        let earlier = self.ask_verdict(split, SplitOp::Query(child)).await?;
        if let Some(verdict) = earlier.filter(|_| !Plant::SplitSkipsQuery.is_enabled()) {
            return Ok(verdict);
        }
        let (seed, available) = prepare.await?;
        let has_quorum = |nodes: &[NodeId]| {
            nodes.contains(&leader) && is_majority(&seed.voters, |node| nodes.contains(node))
        };
        let mut holders = seed.voters.clone();
        holders.retain(|node| available.contains(node));
        if has_quorum(&holders) {
            holders = self.reserve(split, &seed, &holders, on_failure).await?;
        }
        let decision = if has_quorum(&holders) {
            let absent = seed.voters.iter().copied().filter(|node| !holders.contains(node));
            self.invite(child, &holders, &Vec::from_iter(absent)).await?;
            SplitOp::Propose { child, seed, argument: split.argument.clone() }
        } else {
            SplitOp::Cancel { child, fingerprint: seed.fingerprint }
        };
        let verdict = self.ask_verdict(split, decision).await?;
        verdict.ok_or(ClusterAdminError::Step(leader, AdminStepError::MalformedReply))
    }

    /// Creates the child's replicas on `nodes`. Returns those that have one.
    async fn reserve(
        &self,
        split: &Split,
        seed: &Seed,
        nodes: &[NodeId],
        on_failure: OnFailure,
    ) -> Result<Vec<NodeId>> {
        let op = SeedingOp::Split(SplitOp::Reserve { parent: split.parent, seed: seed.clone() });
        let mut holders = Vec::new();
        for (node, result) in nodes.iter().zip(self.ask_all(nodes, split.child, &op).await) {
            match result {
                Ok(_) => holders.push(*node),
                Err(error) if on_failure == OnFailure::Stop => return Err(error),
                Err(error) => tracing::debug!(%error, "a voter has not reserved a split's child"),
            }
        }
        Ok(holders)
    }

    async fn ask_verdict(&self, split: &Split, op: SplitOp) -> Result<Option<Verdict>> {
        let reply = match self.ask(split.leader, split.parent, SeedingOp::Split(op)).await {
            Err(error) if error.is_uncertain() => {
                return Err(ClusterAdminError::Stalled(split.parent, "the entry of its split"));
            }
            reply => reply?,
        };
        let mut rest = &reply[..];
        match Verdict::take(&mut rest) {
            verdict if rest.is_empty() && verdict.is_none() == reply.is_empty() => Ok(verdict),
            _ => Err(ClusterAdminError::SplitUnsupported(split.leader, split.parent)),
        }
    }
}

impl<I: Io> Procedures<'_, I> {
    /// Splits a group, and returns the child's ID once that has a leader. The caller has chosen
    /// `number`, so other callers may be using it too.
    pub async fn split_group(
        &self,
        parent: GroupId,
        number: u64,
        argument: &[u8],
    ) -> Result<GroupId> {
        if parent.number() == GroupId(number).number() {
            return Err(ClusterAdminError::Usage("a split needs the number of a new group"));
        }
        let decide = async || self.decide_split(parent, GroupId(number), argument).await;
        let Verdict { child, is_accepted, .. } = self.retry(decide).await?;
        if !is_accepted {
            self.destroy_group(child).await?;
            return Err(ClusterAdminError::SplitRefused(parent));
        }
        self.retry(async || {
            let survey = self.survey_all(child).await?;
            let has_leader = survey.replicas(child).values().any(|it| it.stage == Stage::Leading);
            has_leader.then_some(child).ok_or(ClusterAdminError::Stalled(child, "its first leader"))
        })
        .await
    }

    async fn decide_split(
        &self,
        parent: GroupId,
        number: GroupId,
        argument: &[u8],
    ) -> Result<Verdict> {
        let survey = self.survey_all(number).await?;
        let split = self.plan_split(parent, &survey, argument).await?;
        let prepare = self.claim_child(&survey, &split);
        let verdict = self.attempt_split(&split, prepare, OnFailure::Stop).await?;
        if !verdict.is_accepted {
            // The caller destroys the child, so that must not be another group.
            choose_seed(&survey, &split)?;
        } else if !is_of_call(verdict.fingerprint, split.parent, argument) {
            return Err(ClusterAdminError::Exists(split.child));
        }
        Ok(verdict)
    }

    /// Finds the parent's leader and voters, and checks that its replicas support splits.
    async fn plan_split(&self, parent: GroupId, child: &Survey, argument: &[u8]) -> Result<Split> {
        let survey = self.survey(parent, &child.nodes()).await?;
        let parent = if parent.generation() == 0 { survey.current() } else { parent };
        let replicas = survey.replicas(parent);
        for node in replicas.keys() {
            match self.ask(*node, parent, SeedingOp::Split(SplitOp::Check)).await {
                Err(error) if error.is_local_failure() => {
                    return Err(ClusterAdminError::SplitUnsupported(*node, parent));
                }
                checked => _ = checked?,
            }
        }
        let leaders = replicas.into_iter().filter(|(_, replica)| replica.stage == Stage::Leading);
        let (leader, replica) = leaders
            .max_by_key(|(_, replica)| replica.last.term)
            .ok_or(GoalError::NoLeader(parent))?;
        let [voters, outgoing] = replica.voters.clone();
        if !outgoing.is_empty() || !voters.contains(&leader) {
            return Err(ClusterAdminError::Stalled(parent, "the end of its membership change"));
        }
        Ok(Split::new(parent, child.current(), Bytes::copy_from_slice(argument), voters, leader))
    }

    /// Claims the child's ID on the nodes that respond. Returns its seed, and those nodes.
    async fn claim_child(&self, survey: &Survey, split: &Split) -> Result<(Seed, Vec<NodeId>)> {
        let (child, seed, responding) = (split.child, choose_seed(survey, split)?, survey.nodes());
        require_quorum(&seed.voters, &responding)?;
        if survey.replicas(child).is_empty() {
            self.check_not_listed(child, &responding)?;
        }
        for node in &responding {
            self.ask(*node, child, claim(&seed.voters, Some(seed.fingerprint))).await?;
        }
        // Another caller may have been faster.
        if choose_seed(&self.survey(child, &responding).await?, split)? != seed {
            return Err(ClusterAdminError::Exists(child));
        }
        Ok((seed, responding))
    }
}

/// Returns the seed that an earlier call has reserved, or else a new one. Fails if the child's ID
/// has another use.
fn choose_seed(survey: &Survey, split: &Split) -> Result<Seed> {
    let replicas = survey.replicas(split.child);
    let earlier = replicas.values().find_map(|replica| replica.seed.as_ref());
    let voters = earlier.map_or(&split.voters, |seed| &seed.voters);
    let seed = reservation(split.parent, &split.argument, voters);
    let is_own = replicas.values().all(|replica| replica.seed.as_ref() == Some(&seed));
    is_own.then_some(seed).ok_or(ClusterAdminError::Exists(split.child))
}
