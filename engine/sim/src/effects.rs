//! Routes a shard's effects to the simulated WAL, peer connections, snapshots and clients, and
//! applies planted bugs to them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use engine::internal::bare::{BareShard, CATALOGUE, Persisted, ShardIo, SnapshotJob};
use engine::{Outcome, RequestError};
use multi_raft::PeerShard;
use raft_core::{
    Entry, GroupId, HardState, Index, LogId, Message, NodeId, NodeMessage, SnapshotMeta, Term,
};
use wal::AppendError;

use crate::Nanos;
use crate::disk::{GroupStorage, NodeLog};
use crate::links::PeerLinks;
use crate::node::Host;
use crate::on_disk::Runners;
use crate::oracle::{Observation, digest_of, observation_of};
use crate::plant::Plant;
use crate::snapshots::{Newest, SnapshotStore};

/// While no segment is ready, appends are deferred once this many bytes are pending.
const STARVED_BYTES_MAX: usize = 2 << 10;

/// The replies and observations that a turn has produced.
#[derive(Default)]
pub(crate) struct TurnOutput {
    pub(crate) replies: Vec<(u64, Outcome)>,
    pub(crate) observations: Vec<Observation>,
}

impl TurnOutput {
    /// Records a violation, which fails the run at the end of the turn.
    pub(crate) fn fail(&mut self, violation: impl Into<String>) {
        self.observations.push(Observation::Violation(violation.into()));
    }
}

/// The simulated I/O of a shard.
pub(crate) struct Effects<'a> {
    own: NodeId,
    log: &'a NodeLog,
    links: &'a mut PeerLinks,
    pending: &'a mut BTreeMap<u64, bool>,
    terms: &'a mut BTreeMap<GroupId, BTreeMap<Index, Term>>,
    store: &'a Rc<RefCell<SnapshotStore>>,
    newest: &'a Newest,
    jobs: &'a mut Vec<SnapshotJob>,
    sending: &'a mut BTreeMap<(NodeId, GroupId), Nanos>,
    runners: Option<&'a mut Runners>,
    output: &'a mut TurnOutput,
    plant: Option<Plant>,
    /// The requests to which a planted bug has sent a second reply.
    twice: BTreeSet<u64>,
}

impl Host {
    /// Calls `act` with the shard and its simulated I/O.
    pub(crate) fn with_shard<R>(
        &mut self,
        act: impl FnOnce(&mut BareShard<GroupStorage>, &mut Effects<'_>) -> R,
    ) -> R {
        let mut io = Effects {
            own: self.view.node(),
            log: &self.log,
            links: &mut self.links,
            pending: &mut self.pending,
            terms: &mut self.terms,
            store: &self.store,
            newest: &self.newest,
            jobs: &mut self.jobs,
            sending: &mut self.sending,
            runners: self.runners.as_mut(),
            output: &mut self.output,
            plant: self.plant,
            twice: BTreeSet::new(),
        };
        act(&mut self.shard, &mut io)
    }
}

impl ShardIo for Effects<'_> {
    fn serve_immediately(&mut self, group: GroupId, query: &Bytes) -> Option<Bytes> {
        self.runners.as_mut()?.serve_immediately(group, query)
    }

    fn send(&mut self, to: NodeId, group: GroupId, message: &Message) {
        let durable = || self.log.last(group);
        self.output.observations.extend(observation_of(self.own, to, group, message, durable));
        if let Message::InstallSnapshot(install) = message {
            let index = install.snapshot.last.index;
            // A snapshot that is no longer readable counts as lost in transit, and Raft retries.
            let store = self.store.borrow();
            self.sending.insert((to, group), Nanos::MAX);
            if let Some(kept) = store.find(group, index) {
                self.links.send_snapshot(to, group, install.term, kept);
            }
            return;
        }
        self.links.push(to, group, message);
    }

    fn send_to_node(&mut self, to: NodeId, message: NodeMessage) {
        self.send_to_shard(to.into(), message);
    }

    fn send_to_shard(&mut self, to: PeerShard, message: NodeMessage) {
        self.links.push_to_node(to, message);
    }

