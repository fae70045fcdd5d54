//! SENTINEL: the commands with which clients find a node. [`Sentinel`] decides the roles.

use engine::GroupId;

use super::{Action, Call, CommandError, CommandResult, Role, Spec};
use crate::spec::{Keys, LOADING, Meta, NO_SCRIPT, STALE, WRITE};
use crate::state::Port;
use crate::state::sentinel::{DOWN_AFTER_MS, Instance, Sentinel};
use crate::state::topology::Endpoint;

pub(super) const COMMANDS: &[Spec] =
    &[Meta::new("sentinel", -2, Keys::None, NO_SCRIPT | LOADING | STALE)
        .summary("Tells Sentinel clients which standalone port to use.")
        .with_subcommands(SENTINEL)
        .role(Role::Sentinel)];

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
    Meta::sub("ckquorum", 3)
        .docs("name", "Checks that enough nodes are connected to elect a master.")
        .run(ckquorum),
];

/// The commands of the Sentinel port, which are those of Redis Sentinel.
const SENTINEL_PORT_COMMANDS: &[&str] = &[
    "acl",
    "auth",
    "client",
    "command",
    "hello",
    "info",
    "ping",
    "psubscribe",
    "publish",
    "punsubscribe",
    "role",
    "sentinel",
    "subscribe",
    "unsubscribe",
];

const NO_STANDALONE_PORT: CommandError =
    CommandError::of("ERR SENTINEL needs the standalone port; set `standalone` on this node");

