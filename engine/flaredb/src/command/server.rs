//! Server commands: INFO, ROLE, TIME, MODULE, WAIT and WAITAOF.

use super::{Action, Call, CommandError, CommandResult, Sub};
use crate::command::info;

pub(super) static MODULE: [Sub; 1] = [Sub { name: "list", arity: 2, run: modules }];

fn modules(call: &mut Call<'_>) -> CommandResult {
    call.writer().array(0);
    Ok(Action::Replied)
}

/// Nobody is called a replica, as in INFO: every node leads some groups and follows in others.
pub(super) fn role(call: &mut Call<'_>) -> CommandResult {
    let mut writer = call.writer();
    writer.array(3);
    writer.bulk(b"master");
    writer.integer(0);
    writer.array(0);
    Ok(Action::Replied)
}

pub(super) fn info(call: &mut Call<'_>) -> CommandResult {
    let sections: Vec<Vec<u8>> = call.args.from(1).map(<[u8]>::to_ascii_lowercase).collect();
    // Monitoring depends on the other sections, so they are served in any state.
    if sections == [b"keyspace"] {
        super::keys::check_slots_known(call)?;
    }
    let text = info::text(call.session, call.view, call.now, &sections);
    call.writer().verbatim(&text);
    Ok(Action::Replied)
}

pub(super) fn time(call: &mut Call<'_>) -> CommandResult {
    let (seconds, micros) = (call.micros / 1_000_000, call.micros % 1_000_000);
    let mut writer = call.writer();
    writer.array(2);
    writer.bulk(seconds.to_string().as_bytes());
    writer.bulk(micros.to_string().as_bytes());
    Ok(Action::Replied)
}

fn check_timeout(call: &Call<'_>, number: usize) -> Result<(), CommandError> {
    match call.integer(number) {
        Ok(0..) => Ok(()),
        Ok(_) => Err(CommandError::TIMEOUT),
        Err(_) => Err(CommandError::BAD_TIMEOUT),
    }
}

/// A write is answered when a majority has it, so all that was answered is on so many other nodes:
/// no need to wait.
pub(super) fn wait(call: &mut Call<'_>) -> CommandResult {
    call.integer(1)?;
    check_timeout(call, 2)?;
    let replicas = call.server().settings().replicas.max(1);
    call.reply_integer((replicas / 2) as i64)
}

/// The same: what was answered is durable here and there.
pub(super) fn waitaof(call: &mut Call<'_>) -> CommandResult {
    if !(0..=1).contains(&call.integer(1)?) {
        return Err(CommandError::BAD_WAIT_LOCAL);
    }
    call.integer(2)?;
    check_timeout(call, 3)?;
    let others = call.server().settings().replicas.max(1) / 2;
    let mut writer = call.writer();
    writer.array(2);
    writer.integer(1);
    writer.integer(others as i64);
    Ok(Action::Replied)
}
