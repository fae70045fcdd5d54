//! The client that sends SCAN and FLUSHALL. Both cover the slots that their node serves, so it
//! sends CLUSTER SLOTS just before them in the same segment.

use std::collections::BTreeSet;

use flaredb::resp::reply::Reply;
use flaredb::slots::{SlotRange, SlotSet};

use super::clients::Status;
use super::connection::{Peer, Replies, words};
use super::history::{KeyspaceOperation, display};
use super::{Count, ReshardEvent};
use crate::Nanos;
use crate::cluster::Cluster;

const TRIES_MAX: u32 = 10;

/// A SCAN or FLUSHALL in progress.
struct Run {
    node: usize,
    started: Nanos,
    is_flush: bool,
    /// `None` until the first page arrives.
    cursor: Option<String>,
    scope: SlotSet,
    keys: BTreeSet<Vec<u8>>,
    tries: u32,
    /// The number of partitions that had been released when it began.
    releases: u64,
}

#[derive(Default)]
pub(super) struct KeyspaceClient {
    run: Option<Run>,
}

/// The slots that a CLUSTER SLOTS reply assigns to `node`.
fn served_by(node: usize, reply: &Reply) -> SlotSet {
    let Reply::Array(ranges) = reply else { return SlotSet::default() };
    let served = ranges.iter().filter_map(|range| {
        let Reply::Array(range) = range else { return None };
        let [Reply::Integer(first), Reply::Integer(last), Reply::Array(owner), ..] = &range[..]
        else {
            return None;
        };
        let is_served = owner.get(1) == Some(&Reply::Integer(node as i64 + 1));
        is_served.then_some(SlotRange { first: *first as u16, last: *last as u16 })
    });
    served.fold(SlotSet::default(), |all, range| all.union(&range.into()))
}

impl Cluster {
    pub(super) fn send_keyspace_command(&mut self) {
        if !self.has_traffic() {
            return;
        }
        let run = self.reshard.keyspace.run.take().unwrap_or_else(|| self.new_run());
        let Some(connection) = self.connect(Peer::Keyspace, run.node) else {
            return self.pause_keyspace_client(200);
        };
        let (cursor, count) = (run.cursor.as_deref().unwrap_or("0"), self.rng.between(2, 20));
        let mut commands = Vec::from_iter(run.cursor.is_none().then(|| words("CLUSTER SLOTS")));
        commands.push(match run.is_flush {
            true => words("FLUSHALL"),
            false => words(&format!("SCAN {cursor} COUNT {count}")),
        });
        self.reshard.keyspace.run = Some(run);
        self.send_pipeline(connection, &[commands]);
    }

    fn new_run(&mut self) -> Run {
        let groups = self.groups();
        let group = groups[self.rng.index(groups.len())];
        Run {
            node: self.leader_of(group).unwrap_or_else(|| self.rng.index(self.plan.nodes)),
            started: self.now,
            is_flush: self.reshard_plan().has_flushes && self.rng.one_in(6),
            cursor: None,
            scope: SlotSet::default(),
            keys: BTreeSet::new(),
            tries: 0,
            releases: self.reshard.ownership.borrow().releases(),
        }
    }

    fn pause_keyspace_client(&mut self, ms: u64) {
        let at = self.within_ms(ms);
        self.schedule(at, ReshardEvent::Send(Peer::Keyspace));
    }

    pub(super) fn keyspace_command_answered(&mut self, replies: &Replies) {
        let Some(mut run) = self.reshard.keyspace.run.take() else { return };
        if let (None, Some((_, slots))) = (&run.cursor, replies.first()) {
            run.scope = served_by(run.node, slots);
        }
        let reply = replies.get(usize::from(run.cursor.is_none()));
        let mut pause_ms = 600;
        match reply.map_or(Status::Unknown, |(at, reply)| Status::of(*at, reply)) {
            Status::Done(at, _) if run.is_flush => self.finish_run(run, Some(at)),
            Status::Unknown if run.is_flush => self.finish_run(run, None),
            Status::Done(at, page) => {
                self.require(run.add_page(&page));
                if run.cursor.as_deref() == Some("0") {
                    self.finish_run(run, Some(at));
                } else {
                    (self.reshard.keyspace.run, pause_ms) = (Some(run), 40);
                }
            }
            Status::Unknown | Status::Refused(_)
                if run.cursor.is_some() && run.tries < TRIES_MAX =>
            {
                self.reshard.keyspace.run = Some(Run { tries: run.tries + 1, ..run });
            }
            Status::Unknown | Status::Refused(_) => {}
            Status::Unexpected | Status::Overtaken => {
                let text = reply.map(|(_, reply)| display(reply)).unwrap_or_default();
                // A node forgets its scans when it restarts, and may fail to reach a new leader.
                if !text.contains("cursor") || self.plan.faults.is_empty() {
                    self.fail(format!("Client Errors: SCAN or FLUSHALL got {text}"));
                }
                self.reshard.counts.add(Count::FailedScans);
            }
        }
        self.pause_keyspace_client(pause_ms);
    }

    fn finish_run(&mut self, run: Run, ended: Option<Nanos>) {
        let Run { started, is_flush, scope, keys, releases, .. } = run;
        let has_moved = self.reshard.ownership.borrow().releases() > releases;
        self.reshard.counts.add(if is_flush { Count::Flushes } else { Count::Scans });
        self.reshard.counts.add_if(!is_flush && has_moved, Count::ScansAcrossRelease);
        let clock =
            (self.reshard.clocks.floor_ms(started), self.reshard.clocks.ceiling_ms(self.now));
        let keys = (!is_flush).then_some(keys);
        self.reshard.history.keyspace.push(KeyspaceOperation {
            started,
            ended,
            clock,
            scope,
            keys,
        });
    }
}

impl Run {
    fn add_page(&mut self, page: &Reply) -> Result<(), String> {
        let malformed = || format!("Client Errors: SCAN got {}", display(page));
        let Reply::Array(parts) = page else { return Err(malformed()) };
        let [Reply::Bulk(cursor), Reply::Array(keys)] = &parts[..] else { return Err(malformed()) };
        self.cursor = Some(String::from_utf8_lossy(cursor).into_owned());
        self.keys.extend(keys.iter().filter_map(Reply::as_bytes).map(<[u8]>::to_vec));
        Ok(())
    }
}
