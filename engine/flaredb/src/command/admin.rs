//! FLARE.ADMIN: low-level operations on one node or group. `flaredb admin` combines them into
//! multi-step procedures.

use std::net::SocketAddr;
use std::time::Duration;

use engine::{
    AdminOp, ConfChange, ConfStep, GROUP_NUMBER_MAX, GroupId, Index, NodeId, NodeRecord, NodeSpec,
    Op,
};

use super::{Action, Call, CommandError, CommandResult, Merge, Spec, Target, autopilot, handoffs};
use crate::kv::COMMAND_VERSION;
use crate::spec::{ADMIN, KEYSPACE, Keys, LOADING, Meta, NO_SCRIPT, STALE};

pub(super) const COMMANDS: &[Spec] =
    &[Meta::new("flare.admin", -2, Keys::None, NO_SCRIPT | LOADING | STALE | ADMIN)
        .summary("Runs the low-level cluster operations used by flaredb admin.")
        .with_subcommands(SUBCOMMANDS)];

const SUBCOMMANDS: &[Spec] = &[
    Meta::sub("me", 2)
        .summary(
            "Returns the node ID, cluster ID, core and group counts, peer address and command \
             version.",
        )
        .run(me),
    Meta::sub("groups", 2).summary("Reports the status of every local replica.").run(groups),
    Meta::sub("nodes", 2).summary("Lists the known nodes.").run(nodes),
    Meta::sub("status", 3)
        .docs("group", "Reports the status of a group's local replica.")
        .run(|call| at(group(call)?, AdminOp::Status)),
    Meta::sub("change", -4)
        .docs(
            "group {LEAVE | {role node} ...}",
            "Changes a group's membership. LEAVE exits joint consensus.",
        )
        .run(change),
    Meta::sub("transfer", 4)
        .docs("group node", "Transfers a group's leadership to another node.")
        .run(|call| at(group(call)?, AdminOp::Transfer(NodeId(number(call, 3)?)))),
    Meta::sub("life", 3)
        .docs("group", "Returns the full group ID, including its generation.")
        .run(|call| at(group(call)?, AdminOp::Life)),
    Meta::sub("create", -4)
        .docs(
            "group node ...",
            "Creates the local replica of a new group with these voters. Run it on every voter.",
        )
        .run(create),
    Meta::sub("join", 3)
        .docs("group", "Creates an empty local replica for the leader to add.")
        .run(|call| at(group(call)?, AdminOp::Join)),
    Meta::sub("drop", 4)
        .docs(
            "group epoch",
            "Deletes the local replica, unless it is a member at log index epoch or later.",
        )
        .run(drop_replica),
    Meta::sub("destroy", 3)
        .docs(
            "group",
            "Deletes the local replica and marks the group as destroyed. Run it on every node.",
        )
        .run(|call| at(group(call)?, AdminOp::Drop { epoch: Index(0), gone: true })),
    Meta::sub("campaign", 3)
        .docs("group", "Starts an election with this node as the candidate.")
        .run(|call| at(group(call)?, AdminOp::Campaign)),
    Meta::sub("node", -6)
        .docs(
            "id version peer client [REMOVED]",
            "Records a node's addresses or marks it as removed.",
        )
        .run(node),
    Meta::sub("drain", 3)
        .docs(
            "{ON | OFF}",
            "Moves all leadership off this node (ON) or allows it to lead again (OFF).",
        )
        .run(drain),
    Meta::sub("snapshot", 4)
        .docs("group entry", "Requests a snapshot that covers a log index.")
        .run(snapshot),
    Meta::sub("part", 5)
        .with_flags(KEYSPACE)
        .docs("group index offset", "Returns a chunk of a snapshot file.")
        .run(part),
    Meta::sub("cut", 4)
        .with_flags(KEYSPACE)
        .docs("address request", "Runs one step of a consistent backup.")
        .run(cut),
    Meta::sub("slots", 2).summary("Returns this node's slot table as JSON.").run(handoffs::slots),
    Meta::sub("sync", 3)
        .docs("group", "Updates this node's slot table from the group's leader.")
        .run(handoffs::sync),
    Meta::sub("ownership", 3)
        .docs("group", "Returns a group's slots and handoffs as JSON.")
        .run(handoffs::ownership),
    Meta::sub("slotbytes", 4)
        .docs("group cursor", "Returns one page of a group's memory use by slot.")
        .run(handoffs::slot_bytes),
    Meta::sub("handoff", -6)
        .docs(
            "group first last target [RETIRE]",
            "Starts moving a group's slots within a range to another group.",
        )
        .run(handoffs::handoff),
    Meta::sub("cancel", 3)
        .docs("group", "Cancels the slot handoff from a group, unless it is committed.")
        .run(handoffs::cancel),
    Meta::sub("adopt", 6)
        .docs("group first last epoch", "Makes a group serve slots without an owner.")
        .run(handoffs::adopt),
    Meta::sub("autopilot", -3)
        .docs("operation [argument ...]", "Reads or writes the autopilot record.")
        .run(autopilot::autopilot),
];

