//! The pub/sub commands.
//!
//! The connection runs most of them itself, because they wait or change what it sends. The handlers
//! here give the replies that need only this node, as inside EXEC.

use super::{Action, Call, CommandError, CommandResult, Role, Spec};
use crate::resp::{Args, Writer};
use crate::spec::{FAST, Flags, ImportRule, Keys, LOADING, Meta, NO_SCRIPT, PUBSUB, STALE};
use crate::state::pubsub::{
    Kind, LONG_PATTERN, Message, Operation, PATTERN_BYTES_MAX, Tally, channel_kind,
    is_sentinel_channel,
};

const ALWAYS: Flags = PUBSUB | LOADING | STALE;

/// The size of a message and its channel.
const MESSAGE_BYTES_MAX: usize = 15 << 20;

/// Sharded channels are declared as keys, by which cluster clients choose a node. Any node serves
/// them.
pub(super) const COMMANDS: &[Spec] = &[
    Meta::new("subscribe", -2, Keys::None, ALWAYS | NO_SCRIPT)
        .docs("channel ...", "Subscribes to channels.")
        .run(not_in_multi)
        .role(Role::Subscribe(Kind::Channel)),
    Meta::new("unsubscribe", -1, Keys::None, ALWAYS | NO_SCRIPT)
        .docs("[channel ...]", "Unsubscribes from some or all channels.")
        .run(not_in_multi)
        .role(Role::Unsubscribe(Kind::Channel)),
    Meta::new("psubscribe", -2, Keys::None, ALWAYS | NO_SCRIPT)
        .docs("pattern ...", "Subscribes to the channels that match patterns.")
        .run(not_in_multi)
        .role(Role::Subscribe(Kind::Pattern)),
    Meta::new("punsubscribe", -1, Keys::None, ALWAYS | NO_SCRIPT)
        .docs("[pattern ...]", "Unsubscribes from some or all patterns.")
        .run(not_in_multi)
        .role(Role::Unsubscribe(Kind::Pattern)),
    Meta::new("ssubscribe", -2, Keys::ALL, ALWAYS | NO_SCRIPT)
        .docs("channel ...", "Subscribes to sharded channels.")
        .key_use(&["not_key"])
        .run(not_in_multi)
        .role(Role::Subscribe(Kind::Shard)),
    Meta::new("sunsubscribe", -1, Keys::ALL, ALWAYS | NO_SCRIPT)
        .docs("[channel ...]", "Unsubscribes from some or all sharded channels.")
        .key_use(&["not_key"])
        .run(not_in_multi)
        .role(Role::Unsubscribe(Kind::Shard)),
    Meta::new("publish", 3, Keys::None, ALWAYS | FAST)
        .docs("channel message", "Sends a message to the subscribers of a channel.")
        .import(ImportRule::Ignore)
        .run(count_receivers)
        .role(Role::Publish(Kind::Channel)),
    Meta::new("spublish", 3, Keys::FIRST, ALWAYS | FAST)
        .docs("channel message", "Sends a message to the subscribers of a sharded channel.")
        .key_use(&["not_key"])
        .import(ImportRule::Ignore)
        .run(count_receivers)
        .role(Role::Publish(Kind::Shard)),
    Meta::new("pubsub", -2, Keys::None, ALWAYS)
        .summary("Inspects subscriptions.")
        .with_subcommands(SUBCOMMANDS),
];

const SUBCOMMANDS: &[Spec] = &[
    Meta::sub("channels", -2)
        .docs("[pattern]", "Lists the channels that have subscribers.")
        .run(inspect),
    Meta::sub("numpat", 2)
        .summary("Returns the number of distinct patterns that have subscribers.")
        .run(inspect),
    Meta::sub("numsub", -2)
        .docs("[channel ...]", "Returns the number of subscribers of each channel.")
        .run(inspect),
    Meta::sub("shardchannels", -2)
        .docs("[pattern]", "Lists the sharded channels that have subscribers.")
        .run(inspect),
    Meta::sub("shardnumsub", -2)
        .docs("[channel ...]", "Counts the subscribers of each sharded channel.")
        .run(inspect),
];

