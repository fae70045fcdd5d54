//! Lease probes: increments and reads of one counter per group, sent without waiting for replies.
//!
//! A sequential client that meets a fault waits for seconds, and so misses the short time in which
//! a wrong lease shows. A probe's read must return at least the highest value that any probe had
//! returned when it was sent.

use std::collections::BTreeMap;

use engine::internal::bare::{RequestOptions, follower_read};
use engine::{GroupId, Op, Outcome};
use flaredb::kv::{Answer, Write, query};

use crate::cluster::Cluster;
use crate::messaging::Submission;
use crate::node::Input;

/// Set in the tickets of probes.
const TICKET: u64 = 1 << 59;

pub(super) fn is_lease_probe(ticket: u64) -> bool {
    ticket & TICKET != 0
}

#[derive(Clone, Copy, Debug)]
enum Probe {
    /// Its reply is followed at once by a read on `holder`.
    Increment {
        holder: usize,
    },
    Read {
        node: usize,
        at_least: i64,
    },
}

#[derive(Debug, Default)]
pub(super) struct Probes {
    in_flight: BTreeMap<u64, (GroupId, Probe)>,
    last_ticket: u64,
    /// The highest value that each group has returned.
    highest: BTreeMap<GroupId, i64>,
}

fn key_of(group: GroupId) -> Vec<u8> {
    format!("probe-{}", group.0).into_bytes()
}

fn value_of(reply: &[u8]) -> Option<i64> {
    match Answer::decode(reply)? {
        Answer::Nil => Some(0),
        Answer::Integer(value) => Some(value),
        Answer::Bulk(digits) => std::str::from_utf8(digits).ok()?.parse().ok(),
        _ => None,
    }
}

impl Cluster {
    /// Whether the run can take probes. The other workloads account for every key themselves.
    pub(crate) fn has_lease_probes(&self) -> bool {
        self.plan.reshard.is_none() && !self.plan.splits_groups()
    }

    /// Increments the counter on the group's newest leader, if there is one.
    pub(crate) fn increment_counter(&mut self, group: GroupId, holder: usize) {
        let Some(leader) = self.leader_of(group) else { return };
        let stamp_ms = self.nodes[leader].wall_ms(self.now);
        self.kv.clocks.issued(group, stamp_ms);
        let op = Op::Write(Write::Add { key: &key_of(group), delta: 1 }.encode(stamp_ms));
        self.submit_lease_probe(leader, (group, op), (group, Probe::Increment { holder }));
    }

    pub(crate) fn read_counter(&mut self, group: GroupId, node: usize) {
        let Some(host) = &self.nodes[node].host else { return };
        let query = query::get(self.nodes[node].wall_ms(self.now), &key_of(group));
        let request = if self.leads(node, group) && self.rng.one_in(2) {
            (group, Op::Read(query))
        } else {
            follower_read(group, &query, &host.view)
        };
        let at_least = self.kv.probes.highest.get(&group).copied().unwrap_or(0);
        self.submit_lease_probe(node, request, (group, Probe::Read { node, at_least }));
    }

    fn submit_lease_probe(
        &mut self,
        node: usize,
        (group, op): (GroupId, Op),
        probe: (GroupId, Probe),
    ) {
        let probes = &mut self.kv.probes;
        probes.last_ticket += 1;
        let ticket = TICKET | probes.last_ticket;
        probes.in_flight.insert(ticket, probe);
        let options = RequestOptions::default().forward(matches!(op, Op::Read(_)));
        let submission = Submission { ticket, group, op, options };
        self.push_input(self.plan.place_of(node, group), Input::Submit(submission));
    }

    pub(super) fn finish_lease_probe(&mut self, ticket: u64, outcome: Outcome) {
        let Some((group, probe)) = self.kv.probes.in_flight.remove(&ticket) else { return };
        self.trace.note(self.now, &[101, ticket, outcome.is_ok().into()], || {
            format!("probe of group {group}: {probe:?} -> {outcome:?}")
        });
        // The next generation of a destroyed group may have replied.
        let reply = outcome.ok().filter(|_| self.lifecycle.has(group));
        let Some(value) = reply.and_then(|reply| value_of(&reply)) else { return };
        let highest = self.kv.probes.highest.entry(group).or_default();
        *highest = value.max(*highest);
        match probe {
            Probe::Increment { holder } => self.read_counter(group, holder),
            Probe::Read { node, at_least } if value < at_least => self.fail(format!(
                "Linearizability: node {} read {value} from the counter of group {group}, which \
                 had returned {at_least} before",
                node + 1
            )),
            Probe::Read { .. } => {}
        }
    }
}
