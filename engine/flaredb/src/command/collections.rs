//! The commands that are logged as their arguments. Their tables are in `kv::types`.

use engine::Op;

use super::scripts::on_behalf_of;
use super::{Action, Call, Category, CommandError, CommandResult, Spec};
use crate::kv::script::ScriptCall;
use crate::kv::types::sort::first_lookup;
use crate::kv::types::{CommandId, Family, Operation};
use crate::kv::{Answer, GROUPS_VERSION};
use crate::resp::{Args, Version};
use crate::spec::{BULK, Keys, Meta, SIZED, tip};

const XINFO: &[Spec] = &[
    Meta::sub("stream", -3).docs("key [FULL [COUNT count]]", "Describes a stream.").run(run),
    Meta::sub("groups", 3).docs("key", "Lists the consumer groups of a stream.").run(run),
    Meta::sub("consumers", 4)
        .docs("key group", "Lists the consumers of a group.")
        .tips(&[tip::VARIES])
        .run(run),
];

const XGROUP: &[Spec] = &[
    Meta::sub("create", -5)
        .docs("key group id [MKSTREAM] [ENTRIESREAD entries-read]", "Creates a consumer group.")
        .key_use(&["RW insert"])
        .run(run),
    Meta::sub("setid", -5)
        .docs("key group id [ENTRIESREAD entries-read]", "Sets the last delivered ID of a group.")
        .run(run),
    Meta::sub("destroy", 4)
        .docs("key group", "Removes a group and its pending entries.")
        .key_use(&["RW delete"])
        .run(run),
    Meta::sub("createconsumer", 5)
        .docs("key group consumer", "Adds a consumer to a group.")
        .key_use(&["RW insert"])
        .run(run),
    Meta::sub("delconsumer", 5)
        .docs("key group consumer", "Removes a consumer and its pending entries.")
        .key_use(&["RW delete"])
        .run(run),
];

/// Returns a collection command's category, and its row with the handler that encodes it.
pub(super) const fn row(id: CommandId) -> (Category, Spec) {
    let category = match id.family() {
        Family::List => Category::List,
        Family::Set => Category::Set,
        Family::SortedSet => Category::SortedSet,
        Family::Stream => Category::Stream,
        Family::String => Category::String,
        Family::Bitmap => Category::Bitmap,
        Family::HyperLogLog => Category::HyperLogLog,
        Family::Geo => Category::Geo,
        Family::Sort => Category::Sort,
    };
    let meta = id.command().meta();
    let mut spec = match meta.name.as_bytes() {
        b"xinfo" => meta.with_subcommands(XINFO),
        b"xgroup" => meta.with_subcommands(XGROUP),
        b"bitfield" => meta.run(run).key_use_by(bitfield_key_use),
        b"sort" | b"sort_ro" => meta.run(sort),
        _ => meta.run(run),
    };
    spec.collection = Some(id);
    (category, spec)
}

fn run(call: &mut Call<'_>) -> CommandResult {
    let Some(mut id) = call.spec.collection else {
        unreachable!("only collections use this handler")
    };
    if id.command().since() > GROUPS_VERSION {
        let is_storing = matches!(call.spec.keys, Keys::Storing { .. });
        if is_storing && call.spec.key_positions(&call.args).count() == 1 {
            id = id.without_store().unwrap_or(id);
        }
    }
    let (is_resp3, now) = (call.session.version == Version::Three, call.now);
    let parameter = || match id.command().has(SIZED) {
        true => call.session.server().string_bytes_max(),
        false => call.session.next_seed(call.micros),
    };
    let mut data = Operation::encode(id, is_resp3, parameter, now, call.args.from(1));
    if call.spec.has(BULK) {
        data = Operation::with_bulk_limits(data);
    }
    if id.command().since() != GROUPS_VERSION && Operation::may_see_groups(id, &data) {
        data = Operation::seeing_groups(data);
    }
    if call.spec.keys.are_movable() && call.spec.key_positions(&call.args).next().is_none() {
        return Err(malformed_keys(&data));
    }
    Ok(Action::Keyed(if id.command().writes() { Op::Write(data) } else { Op::Read(data) }))
}

fn sort(call: &mut Call<'_>) -> CommandResult {
    if first_lookup(call.args.len(), &|at| call.args.at(at)).is_none() {
        return run(call);
    }
    let keys = call.spec.key_positions(&call.args).map(|at| call.args.at(at)).collect();
    let args = call.args.from(1).collect();
    call.write_encoded(ScriptCall { keys, args, is_sort: true, ..on_behalf_of(call) }.encode())
}

fn bitfield_key_use(args: &Args<'_>) -> &'static str {
    let is_change =
        |word: &[u8]| word.eq_ignore_ascii_case(b"set") || word.eq_ignore_ascii_case(b"incrby");
    if args.from(2).any(is_change) { "RW access update" } else { "RO access" }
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
