//! Server commands: INFO, ROLE, TIME, MODULE, WAIT and WAITAOF.

use super::{Action, Call, CommandError, CommandResult, Spec};
use crate::command::info;
use crate::spec::{ADMIN, DANGEROUS, FAST, Keys, LOADING, Meta, NO_SCRIPT, STALE, tip};
use crate::state::Port;
use crate::state::sentinel::Instance;

pub(super) const COMMANDS: &[Spec] = &[
    // The connection runs it.
    Meta::new(
        "monitor",
        1,
        Keys::None,
        crate::spec::ADMIN | crate::spec::NO_SCRIPT | LOADING | STALE,
    )
    .summary("Streams the commands that this node's clients send.")
    .run(|_| Err(super::CommandError::NOT_IN_MULTI))
    .role(super::Role::Monitor),
    Meta::new("info", -1, Keys::None, LOADING | STALE | DANGEROUS)
        .docs("[section ...]", "Returns this node's status and statistics.")
        .tips(&[tip::VARIES, tip::ALL_SHARDS, tip::SPECIAL_REPLY])
        .run(info),
    Meta::new("time", 1, Keys::None, LOADING | STALE | FAST)
        .summary("Returns this node's Unix time.")
        .tips(&[tip::VARIES])
        .run(time),
    Meta::new("role", 1, Keys::None, NO_SCRIPT | LOADING | STALE | FAST | ADMIN)
        .summary("Returns the role of this port: master, replica or Sentinel.")
        .run(role),
    Meta::new("module", -2, Keys::None, NO_SCRIPT | ADMIN)
        .summary("Lists modules (always empty).")
        .with_subcommands(MODULE),
];

pub(super) const CONNECTION_COMMANDS: &[Spec] = &[
    Meta::new("wait", 3, Keys::None, 0)
        .docs(
            "replicas timeout",
            "Returns at once the number of followers guaranteed to have each \
             acknowledged write.",
        )
        .tips(&[tip::ALL_SHARDS, tip::MIN])
        .run(wait),
    Meta::new("waitaof", 4, Keys::None, 0)
        .docs(
            "local replicas timeout",
            "Returns at once the local and follower counts of durable copies of \
             acknowledged writes.",
        )
        .tips(&[tip::ALL_SHARDS, tip::MIN])
        .run(waitaof),
];

const MODULE: &[Spec] = &[Meta::sub("list", 2)
    .summary("Returns an empty list; modules are not supported.")
    .tips(&[tip::UNORDERED])
    .run(modules)];

fn modules(call: &mut Call<'_>) -> CommandResult {
    call.writer().array(0);
    Ok(Action::Replied)
}

/// The role is that of the port. All offsets are zero, because a replica port is never behind.
fn role(call: &mut Call<'_>) -> CommandResult {
    let sentinel = call.session.sentinel(call.view);
    match call.session.port {
        Port::Cluster | Port::Standalone => write_master_role(&sentinel.own_replicas(), call),
        Port::Replica => write_replica_role(sentinel.master(), call),
        Port::Sentinel => {
            let name = call.server().sentinel_name().to_owned();
            let mut writer = call.writer();
            writer.array(2);
            writer.bulk(b"sentinel");
            writer.array(1);
            writer.bulk(name.as_bytes());
        }
    }
    Ok(Action::Replied)
}

fn write_master_role(replicas: &[Instance], call: &mut Call<'_>) {
    let mut writer = call.writer();
    writer.array(3);
    writer.bulk(b"master");
    writer.integer(0);
    writer.array(replicas.len());
    for Instance { address, .. } in replicas {
        writer.array(3);
        writer.bulk(address.host().as_bytes());
        writer.bulk(address.port().to_string().as_bytes());
        writer.bulk(b"0");
    }
}

fn write_replica_role(master: Option<Instance>, call: &mut Call<'_>) {
    let (host, port, state, offset) = match master {
        Some(Instance { address, .. }) => (address.host(), address.port(), "connected", 0),
        None => ("?".to_owned(), 0, "connect", -1),
    };
    let mut writer = call.writer();
    writer.array(5);
    writer.bulk(b"slave");
    writer.bulk(host.as_bytes());
    writer.integer(port.into());
    writer.bulk(state.as_bytes());
    writer.integer(offset);
}

fn info(call: &mut Call<'_>) -> CommandResult {
    let sections: Vec<Vec<u8>> = call.args.from(1).map(<[u8]>::to_ascii_lowercase).collect();
    // Monitoring depends on the other sections, so they are served in any state.
    if sections == [b"keyspace"] && call.session.port != Port::Sentinel {
        super::keys::check_slots_known(call)?;
    }
    let mut text = info::text(call.session, call.view, call.now, &sections);
    // ioredis drops a node that reports another role than it has asked Sentinel for. Without a
    // replica port, the standalone port has both roles, and cannot tell which one is expected.
    if std::mem::take(&mut call.session.awaits_ready_check) && sections.is_empty() {
        text = text.replacen("\r\nrole:master", "", 1);
    }
    match call.session.port {
        // Redis Sentinel does so in RESP3 too.
        Port::Sentinel => call.reply_bulk(text.as_bytes()),
        _ => call.reply_verbatim(&text),
    }
}

fn time(call: &mut Call<'_>) -> CommandResult {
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

/// A write is acknowledged once a majority has it, so all acknowledged writes are already on the
/// other nodes of a majority, and there is no need to wait.
fn wait(call: &mut Call<'_>) -> CommandResult {
    call.integer(1)?;
    check_timeout(call, 2)?;
    let replicas = call.server().settings().replicas.max(1);
    call.reply_integer((replicas / 2) as i64)
}

/// Replies immediately, like WAIT: acknowledged writes are already durable locally and on replicas.
fn waitaof(call: &mut Call<'_>) -> CommandResult {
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
