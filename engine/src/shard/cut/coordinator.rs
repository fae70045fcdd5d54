//! Runs one attempt at a cut at a time, in three rounds over every shard of every node.
//!
//! 1. *Probe* finds the shards that reply, and avoids a pause that could not succeed.
//! 2. *Pause* is acknowledged by a shard once its leaders have applied all that they proposed,
//!    except for entries that wait for full disks.
//! 3. *Resume* is sent once all have acknowledged. A position counts only if its leader has applied
//!    nothing since, so all positions were current at that instant.
//!
//! A leader may have been deposed without knowing it. So its position counts only if a quorum still
//! reports its term in the last round, which is the proof that ReadIndex gives, without a message
//! per group. Timeouts only make an attempt fail; they never make a cut valid.

use std::collections::{BTreeMap, VecDeque};

use raft_core::{GroupId, LogId, NodeId, Storage, Term, Tick};

use super::Cuts;
use super::search::Search;
use crate::api::cut::{
    Cut, CutError, CutGroup, CutRequest, MODULUS_MAX, ReplicaReport, TakeOptions, address,
    address_on,
};
use crate::api::quorum::is_majority;
use crate::api::reply::ReplyTo;
use crate::api::request::Outcome;
use crate::api::seeding::{SeedingOp, SeedingRequest};
use crate::api::view::shard_of;
use crate::shard::mail::MailPacket;
use crate::shard::{Context, Effects, Shard};

/// Tells the coordinator's requests from mailbox packets, which take the same way through the host.
const TICKET_FLAG: u64 = 1 << 63;
/// The first attempt may pause for the wait for a leader divided by this number: 100 ms by default.
const PAUSE_DIVISOR: u64 = 7;
/// Later attempts may pause up to this many times as long.
const PAUSE_FACTOR_MAX: u64 = 3;

pub(in crate::shard) fn is_cut_ticket(ticket: u64) -> bool {
    ticket & TICKET_FLAG != 0
}

