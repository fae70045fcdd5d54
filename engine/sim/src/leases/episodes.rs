//! Episodes: timed sequences of faults, each aimed at one rule of leases.
//!
//! An episode chooses a group, a replica as the *holder*, and another as the *successor* of the
//! leader. Most episodes read on the holder until it has a lease, and then keep new entries from
//! it while the others try to commit writes. The holder must not serve the old value.

use std::collections::BTreeSet;

use raft_core::GroupId;

use crate::cluster::Cluster;
use crate::faults::{ActiveFault, Fault};
use crate::queue::Event;
use crate::{NANOS_PER_MS, Nanos};

/// The time from the start of an episode to its main fault. It is longer than a promise, so that a
/// successor which the holder cannot reach is bound by none.
const PREPARATION_MS: u64 = 600;
/// The holder is read for this long before the main fault, so that it has a lease.
const WARM_UP_MS: u64 = 100;
/// The length of the main fault. Writes resume within it, when the promises have ended.
const FAULT_MS: u64 = 900;
const FAULT: Nanos = FAULT_MS * NANOS_PER_MS;
const PROBE_INTERVAL_MS: usize = 25;
/// The longest pause between two episodes.
const PAUSE_MS_MAX: u64 = 2000;

/// The group and the nodes of an episode. The leader may be the holder or the successor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Roles {
    group: GroupId,
    holder: usize,
    successor: usize,
}

/// One step of an episode.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    Read,
    Write,
    /// Makes the clients of the resharding workloads send requests now.
    WakeClients,
    /// Cuts the link between the holder and the successor until the episode ends.
    Separate,
    /// Cuts all links to the holder, and often those from it.
    CutOff,
    /// Cuts only the links from the holder.
    Mute,
    /// Delays all packets to the holder.
    Delay {
        ms: u64,
    },
    /// Drops the holder's `AppendEntries`, but not its heartbeats or promises.
    DropEntries,
    /// Pauses or suspends the holder.
    Freeze,
    /// Transfers leadership to the successor.
    Transfer,
    /// Restarts the leader at once, or all replicas but the holder.
    Restart,
    /// Makes the successor campaign, unless there is a leader other than the holder.
    Campaign,
    /// Asks the operator to move the group off the holder, in a run with membership changes.
    Remove,
}

/// An event of the lease scenario.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaseEvent {
    /// An episode begins.
    Begin,
    Act(Roles, Action),
}

impl Cluster {
    pub(crate) fn lease_event(&mut self, event: LeaseEvent) {
        match event {
            _ if self.healed.is_some() => {}
            LeaseEvent::Begin => self.begin_episode(),
            LeaseEvent::Act(roles, action) if self.lifecycle.has(roles.group) => {
                self.act_in_episode(roles, action);
            }
            LeaseEvent::Act(..) => {}
        }
    }

    fn schedule_lease_event(&mut self, after_ms: u64, event: LeaseEvent) {
        self.queue.push(self.now + after_ms * NANOS_PER_MS, Event::Lease(event));
    }

    fn begin_episode(&mut self) {
        let Some(roles) = self.draw_roles() else {
            return self.schedule_lease_event(WARM_UP_MS, LeaseEvent::Begin);
        };
        let (mut actions, reads_from) = self.draw_episode();
        let end = PREPARATION_MS + FAULT_MS;
        if self.has_lease_probes() {
            let until_end = |from: u64| (from..end).step_by(PROBE_INTERVAL_MS);
            actions.extend(until_end(reads_from).map(|at| (at, Action::Read)));
            // An earlier write could reach the holder, whose reads would then wait for it.
            actions.extend(until_end(PREPARATION_MS + 1).map(|at| (at, Action::Write)));
        } else if self.plan.reshard.is_some() {
            let times = [reads_from, PREPARATION_MS + 1, PREPARATION_MS + WARM_UP_MS];
            actions.extend(times.map(|at| (at, Action::WakeClients)));
        }
        for (at, action) in actions {
            self.schedule_lease_event(at, LeaseEvent::Act(roles, action));
        }
        let pause = self.rng.between(1, PAUSE_MS_MAX);
        self.schedule_lease_event(end + pause, LeaseEvent::Begin);
    }

    /// Returns `None` unless the drawn group has a leader and another running replica.
    fn draw_roles(&mut self) -> Option<Roles> {
        let groups = self.groups();
        let group = *groups.get(self.rng.index(groups.len()))?;
        let (leader, mut replicas) = (self.leader_of(group)?, self.replicas_of(group));
        let holder = replicas.swap_remove(self.rng.index(replicas.len()));
        if replicas.len() > 1 {
            replicas.retain(|node| *node != leader);
        }
        let successor = *replicas.get(self.rng.index(replicas.len()))?;
        Some(Roles { group, holder, successor })
    }