fn not_in_multi(_: &mut Call<'_>) -> CommandResult {
    Err(CommandError::NOT_IN_MULTI)
}

/// The reply to a PUBLISH in a transaction. The connection publishes after the commit.
fn count_receivers(call: &mut Call<'_>) -> CommandResult {
    check(call.spec, &call.args)?;
    let receivers = call.server().receivers(call.args.at(1), call.spec.publishes_to_shard());
    call.reply_integer(receivers as i64)
}

fn inspect(call: &mut Call<'_>) -> CommandResult {
    let (request, form) = request(call.spec, &call.args)?.ok_or(CommandError::SYNTAX)?;
    let tally = call.server().pubsub().answer(&request);
    form.write(&tally, &mut call.writer());
    Ok(Action::Replied)
}

/// How a [`Tally`] becomes a reply.
#[derive(Debug)]
pub(crate) enum ReplyForm {
    Receivers,
    Names,
    NumberOfNames,
    /// These names, each with its count.
    Counts(Vec<Vec<u8>>),
}

impl ReplyForm {
    pub(crate) fn write(&self, tally: &Tally, writer: &mut Writer<'_>) {
        match self {
            Self::Receivers => writer.integer(tally.counts.iter().sum::<u64>() as i64),
            Self::Names => {
                writer.array(tally.names.len());
                tally.names.iter().for_each(|name| writer.bulk(name));
            }
            Self::NumberOfNames => writer.integer(tally.names.len() as i64),
            Self::Counts(names) => {
                writer.array(2 * names.len());
                for (name, count) in names.iter().zip(&tally.counts) {
                    writer.bulk(name);
                    writer.integer(*count as i64);
                }
            }
        }
    }
}

/// Fails if the command publishes on a reserved channel, or does not fit into a node message.
pub(crate) fn check(spec: &Spec, args: &Args<'_>) -> Result<(), CommandError> {
    const _: () = assert!(MESSAGE_BYTES_MAX < engine::Messenger::MESSAGE_BYTES_MAX);
    if spec.publishes() && is_sentinel_channel(args.at(1)) {
        return Err(CommandError::SENTINEL_CHANNEL);
    }
    let bytes = args.from(1).map(<[u8]>::len).sum::<usize>();
    if bytes > MESSAGE_BYTES_MAX { Err(CommandError::LONG_MESSAGE) } else { Ok(()) }
}

/// Translates PUBLISH, SPUBLISH or PUBSUB into a request for each node. `None` for PUBSUB HELP.
pub(crate) fn request<'a>(
    spec: &Spec,
    args: &Args<'a>,
) -> Result<Option<(Message<'a>, ReplyForm)>, CommandError> {
    check(spec, args)?;
    let name = spec.sub(args)?.map_or(spec.name, |sub| sub.name);
    let kind = channel_kind(name.starts_with('s'));
    Ok(Some(match name {
        "publish" | "spublish" => {
            (Message::new(Operation::Publish, kind, args.from(1)), ReplyForm::Receivers)
        }
        "numsub" | "shardnumsub" => {
            let names = args.from(2).map(<[u8]>::to_vec).collect();
            (Message::new(Operation::Count, kind, args.from(2)), ReplyForm::Counts(names))
        }
        "numpat" => (Message::new(Operation::List, Kind::Pattern, []), ReplyForm::NumberOfNames),
        "help" => return Ok(None),
        _ if args.len() > 3 => {
            let name = String::from_utf8_lossy(args.at(1));
            return Err(CommandError::formatted(format!(
                "ERR unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB HELP."
            )));
        }
        _ if args.at(2).len() > PATTERN_BYTES_MAX => {
            return Err(CommandError::of(LONG_PATTERN));
        }
        _ => (Message::new(Operation::List, kind, args.from(2)), ReplyForm::Names),
    }))
}
