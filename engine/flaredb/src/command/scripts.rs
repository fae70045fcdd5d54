//! EVAL, EVALSHA, their read-only forms, and SCRIPT.

use bytes::Bytes;
use flaredb_lua::{self as lua, Script};

use super::spec::{Category, NO_SCRIPT, READ, RETURNS, STALE, Spec};
use super::{Action, Call, CommandError, CommandResult, Sub, dispatch};
use crate::kv::script::ScriptCall;
use crate::kv::types::Keys;
use crate::resp::Version;

const NO_SUCH_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
const NEGATIVE_KEYS: &str = "ERR Number of keys can't be negative";
const MISSING_KEYS: &str = "ERR Number of keys can't be greater than number of args";
const FLUSH_OPTION: &str = "ERR SCRIPT FLUSH only support SYNC|ASYNC option";
const NOT_BUSY: &str = "NOTBUSY No scripts in execution right now.";

const fn evaluation(name: &'static str, flags: u16, summary: &'static str) -> Spec {
    let flags = flags | NO_SCRIPT | STALE | RETURNS;
    Spec::new(Category::Scripting, name, -3, flags, summary, eval)
        .with_keys(Keys::Counted { destination: false, count_at: 2 })
}

pub(super) const COMMANDS: &[Spec] = &[
    evaluation("eval", 0, "Runs a Lua script."),
    evaluation("evalsha", 0, "Runs a cached Lua script."),
    evaluation("eval_ro", READ, "Runs a Lua script that only reads."),
    evaluation("evalsha_ro", READ, "Runs a cached Lua script that only reads."),
    Spec {
        subs: &SUBCOMMANDS,
        ..Spec::new(Category::Scripting, "script", -2, NO_SCRIPT, "Manages scripts.", dispatch)
    },
];

static SUBCOMMANDS: [Sub; 4] = [
    Sub { name: "exists", arity: -3, run: exists },
    Sub { name: "flush", arity: -2, run: flush },
    Sub { name: "kill", arity: 2, run: |_| Err(error(NOT_BUSY)) },
    Sub { name: "load", arity: 3, run: load },
];

impl Spec {
    /// Whether this is EVAL or one of its variants.
    #[inline]
    pub(crate) fn runs_script(&self) -> bool {
        self.category == Category::Scripting && self.subs.is_empty()
    }
}

fn error(text: &str) -> CommandError {
    CommandError::formatted(text.to_owned())
}

fn eval(call: &mut Call<'_>) -> CommandResult {
    let count = usize::try_from(call.integer(2)?).map_err(|_| error(NEGATIVE_KEYS))?;
    if count > call.args.len() - 3 {
        return Err(error(MISSING_KEYS));
    }
    let script = match call.spec.name.starts_with("evalsha") {
        true => {
            call.server().scripts().get(call.args.at(1)).ok_or_else(|| error(NO_SUCH_SCRIPT))?
        }
        false => cache(call, call.args.at(1), false)?,
    };
    let script_call = ScriptCall {
        sha: script.sha(),
        source: script.source(),
        keys: call.args.from(3).take(count).collect(),
        args: call.args.from(3 + count).collect(),
        is_resp3: call.session.version == Version::Three,
        is_read_only: call.spec.flags & READ != 0,
    };
    call.write_encoded(script_call.encode())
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
    Ok(script)
}

fn load(call: &mut Call<'_>) -> CommandResult {
    let script = cache(call, call.args.at(2), true)?;
    call.writer().bulk(script.sha());
    Ok(Action::Replied)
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

fn flush(call: &mut Call<'_>) -> CommandResult {
    let has_mode = call.args.len() == 3 && (call.is(2, "sync") || call.is(2, "async"));
    if call.args.len() > 2 && !has_mode {
        return Err(error(FLUSH_OPTION));
    }
    call.server().scripts().clear();
    call.status("OK")
}
