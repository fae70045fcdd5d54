//! Divides a `WATCH` among the groups of its keys.
//!
//! It needs neither locks nor a second round: each key is watched from some time before the reply.

use bytes::Bytes;

use super::plan::Plan;
use crate::kv::format::answer::ArrayWriter;
use crate::kv::format::{Answer, query};

impl Plan<'_> {
    /// Returns the query for each group.
    pub(crate) fn watch_queries(&self, stamp: u64) -> Vec<Bytes> {
        let mut keys = vec![Vec::new(); self.groups().len()];
        self.steps.iter().for_each(|step| keys[step.part].push(step.key));
        keys.iter().map(|keys| query::watch(stamp, keys.iter().copied())).collect()
    }

    /// Merges the replies to those queries. If a group has refused its query, that is the reply.
    pub(crate) fn watch_reply(&self, replies: &[Bytes]) -> Bytes {
        let (mut by_group, mut merged) = (Vec::new(), Vec::new());
        for reply in replies {
            let Some(Answer::Array(versions)) = Answer::decode(reply) else { return reply.clone() };
            by_group.push(versions.iter());
        }
        let mut versions = ArrayWriter::array(&mut merged);
        self.steps.iter().for_each(|step| versions.item(by_group[step.part].next().flatten()));
        merged.into()
    }
}
