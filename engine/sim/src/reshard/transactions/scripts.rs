//! The `--scripts` variant of the workload: most requests are sent as equivalent Lua scripts.
//!
//! The scripts compute their writes and replies from values that they read, so the checks of the
//! transaction workload also find a script that ran on a wrong state.

use super::command::{Command, Request};
use crate::reshard::connection::{Words, words};
use crate::rng::Rng;

/// How a request is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Form {
    #[default]
    Commands,
    /// One script that declares its keys.
    Script,
    /// One script that declares no keys. The cluster port would not order it by slot.
    UndeclaredScript,
    /// Every other command of a transaction is a script.
    Steps,
    /// One script, after a copy that exceeds a limit and must have no effect.
    AfterAbort,
}

impl Form {
    pub(super) fn draw(request: &Request, is_standalone: bool, rng: &mut Rng) -> Self {
        let is_keyed = |c: &Command| !c.keys().is_empty() && !matches!(c, Command::Watch(_));
        match rng.below(10) {
            _ if !request.commands.iter().all(is_keyed) => Self::Commands,
            0 | 1 => Self::Commands,
            choice if request.is_multi && (request.watch.is_some() || choice < 4) => Self::Steps,
            4 if is_standalone => Self::UndeclaredScript,
            5 if !request.is_watching() => Self::AfterAbort,
            _ => Self::Script,
        }
    }

    /// Returns the commands to send. The reply to the last one is that of the request.
    pub(super) fn words(self, request: &Request, names: &[String]) -> Vec<Words> {
        let (commands, mut all) = (&request.commands, request.words(names));
        if self == Self::Commands {
            return all;
        }
        let calls = Vec::from_iter(commands.iter().map(|command| call(command, names))).join(",");
        let body = if request.is_multi { format!("{{{calls}}}") } else { calls };
        let keys = Vec::from_iter(commands.iter().flat_map(Command::keys));
        let whole = eval(&format!("return {body}"), &keys, names);
        match self {
            Self::Commands | Self::Script => all = vec![whole],
            Self::UndeclaredScript => all = vec![eval(&format!("return {body}"), &[], names)],
            Self::Steps => {
                for (words, command) in all[1..].iter_mut().zip(commands).step_by(2) {
                    let source = format!("return {}", call(command, names));
                    *words = eval(&source, &command.keys(), names);
                }
            }
            Self::AfterAbort => {
                // This string exceeds the memory limit.
                let source = format!("local _ = {body} return ('x'):rep(2^30)");
                all = vec![eval(&source, &keys, names), whole];
            }
        }
        all
    }
}

fn eval(source: &str, keys: &[usize], names: &[String]) -> Words {
    let mut command = words(&format!("EVAL _ {}", keys.len()));
    command[1] = source.to_owned();
    command.extend(keys.iter().map(|key| names[*key].clone()));
    command
}

/// A Lua expression with the effect and the reply of a command.
fn call(command: &Command, names: &[String]) -> String {
    let words = command.words(names);
    let args = Vec::from_iter(words.iter().map(|word| format!("'{word}'"))).join(",");
    let old = format!("redis.call('get','{}')", words[1]);
    match command {
        Command::Append(..) => format!(
            "(function() local n = #({old} or '') + {} redis.call({args}) return n end)()",
            words[2].len()
        ),
        Command::Increment(_, amount) => format!(
            "(function() local n = ({old} or 0) + {amount} \
             redis.call('set','{}',n) return n end)()",
            words[1]
        ),
        _ => format!("redis.pcall({args})"),
    }
}
