//! FLARE.ADMIN: low-level operations on one node or group. `flaredb admin` combines them into
//! multi-step procedures.

use std::net::SocketAddr;

use engine::{
    AdminOp, ConfChange, ConfStep, GROUP_NUMBER_MAX, GroupId, Index, NodeId, NodeRecord, NodeSpec,
    Op,
};

use super::{Action, Call, CommandError, CommandResult, Merge, Sub, Target, autopilot, handoffs};
use crate::kv::COMMAND_VERSION;

pub(super) static ADMIN: [Sub; 26] = [
    Sub { name: "me", arity: 2, run: me },
    Sub { name: "groups", arity: 2, run: groups },
    Sub { name: "nodes", arity: 2, run: nodes },
    Sub { name: "status", arity: 3, run: status },
    Sub { name: "change", arity: -4, run: change },
    Sub { name: "transfer", arity: 4, run: transfer },
    Sub { name: "life", arity: 3, run: life },
    Sub { name: "create", arity: -4, run: create },
    Sub { name: "join", arity: 3, run: join },
    Sub { name: "drop", arity: 4, run: drop_replica },
    Sub { name: "destroy", arity: 3, run: destroy },
    Sub { name: "campaign", arity: 3, run: campaign },
    Sub { name: "node", arity: -6, run: node },
    Sub { name: "drain", arity: 3, run: drain },
    Sub { name: "snapshot", arity: 4, run: snapshot },
    Sub { name: "part", arity: 5, run: part },
    Sub { name: "cut", arity: 4, run: cut },
    Sub { name: "slots", arity: 2, run: handoffs::slots },
    Sub { name: "sync", arity: 3, run: handoffs::sync },
    Sub { name: "upgraded", arity: 2, run: handoffs::upgraded },
    Sub { name: "ownership", arity: 3, run: handoffs::ownership },
    Sub { name: "slotbytes", arity: 4, run: handoffs::slot_bytes },
    Sub { name: "handoff", arity: -6, run: handoffs::handoff },
    Sub { name: "cancel", arity: 3, run: handoffs::cancel },
    Sub { name: "adopt", arity: 6, run: handoffs::adopt },
    Sub { name: "autopilot", arity: -3, run: autopilot::autopilot },
];

/// Who answers here, for programs that must not mistake one cluster for another.
fn me(call: &mut Call<'_>) -> CommandResult {
    let view = call.view;
    let (node, cluster, shards) = (view.node(), view.cluster_id(), view.shards().len());
    let groups = call.server().slots().groups();
    let peer = view.peer_addr().map(|addr| format!(" peer={addr}")).unwrap_or_default();
    let text = format!(
        "node={node} cluster={cluster:032x} cores={shards} groups={groups}{peer} \
         commands={COMMAND_VERSION}\n"
    );
    call.writer().bulk(text.as_bytes());
    Ok(Action::Replied)
}

/// Asks every shard, by a number of which the shard is known.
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

fn status(call: &mut Call<'_>) -> CommandResult {
    at(group(call)?, AdminOp::Status)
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

fn transfer(call: &mut Call<'_>) -> CommandResult {
    at(group(call)?, AdminOp::Transfer(NodeId(number(call, 3)?)))
}

fn life(call: &mut Call<'_>) -> CommandResult {
    at(group(call)?, AdminOp::Life)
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

fn join(call: &mut Call<'_>) -> CommandResult {
    at(group(call)?, AdminOp::Join)
}

fn drop_replica(call: &mut Call<'_>) -> CommandResult {
    at(group(call)?, AdminOp::Drop { epoch: Index(number(call, 3)?), gone: false })
}

fn destroy(call: &mut Call<'_>) -> CommandResult {
    at(group(call)?, AdminOp::Drop { epoch: Index(0), gone: true })
}

fn campaign(call: &mut Call<'_>) -> CommandResult {
    at(group(call)?, AdminOp::Campaign)
}

fn addr(call: &Call<'_>, place: usize) -> Result<SocketAddr, CommandError> {
    let text = std::str::from_utf8(call.args.at(place)).map_err(|_| CommandError::BAD_ADDRESS)?;
    text.parse().map_err(|_| CommandError::BAD_ADDRESS)
}

/// NODE id version peer client [REMOVED]; a client address of `-` is none.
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

/// SNAPSHOT group entry: has one taken that covers this entry.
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
    let op = Op::Read(call.args.at(3).to_vec().into());
    Ok(Action::FanOut(Target::Shards(vec![address]), Merge::Text, op))
}