/// For this long after its start, a node presumes that the peers which it has not met yet run.
const FIRST_CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Identifies this node and its cluster, for programs that must not mistake one cluster for
/// another.
fn me(call: &mut Call<'_>) -> CommandResult {
    let view = call.view;
    let (node, cluster, shards) = (view.node(), view.cluster_id(), view.shards().len());
    let (groups, replicas) = (call.server().slots().groups(), call.server().wanted_voters());
    let peer = view.peer_addr().map(|addr| format!(" peer={addr}")).unwrap_or_default();
    let uuid = view.cluster_uuid().map(|uuid| format!(" uuid={uuid:032x}")).unwrap_or_default();
    let hostnames: Vec<String> =
        view.nodes().iter().filter_map(|node| call.server().names().hostname(node.id)).collect();
    let hosts = if hostnames.is_empty() {
        String::new()
    } else {
        format!(" hosts={}", hostnames.join(","))
    };
    let members = view.nodes();
    let is_expected = |id| view.uptime() < FIRST_CONNECTION_TIMEOUT && !view.has_connected(id);
    let running = members.iter().filter(|it| view.is_connected(it.id) || is_expected(it.id));
    let running = Vec::from_iter(running.map(|member| member.id.to_string())).join(",");
    let text = format!(
        "node={node} cluster={cluster:032x} cores={shards} groups={groups}{peer} \
         commands={COMMAND_VERSION} replicas={replicas} running={running}{hosts}{uuid}\n"
    );
    call.reply_bulk(text.as_bytes())
}

/// Sends `op` to every shard, addressing each by a group number that maps to it.
fn everywhere(call: &Call<'_>, op: AdminOp) -> CommandResult {
    let all = (0..call.view.shards().len() as u64).map(GroupId).collect();
    Ok(Action::FanOut(Target::Shards(all), Merge::Text, Op::Admin(Box::new(op))))
}

fn at(group: GroupId, op: AdminOp) -> CommandResult {
    Ok(Action::FanOut(Target::Shards(vec![group]), Merge::Text, Op::Admin(Box::new(op))))
}

pub(super) fn number(call: &Call<'_>, place: usize) -> Result<u64, CommandError> {
    u64::try_from(call.integer(place)?).map_err(|_| CommandError::NOT_AN_INTEGER)
}

fn group(call: &Call<'_>) -> Result<GroupId, CommandError> {
    number(call, 2).map(GroupId)
}

fn groups(call: &mut Call<'_>) -> CommandResult {
    everywhere(call, AdminOp::Groups)
}

fn nodes(_: &mut Call<'_>) -> CommandResult {
    at(GroupId(0), AdminOp::Nodes)
}