    fn persist(
        &mut self,
        group: GroupId,
        restart: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Persisted {
        let mut log = self.log.log.borrow_mut();
        let writer = log.writer();
        if writer.is_starved() && self.plant == Some(Plant::FullDiskSaysYes) {
            return Persisted::At(writer.durable().0);
        }
        if writer.is_starved() && writer.pending_bytes() > STARVED_BYTES_MAX {
            return Persisted::Later;
        }
        let hard_state = match self.plant {
            Some(Plant::SplitUnit) if !entries.is_empty() => None,
            Some(Plant::SkipVoteWrite) if entries.is_empty() => None,
            _ => hard_state,
        };
        let appended = match restart {
            Some(snapshot) => log.restart(group, snapshot, hard_state, entries),
            None => log.append(group, hard_state, entries),
        };
        let mark = match appended {
            Ok(mark) => mark,
            // The WAL failed in this turn, and the shard has not been told yet.
            Err(AppendError::Poisoned(_)) => return Persisted::Failed,
            Err(error) => {
                self.output.fail(format!("Log Continuity: WAL append failed: {error}"));
                return Persisted::Failed;
            }
        };
        if group == CATALOGUE {
            let seeded = entries.iter().filter_map(crate::catalogue::seeded_group);
            self.output.observations.extend(seeded.map(|group| Observation::Seeded { group }));
            // The catalogue is not replicated, so Raft's invariants do not apply to it.
            return Persisted::At(mark.0);
        }
        if let Some(last) = restart {
            self.terms.insert(group, BTreeMap::from([(last.index, last.term)]));
            self.output.observations.push(Observation::Installed { group, last });
        }
        if let Some(first) = entries.first() {
            let terms = self.terms.entry(group).or_default();
            let replaced = terms.split_off(&first.id.index);
            // A later leader may send a node the entries of a term that the node once led.
            let hard_state = hard_state.or_else(|| Some(log.index().group(group)?.hard_state()));
            let term = hard_state.unwrap_or_default().term;
            let is_current = entries.last().is_some_and(|entry| entry.id.term >= term);
            let replace = is_current && !replaced.is_empty();
            let prev = terms.last_key_value().map(|(_, term)| *term).unwrap_or_default();
            terms.extend(entries.iter().map(|e| (e.id.index, e.id.term)));
            self.output.observations.push(Observation::Appended {
                group,
                prev,
                entries: digest_of(entries),
                replace,
            });
        }
        Persisted::At(mark.0)
    }

    fn snapshot(&mut self, job: SnapshotJob) {
        if let SnapshotJob::Forget { group } = &job {
            // The shard issues this job once the tombstone is durable.
            self.output.observations.push(Observation::Tombstoned { group: *group });
        }
        self.jobs.push(job);
    }

    fn keep_snapshot(&mut self, group: GroupId, meta: &SnapshotMeta) {
        self.newest.borrow_mut().insert(group, meta.clone());
    }

    fn compact(&mut self, group: GroupId, through: Index) {
        let far = Index(through.0 + 1_000_000);
        let through = if self.plant == Some(Plant::CutTooFar) { far } else { through };
        match self.log.log.borrow_mut().purge(group, through) {
            // A failed WAL is expected to refuse purges.
            Ok(_) | Err(AppendError::Poisoned(_)) => {}
            Err(error) => {
                self.output.fail(format!("Log Continuity: WAL purge failed: {error}"));
            }
        }
    }

    fn delete(&mut self, group: GroupId) -> Persisted {
        self.terms.remove(&group);
        self.output.observations.push(Observation::Deleted { group });
        match self.log.log.borrow_mut().delete(group) {
            Ok(mark) => Persisted::At(mark.0),
            Err(_) => Persisted::Failed,
        }
    }

    fn drop_snapshot(&mut self, group: GroupId) {
        self.newest.borrow_mut().remove(&group);
    }

    fn send_control(&mut self, to: NodeId, note: &engine::internal::bare::ControlMessage) {
        self.links.push_bulk(
            |peer| peer.node() == to && note.is_for(peer),
            &net::Bulk::Note(note.encode()),
        );
    }

    fn reply(&mut self, ticket: u64, outcome: Outcome) {
        let outcome = match (self.plant, outcome) {
            (Some(Plant::UncertainMeansNo), Err(RequestError::Uncertain { .. })) => {
                Err(RequestError::NoLeader)
            }
            (_, outcome) => outcome,
        };
        let planted = |plant| self.plant == Some(plant) && ticket % 64 == 17;
        if planted(Plant::LoseAnswer) {
            return;
        }
        match self.pending.remove(&ticket) {
            // A planted bug has already replied.
            Some(true) => return,
            Some(false) => {}
            None => self.output.fail(format!("One Answer: request {ticket} got two replies")),
        }
        self.output.replies.push((ticket, outcome.clone()));
        if planted(Plant::AnswerTwice) && self.twice.insert(ticket) {
            self.reply(ticket, outcome);
        }
    }
}

/// The `OK` reply that a planted bug sends before the write commits.
pub(crate) fn done() -> Bytes {
    Bytes::from_static(b"+OK")
}
