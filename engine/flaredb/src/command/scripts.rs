//! EVAL, EVALSHA, their read-only forms, and SCRIPT.

use bytes::Bytes;
use flaredb_lua::{self as lua, Script};

use super::{Action, Call, CommandError, CommandResult, Role, Spec};
use crate::kv::script::ScriptCall;
use crate::resp::{Args, Version};
use crate::spec::{Flags, ImportRule, Keys, Meta, NO_SCRIPT, READ, RETURNS, STALE, tip};
use crate::state::{Port, Server};

const NO_SUCH_SCRIPT: CommandError =
    CommandError::of("NOSCRIPT No matching script. Please use EVAL.");
const NEGATIVE_KEYS: CommandError = CommandError::of("ERR Number of keys can't be negative");
const MISSING_KEYS: CommandError =
    CommandError::of("ERR Number of keys can't be greater than number of args");
const FLUSH_OPTION: CommandError =
    CommandError::of("ERR SCRIPT FLUSH only support SYNC|ASYNC option");
const NOT_BUSY: CommandError = CommandError::of("NOTBUSY No scripts in execution right now.");

const EVAL: Flags = NO_SCRIPT | STALE | RETURNS;

pub(super) const COMMANDS: &[Spec] = &[
    Meta::new("eval", -3, Keys::counted(2), EVAL)
        .docs("script numkeys [key ...] [arg ...]", "Runs a Lua script.")
        .run(eval)
        .role(Role::Script),
    Meta::new("evalsha", -3, Keys::counted(2), EVAL)
        .docs("sha1 numkeys [key ...] [arg ...]", "Runs a cached Lua script.")
        .run(evalsha)
        .role(Role::Script),
    Meta::new("eval_ro", -3, Keys::counted(2), EVAL | READ)
        .docs("script numkeys [key ...] [arg ...]", "Runs a Lua script that only reads.")
        .run(eval)
        .role(Role::Script),
    Meta::new("evalsha_ro", -3, Keys::counted(2), EVAL | READ)
        .docs("sha1 numkeys [key ...] [arg ...]", "Runs a cached Lua script that only reads.")
        .run(evalsha)
        .role(Role::Script),
    Meta::new("script", -2, Keys::None, NO_SCRIPT)
        .summary("Manages scripts.")
        .import(ImportRule::Ignore)
        .with_subcommands(SUBCOMMANDS),
];

const SUBCOMMANDS: &[Spec] = &[
    Meta::sub("exists", -3)
        .docs("sha1 ...", "Tells whether each script is cached on any node.")
        .tips(&[tip::ALL_SHARDS, tip::AND])
        .run(exists),
    Meta::sub("flush", -2)
        .docs("[ASYNC | SYNC]", "Empties the script cache of every node.")
        .tips(&[tip::ALL_NODES, tip::ALL_SUCCEEDED])
        .run(flush),
    Meta::sub("kill", 2)
        .summary("Always fails: a script ends by itself at its time limit.")
        .tips(&[tip::ALL_SHARDS, tip::ONE_SUCCEEDED])
        .run(|_| Err(NOT_BUSY)),
    Meta::sub("load", 3)
        .docs("script", "Caches a script on every node and returns its SHA-1.")
        .tips(&[tip::ALL_NODES, tip::ALL_SUCCEEDED])
        .run(load),
];

/// Returns the digest that a command runs, if it is EVALSHA or EVALSHA_RO.
pub(crate) fn digest_of<'a>(spec: &Spec, args: &Args<'a>) -> Option<&'a [u8]> {
    matches!(spec.name, "evalsha" | "evalsha_ro").then(|| args.at(1))
}

