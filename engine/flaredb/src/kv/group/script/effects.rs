//! Encodes the effects entry of an evaluated request.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::request::Request;
use crate::kv::format::entry::{self, Step};
use crate::kv::format::{Answer, query};
use crate::kv::partition::checked::{checked, is_checked};
use crate::kv::partition::checks::Checks;
use crate::kv::partition::verdict::Verdict;
use crate::kv::partition::work::{
    TRANSACTION_WORK_MAX, WorkLimit, has_many_expiries, metered, work_limit,
};
use crate::plant::ScriptPlant;
use crate::slots::slot_of;

/// The steps of an effects entry before its writes.
pub(super) const HEAD_STEPS: usize = 2;

/// The versions of keys, as WATCH compares them.
pub(crate) type Versions = BTreeMap<Vec<u8>, [u8; 8]>;

/// Returns false if the reply to an effects entry shows that it had no writes.
pub(crate) fn may_have_written(reply: &[u8]) -> bool {
    !matches!(Answer::decode(reply), Some(Answer::Answers(all)) if all.len() == HEAD_STEPS)
}

/// What a request has read and written.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// Routes the entry and locates its session. `None` if the request has no keys.
    pub(super) first_key: Option<Vec<u8>>,
    /// The keys used, with their versions before the request.
    pub(super) used: Versions,
    /// The encoded steps after the head.
    pub(super) writes: Vec<Vec<u8>>,
    pub(super) checks: Option<Checks>,
    /// The request ran on copies.
    pub(super) is_copy: bool,
    /// The bytes of the entry that are left for checks.
    pub(super) room: usize,
    /// The size of the answers to the writes.
    pub(super) answer_bytes: usize,
}

impl Effects {
    /// Returns `None` if the request has no keys.
    pub(super) fn entry(
        &self,
        verdict: &Verdict,
        request: Request<'_>,
        stamp: u64,
    ) -> Option<Bytes> {
        let first_key = self.first_key.as_deref()?;
        let is_done = matches!(verdict, Verdict::Done { .. });
        let keeps_writes = is_done || ScriptPlant::AbortKeepsWrites.is_enabled();
        // The key of the first step locates the session, and routes an entry without writes.
        let locator = Step::Read(&query::count(0, [first_key].into_iter())).encode();
        let head: [_; HEAD_STEPS] = [verdict.encode(), locator];
        let steps = head.iter().chain(self.writes.iter().filter(|_| keeps_writes));
        let is_watched = is_done && !ScriptPlant::KeysNotWatched.is_enabled();
        let watched = if is_watched { self.watched(first_key) } else { Vec::new() };
        let watched = watched.iter().flat_map(|(key, version)| [*key, version]);
        let entry = entry::transaction(stamp, watched, steps.map(Vec::as_slice));
        // The work of the commands that run at the commit has not been measured.
        let work_max = work_limit(request.envelope().inner_bytes()).filter(|_| self.is_copy);
        // Nor has that of changing the expiry of a string, whose excerpt has no value.
        let is_unmeasured = || self.checks.is_some() && has_many_expiries(&self.writes);
        let limit = || WorkLimit::v1(TRANSACTION_WORK_MAX).for_entry(&entry);
        let work_max = work_max.or_else(|| is_unmeasured().then(limit));
        let entry = work_max.map(|work_max| metered(&entry, work_max)).unwrap_or(entry);
        let once = request.envelope().once();
        Some(match once.filter(|_| !matches!(verdict, Verdict::NeedsKeys(_))) {
            Some(once) => once.wrap(&entry, stamp),
            // The replies of the commands that run at the commit have not been measured.
            None if is_checked(request.entry) && self.is_copy => checked(entry),
            None => entry,
        })
    }

    /// Returns each used key with its version or check.
    fn watched(&self, first_key: &[u8]) -> Vec<(&[u8], Vec<u8>)> {
        // Only a distributed transaction understands checks.
        let spans_slots = self.used.keys().any(|key| slot_of(key) != slot_of(first_key));
        let (checks, mut room) = (self.checks.as_ref().filter(|_| spans_slots), self.room);
        let mut watched = Vec::new();
        for (key, version) in &self.used {
            let check = checks.and_then(|it| it.encode(key, version)).filter(|it| it.len() <= room);
            room -= check.as_ref().map_or(0, Vec::len);
            watched.push((&key[..], check.unwrap_or_else(|| version.to_vec())));
        }
        watched
    }
}