/// A field of an instance's description.
type Field = (&'static str, String);

impl Port {
    /// Returns whether the port knows a command.
    #[inline]
    pub(crate) fn has_command(self, spec: &Spec) -> bool {
        self != Self::Sentinel || SENTINEL_PORT_COMMANDS.contains(&spec.name)
    }

    /// Refuses a known command that the port's role forbids.
    #[inline]
    pub(crate) fn check_role(self, spec: &Spec) -> Result<(), CommandError> {
        match self {
            Self::Replica if spec.has(WRITE) => Err(CommandError::READ_ONLY_REPLICA),
            Self::Sentinel if spec.publishes() => Err(CommandError::SENTINEL_PUBLISH),
            _ => Ok(()),
        }
    }
}

fn sentinel<'a>(call: &'a Call<'_>) -> Sentinel<'a> {
    call.session.sentinel(call.view)
}

fn check_name(call: &Call<'_>) -> Result<(), CommandError> {
    let is_known = call.args.at(2) == call.server().sentinel_name().as_bytes();
    is_known.then_some(()).ok_or(CommandError::of("ERR No such master with that name"))
}

/// Returns the fields that every instance has, in Redis's order, on which some clients rely. A node
/// sends no pings, so their times are zero.
fn common_fields(
    call: &Call<'_>,
    instance: &Instance,
    (name, role): (String, &str),
    is_up: bool,
) -> Vec<Field> {
    let flags = if is_up { role.to_owned() } else { format!("s_down,{role},disconnected") };
    let mut fields = vec![
        ("name", name),
        ("ip", instance.address.host()),
        ("port", instance.address.port().to_string()),
        ("runid", instance.run_id(call.view)),
        ("flags", flags),
        ("link-pending-commands", "0".into()),
        ("link-refcount", "1".into()),
        ("last-ping-sent", "0".into()),
        ("last-ok-ping-reply", "0".into()),
        ("last-ping-reply", "0".into()),
    ];
    if !is_up {
        fields.push(("s-down-time", "0".into()));
    }
    fields.push(("down-after-milliseconds", DOWN_AFTER_MS.to_string()));
    fields
}

/// Returns the fields that a master and a replica have in common.
fn role_fields(role: &str) -> [Field; 3] {
    [
        ("info-refresh", "0".into()),
        ("role-reported", role.into()),
        ("role-reported-time", "0".into()),
    ]
}

fn master_fields(call: &Call<'_>) -> Result<Vec<Field>, CommandError> {
    let sentinel = sentinel(call);
    let (master, is_up) = sentinel.described_master().ok_or(NO_STANDALONE_PORT)?;
    let name = call.server().sentinel_name().to_owned();
    let mut fields = common_fields(call, &master, (name, "master"), is_up);
    fields.extend(role_fields("master"));
    fields.extend([
        ("config-epoch", sentinel.epoch().to_string()),
        ("num-slaves", sentinel.replicas(master.node).len().to_string()),
        ("num-other-sentinels", other_sentinel_count(call).to_string()),
        ("quorum", sentinel.quorum().to_string()),
        // A failover is one message, so these have only Redis's defaults.
        ("failover-timeout", "180000".into()),
        ("parallel-syncs", "1".into()),
    ]);
    Ok(fields)
}

/// Counts the nodes that take part in an election, even those whose ports are not known yet.
fn other_sentinel_count(call: &Call<'_>) -> usize {
    call.view.node_count().saturating_sub(1)
}

fn replica_fields(
    call: &Call<'_>,
    replica: &Instance,
    master: &Instance,
    is_up: bool,
) -> Vec<Field> {
    let mut fields = common_fields(call, replica, (replica.address.to_string(), "slave"), is_up);
    fields.extend(role_fields("slave"));
    fields.extend([
        ("master-link-down-time", "0".into()),
        ("master-link-status", if is_up { "ok" } else { "err" }.into()),
        ("master-host", master.address.host()),
        ("master-port", master.address.port().to_string()),
        ("slave-priority", "100".into()),
        ("slave-repl-offset", "0".into()),
        ("replica-announced", "1".into()),
    ]);
    fields
}

fn sentinel_fields(call: &Call<'_>, other: &Instance) -> Vec<Field> {
    let (name, is_up) = (other.run_id(call.view), call.view.is_connected(other.node));
    let mut fields = common_fields(call, other, (name, "sentinel"), is_up);
    fields.extend([
        ("last-hello-message", "0".into()),
        ("voted-leader", "?".into()),
        ("voted-leader-epoch", "0".into()),
    ]);
    fields
}

fn describe(call: &mut Call<'_>, fields: &[Field]) {
    let mut writer = call.writer();
    writer.map(fields.len());
    for (name, value) in fields {
        writer.bulk(name.as_bytes());
        writer.bulk(value.as_bytes());
    }
}

fn list(call: &mut Call<'_>, instances: &[Vec<Field>]) -> CommandResult {
    call.writer().array(instances.len());
    instances.iter().for_each(|fields| describe(call, fields));
    Ok(Action::Replied)
}

fn master_addr(call: &mut Call<'_>) -> CommandResult {
    let sentinel = sentinel(call);
    let master = sentinel.master();
    if master.is_none() && sentinel.last_master().is_none() {
        return Err(NO_STANDALONE_PORT);
    }
    let node = master.filter(|_| check_name(call).is_ok());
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
    describe(call, &master_fields(call)?);
    Ok(Action::Replied)
}

fn masters(call: &mut Call<'_>) -> CommandResult {
    list(call, &[master_fields(call)?])
}

fn sentinels(call: &mut Call<'_>) -> CommandResult {
    check_name(call)?;
    let others = sentinel(call).other_sentinels();
    list(call, &Vec::from_iter(others.iter().map(|other| sentinel_fields(call, other))))
}

fn replicas(call: &mut Call<'_>) -> CommandResult {
    check_name(call)?;
    // A node that names no master has no replicas to recommend either.
    let sentinel = sentinel(call);
    let Some(master) = sentinel.master() else { return list(call, &[]) };
    let fields =
        |replica: &Instance| replica_fields(call, replica, &master, sentinel.is_up(replica.node));
    let replicas = Vec::from_iter(sentinel.replicas(master.node).iter().map(fields));
    list(call, &replicas)
}

fn ckquorum(call: &mut Call<'_>) -> CommandResult {
    check_name(call)?;
    let usable = call.view.node_count() - call.view.disconnected_count();
    if usable < sentinel(call).quorum() {
        return Err(CommandError::formatted(format!(
            "NOQUORUM {usable} usable Sentinels. A majority of the nodes must be connected"
        )));
    }
    // Monitoring compares this text.
    call.status(&format!(
        "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
    ))
}

fn myid(call: &mut Call<'_>) -> CommandResult {
    let id = Endpoint::of(call.view, call.view.node(), GroupId(0)).name(call.view);
    call.reply_bulk(id.as_bytes())
}
