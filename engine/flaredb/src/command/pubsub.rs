//! The pub/sub commands.
//!
//! The connection runs most of them itself, because they wait or change what it sends. The handlers
//! here give the replies that need only this node, as inside EXEC.

use super::spec::{Category, FAST, LOADING, NO_SCRIPT, PUBSUB, STALE, Spec};
use super::{Action, Call, CommandError, CommandResult, Sub, dispatch};
use crate::kv::types::Keys;
use crate::resp::{Args, Writer};
use crate::state::pubsub::{
    Kind, LONG_PATTERN, Message, Operation, PATTERN_BYTES_MAX, Tally, channel_kind,
};

const ALWAYS: u16 = PUBSUB | LOADING | STALE;
const ALL_CHANNELS: Keys = Keys::Range { first: 1, last: -1 };

const fn subscription(name: &'static str, arity: i8, summary: &'static str) -> Spec {
    let run = |_: &mut Call<'_>| Err(CommandError::NOT_IN_MULTI);
    Spec::new(Category::PubSub, name, arity, ALWAYS | NO_SCRIPT, summary, run)
}

const fn publication(name: &'static str, summary: &'static str) -> Spec {
    Spec::new(Category::PubSub, name, 3, ALWAYS | FAST, summary, count_receivers)
}

/// Sharded channels are declared as keys, by which cluster clients choose a node. Any node serves
/// them.
pub(super) const COMMANDS: &[Spec] = &[
    subscription("subscribe", -2, "Subscribes to channels."),
    subscription("unsubscribe", -1, "Unsubscribes from some or all channels."),
    subscription("psubscribe", -2, "Subscribes to the channels that match patterns."),
    subscription("punsubscribe", -1, "Unsubscribes from some or all patterns."),
    subscription("ssubscribe", -2, "Subscribes to sharded channels.").with_keys(ALL_CHANNELS),
    subscription("sunsubscribe", -1, "Unsubscribes from some or all sharded channels.")
        .with_keys(ALL_CHANNELS),
    publication("publish", "Sends a message to the subscribers of a channel."),
    publication("spublish", "Sends a message to the subscribers of a sharded channel.")
        .with_keys(Keys::FIRST),
    Spec {
        subs: &SUBCOMMANDS,
        ..Spec::new(Category::PubSub, "pubsub", -2, ALWAYS, "Inspects subscriptions.", dispatch)
    },
];

static SUBCOMMANDS: [Sub; 5] = [
    Sub { name: "channels", arity: -2, run: inspect },
    Sub { name: "numpat", arity: 2, run: inspect },
    Sub { name: "numsub", arity: -2, run: inspect },
    Sub { name: "shardchannels", arity: -2, run: inspect },
    Sub { name: "shardnumsub", arity: -2, run: inspect },
];

/// The reply to a PUBLISH in a transaction. The connection publishes after the commit.
fn count_receivers(call: &mut Call<'_>) -> CommandResult {
    let receivers = call.server().receivers(call.args.at(1), call.spec.name == "spublish");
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

/// Translates PUBLISH, SPUBLISH or PUBSUB into a request for each node. `None` for PUBSUB HELP.
pub(crate) fn request<'a>(
    spec: &Spec,
    args: &Args<'a>,
) -> Result<Option<(Message<'a>, ReplyForm)>, CommandError> {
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
            return Err(CommandError::formatted(LONG_PATTERN.to_owned()));
        }
        _ => (Message::new(Operation::List, kind, args.from(2)), ReplyForm::Names),
    }))
}
