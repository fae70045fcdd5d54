//! The interface through which a leader's state machine computes the commands to propose.

use bytes::Bytes;

use super::view::NodeView;

/// The writes that wait for [`StateMachine::evaluate`](crate::StateMachine::evaluate), in the
/// order in which they will be proposed.
pub struct EvaluationBatch<'a> {
    writes: &'a mut dyn Iterator<Item = &'a Bytes>,
    /// One item per write taken.
    replacements: Vec<Option<Bytes>>,
    view: &'a NodeView,
    unix_ms: u64,
    command_bytes_max: usize,
}

impl<'a> EvaluationBatch<'a> {
    /// Creates a batch over `writes`.
    pub fn new(
        writes: &'a mut dyn Iterator<Item = &'a Bytes>,
        view: &'a NodeView,
        unix_ms: u64,
        command_bytes_max: usize,
    ) -> Self {
        Self { writes, replacements: Vec::new(), view, unix_ms, command_bytes_max }
    }

    /// Returns the next write. Returns `None` after the last one, or once the shard has spent its
    /// time for this loop iteration. The remaining writes then arrive in a later batch.
    pub fn next_write(&mut self) -> Option<&'a Bytes> {
        self.writes.next().inspect(|_| self.replacements.push(None))
    }

    /// Proposes `command` in place of the write that was taken last.
    ///
    /// # Panics
    /// If no write has been taken.
    pub fn replace(&mut self, command: Bytes) {
        let Some(last) = self.replacements.last_mut() else { panic!("no write to replace") };
        *last = Some(command);
    }

    /// Returns this node's view of the cluster.
    #[must_use]
    pub fn view(&self) -> &'a NodeView {
        self.view
    }

    /// Returns this node's wall clock, in Unix milliseconds.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        self.unix_ms
    }

    /// Returns the size of the largest command that can be proposed, in bytes.
    #[must_use]
    pub fn command_bytes_max(&self) -> usize {
        self.command_bytes_max
    }

    /// Returns one item per write taken: its replacement, if it has one.
    #[must_use]
    pub fn into_replacements(self) -> Vec<Option<Bytes>> {
        self.replacements
    }
}

impl std::fmt::Debug for EvaluationBatch<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EvaluationBatch").field("taken", &self.replacements.len()).finish()
    }
}
