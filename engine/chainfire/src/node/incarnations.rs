//! The `PEERS` file, which detects that an old copy of a data directory was put back.
//!
//! It lists the incarnations that ran on this directory, and the latest one seen of each peer. A
//! peer that has seen an incarnation missing from the list has met a later state of this node.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use net::identity::RunStatus;
use raft_core::NodeId;

use super::state_files::{StateFiles, Wait};

const FILE: &str = "PEERS";
/// Own incarnations retained. A peer that has seen none of them proves nothing.
const OWN_MAX: usize = 256;

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Incarnations {
    /// This directory's incarnations, oldest first.
    own: Vec<u64>,
    seen: BTreeMap<NodeId, u64>,
    /// Whether the other voters can elect a leader without this node, if known.
    is_redundant: Option<bool>,
}

impl Incarnations {
    /// Reads the file. A missing or unreadable one counts as empty.
    pub(super) fn read(data: &Path) -> Self {
        let text = match fs::read(data.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Self::default(),
            bytes => bytes.ok().and_then(|bytes| String::from_utf8(bytes).ok()),
        };
        text.as_deref().and_then(Self::parse).unwrap_or_else(|| {
            tracing::warn!(path = %data.join(FILE).display(), "ignoring an unreadable file");
            Self::default()
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let mut found = Self::default();
        for line in text.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["own", incarnation] => found.own.push(incarnation.parse().ok()?),
                ["seen", node, incarnation] => {
                    found.seen.insert(NodeId(node.parse().ok()?), incarnation.parse().ok()?);
                }
                ["redundant", value] => found.is_redundant = Some(value.parse().ok()?),
                _ => return None,
            }
        }
        Some(found)
    }

    /// Applies `change` and, if it had an effect, replaces the file. An error changes nothing.
    pub(super) fn update(
        &mut self,
        files: &mut StateFiles,
        wait: Wait,
        change: impl FnOnce(&mut Self),
    ) -> io::Result<()> {
        let mut next = self.clone();
        change(&mut next);
        if next != *self {
            let own = next.own.iter().map(|incarnation| format!("own {incarnation}\n"));
            let seen = next.seen.iter().map(|(node, seen)| format!("seen {node} {seen}\n"));
            let redundant = next.is_redundant.map(|value| format!("redundant {value}\n"));
            files.replace(
                FILE,
                own.chain(seen).chain(redundant).collect::<String>().into(),
                wait,
            )?;
            *self = next;
        }
        Ok(())
    }

    /// Returns whether a node has opened its WAL in this directory before.
    pub(super) fn has_run(&self) -> bool {
        !self.own.is_empty()
    }

    /// Returns the incarnation that peers record for the last run; zero if none.
    pub(super) fn latest(&self) -> u64 {
        self.own.last().copied().unwrap_or(0)
    }

    pub(super) fn record_start(&mut self, incarnation: u64) {
        self.own.push(incarnation);
        self.own.drain(..self.own.len().saturating_sub(OWN_MAX));
    }

    /// Forgets earlier incarnations, once the node has recovered whatever they acknowledged.
    pub(super) fn record_caught_up(&mut self) {
        self.own.drain(..self.own.len().saturating_sub(1));
    }

    /// Returns whether this directory is older than the incarnation that a peer has `seen`.
    pub(super) fn is_older_than(&self, seen: u64) -> bool {
        self.own.first().is_some_and(|first| *first < seen) && !self.own.contains(&seen)
    }

    /// Looks up an incarnation that a peer has seen.
    pub(super) fn status(&self, seen: u64) -> RunStatus {
        match (self.own.contains(&seen), self.is_older_than(seen)) {
            (true, _) => RunStatus::Listed,
            (false, false) => RunStatus::Unlisted,
            (false, true) => RunStatus::Missing,
        }
    }

    /// Returns the latest incarnation seen of `peer`, or zero.
    pub(super) fn seen(&self, peer: NodeId) -> u64 {
        self.seen.get(&peer).copied().unwrap_or(0)
    }

    pub(super) fn record_seen(&mut self, peer: NodeId, incarnation: u64) {
        self.seen.insert(peer, incarnation);
    }

    pub(super) const fn is_redundant(&self) -> Option<bool> {
        self.is_redundant
    }

    pub(super) const fn set_redundant(&mut self, is_redundant: bool) {
        self.is_redundant = Some(is_redundant);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_incarnation_that_never_ran_here_shows_an_old_copy() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = Incarnations::default();
        // The copy was taken after incarnation 10, and was started twice since it was put back.
        for incarnation in [10, 30, 40] {
            file.update(&mut StateFiles::new(dir.path()), Wait::UntilDurable, |file| {
                file.record_start(incarnation)
            })
            .unwrap();
        }
        file.update(&mut StateFiles::new(dir.path()), Wait::UntilDurable, |file| {
            file.record_seen(NodeId(2), 7)
        })
        .unwrap();
        assert_eq!(Incarnations::read(dir.path()), file);
        let older = [0, 5, 10, 20, 30, 40].map(|seen| file.is_older_than(seen));
        assert_eq!(older, [false, false, false, true, false, false]);
        file.record_caught_up();
        assert!(!file.is_older_than(20));
    }
}
