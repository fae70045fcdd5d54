//! SENTINEL: the commands with which clients find a node. Each standalone port is a Sentinel, and
//! names itself as the master unless another node would serve better.

use std::net::SocketAddr;

use engine::{GroupId, NodeId};

use super::{Action, Call, CommandError, CommandResult, Spec};
use crate::spec::{Keys, LOADING, Meta, NO_SCRIPT, STALE};
use crate::state::topology::Endpoint;

pub(super) const COMMANDS: &[Spec] =
    &[Meta::new("sentinel", -2, Keys::None, NO_SCRIPT | LOADING | STALE)
        .summary("Tells Sentinel clients which standalone port to use.")
        .with_subcommands(SENTINEL)];

const SENTINEL: &[Spec] = &[
    Meta::sub("get-master-addr-by-name", 3)
        .docs("name", "Returns the address of a node that serves all keys.")
        .run(master_addr),
    Meta::sub("master", 3).docs("name", "Describes that node.").run(master),
    Meta::sub("masters", 2).summary("Describes that node, in a list.").run(masters),
    Meta::sub("sentinels", 3).docs("name", "Describes the other nodes.").run(sentinels),
    Meta::sub("replicas", 3)
        .docs("name", "Returns no replicas: all nodes take writes.")
        .run(replicas),
    Meta::sub("slaves", 3).docs("name", "Does the same as SENTINEL REPLICAS.").run(replicas),
    Meta::sub("myid", 2).summary("Returns the ID of this node.").run(myid),
];

type Node = (NodeId, SocketAddr);

fn own_node(call: &Call<'_>) -> Result<Node, CommandError> {
    let (server, id) = (call.server(), call.view.node());
    let addr = server.standalone_addr_of(call.view, id).ok_or(CommandError::of(
        "ERR SENTINEL needs the standalone port; set `standalone` on this node",
    ))?;
    // A node that advertises loopback may still be reached from other machines.
    let reached = server.clients().get(&call.session.id).and_then(|entry| entry.stats.local_addr);
    let reached = reached.filter(|_| addr.ip().is_loopback() && call.session.standalone);
    Ok((id, reached.map_or(addr, |it| SocketAddr::new(it.ip().to_canonical(), it.port()))))
}

fn other_nodes(call: &Call<'_>) -> Vec<Node> {
    let (view, nodes) = (call.view, call.view.nodes());
    let others = nodes.iter().map(|node| node.id).filter(|id| *id != view.node());
    others.filter_map(|id| Some((id, call.server().standalone_addr_of(view, id)?))).collect()
}

/// Returns `None` if the client should ask the next Sentinel. Only an impaired node names a peer:
/// the peers of one that is cut off are no better.
fn serving_node(call: &Call<'_>) -> Result<Option<Node>, CommandError> {
    let own = own_node(call)?;
    if call.server().reason_not_to_serve(call.view).is_none() {
        return Ok(Some(own));
    }
    let conditions = call.view.conditions();
    let is_healthy = |id| conditions.iter().any(|it| it.node == id && it.impairment.is_none());
    Ok(other_nodes(call).into_iter().find(|(id, _)| !is_healthy(own.0) && is_healthy(*id)))
}

fn check_name(call: &Call<'_>) -> Result<(), CommandError> {
    let is_known = call.args.at(2) == call.server().sentinel_name().as_bytes();
    is_known.then_some(()).ok_or(CommandError::of("ERR No such master with that name"))
}

fn run_id(call: &Call<'_>, node: NodeId) -> String {
    Endpoint::of(call.view, node, GroupId(0)).name(call.view)
}

fn describe(call: &mut Call<'_>, (id, addr): Node, more: &[(&str, &str)]) {
    let (ip, port, run_id) = (addr.ip().to_string(), addr.port().to_string(), run_id(call, id));
    let (mut writer, fields) = (call.writer(), [("ip", &*ip), ("port", &port), ("runid", &run_id)]);
    writer.map(more.len() + fields.len());
    for (name, value) in more.iter().chain(&fields) {
        writer.bulk(name.as_bytes());
        writer.bulk(value.as_bytes());
    }
}

fn describe_master(call: &mut Call<'_>, is_listed: bool) -> CommandResult {
    let (serving, own) = (serving_node(call)?, own_node(call)?);
    let (name, nodes) = (call.server().sentinel_name().to_owned(), call.view.nodes().len());
    let fields = [
        ("name", &*name),
        ("flags", if serving.is_some() { "master" } else { "s_down,master" }),
        ("role-reported", "master"),
        ("num-slaves", "0"),
        ("num-other-sentinels", &nodes.saturating_sub(1).to_string()),
        ("quorum", &(nodes / 2 + 1).to_string()),
    ];
    if is_listed {
        call.writer().array(1);
    }
    describe(call, serving.unwrap_or(own), &fields);
    Ok(Action::Replied)
}

fn master_addr(call: &mut Call<'_>) -> CommandResult {
    let node = serving_node(call)?.filter(|_| check_name(call).is_ok());
    let mut writer = call.writer();
    match node {
        Some((_, addr)) => {
            writer.array(2);
            writer.bulk(addr.ip().to_string().as_bytes());
            writer.bulk(addr.port().to_string().as_bytes());
        }
        None => writer.nil_array(),
    }
    Ok(Action::Replied)
}

fn master(call: &mut Call<'_>) -> CommandResult {
    check_name(call)?;
    describe_master(call, false)
}

fn masters(call: &mut Call<'_>) -> CommandResult {
    describe_master(call, true)
}

fn sentinels(call: &mut Call<'_>) -> CommandResult {
    check_name(call)?;
    let others = other_nodes(call);
    call.writer().array(others.len());
    for node @ (id, _) in others {
        let is_up = call.view.is_connected(id);
        let flags = if is_up { "sentinel" } else { "s_down,sentinel,disconnected" };
        describe(call, node, &[("name", &run_id(call, id)), ("flags", flags)]);
    }
    Ok(Action::Replied)
}

fn replicas(call: &mut Call<'_>) -> CommandResult {
    check_name(call)?;
    call.writer().array(0);
    Ok(Action::Replied)
}

fn myid(call: &mut Call<'_>) -> CommandResult {
    let id = run_id(call, call.view.node());
    call.reply_bulk(id.as_bytes())
}