/// A node and the index of one of its shards.
type Participant = (NodeId, usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Round {
    Probe,
    Pause,
    Resume,
}

#[derive(Debug)]
struct Attempt {
    caller: ReplyTo,
    cut: u64,
    partial: bool,
    pause_ticks: u64,
    round: Round,
    deadline: Tick,
    participants: Vec<Participant>,
    /// By ticket.
    awaited: BTreeMap<u64, Participant>,
    /// The participants that have failed in this round.
    failed: Vec<Participant>,
    reports: Vec<(NodeId, ReplicaReport)>,
    /// Extends the round. `awaited` then has its requests.
    search: Option<Search>,
}

#[derive(Debug, Default)]
pub(super) struct Coordinator {
    queue: VecDeque<(TakeOptions, ReplyTo)>,
    running: Option<Attempt>,
    outgoing: VecDeque<MailPacket>,
    last_ticket: u64,
}

impl Coordinator {
    pub(super) fn next_deadline(&self) -> Option<Tick> {
        let attempt = self.running.as_ref();
        let due = attempt.map(|a| if a.awaited.is_empty() { Tick(0) } else { a.deadline });
        due.or(self.queue.front().map(|_| Tick(0)))
    }

    pub(super) fn into_callers(self) -> impl Iterator<Item = ReplyTo> {
        self.running
            .map(|attempt| attempt.caller)
            .into_iter()
            .chain(self.queue.into_iter().map(|q| q.1))
    }
}

impl Cuts {
    pub(in crate::shard) fn queue_cut(&mut self, options: TakeOptions, caller: ReplyTo) {
        self.coordinator.queue.push_back((options, caller));
    }

    pub(in crate::shard) fn take_packet(&mut self) -> Option<MailPacket> {
        self.coordinator.outgoing.pop_front()
    }

    pub(in crate::shard) fn note_outcome(&mut self, ticket: u64, outcome: &Outcome) {
        let Some(attempt) = &mut self.coordinator.running else { return };
        let Some(from) = attempt.awaited.remove(&ticket) else { return };
        if let Some(search) = &mut attempt.search {
            return search.note_reply(from.0, outcome.as_deref().unwrap_or_default());
        }
        match outcome.as_ref().ok().and_then(|reply| ReplicaReport::decode_all(reply)) {
            Some(reports) => attempt.reports.extend(reports.into_iter().map(|r| (from.0, r))),
            None => attempt.failed.push(from),
        }
    }

    pub(in crate::shard) fn pin_everywhere(
        &mut self,
        ctx: &Context<impl Storage>,
        cut: u64,
        keep: bool,
    ) {
        self.send_to_all(ctx, &all_shards(ctx), CutRequest::Pin { cut, keep });
    }

    /// Returns the receivers by ticket.
    fn send_to_all(
        &mut self,
        ctx: &Context<impl Storage>,
        to: &[Participant],
        request: CutRequest,
    ) -> BTreeMap<u64, Participant> {
        let (coordinator, view) = (&mut self.coordinator, &ctx.view);
        let send = |&(node, shard): &Participant| {
            coordinator.last_ticket += 1;
            let ticket = TICKET_FLAG | coordinator.last_ticket;
            let (group, command) = (address(shard, view.shards_of(node)), request.encode(node));
            coordinator.outgoing.push_back(MailPacket { ticket, group, command });
            (ticket, (node, shard))
        };
        to.iter().map(send).collect()
    }

    fn begin_cut_round(&mut self, ctx: &Context<impl Storage>, mut attempt: Attempt, round: Round) {
        let Attempt { cut, pause_ticks: ticks, .. } = attempt;
        let (request, deadline) = match round {
            Round::Probe => (CutRequest::Probe, Tick(ctx.now.0 + 2 * ticks)),
            Round::Pause => (CutRequest::Pause { cut, ticks }, Tick(ctx.now.0 + ticks)),
            Round::Resume => (CutRequest::Resume { cut }, ctx.after_timeouts(1)),
        };
        attempt.awaited = self.send_to_all(ctx, &attempt.participants, request);
        (attempt.round, attempt.deadline) = (round, deadline);
        self.coordinator.running = Some(attempt);
    }

    /// Asks the shards that have responded in this round about the children.
    fn begin_search(&mut self, ctx: &Context<impl Storage>, mut attempt: Attempt, search: Search) {
        attempt.deadline = ctx.after_timeouts(1);
        let (coordinator, view) = (&mut self.coordinator, &ctx.view);
        for child in search.children() {
            for &(node, shard) in &attempt.participants {
                let is_owner = shard == shard_of(child, view.shards_of(node));
                if !is_owner || attempt.failed.contains(&(node, shard)) {
                    continue;
                }
                coordinator.last_ticket += 1;
                let ticket = TICKET_FLAG | coordinator.last_ticket;
                let request = SeedingRequest { node, group: child, op: SeedingOp::Inspect };
                let (group, command) = (address_on(node, child, view), request.encode());
                coordinator.outgoing.push_back(MailPacket { ticket, group, command });
                attempt.awaited.insert(ticket, (node, shard));
            }
        }
        attempt.search = Some(search);
        coordinator.running = Some(attempt);
    }
}

impl<S: Storage> Shard<S> {
    pub(super) fn advance_coordinator(&mut self, io: &mut impl Effects) {
        let (now, coordinator) = (self.ctx.now, &mut self.cuts.coordinator);
        if let Some(attempt) =
            coordinator.running.take_if(|a| a.awaited.is_empty() || a.deadline <= now)
        {
            self.end_cut_round(attempt, io);
        } else if coordinator.running.is_none()
            && let Some((options, caller)) = coordinator.queue.pop_front()
        {
            self.begin_cut(options, caller);
        }
    }

    fn begin_cut(&mut self, options: TakeOptions, caller: ReplyTo) {
        let factor = options.attempt.saturating_add(1).min(PAUSE_FACTOR_MAX);
        let attempt = Attempt {
            caller,
            // A collision could only end a pin early, or fail an attempt.
            cut: [
                self.ctx.node.0,
                self.ctx.index as u64,
                self.ctx.now.0,
                self.cuts.coordinator.last_ticket,
            ]
            .into_iter()
            .fold(0, |id: u64, word| id.rotate_left(16) ^ word),
            partial: options.partial,
            pause_ticks: (factor * self.ctx.limits.leaderless_wait_ticks / PAUSE_DIVISOR).max(2),
            round: Round::Probe,
            deadline: self.ctx.now,
            participants: all_shards(&self.ctx),
            awaited: BTreeMap::new(),
            failed: Vec::new(),
            reports: Vec::new(),
            search: None,
        };
        self.cuts.begin_cut_round(&self.ctx, attempt, Round::Probe);
    }

    fn end_cut_round(&mut self, mut attempt: Attempt, io: &mut impl Effects) {
        let silent = std::mem::take(&mut attempt.awaited);
        if let Some(search) = attempt.search.take() {
            attempt.reports.retain(|(_, report)| !search.is_gone(report.group));
        } else {
            attempt.failed.extend(silent.into_values());
            let nodes = self.ctx.view.nodes().len();
            if let Some(search) = Search::new(&attempt.reports, nodes) {
                return self.cuts.begin_search(&self.ctx, attempt, search);
            }
        }
        let failed = std::mem::take(&mut attempt.failed);
        let reports = std::mem::take(&mut attempt.reports);
        let result = match (attempt.round, failed.first()) {
            (Round::Probe, _) => {
                attempt.participants.retain(|participant| !failed.contains(participant));
                match complete_positions(&self.ctx, reports, attempt.partial) {
                    Ok(_) => return self.cuts.begin_cut_round(&self.ctx, attempt, Round::Pause),
                    Err(error) => {
                        return self.reply(attempt.caller, Ok(Cut::encode(&Err(error))), io);
                    }
                }
            }
            (Round::Pause, None) => {
                return self.cuts.begin_cut_round(&self.ctx, attempt, Round::Resume);
            }
            (Round::Pause, Some((node, _))) => {
                self.cuts.send_to_all(
                    &self.ctx,
                    &attempt.participants,
                    CutRequest::Resume { cut: attempt.cut },
                );
                Err(CutError::TimedOut(*node))
            }
            (Round::Resume, Some((node, _))) => Err(CutError::TimedOut(*node)),
            (Round::Resume, None) => complete_positions(&self.ctx, reports, attempt.partial),
        };
        if result.is_err() {
            self.cuts.pin_everywhere(&self.ctx, attempt.cut, false);
        }
        let cut = result.map(|groups| Cut::new(attempt.cut, address_modulus(&self.ctx), groups));
        self.reply(attempt.caller, Ok(Cut::encode(&cut)), io);
    }
}

fn all_shards(ctx: &Context<impl Storage>) -> Vec<Participant> {
    let nodes = ctx.view.nodes();
    let of_node = |id: NodeId| (0..ctx.view.shards_of(id)).map(move |shard| (id, shard));
    nodes.iter().flat_map(|node| of_node(node.id)).collect()
}

/// Returns a multiple of every node's shard count. An address that equals a group's number
/// modulo this value names the group's shard on all nodes.
fn address_modulus(ctx: &Context<impl Storage>) -> usize {
    let nodes = ctx.view.nodes();
    let counts = nodes.iter().map(|node| ctx.view.shards_of(node.id));
    counts.fold(ctx.shards as usize, |all, shards| {
        let mut multiples = (1..=shards).map(|factor| all * factor);
        multiples
            .find(|multiple| multiple % shards == 0)
            .filter(|m| *m <= MODULUS_MAX)
            .unwrap_or(all)
    })
}

/// Like [`positions`], but also requires the groups of which this node has only heard.
fn complete_positions(
    ctx: &Context<impl Storage>,
    reports: Vec<(NodeId, ReplicaReport)>,
    partial: bool,
) -> Result<Vec<CutGroup>, CutError> {
    let found = positions(reports, partial)?;
    let is_absent =
        |id: &GroupId| found.binary_search_by_key(&id.number(), |at| at.group.number()).is_err();
    match ctx.view.groups().iter().map(|spec| spec.id).find(is_absent) {
        Some(group) if !partial => Err(CutError::NoLeader(group)),
        _ => Ok(found),
    }
}

/// Finds the confirmed position of every reported group, or with `partial` of those that have one.
fn positions(
    mut reports: Vec<(NodeId, ReplicaReport)>,
    partial: bool,
) -> Result<Vec<CutGroup>, CutError> {
    reports.sort_by_key(|(_, report)| (report.group.number(), report.group));
    let mut groups = Vec::new();
    for replicas in reports.chunk_by(|a, b| a.1.group.number() == b.1.group.number()) {
        // Replicas of an earlier generation are leftovers.
        let group = replicas.last().map_or(GroupId(0), |(_, report)| report.group);
        let replicas = &replicas[replicas.partition_point(|(_, report)| report.group < group)..];
        let confirmed = replicas.iter().find_map(|(node, report)| {
            let leader = report.leader.as_ref()?;
            let follows = |voter: &NodeId| {
                replicas.iter().any(|(node, other)| node == voter && other.term == report.term)
            };
            let is_quorum =
                |voters: &Vec<NodeId>| voters.is_empty() || is_majority(voters, follows);
            leader.voters.iter().all(is_quorum).then_some((*node, report.term, leader))
        });
        if partial && confirmed.is_none() {
            continue;
        }
        let (node, term, leader) = confirmed.ok_or(CutError::NoLeader(group))?;
        if !leader.is_settled {
            return Err(CutError::Unsettled(group));
        }
        // A report in term 0 stands for no state.
        let holders = replicas.iter().filter(|(_, report)| report.term > Term(0));
        let others = holders.map(|(other, _)| *other).filter(|other| *other != node);
        let replicas = [node].into_iter().chain(others).collect();
        groups.push(CutGroup { group, last: LogId::new(term, leader.index), replicas });
    }
    Ok(groups)
}

#[cfg(test)]
mod tests {
    use raft_core::Index;

    use super::*;
    use crate::api::cut::LeaderReport;

    const GROUP: GroupId = GroupId(1);

    /// Node 1 leads in term 5. The other nodes report these terms.
    fn reports(voters: [&[u64]; 2], terms: &[(u64, u64)]) -> Vec<(NodeId, ReplicaReport)> {
        let voters = voters.map(|nodes| nodes.iter().copied().map(NodeId).collect());
        let leader = Some(LeaderReport { index: Index(9), is_settled: true, voters });
        let others = terms.iter().map(|&(node, term)| {
            (NodeId(node), ReplicaReport { group: GROUP, term: Term(term), leader: None })
        });
        others.chain([(NodeId(1), ReplicaReport { group: GROUP, term: Term(5), leader })]).collect()
    }

    #[test]
    fn a_leader_needs_a_quorum_of_each_configuration_in_its_term() {
        let (three, joint): ([&[u64]; 2], [&[u64]; 2]) =
            ([&[1, 2, 3], &[]], [&[1, 2, 3], &[1, 4, 5]]);
        for (voters, terms, is_confirmed) in [
            (three, &[(2, 5)][..], true),
            (three, &[(2, 5), (3, 6)], true),
            (three, &[], false),
            (three, &[(2, 6), (3, 4)], false),
            (three, &[(7, 5)], false),
            (joint, &[(2, 5), (3, 5)], false),
            (joint, &[(2, 5), (5, 5)], true),
        ] {
            let found = positions(reports(voters, terms), false)
                .map(|all| (all[0].last, all[0].replicas[0]));
            let position = (LogId::new(Term(5), Index(9)), NodeId(1));
            let expected = is_confirmed.then_some(position).ok_or(CutError::NoLeader(GROUP));
            assert_eq!(found, expected, "{terms:?}");
        }
    }

    #[test]
    fn only_the_latest_generation_counts() {
        let mut all = reports([&[1], &[]], &[(2, 5)]);
        let later = GROUP.next_generation().unwrap();
        all[1].1.group = later;
        assert_eq!(positions(all.clone(), false).unwrap()[0].replicas, [NodeId(1)]);
        (all[0].1.group, all[1].1.group) = (later, GROUP);
        assert_eq!(positions(all.clone(), true), Ok(Vec::new()));
        assert_eq!(positions(all, false), Err(CutError::NoLeader(later)));
    }
}
