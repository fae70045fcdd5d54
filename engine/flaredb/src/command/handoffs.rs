//! The FLARE.ADMIN subcommands for slot handoffs. Any node accepts them, and forwards them to the
//! group's leader.

use engine::{GroupId, Op};

use super::admin::number;
use super::{Action, Call, CommandError, CommandResult, Merge, Target};
use crate::kv::handoff::{Control, Inspect};
use crate::slots::SlotRange;

/// SLOTS: this node's slot table.
pub(super) fn slots(call: &mut Call<'_>) -> CommandResult {
    let json = serde_json::to_vec(&*call.server().slot_table().assignments());
    call.reply_bulk(&json.map_err(|error| CommandError::formatted(format!("ERR {error}")))?)
}

/// SYNC group
pub(super) fn sync(call: &mut Call<'_>) -> CommandResult {
    let target = Target::Leader(existing_group(call, 2)?);
    Ok(Action::FanOut(target, Merge::SlotTable, Op::Read(Inspect::SlotTable.encode())))
}

/// OWNERSHIP group
pub(super) fn ownership(call: &mut Call<'_>) -> CommandResult {
    ask_leader(call, Op::Read(Inspect::Ownership.encode()))
}

/// SLOTBYTES group cursor
pub(super) fn slot_bytes(call: &mut Call<'_>) -> CommandResult {
    ask_leader(call, Op::Read(Inspect::SlotBytes(number(call, 3)?).encode()))
}

/// HANDOFF group first last target [RETIRE]
pub(super) fn handoff(call: &mut Call<'_>) -> CommandResult {
    let retire = call.args.len() == 7 && call.is(6, "retire");
    if call.args.len() > 6 && !retire {
        return Err(CommandError::SYNTAX);
    }
    let (range, to) = (range(call)?, existing_group(call, 5)?);
    control(call, Control::Start { to, range, retire, batch_bytes: Control::BATCH_BYTES })
}

/// CANCEL group
pub(super) fn cancel(call: &mut Call<'_>) -> CommandResult {
    control(call, Control::Cancel)
}

/// ADOPT group first last epoch
pub(super) fn adopt(call: &mut Call<'_>) -> CommandResult {
    let range = range(call)?;
    // Later handoffs must be able to raise it.
    let epoch = i32::try_from(number(call, 5)?).map_err(|_| CommandError::NOT_AN_INT)? as u32;
    let adopter = existing_group(call, 2)?.number();
    let known = call.server().slot_table().assignments();
    for owner in known.iter().filter(|known| known.slots.overlap(range).is_some()) {
        let exists = call.view.with_group(GroupId(owner.group), |_| ()).is_some();
        let text = if exists && owner.group != adopter {
            format!("ERR some of the slots are assigned to group {}, which exists", owner.group)
        } else if epoch <= owner.epoch {
            format!("ERR the epoch must be higher than {}, which these slots have", owner.epoch)
        } else {
            continue;
        };
        return Err(CommandError::formatted(text));
    }
    control(call, Control::Adopt { range, epoch })
}

fn control(call: &Call<'_>, control: Control) -> CommandResult {
    ask_leader(call, Op::Write(control.encode()))
}

fn ask_leader(call: &Call<'_>, op: Op) -> CommandResult {
    Ok(Action::FanOut(Target::Leader(existing_group(call, 2)?), Merge::One, op))
}

/// The full ID of the group that an argument names. Generation 0 stands for the current one.
fn existing_group(call: &Call<'_>, place: usize) -> Result<GroupId, CommandError> {
    let given = GroupId(number(call, place)?);
    let current = call.view.with_group(given, |spec| spec.id);
    let current = current.filter(|current| *current == given || given.generation() == 0);
    current.ok_or_else(|| CommandError::formatted(format!("ERR unknown group {}", given.0)))
}

fn range(call: &Call<'_>) -> Result<SlotRange, CommandError> {
    let slot = |place| number(call, place).map(|slot| u16::try_from(slot).unwrap_or(u16::MAX));
    let range = SlotRange { first: slot(3)?, last: slot(4)? };
    if range.is_valid() { Ok(range) } else { Err(CommandError::BAD_SLOT_RANGE) }
}
