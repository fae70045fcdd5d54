//! The `--messaging` workload: request forwarding, pipelines and mail between groups.
//!
//! `clients` pipelines reads and unique appends, some of which send mail. `machine` applies them
//! and reports each effect to `pipeline_check` and `mail_check`. `host` carries the forwarding
//! streams and mail packets. Without the flag, nothing here draws a random number or adds an event.

mod clients;
mod codec;
mod counts;
mod host;
pub(crate) mod machine;
mod mail_check;
mod pipeline_check;

use std::collections::BTreeMap;

use engine::{EngineConfig, GroupId, Index, Mailbox};

use self::clients::PipelineClient;
use self::counts::Count;
pub use self::counts::MessagingCounts;
use self::host::Caller;
pub(crate) use self::host::{StaleReplies, Submission, is_messaging};
pub(crate) use self::machine::Change;
use self::mail_check::MailCheck;
use self::pipeline_check::PipelineCheck;
use crate::cluster::Cluster;
use crate::faults::{Fault, Plan};
use crate::oracle::CheckResult;
use crate::plant::Plant;
use crate::rng::Rng;

/// The invariants that `pipeline_check` and `mail_check` add.
pub(crate) const INVARIANTS: &[&str] = &[
    "Pipeline Fence: No write takes effect after an earlier request of its pipeline and group got \
     a retryable refusal.",
    "Pipeline Order: A request takes effect after the acknowledged ones before it, so a read sees \
     those writes and no later one. Two forwarded reads have no order, because the first may be \
     retried.",
    "Write Once: No append is applied twice.",
    "True Outcome: A reply belongs to its request, an acknowledged write was applied, a refused \
     write never is, and no read is stale.",
    "Mail Once: A group receives no message twice.",
    "Mail Order: A group receives each sender's messages intact and in order.",
    "Mail Address: Only the addressed generation of a group receives a message.",
    "Mail Committed: A message is delivered only after its sending entry has committed.",
    "Mail Closed: Nothing is sent or received on a closed channel.",
    "Mail Drains: At the end, all mail between existing groups is delivered and every outbox is \
     empty.",
    "Recovery: Once the cluster has recovered, a forwarded pipeline is refused only as busy.",
];

/// The messaging settings of one seed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MessagingPlan {
    pub(crate) plant: Option<Plant>,
    /// The entry size limit, which also limits a mail packet.
    entry_bytes: u64,
    /// Use limits so low that requests are refused as busy.
    low_limits: bool,
    /// Keep the channels to destroyed groups open until the faults end.
    closes_late: bool,
}

impl Plan {
    /// Adds the workload, and more of the faults that interrupt pipelines and streams.
    pub(crate) fn add_messaging(&mut self, plant: Option<Plant>, rng: &mut Rng) {
        if !self.faults.is_empty() {
            self.faults.extend([Fault::Transfer, Fault::Reset, Fault::Suspend]);
        }
        // The pipelines supply the dense traffic.
        self.think_ms = 50;
        let entry_bytes = if self.value_bytes_max > 200 { self.segment_bytes / 4 } else { 4096 };
        let (low_limits, closes_late) = (rng.one_in(3), rng.one_in(2));
        self.messaging = Some(MessagingPlan { plant, entry_bytes, low_limits, closes_late });
    }

    /// Keeps requests from being refused as busy.
    pub(crate) fn use_default_limits(&mut self) {
        self.messaging.iter_mut().for_each(|messaging| messaging.low_limits = false);
    }

    /// Adds clients and slow links, so that reads arrive while their follower awaits a read index.
    pub(crate) fn overlap_follower_reads(&mut self) {
        (self.clients, self.groups) = (self.clients + 4, self.groups.min(2));
        self.faults.resize(self.faults.len() * 3 / 2, Fault::BadWay);
    }
}

impl MessagingPlan {
    pub(crate) fn configure(self, config: &mut EngineConfig) {
        config.entry_bytes_max = self.entry_bytes as usize;
        if self.low_limits {
            config.limits.requests = 32;
            config.limits.parked_bytes = 4096;
            config.limits.read_reply_bytes = 4096;
            config.limits.group_uncommitted_bytes = config.entry_bytes_max;
        }
    }
}

/// The clients and checkers of the workload.
#[derive(Default)]
pub(crate) struct Messaging {
    pub(crate) counts: MessagingCounts,
    clients: Vec<PipelineClient>,
    /// The requests in flight, by ticket.
    callers: BTreeMap<u64, Caller>,
    last_ticket: u64,
    /// The latest generation that the clients have seen, by group number.
    generations: BTreeMap<u64, GroupId>,
    /// The last entry of each group that any replica has applied.
    applied: BTreeMap<GroupId, Index>,
    pipelines: PipelineCheck,
    mail: MailCheck,
}

impl Cluster {
    pub(crate) fn has_planted(&self, plant: Plant) -> bool {
        self.plan.messaging.is_some_and(|plan| plan.plant == Some(plant))
    }

    /// Whether new requests may be forwarded. After data loss a group may never serve again, and
    /// its requests must time out before the run ends.
    pub(crate) fn may_forward(&self) -> bool {
        self.healed.is_none() || self.beyond.as_ref().is_none_or(|beyond| !beyond.lost)
    }

    /// Whether this sequential client sends to any node and has its requests forwarded.
    pub(crate) fn forwards(&self, client: usize) -> bool {
        self.plan.messaging.is_some() && client % 2 == 1 && self.may_forward()
    }

    pub(crate) fn count_completed(&mut self, client: usize) {
        let forwards = self.forwards(client);
        self.messaging.counts.add_if(forwards, Count::Sequential);
    }

    /// Checks the entries that this shard is the first to apply. The digests cover the others.
    pub(crate) fn check_changes(&mut self, place: usize) {
        let Some(host) = &self.nodes[place].host else { return };
        let Messaging { applied, pipelines, mail, counts, .. } = &mut self.messaging;
        let mut result = Ok(());
        for entry in host.applied.borrow().iter().filter(|entry| !entry.changes.is_empty()) {
            let (group, id) = (entry.group, entry.id);
            let last = applied.entry(group).or_default();
            if id.index <= *last {
                continue;
            }
            *last = id.index;
            for change in &entry.changes {
                self.trace.note(self.now, &[32, group.0, id.index.0], || {
                    format!("group {group} entry {id}: {change:?}")
                });
                counts.add_change(group, change);
                result = result.and_then(|()| match *change {
                    Change::Appended { request, position } => pipelines.applied(request, position),
                    _ => mail.applied(group, id.term, change),
                });
            }
        }
        self.require(result);
    }

    /// Checks at the end of a run that all mail is delivered and acknowledged.
    pub(crate) fn undelivered_mail(&mut self) -> CheckResult {
        self.messaging.mail.all_delivered(|group| self.lifecycle.has(group))?;
        for group in self.groups() {
            for node in 0..self.plan.nodes {
                let host = self.nodes[self.plan.place_of(node, group)].host.as_mut();
                let mailbox = host.and_then(|host| host.shard.machine(group)?.mailbox());
                if let Some(bytes @ 1..) = mailbox.map(Mailbox::pending_bytes) {
                    return Err(format!(
                        "Mail Drains: the outbox of group {group} on node {} still holds {bytes} \
                         bytes",
                        node + 1
                    ));
                }
            }
        }
        Ok(())
    }
}
