//! FLARE.ADMIN AUTOPILOT: reads and writes the autopilot's record. Any node accepts it.

use engine::{GroupId, Op};

use super::admin::number;
use super::{Action, Call, CommandError, CommandResult, Merge, Target};
use crate::autopilot::{Record, check_policy, usage, version_for};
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
    if version == 0 {
        check_versions(call)?;
    }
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

/// A node of an older version could not apply the record, and would send no heartbeats.
fn check_versions(call: &Call<'_>) -> Result<(), CommandError> {
    let view = call.view;
    for node in view.nodes().iter().map(|node| node.id).filter(|node| *node != view.node()) {
        let text = match view.command_version(node) {
            Some(version) if version >= version_for(view) => continue,
            Some(_) => format!(
                "ERR node {node} runs an older version that does not support the autopilot; \
                 upgrade it first"
            ),
            None => format!(
                "ERR node {node} is down and its version is unknown; start it or remove it before \
                 the autopilot is first turned on"
            ),
        };
        return Err(CommandError::formatted(text));
    }
    Ok(())
}
