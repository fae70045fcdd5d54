//! Runs sessions against a log that loses replies, delays entries and evicts records.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{Index, Term};

use super::client::{Next, SessionClient, SessionError};
use super::*;
use crate::api::request::{Outcome, RequestError};

const PREFIX: &[u8] = b"\xfe";
const CLIENTS: u64 = 6;
const SEEDS: u64 = 200;

struct Group {
    sessions: Sessions,
    /// What an on-disk state machine would have stored.
    stored: BTreeMap<u64, Vec<u8>>,
    index: u64,
    /// The commands that have run. The reply to each is its position.
    applied: Vec<u64>,
}

impl Group {
    fn new(bytes_max: usize) -> Self {
        let sessions = Sessions { bytes_max, ..Sessions::new(PREFIX) };
        Self { sessions, stored: BTreeMap::new(), index: 0, applied: Vec::new() }
    }

    fn apply(&mut self, entry: &[u8]) -> Bytes {
        self.index += 1;
        let (id, mut reply) = (LogId::new(Term(1), Index(self.index)), Vec::new());
        self.sessions.apply(id, entry, &mut reply, |mut command, reply| {
            reply.put_u64_le(self.applied.len() as u64);
            self.applied.extend(take_words::<1>(&mut command).unwrap());
        });
        for (session, record) in self.sessions.changes() {
            match record {
                Some(record) => self.stored.insert(session, record.to_vec()),
                None => self.stored.remove(&session),
            };
        }
        reply.into()
    }

    /// Replaces the table with its snapshot, or with its stored records.
    fn restart(&mut self, from_snapshot: bool) {
        let old = self.sessions.clone();
        self.sessions = Sessions { bytes_max: old.bytes_max, ..Sessions::new(PREFIX) };
        if from_snapshot {
            let mut snapshot = Vec::new();
            old.encode(&mut snapshot);
            assert!(self.sessions.restore(&snapshot[..snapshot.len() - 1]).is_err());
            assert_eq!(self.sessions.restore(&snapshot), Ok(&[][..]));
        } else {
            self.stored.iter().for_each(|(id, record)| self.sessions.load(*id, record).unwrap());
        }
        let state = |it: &Sessions| (it.digest(), it.by_use.clone(), it.bytes);
        assert_eq!(state(&self.sessions), state(&old));
    }
}

/// Returns the errors that clients got, or the invariant that the run has violated.
fn run(seed: u64) -> Result<Vec<SessionError>, &'static str> {
    let mut crc = seed as u32;
    let mut below = |limit: u64| {
        crc = crc32c::crc32c_append(crc, b"next");
        u64::from(crc.wrapping_mul(0x9e37_79b9) >> 8) % limit
    };
    let mut group = Group::new(100 * (3 + below(6) as usize));
    let mut clients = Vec::from_iter((0..CLIENTS).map(|n| (SessionClient::new(PREFIX, n), None)));
    let (mut delayed, mut results) = (Vec::<Bytes>::new(), Vec::new());
    for step in 0..1000 {
        let number = below(CLIENTS);
        let (client, current) = &mut clients[number as usize];
        let command = *current.get_or_insert_with(|| {
            client.begin_write();
            step * CLIENTS + number
        });
        let entry = client.request(&command.to_le_bytes());
        let outcome: Outcome = match below(8) {
            0 => Err(RequestError::NoLeader),
            1 => Err((delayed.push(entry), RequestError::LOST).1),
            2 => Err((group.apply(&entry), RequestError::LOST).1),
            _ => Ok(group.apply(&entry)),
        };
        let result = match client.receive(outcome) {
            Next::Finish(result) => Some(result),
            Next::Retry(error) if below(4) == 0 => Some(Err(error)),
            Next::Retry(_) | Next::Continue => None,
        };
        if let Some(result) = result {
            results.push((command, result));
            *current = None;
            if below(20) == 0 {
                delayed.extend(std::mem::replace(client, SessionClient::new(PREFIX, step)).close());
            }
        }
        if below(6) == 0 && !delayed.is_empty() {
            group.apply(&delayed.swap_remove(below(delayed.len() as u64) as usize));
        }
        if below(50) == 0 {
            group.restart(below(2) == 0);
        }
    }
    let applied = BTreeSet::from_iter(group.applied.iter().copied());
    if applied.len() < group.applied.len() {
        return Err("Write Once");
    }
    let is_true = |(command, result): &(u64, Result<Bytes, SessionError>)| match result {
        Ok(reply) => {
            group.applied[take_words::<1>(&mut &reply[..]).unwrap()[0] as usize] == *command
        }
        Err(SessionError::NotApplied(_)) => !applied.contains(command),
        Err(error) => matches!(error, SessionError::Uncertain | SessionError::Evicted),
    };
    if !results.iter().all(is_true) {
        return Err("True Outcome");
    }
    Ok(results.into_iter().filter_map(|(_, result)| result.err()).collect())
}

