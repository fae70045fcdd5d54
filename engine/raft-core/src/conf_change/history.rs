//! The history of the configurations in the log.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::ConfState;
use crate::ids::Index;
use crate::lists::edit;

/// The configurations of the log, oldest first: the initial one, then one per configuration entry.
/// Never empty. Groups on a host may share equal configurations.
#[derive(Clone, Debug)]
#[repr(C)]
pub(crate) struct ConfHistory {
    /// A copy of the last index in `confs`, which every commit reads.
    newest_index: Index,
    confs: Box<[(Index, Arc<ConfState>)]>,
}

impl ConfHistory {
    pub(crate) fn new(index: Index, conf: ConfState) -> Self {
        Self { newest_index: index, confs: Box::new([(index, Arc::new(conf))]) }
    }

    pub(crate) fn newest(&self) -> &ConfState {
        &self.confs[self.confs.len() - 1].1
    }

    /// Replaces the newest configuration with an equal, shared copy.
    pub(crate) fn share(&mut self, conf: &Arc<ConfState>) {
        if let Some((_, newest)) = self.confs.last_mut() {
            *newest = Arc::clone(conf);
        }
    }

    /// Returns a shared handle to the newest configuration.
    pub(crate) fn shared(&self) -> Arc<ConfState> {
        Arc::clone(&self.confs[self.confs.len() - 1].1)
    }

    /// The index of the newest configuration's entry, or of the snapshot it came from. Zero for the
    /// initial configuration.
    #[inline]
    pub(crate) fn newest_index(&self) -> Index {
        self.newest_index
    }

    /// The configuration in force at `index`; `None` before the oldest one known.
    pub(crate) fn at(&self, index: Index) -> Option<&ConfState> {
        let after = self.confs.partition_point(|(i, _)| *i <= index);
        after.checked_sub(1).map(|i| &*self.confs[i].1)
    }

    /// The configuration in force at `index` and every later one, each with its index.
    pub(crate) fn since(&self, index: Index) -> impl Iterator<Item = (Index, &ConfState)> {
        let after = self.confs.partition_point(|(i, _)| *i <= index);
        self.confs[after.saturating_sub(1)..].iter().map(|(i, conf)| (*i, &**conf))
    }

    pub(crate) fn push(&mut self, index: Index, conf: ConfState) {
        assert!(index > self.newest_index(), "configuration indexes must increase");
        edit(&mut self.confs, |confs| confs.push((index, Arc::new(conf))));
        self.newest_index = index;
    }

    /// Drops the configurations at or after `from`, except the first. Returns whether the newest
    /// configuration changed.
    pub(crate) fn truncate(&mut self, from: Index) -> bool {
        let kept = self.confs.partition_point(|(i, _)| *i < from).max(1);
        let reverted = kept < self.confs.len();
        edit(&mut self.confs, |confs| confs.truncate(kept));
        self.newest_index = self.confs[kept - 1].0;
        reverted
    }

    /// Drops the configurations that precede the one in force at `base`.
    pub(crate) fn compact(&mut self, base: Index) {
        let after = self.confs.partition_point(|(i, _)| *i <= base);
        edit(&mut self.confs, |confs| drop(confs.drain(..after.saturating_sub(1))));
    }
}

#[cfg(test)]
mod tests {
    use super::ConfHistory;
    use crate::conf_change::ConfState;
    use crate::ids::{Index, NodeId};

    #[test]
    fn each_index_has_its_configuration() {
        let conf = |n| ConfState::of_voters((1..=n).map(NodeId));
        let mut history = ConfHistory::new(Index(5), conf(1));
        history.push(Index(8), conf(2));
        history.push(Index(12), conf(3));
        let at = |h: &ConfHistory, i| h.at(Index(i)).map(|c| c.voters.len());
        assert_eq!([4, 5, 7, 8, 11, 12, 99].map(|i| at(&history, i)), {
            [None, Some(1), Some(1), Some(2), Some(2), Some(3), Some(3)]
        });
        assert!(!history.truncate(Index(13)));
        assert!(history.truncate(Index(12)));
        assert_eq!((history.newest_index(), history.newest()), (Index(8), &conf(2)));
        history.compact(Index(7));
        assert_eq!([6, 8].map(|i| at(&history, i)), [Some(1), Some(2)]);
        history.compact(Index(8));
        assert_eq!([6, 8].map(|i| at(&history, i)), [None, Some(2)]);
        assert!(!history.truncate(Index(3)), "what the log began with stays");
    }
}
