//! Connection commands: PING, ECHO, HELLO, AUTH, RESET, QUIT, FLARE.ORDER and the cluster modes.

use super::{Action, Call, CommandError, CommandResult, Role, Spec, clients};
use crate::acl::DEFAULT;
use crate::rdb::REDIS_VERSION;
use crate::resp::Version;
use crate::resp::number::parse_i64;
use crate::spec::{
    BUSY, FAST, Flags, ImportRule, Keys, LOADING, Meta, NO_AUTH, NO_QUEUE, NO_SCRIPT, STALE, tip,
};
use crate::state::Port;

const SESSION: Flags = NO_SCRIPT | LOADING | STALE | FAST | NO_AUTH | BUSY;

pub(super) const COMMANDS: &[Spec] = &[
    Meta::new("ping", -1, Keys::None, FAST)
        .docs("[message]", "Returns PONG or the given message.")
        .tips(&[tip::ALL_SHARDS, tip::ALL_SUCCEEDED])
        .import(ImportRule::Ignore)
        .run(ping)
        .role(Role::Ping),
    Meta::new("echo", 2, Keys::None, LOADING | STALE | FAST)
        .docs("message", "Returns its argument.")
        .run(echo),
    Meta::new("hello", -1, Keys::None, SESSION)
        .docs(
            "[version [AUTH username password] [SETNAME name]]",
            "Selects the RESP version and optionally authenticates.",
        )
        .run(hello),
    Meta::new("auth", -2, Keys::None, SESSION)
        .docs("[username] password", "Authenticates with a password.")
        .run(auth),
    Meta::new("quit", -1, Keys::None, SESSION | NO_QUEUE)
        .summary("Closes the connection.")
        .run(quit)
        .role(Role::Quit),
    Meta::new("reset", 1, Keys::None, SESSION | NO_QUEUE)
        .summary("Restores the connection's initial state.")
        .run(reset)
        .role(Role::Reset),
    Meta::new("flare.order", 2, Keys::None, NO_SCRIPT | LOADING | STALE | FAST)
        .docs("KEY|SEND", "Keeps the order of pipelined commands per key, or across all keys.")
        .run(order),
];

pub(super) const CLUSTER_COMMANDS: &[Spec] = &[
    Meta::new("readonly", 1, Keys::None, LOADING | STALE | FAST)
        .summary("Allows follower reads with bounded staleness on this connection.")
        .run(readonly),
    Meta::new("readwrite", 1, Keys::None, LOADING | STALE | FAST)
        .summary("Restores linearizable reads from the leader on this connection.")
        .run(readwrite),
    Meta::new("asking", 1, Keys::None, FAST)
        .summary("Accepted for compatibility; no effect.")
        .run(asking),
];

/// Refuses a cluster command on the standalone port.
pub(super) fn check_cluster_port(call: &Call<'_>) -> Result<(), CommandError> {
    if call.session.standalone { Err(CommandError::CLUSTER_DISABLED) } else { Ok(()) }
}

fn order(call: &mut Call<'_>) -> CommandResult {
    call.session.order_per_key = match &call.args.at(1).to_ascii_lowercase()[..] {
        b"key" => Some(true),
        b"send" => Some(false),
        _ => return Err(CommandError::SYNTAX),
    };
    call.status("OK")
}

fn asking(call: &mut Call<'_>) -> CommandResult {
    check_cluster_port(call)?;
    call.status("OK")
}

fn readonly(call: &mut Call<'_>) -> CommandResult {
    check_cluster_port(call)?;
    call.session.read_only = true;
    call.status("OK")
}

fn readwrite(call: &mut Call<'_>) -> CommandResult {
    check_cluster_port(call)?;
    call.session.read_only = false;
    call.status("OK")
}

fn echo(call: &mut Call<'_>) -> CommandResult {
    call.reply_bulk(call.args.at(1))
}

fn ping(call: &mut Call<'_>) -> CommandResult {
    match call.args.len() {
        1 => call.status("PONG"),
        2 => echo(call),
        _ => Err(CommandError::arity("ping")),
    }
}

fn quit(call: &mut Call<'_>) -> CommandResult {
    call.writer().status("OK");
    Ok(Action::Close)
}

fn reset(call: &mut Call<'_>) -> CommandResult {
    call.session.reset();
    call.status("RESET")
}

fn auth(call: &mut Call<'_>) -> CommandResult {
    let credentials = match call.args.len() {
        2 if call.server().users().is_default_passwordless() => {
            return Err(CommandError::NO_PASSWORD_SET);
        }
        2 => (DEFAULT, call.args.at(1)),
        3 => (call.args.at(1), call.args.at(2)),
        _ => return Err(CommandError::SYNTAX),
    };
    call.session.authenticate(credentials, b"AUTH", call.now)?;
    call.status("OK")
}

fn hello(call: &mut Call<'_>) -> CommandResult {
    let mut version = None;
    if call.args.len() > 1 {
        version = match parse_i64(call.args.at(1)) {
            Some(2) => Some(Version::Two),
            Some(3) => Some(Version::Three),
            Some(_) => return Err(CommandError::NO_PROTO),
            None => return Err(CommandError::BAD_PROTO),
        };
    }
    let mut credentials = None;
    let mut name = None;
    let mut number = 2;
    while number < call.args.len() {
        let left = call.args.len() - number - 1;
        if call.is(number, "auth") && left >= 2 {
            credentials = Some((call.args.at(number + 1), call.args.at(number + 2)));
            number += 3;
        } else if call.is(number, "setname") && left >= 1 {
            name = Some(checked_name(call.args.at(number + 1))?);
            number += 2;
        } else {
            return Err(CommandError::hello_option(call.args.at(number)));
        }
    }
    if let Some(credentials) = credentials {
        call.session.authenticate(credentials, b"HELLO", call.now)?;
    }
    if !call.session.is_authenticated() {
        return Err(CommandError::HELLO_NO_AUTH);
    }
    if let Some(name) = name {
        clients::rename(call, name);
    }
    if let Some(version) = version {
        call.session.set_version(version);
    }
    greet(call);
    Ok(Action::Replied)
}

fn greet(call: &mut Call<'_>) {
    let id = call.session.id as i64;
    let (version, mode) = (call.session.version, call.session.port.mode());
    let role = match call.session.port {
        Port::Cluster | Port::Standalone => Some(("role", "master")),
        Port::Replica => Some(("role", "replica")),
        Port::Sentinel => None,
    };
    let mut writer = call.writer();
    writer.map(6 + usize::from(role.is_some()));
    for (key, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
        writer.bulk(key.as_bytes());
        writer.bulk(value.as_bytes());
    }
    writer.bulk(b"proto");
    writer.integer(version.number());
    writer.bulk(b"id");
    writer.integer(id);
    for (key, value) in [("mode", mode)].into_iter().chain(role) {
        writer.bulk(key.as_bytes());
        writer.bulk(value.as_bytes());
    }
    writer.bulk(b"modules");
    writer.array(0);
}

/// A name without spaces, line breaks and other characters that would garble the list of clients.
pub(super) fn checked_name(name: &[u8]) -> Result<&[u8], CommandError> {
    let plain = name.iter().all(|b| (b'!'..=b'~').contains(b));
    if plain { Ok(name) } else { Err(CommandError::BAD_CLIENT_NAME) }
}