#[test]
fn every_write_is_applied_at_most_once_and_has_a_true_outcome() {
    let errors = Vec::from_iter((0..SEEDS).flat_map(|seed| run(seed).unwrap()));
    let refused = SessionError::NotApplied(RequestError::NoLeader);
    for error in [refused, SessionError::Uncertain, SessionError::Evicted] {
        assert!(errors.contains(&error), "{error:?} never occurs");
    }
}

#[test]
fn planted_bugs_are_found() {
    for plant in
        [Plant::EvictedSessionResumes, Plant::OldSessionWriteRuns, Plant::WriteRepeatedInNewSession]
    {
        crate::plant_switch::set(Some(plant));
        assert!((0..SEEDS).any(|seed| run(seed) == Err("Write Once")), "{plant:?}");
    }
    crate::plant_switch::clear();
}

#[test]
fn a_session_of_an_earlier_generation_is_unknown() {
    let mut clients = [1, 2].map(|nonce| SessionClient::new(PREFIX, nonce));
    let mut group = Group::new(BYTES_MAX);
    for client in &mut clients {
        group = Group::new(BYTES_MAX);
        client.begin_write();
        assert_eq!(client.receive(Ok(group.apply(&client.request(&[])))), Next::Continue);
    }
    assert_eq!(group.apply(&clients[0].request(&[0; 8]))[..], [0xfe, UNKNOWN_SESSION]);
}

#[test]
fn a_write_whose_session_is_evicted_twice_may_time_out() {
    let mut client = SessionClient::new(PREFIX, 1);
    // Each request meets an empty table.
    let send = |client: &mut SessionClient| {
        client.receive(Ok(Group::new(BYTES_MAX).apply(&client.request(&[0; 8]))))
    };
    for _ in 0..2 {
        client.begin_write();
        (0..3).for_each(|_| assert_eq!(send(&mut client), Next::Continue));
        assert!(matches!(send(&mut client), Next::Retry(SessionError::NotApplied(_))));
    }
}

#[test]
fn format_1_is_stable() {
    let words = |words: &[u64]| crate::api::cut::encode(words.iter().copied());
    let (mut group, mut client) = (Group::new(BYTES_MAX), SessionClient::new(PREFIX, 7));
    client.begin_write();
    let open = client.request(&[]);
    assert_eq!(open, [&b"\xfe\x01\x01"[..], &words(&[7, 0, 1])].concat());
    let opened = group.apply(&open);
    assert_eq!(opened, [&b"\xfe\x00"[..], &words(&[1])].concat());
    client.receive(Ok(opened));
    let write = client.request(&words(&[9]));
    assert_eq!(write, [&b"\xfe\x01\x02"[..], &words(&[7, 1, 1, 9])].concat());
    assert_eq!(group.apply(&write), [&b"\xfe\x00"[..], &words(&[0])].concat());
    let commands = [&open, &write].map(|entry| Sessions::command(PREFIX, entry));
    assert_eq!(commands, [None, Some(&words(&[9])[..])]);
    let mut snapshot = Vec::new();
    group.sessions.encode(&mut snapshot);
    assert_eq!(snapshot, [&[1][..], &words(&[1, 1, 33]), &[1], &words(&[7, 2, 1, 0])].concat());
    let close = client.close().unwrap();
    assert_eq!(close, [&b"\xfe\x01\x03"[..], &words(&[7, 1, 1])].concat());
    assert_eq!((&group.apply(&close)[..], group.sessions.bytes), (&b"\xfe\x00"[..], 0));
    assert_eq!(group.apply(&write[..20])[..], [0xfe, REJECTED]);
}
