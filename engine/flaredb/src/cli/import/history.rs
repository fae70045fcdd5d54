//! Decides whether a server of the source still has the writes that were received. Pure.

use super::checkpoint::Position;
use super::source::field;

/// The replication history of one server.
pub(super) struct History {
    /// Identifies the process.
    run_id: String,
    current: Option<Position>,
    /// The end of the stream that it continues after a failover or a restart.
    previous: Option<Position>,
}

/// The servers whose snapshot may replace a shard's data although it is of another history.
pub(super) enum Trust {
    None,
    /// The process with this run ID.
    Process(String),
    /// The shard has no data yet.
    Any,
}

impl History {
    /// Parses the reply to `INFO`.
    pub(super) fn parse(info: &str) -> Self {
        let position = |id, offset| Position::parse(field(info, id)?, field(info, offset)?);
        // That offset is of the first byte under the new ID.
        let next = position("master_replid2", "second_repl_offset");
        Self {
            run_id: field(info, "run_id").unwrap_or_default().to_owned(),
            current: position("master_replid", "master_repl_offset"),
            previous: next.map(|next| next.at(next.offset().saturating_sub(1))),
        }
    }

    /// Returns the history of a server that is scanned: an empty stream that ends with its process.
    pub(super) fn scanned(self) -> Self {
        let id = String::from_iter(self.run_id.chars().filter(char::is_ascii_alphanumeric));
        Self { current: Position::parse(&format!("scan{id}"), "0"), previous: None, ..self }
    }

    pub(super) fn end(&self) -> Option<Position> {
        self.current.clone()
    }

    pub(super) fn trust(self) -> Trust {
        Trust::Process(self.run_id)
    }

    /// Returns whether the server has executed the stream up to `position`.
    pub(super) fn contains(&self, position: &Position) -> bool {
        let mut ends = self.current.iter().chain(&self.previous);
        ends.any(|end| end.id() == position.id() && position.offset() <= end.offset())
    }

    /// Returns whether the server's next `snapshot` may replace the data received up to `held`.
    pub(super) fn may_replace(
        &self,
        held: Option<&Position>,
        snapshot: &Position,
        trust: &Trust,
    ) -> bool {
        match trust {
            Trust::Any => true,
            Trust::Process(run_id) if *run_id == self.run_id => true,
            _ => {
                self.current.as_ref().is_some_and(|end| end.id() == snapshot.id())
                    && held.is_some_and(|held| self.contains(held))
            }
        }
    }
}