/// Sends the node messages that must be processed before the handler of a command runs, which
/// uses only this node's cache. Returns whether there are any.
pub(crate) fn notify_peers(server: &Server, spec: &Spec, args: &Args<'_>, micros: u64) -> bool {
    if spec.name != "script" {
        return server.fetch_scripts(digest_of(spec, args).into_iter());
    }
    match spec.sub(args).ok().flatten().map(|sub| sub.name) {
        Some("exists") => server.fetch_scripts(args.from(2)),
        Some("load") => {
            let script = Script::new(Bytes::copy_from_slice(args.at(2)));
            lua::check(&script).map(|()| server.share_script(&script, true)).is_ok()
        }
        Some("flush") if is_valid_flush(args) => {
            server.flush_scripts(micros);
            true
        }
        _ => false,
    }
}

fn eval(call: &mut Call<'_>) -> CommandResult {
    let count = key_count(call)?;
    submit(call, &cache(call, call.args.at(1), false)?, count)
}

fn evalsha(call: &mut Call<'_>) -> CommandResult {
    let count = key_count(call)?;
    let script = call.server().scripts().get(call.args.at(1));
    submit(call, &script.ok_or(NO_SUCH_SCRIPT)?, count)
}

fn key_count(call: &Call<'_>) -> Result<usize, CommandError> {
    let count = usize::try_from(call.integer(2)?).map_err(|_| NEGATIVE_KEYS)?;
    if count > call.args.len() - 3 { Err(MISSING_KEYS) } else { Ok(count) }
}

fn submit(call: &Call<'_>, script: &Script, count: usize) -> CommandResult {
    let script_call = ScriptCall {
        sha: script.sha(),
        source: script.source(),
        keys: call.args.from(3).take(count).collect(),
        args: call.args.from(3 + count).collect(),
        is_read_only: call.spec.has(READ) || call.session.port == Port::Replica,
        ..on_behalf_of(call)
    };
    call.write_encoded(script_call.encode())
}

/// Returns a call without a script, with the state of the caller's session.
pub(super) fn on_behalf_of<'a>(call: &'a Call<'_>) -> ScriptCall<'a> {
    // The leader that runs it may not have this node's users yet.
    let user = call.session.user().filter(|_| !call.session.is_unrestricted());
    ScriptCall {
        caller: user.map(|user| [user.name(), user.permission_rules()]),
        is_resp3: call.session.version == Version::Three,
        is_read_only: call.spec.has(READ),
        has_databases: call.session.has_databases,
        database: call.session.database(),
        ..ScriptCall::default()
    }
}

/// Adds a script to the node's cache, unless it does not compile.
fn cache(call: &Call<'_>, source: &[u8], is_loaded: bool) -> Result<Script, CommandError> {
    let (script, scripts) = (Script::new(Bytes::copy_from_slice(source)), call.server().scripts());
    let is_cached = scripts.get(script.sha()).is_some();
    if !is_cached {
        lua::check(&script).map_err(CommandError::formatted)?;
    }
    if is_loaded || !is_cached {
        scripts.insert(&script, is_loaded);
    }
    if !is_loaded && !is_cached {
        call.server().share_script(&script, false);
    }
    Ok(script)
}

fn load(call: &mut Call<'_>) -> CommandResult {
    let script = cache(call, call.args.at(2), true)?;
    call.reply_bulk(script.sha())
}

fn exists(call: &mut Call<'_>) -> CommandResult {
    let count = call.args.len() - 2;
    call.writer().array(count);
    for sha in call.args.from(2) {
        let is_cached = call.server().scripts().get(sha).is_some();
        call.writer().integer(is_cached.into());
    }
    Ok(Action::Replied)
}

fn is_valid_flush(args: &Args<'_>) -> bool {
    let has_mode = |mode: &str| args.len() == 3 && args.at(2).eq_ignore_ascii_case(mode.as_bytes());
    args.len() == 2 || has_mode("sync") || has_mode("async")
}

fn flush(call: &mut Call<'_>) -> CommandResult {
    if !is_valid_flush(&call.args) {
        return Err(FLUSH_OPTION);
    }
    call.server().scripts().clear();
    call.status("OK")
}
