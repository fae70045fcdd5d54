//! The commands of lists, sets, sorted sets and streams. Their tables are in `kv::types`.

use engine::Op;

use super::spec::{self, Category, Spec};
use super::{Action, Call, CommandError, CommandResult};
use crate::kv::Answer;
use crate::kv::types::{self, CommandId, Keys, Kind, Operation};
use crate::resp::Version;

/// The row of the command table for a collection command.
pub(super) const fn spec_of(id: CommandId) -> Spec {
    const FLAGS: [(u8, u16); 4] = [
        (types::GROWS, spec::MEMORY),
        (types::FAST, spec::FAST),
        (types::RETURNS, spec::RETURNS),
        (types::BLOCKS, spec::BLOCKING),
    ];
    let command = id.command();
    let (mut flags, mut at) = (if command.writes() { spec::WRITE } else { spec::READ }, 0);
    while at < FLAGS.len() {
        flags |= if command.has(FLAGS[at].0) { FLAGS[at].1 } else { 0 };
        at += 1;
    }
    let category = match id.kind() {
        Kind::List => Category::List,
        Kind::Set => Category::Set,
        Kind::SortedSet => Category::SortedSet,
        Kind::Stream => Category::Stream,
    };
    let spec = Spec::new(category, command.name, command.arity, flags, command.summary, run);
    Spec { collection: Some(id), ..spec.with_keys(command.keys) }
}

fn run(call: &mut Call<'_>) -> CommandResult {
    let Some(id) = call.spec.collection else { unreachable!("only collections use this handler") };
    check_versions(call)?;
    let (is_resp3, now) = (call.session.version == Version::Three, call.now);
    let seed = || call.session.next_seed(call.micros);
    let data = Operation::encode(id, is_resp3, seed, now, call.args.from(1));
    let has_fixed_keys = matches!(id.command().keys, Keys::Range { .. });
    if !has_fixed_keys && call.spec.key_positions(&call.args).next().is_none() {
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
