//! Splits a group in place. See decision 0168.

use bytes::Bytes;
use raft_core::{GroupId, NodeId};

use super::create::claim;
use super::survey::{Survey, require_quorum};
use super::{ClusterAdmin, ClusterAdminError, Result};
use crate::api::admin_step::AdminStepError;
use crate::api::seeding::{Seed, SeedingOp, Stage};
use crate::api::splits::Verdict;
use crate::api::splits::request::{SplitOp, is_of_call, reservation};
use crate::placement::goals::GoalError;

/// The group to split.
struct Parent {
    group: GroupId,
    leader: NodeId,
    voters: Vec<NodeId>,
}

impl ClusterAdmin {
    /// Moves a part of the state of `parent` to a new group with the same voters, and returns the
    /// new ID once that has a leader. `argument` tells the state machine which part; see
    /// [`Splits`](crate::Splits). Choose `number` as for [`ClusterAdmin::create_group`].
    ///
    /// A majority of the voters must respond, and no state is copied between them. The others get
    /// the new group by snapshot when they return.
    ///
    /// After a timeout or a crash, **repeat the call with the same arguments**. The new group may
    /// already own the part, so do not destroy it.
    pub fn split_group(&self, parent: GroupId, number: u64, argument: &[u8]) -> Result<GroupId> {
        if parent.number() == GroupId(number).number() {
            return Err(ClusterAdminError::Usage("a split needs the number of a new group"));
        }
        let Verdict { child, is_accepted, .. } =
            self.retry(|| self.decide_split(parent, GroupId(number), argument))?;
        if !is_accepted {
            self.destroy_group(child)?;
            return Err(ClusterAdminError::SplitRefused(parent));
        }
        self.retry(|| {
            let survey = self.survey(child, &self.all_nodes())?;
            let has_leader = survey.replicas(child).values().any(|it| it.stage == Stage::Leading);
            has_leader.then_some(child).ok_or(ClusterAdminError::Stalled(child, "its first leader"))
        })
    }

    fn decide_split(&self, parent: GroupId, number: GroupId, argument: &[u8]) -> Result<Verdict> {
        let survey = self.survey(number, &self.all_nodes())?;
        let (child, responding) = (survey.current(), survey.nodes());
        let parent = self.find_parent(parent, &responding)?;
        // After a split, a reservation could replace a replica that has voted and was then lost.
        let earlier = self.ask_verdict(&parent, SplitOp::Query(child))?;
        let verdict = match earlier {
            Some(verdict) if verdict.is_accepted => verdict,
            // The caller destroys the child, so that must not be another group.
            Some(refusal) => choose_seed(&survey, &parent, child, argument).map(|_| refusal)?,
            None => {
                let seed = self.reserve_child(&survey, &parent, child, argument)?;
                let argument = Bytes::copy_from_slice(argument);
                self.ask_verdict(&parent, SplitOp::Propose { child, seed, argument })?
                    .ok_or(ClusterAdminError::Step(parent.leader, AdminStepError::MalformedReply))?
            }
        };
        if verdict.is_accepted && !is_of_call(verdict.fingerprint, parent.group, argument) {
            return Err(ClusterAdminError::Exists(child));
        }
        Ok(verdict)
    }

    /// Finds the leader, and checks that the replicas support splits.
    fn find_parent(&self, group: GroupId, responding: &[NodeId]) -> Result<Parent> {
        let survey = self.survey(group, responding)?;
        let group = if group.generation() == 0 { survey.current() } else { group };
        let replicas = survey.replicas(group);
        for node in replicas.keys() {
            match self.ask(*node, group, SeedingOp::Split(SplitOp::Check)) {
                Err(error) if error.is_local_failure() => {
                    return Err(ClusterAdminError::SplitUnsupported(*node, group));
                }
                checked => _ = checked?,
            }
        }
        let leaders = replicas.into_iter().filter(|(_, replica)| replica.stage == Stage::Leading);
        let (leader, replica) = leaders
            .max_by_key(|(_, replica)| replica.last.term)
            .ok_or(GoalError::NoLeader(group))?;
        let [voters, outgoing] = replica.voters.clone();
        if !outgoing.is_empty() || !voters.contains(&leader) {
            return Err(ClusterAdminError::Stalled(group, "the end of its membership change"));
        }
        Ok(Parent { group, leader, voters })
    }

    /// Creates the child's replicas on the voters that respond, and invites the others.
    fn reserve_child(
        &self,
        survey: &Survey,
        parent: &Parent,
        child: GroupId,
        argument: &[u8],
    ) -> Result<Seed> {
        let (seed, responding) = (choose_seed(survey, parent, child, argument)?, survey.nodes());
        require_quorum(&seed.voters, &responding)?;
        if survey.replicas(child).is_empty() {
            self.check_not_listed(child, &responding)?;
        }
        for node in &responding {
            self.ask(*node, child, claim(&seed.voters, Some(seed.fingerprint)))?;
        }
        // Another caller may have been faster.
        if choose_seed(&self.survey(child, &responding)?, parent, child, argument)? != seed {
            return Err(ClusterAdminError::Exists(child));
        }
        let (present, absent): (Vec<NodeId>, Vec<NodeId>) =
            seed.voters.iter().copied().partition(|node| responding.contains(node));
        for node in &present {
            let op = SplitOp::Reserve { parent: parent.group, seed: seed.clone() };
            self.ask(*node, child, SeedingOp::Split(op))?;
        }
        self.invite(child, &present, &absent)?;
        Ok(seed)
    }

    fn ask_verdict(&self, parent: &Parent, op: SplitOp) -> Result<Option<Verdict>> {
        let reply = match self.ask(parent.leader, parent.group, SeedingOp::Split(op)) {
            Err(error) if error.is_uncertain() => {
                return Err(ClusterAdminError::Stalled(parent.group, "the entry of its split"));
            }
            reply => reply?,
        };
        let mut rest = &reply[..];
        match Verdict::take(&mut rest) {
            verdict if rest.is_empty() && verdict.is_none() == reply.is_empty() => Ok(verdict),
            _ => Err(ClusterAdminError::SplitUnsupported(parent.leader, parent.group)),
        }
    }
}

/// Returns the seed that an earlier call has reserved, or else a new one. Fails if the child's ID
/// has another use.
fn choose_seed(survey: &Survey, parent: &Parent, child: GroupId, argument: &[u8]) -> Result<Seed> {
    let replicas = survey.replicas(child);
    let earlier = replicas.values().find_map(|replica| replica.seed.as_ref());
    let voters = earlier.map_or(&parent.voters, |seed| &seed.voters);
    let seed = reservation(parent.group, argument, voters);
    let is_own = replicas.values().all(|replica| replica.seed.as_ref() == Some(&seed));
    is_own.then_some(seed).ok_or(ClusterAdminError::Exists(child))
}
