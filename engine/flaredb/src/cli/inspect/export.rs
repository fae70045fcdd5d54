//! Exports one group's Raft state and log entries as JSON Lines.

use std::io::Write;

use engine::{EntryKind, GroupId, LogId};
use serde_json::json;
use wal::inspect::{Export, Files};

use super::Failure;

/// Writes the state of a group and then its entries, one a line.
pub(super) fn export(
    files: &mut Files,
    group: GroupId,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let mut export = Export::open(files)?;
    let log = export.log(group)?;
    let (hard, first, last) = (log.hard_state(), log.first(), log.last());
    let state = json!({
        "group": group.0,
        "term": hard.term.0,
        "vote": hard.vote.map(|node| node.0),
        "commit": hard.commit.0,
        "first_index": first.0,
        "last_index": last.0,
    });
    writeln!(out, "{state}")?;
    for entry in export.entries(group, LogId::default()) {
        let entry = entry?;
        let line = json!({
            "index": entry.id.index.0,
            "term": entry.id.term.0,
            "kind": kind_of(entry.kind),
            "data": hex::encode(&entry.data),
        });
        writeln!(out, "{line}")?;
    }
    Ok(())
}

fn kind_of(kind: EntryKind) -> &'static str {
    match kind {
        EntryKind::Normal => "normal",
        EntryKind::NoOp => "no-op",
        EntryKind::ConfChange => "conf-change",
    }
}