    /// Returns the faults of an episode and the start of its reads, in milliseconds from now.
    fn draw_episode(&mut self) -> (Vec<(u64, Action)>, u64) {
        let at = PREPARATION_MS;
        let (cut_off, mut reads_from) = ((at, Action::CutOff), at - WARM_UP_MS);
        let mut actions = match self.rng.below(9) {
            // A new leader must not commit while the lease lasts.
            0 => vec![(at, Action::Transfer), cut_off, (at + 40, Action::Campaign)],
            // Nor may one that was elected by nodes that have forgotten their promises.
            1 | 2 => {
                let campaigns = [40, 90, 140].map(|delay| (at + delay, Action::Campaign));
                [cut_off, (at, Action::Restart)].into_iter().chain(campaigns).collect()
            }
            // The last promises arrive when they have nearly ended.
            3 => {
                reads_from -= WARM_UP_MS;
                let delay = Action::Delay { ms: self.rng.between(100, 550) };
                vec![(at - WARM_UP_MS, delay), cut_off, (at, Action::Mute)]
            }
            // A replica asks for a lease while it lacks committed entries.
            4 => {
                reads_from = at + WARM_UP_MS;
                vec![(at, Action::DropEntries)]
            }
            // Reads wait in the holder's sockets while its lease ends.
            5 => vec![cut_off, (at, Action::Freeze)],
            // The holder keeps its lease, but is always the last to get an entry.
            6 => vec![(at, Action::Delay { ms: self.rng.between(5, 70) })],
            // The lease must also bind a configuration that the holder does not hear of.
            7 => vec![(at - self.rng.below(WARM_UP_MS), Action::Remove), cut_off],
            // The holder gets entries, but can neither acknowledge them nor release its lease.
            _ => vec![(at, Action::Mute), (at + self.rng.below(FAULT_MS), Action::Transfer)],
        };
        if self.rng.one_in(2) {
            actions.push((0, Action::Separate));
        }
        (actions, reads_from)
    }

    fn act_in_episode(&mut self, roles: Roles, action: Action) {
        let Roles { group, holder, successor } = roles;
        let others = (0..self.plan.nodes).filter(move |node| *node != holder);
        let leader = self.leader_of(group);
        self.trace.note(self.now, &[100, group.0, holder as u64], || {
            let (holder, successor) = (holder + 1, successor + 1);
            format!("EPISODE {action:?}: group {group}, holder {holder}, successor {successor}")
        });
        match action {
            Action::Read => self.read_counter(group, holder),
            Action::Write => self.increment_counter(group, holder),
            Action::WakeClients => self.hurry_clients(),
            Action::Separate if leader == Some(holder) || leader == Some(successor) => {}
            Action::Separate => {
                let lasts = PREPARATION_MS * NANOS_PER_MS + FAULT;
                self.disturb_network(Fault::Bridge, holder, successor, lasts);
            }
            Action::CutOff => {
                let fault = if self.rng.one_in(3) { Fault::Deafen } else { Fault::Isolate };
                self.disturb_network(fault, holder, holder, FAULT);
            }
            Action::Mute => others.for_each(|to| self.cut(holder, to, FAULT)),
            Action::Delay { ms } => {
                for from in others {
                    self.network.link(from, holder).delay = ms * NANOS_PER_MS;
                    self.end_fault_after(FAULT, ActiveFault::Link { from, to: holder });
                }
            }
            Action::DropEntries => {
                if let Some(host) = &mut self.nodes[self.plan.place_of(holder, group)].host {
                    host.shuffle.drop_entries_until((self.now + FAULT).min(self.plan.faults_for));
                }
            }
            Action::Freeze => {
                let fault = if self.rng.one_in(3) { Fault::Suspend } else { Fault::Pause };
                let lasts = self.rng.between(FAULT / 4, FAULT);
                self.freeze(fault, holder, lasts);
            }
            Action::Transfer => {
                if let Some(leader) = leader {
                    self.disturb_leaders(Fault::Transfer, leader, successor);
                }
            }
            Action::Restart => self.restart_promisers(roles),
            Action::Campaign if leader.is_some_and(|leader| leader != holder) => {}
            Action::Campaign => self.disturb_leaders(Fault::Campaign, successor, successor),
            Action::Remove if self.plan.member_change_ms.is_none() => {}
            Action::Remove => {
                let voters = BTreeSet::from_iter(others.map(|node| self.nodes[node].id()));
                self.set_goal(group, voters);
            }
        }
    }

    fn restart_promisers(&mut self, Roles { group, holder, .. }: Roles) {
        let only = self.leader_of(group).filter(|leader| *leader != holder && self.rng.one_in(3));
        for node in self.replicas_of(group) {
            if node != holder && only.is_none_or(|leader| leader == node) {
                self.inject(Fault::Kill, node);
                self.queue.push(self.now + NANOS_PER_MS, Event::Start { node });
            }
        }
    }
}
