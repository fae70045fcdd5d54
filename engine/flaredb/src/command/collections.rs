//! The commands of lists, sets, sorted sets and streams. Their tables are in `kv::types`.

use engine::Op;

use super::{Action, Call, Category, CommandError, CommandResult, Spec};
use crate::kv::Answer;
use crate::kv::BULK_VERSION;
use crate::kv::types::{CommandId, Kind, Operation};
use crate::resp::Version;
use crate::spec::BULK;

/// Returns a collection command's category, and its row with the handler that encodes it.
pub(super) const fn row(id: CommandId) -> (Category, Spec) {
    let category = match id.kind() {
        Kind::List => Category::List,
        Kind::Set => Category::Set,
        Kind::SortedSet => Category::SortedSet,
        Kind::Stream => Category::Stream,
    };
    let mut spec = id.command().meta().run(run);
    spec.collection = Some(id);
    (category, spec)
}

fn run(call: &mut Call<'_>) -> CommandResult {
    let Some(id) = call.spec.collection else { unreachable!("only collections use this handler") };
    check_versions(call)?;
    let (is_resp3, now) = (call.session.version == Version::Three, call.now);
    let seed = || call.session.next_seed(call.micros);
    let mut data = Operation::encode(id, is_resp3, seed, now, call.args.from(1));
    if call.spec.has(BULK) && call.server().command_version(call.view) >= BULK_VERSION {
        data = Operation::with_bulk_limits(data);
    }
    if call.spec.keys.are_movable() && call.spec.key_positions(&call.args).next().is_none() {
        return Err(malformed_keys(&data));
    }
    Ok(Action::Keyed(if id.command().writes() { Op::Write(data) } else { Op::Read(data) }))
}

/// Handoffs and transactions can take a collection or query to any node, so all must support them.
pub(super) fn check_versions(call: &Call<'_>) -> Result<(), CommandError> {
    match call.server().node_without_collections(call.view) {
        Some((node, is_known)) => Err(CommandError::no_collections(node, is_known)),
        None => Ok(()),
    }
}

/// The error for a command that cannot be routed, in the words of its implementation.
fn malformed_keys(data: &[u8]) -> CommandError {
    let operation = Operation::of_entry(data).or_else(|| Operation::of_query(data));
    let reply = operation.map(|(_, operation)| operation.reply_without_keys()).unwrap_or_default();
    match Answer::decode(&reply) {
        Some(Answer::Error(text)) => CommandError::formatted(String::from_utf8_lossy(text).into()),
        _ => CommandError::SYNTAX,
    }
}
