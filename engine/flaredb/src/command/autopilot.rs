//! FLARE.ADMIN AUTOPILOT: reads and writes the autopilot's record. Any node accepts it.

use engine::{GroupId, Op};

use super::admin::number;
use super::{Action, Call, CommandError, CommandResult, Merge, Target};
use crate::autopilot::{Record, check_policy, usage};
use crate::kv::handoff::{heartbeat_query, register_entry};
use crate::register::{Register, home};

/// AUTOPILOT GET | SET version record | LOCAL | USAGE | HOME
pub(super) fn autopilot(call: &mut Call<'_>) -> CommandResult {
    let text = match call.args.len() {
        3 if call.is(2, "get") => {
            return ask_home(call, Op::Read(heartbeat_query(call.view.node(), &[])));
        }
        5 if call.is(2, "set") => return set(call),
        3 if call.is(2, "local") => call.server().exchange().agent.latest_value(),
        3 if call.is(2, "home") => {
            home(call.view).map(|group| group.number().to_string()).unwrap_or_default()
        }
        3 if call.is(2, "usage") => serde_json::to_string(&usage(call.server(), call.view))
            .map_err(|error| CommandError::formatted(format!("ERR {error}")))?,
        _ => return Err(CommandError::SYNTAX),
    };
    call.reply_bulk(text.as_bytes())
}

fn set(call: &Call<'_>) -> CommandResult {
    let version = number(call, 3)?;
    let invalid = |why| CommandError::formatted(format!("ERR invalid autopilot record: {why}"));
    let record = Record::parse(&String::from_utf8_lossy(call.args.at(4))).map_err(invalid)?;
    check_policy(&record.policy).map_err(invalid)?;
    ask_home(call, Op::Write(register_entry(&Register { version, value: record.encode() })))
}

fn ask_home(call: &Call<'_>, op: Op) -> CommandResult {
    let Some(home) = home(call.view) else {
        // A node without a replica hears of a new home a moment after its first election.
        let text = "TRYAGAIN this node knows no group for the autopilot's record; if group 1 was \
                    removed, `flaredb admin autopilot on` creates one";
        return Err(CommandError::of(text));
    };
    Ok(Action::FanOut(Target::Leader(GroupId(home.number())), Merge::One, op))
}