/// CHANGE group [AT entry] (VOTER node | LEARNER node | REMOVE node)... or CHANGE group LEAVE. With
/// AT only if this entry holds the newest configuration.
fn change(call: &mut Call<'_>) -> CommandResult {
    let group = group(call)?;
    if call.is(3, "leave") && call.args.len() == 4 {
        return at(group, AdminOp::Change { change: ConfChange::Leave, epoch: None });
    }
    let epoch = if call.is(3, "at") { Some(Index(number(call, 4)?)) } else { None };
    let first = if epoch.is_some() { 5 } else { 3 };
    let mut steps = Vec::new();
    for place in (first..call.args.len()).step_by(2) {
        let node = NodeId(number(call, place + 1)?);
        steps.push(match call.args.at(place).to_ascii_lowercase().as_slice() {
            b"voter" => ConfStep::AddVoter(node),
            b"learner" => ConfStep::AddLearner(node),
            b"remove" => ConfStep::Remove(node),
            _ => return Err(CommandError::SYNTAX),
        });
    }
    if steps.is_empty() {
        return Err(CommandError::SYNTAX);
    }
    at(group, AdminOp::Change { change: ConfChange::new(steps), epoch })
}

fn create(call: &mut Call<'_>) -> CommandResult {
    let (id, server) = (group(call)?, call.server());
    let exists = call.view.with_group(id, |spec| spec.id == id) == Some(true);
    if !exists && server.slots().range_of(id).is_some() && !server.slot_table().is_initial() {
        return Err(CommandError::INITIAL_GROUP);
    }
    let voters = (3..call.args.len()).map(|place| number(call, place).map(NodeId));
    at(group(call)?, AdminOp::Create(voters.collect::<Result<_, _>>()?))
}

fn drop_replica(call: &mut Call<'_>) -> CommandResult {
    at(group(call)?, AdminOp::Drop { epoch: Index(number(call, 3)?), gone: false })
}

fn addr(call: &Call<'_>, place: usize) -> Result<SocketAddr, CommandError> {
    let text = std::str::from_utf8(call.args.at(place)).map_err(|_| CommandError::BAD_ADDRESS)?;
    text.parse().map_err(|_| CommandError::BAD_ADDRESS)
}

/// NODE id version peer client [REMOVED]; a client address of `-` means that there is none.
fn node(call: &mut Call<'_>) -> CommandResult {
    let id = NodeId(number(call, 2)?);
    let removed = call.args.len() == 7 && call.is(6, "removed");
    if id == NodeId(0) || call.args.len() > 6 && !removed {
        return Err(CommandError::SYNTAX);
    }
    let client_addr = if call.is(5, "-") { None } else { Some(addr(call, 5)?) };
    let spec = NodeSpec { id, peer_addr: addr(call, 4)?, client_addr };
    let record = NodeRecord { spec, version: number(call, 3)?, removed };
    at(GroupId(0), AdminOp::Node(record))
}

fn drain(call: &mut Call<'_>) -> CommandResult {
    let draining = match () {
        () if call.is(2, "on") => true,
        () if call.is(2, "off") => false,
        () => return Err(CommandError::SYNTAX),
    };
    everywhere(call, AdminOp::Drain(draining))
}

/// SNAPSHOT group entry: requests a snapshot that covers this entry.
fn snapshot(call: &mut Call<'_>) -> CommandResult {
    at(group(call)?, AdminOp::Snapshot(Index(number(call, 3)?)))
}

/// PART group index offset: a part of the file of the snapshot that ends at this index.
fn part(call: &mut Call<'_>) -> CommandResult {
    let (index, offset) = (Index(number(call, 3)?), number(call, 4)?);
    at(group(call)?, AdminOp::SnapshotPart { index, offset })
}

/// CUT address request: passes on a request of an [`engine::CutTransport`].
fn cut(call: &mut Call<'_>) -> CommandResult {
    let address = group(call)?;
    if address.number() <= GROUP_NUMBER_MAX {
        return Err(CommandError::SYNTAX);
    }
    // The second word of a request is its kind. Kind 11 is any admin step, such as DESTROY.
    let kind =
        call.args.at(3).get(8..).and_then(<[u8]>::first_chunk).map(|it| u64::from_le_bytes(*it));
    if !call.session.is_unrestricted() && !matches!(kind, Some(1..=10 | 12 | 13)) {
        return Err(CommandError::of("NOPERM this user may only send the requests of a backup"));
    }
    let op = Op::Read(call.args.at(3).to_vec().into());
    Ok(Action::FanOut(Target::Shards(vec![address]), Merge::Text, op))
}
