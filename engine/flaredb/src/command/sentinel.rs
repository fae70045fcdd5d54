//! SENTINEL: the commands with which clients find a node. [`Sentinel`] decides the roles.

use engine::GroupId;

use super::{Action, Call, CommandError, CommandResult, Spec};
use crate::spec::{Keys, LOADING, Meta, NO_SCRIPT, STALE};
use crate::state::sentinel::{Instance, Sentinel};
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
    Meta::sub("replicas", 3).docs("name", "Describes the other nodes as replicas.").run(replicas),
    Meta::sub("slaves", 3).docs("name", "Does the same as SENTINEL REPLICAS.").run(replicas),
    Meta::sub("myid", 2).summary("Returns the ID of this node.").run(myid),
];

fn sentinel<'a>(call: &'a Call<'_>) -> Sentinel<'a> {
    let server = call.server();
    let reached = server.clients().get(&call.session.id).and_then(|it| it.reached_standalone_ip());
    Sentinel::new(server, call.view, reached)
}

fn own_instance(call: &Call<'_>) -> Result<Instance, CommandError> {
    sentinel(call).instance(call.view.node()).ok_or(CommandError::of(
        "ERR SENTINEL needs the standalone port; set `standalone` on this node",
    ))
}

fn check_name(call: &Call<'_>) -> Result<(), CommandError> {
    let is_known = call.args.at(2) == call.server().sentinel_name().as_bytes();
    is_known.then_some(()).ok_or(CommandError::of("ERR No such master with that name"))
}

fn describe(call: &mut Call<'_>, instance: &Instance, more: &[(&str, &str)]) {
    let (ip, port) = (instance.address.host(), instance.address.port().to_string());
    let run_id = instance.run_id(call.view);
    let (mut writer, fields) = (call.writer(), [("ip", &*ip), ("port", &port), ("runid", &run_id)]);
    writer.map(more.len() + fields.len());
    for (name, value) in more.iter().chain(&fields) {
        writer.bulk(name.as_bytes());
        writer.bulk(value.as_bytes());
    }
}

fn describe_master(call: &mut Call<'_>, is_listed: bool) -> CommandResult {
    let (serving, own) = (sentinel(call).master(), own_instance(call)?);
    let replicas = sentinel(call).instances_except(own.node).len();
    let (name, nodes) = (call.server().sentinel_name().to_owned(), call.view.nodes().len());
    let fields = [
        ("name", &*name),
        ("flags", if serving.is_some() { "master" } else { "s_down,master" }),
        ("role-reported", "master"),
        ("num-slaves", &replicas.to_string()),
        ("num-other-sentinels", &nodes.saturating_sub(1).to_string()),
        ("quorum", &(nodes / 2 + 1).to_string()),
    ];
    if is_listed {
        call.writer().array(1);
    }
    describe(call, &serving.unwrap_or(own), &fields);
    Ok(Action::Replied)
}

fn master_addr(call: &mut Call<'_>) -> CommandResult {
    own_instance(call)?;
    let node = sentinel(call).master().filter(|_| check_name(call).is_ok());
    let mut writer = call.writer();
    match node {
        Some(Instance { address, .. }) => {
            writer.array(2);
            writer.bulk(address.host().as_bytes());
            writer.bulk(address.port().to_string().as_bytes());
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
    let others = sentinel(call).instances_except(call.view.node());
    call.writer().array(others.len());
    for other in others {
        let is_up = call.view.is_connected(other.node);
        let flags = if is_up { "sentinel" } else { "s_down,sentinel,disconnected" };
        let name = other.run_id(call.view);
        describe(call, &other, &[("name", &*name), ("flags", flags)]);
    }
    Ok(Action::Replied)
}

fn replicas(call: &mut Call<'_>) -> CommandResult {
    check_name(call)?;
    // A node that names no master has no replicas to recommend either.
    let Some(master) = sentinel(call).master() else {
        call.writer().array(0);
        return Ok(Action::Replied);
    };
    let replicas = sentinel(call).instances_except(master.node);
    let (master_host, master_port) = (master.address.host(), master.address.port().to_string());
    call.writer().array(replicas.len());
    for replica in replicas {
        let (name, is_up) = (replica.address.to_string(), sentinel(call).is_up(replica.node));
        let fields = [
            ("name", &*name),
            ("flags", if is_up { "slave" } else { "s_down,slave,disconnected" }),
            ("role-reported", "slave"),
            ("master-link-status", if is_up { "ok" } else { "err" }),
            ("master-link-down-time", "0"),
            ("master-host", &*master_host),
            ("master-port", &*master_port),
            ("slave-priority", "100"),
            ("slave-repl-offset", "0"),
        ];
        describe(call, &replica, &fields);
    }
    Ok(Action::Replied)
}

fn myid(call: &mut Call<'_>) -> CommandResult {
    let id = Endpoint::of(call.view, call.view.node(), GroupId(0)).name(call.view);
    call.reply_bulk(id.as_bytes())
}
