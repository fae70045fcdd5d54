//! Logs who has sent a destructive administrative command. Scripts can call none of them.

use std::net::SocketAddr;

use super::Spec;
use super::absent::is_listed;
use super::session::Session;
use crate::resp::Args;

/// The rest of a longer command is left out.
const COMMAND_BYTES_MAX: usize = 1024;
/// The second word of a request of FLARE.ADMIN CUT that carries an arbitrary admin step.
const CUT_ADMIN_STEP: [u8; 8] = 11u64.to_le_bytes();

/// Returns how many words of a command are logged, or `None` if it is not destructive.
fn logged_words(spec: &Spec, args: &Args<'_>) -> Option<usize> {
    let is = |at, names: &str| is_listed(args.at(at), names);
    let is_destructive = match spec.name {
        "flushall" | "flushdb" => true,
        // The rules may hold passwords.
        "acl" if is(1, "setuser") => return Some(3),
        "acl" => is(1, "deluser") || is(1, "log") && is(2, "reset"),
        "client" => is(1, "kill"),
        // It accepts no secret parameter.
        "config" => is(1, "set"),
        "script" => is(1, "flush"),
        "flare.admin" => {
            is(1, "change drop destroy node drain handoff cancel adopt")
                || is(1, "autopilot") && is(2, "set")
                || is(1, "cut") && args.at(3).get(8..16) == Some(&CUT_ADMIN_STEP)
        }
        _ => false,
    };
    is_destructive.then_some(args.len())
}

pub(crate) fn is_destructive(spec: &Spec, args: &Args<'_>) -> bool {
    logged_words(spec, args).is_some()
}

/// Logs a command that its handler has accepted, if it is destructive.
pub(crate) fn log(session: &Session, spec: &Spec, args: &Args<'_>) {
    Record::of(session, spec, args).iter().for_each(Record::log);
}

/// The log line of a destructive command.
#[derive(Debug)]
pub(crate) struct Record {
    command: Vec<u8>,
    user: Vec<u8>,
    client: SocketAddr,
    database: u64,
}

impl Record {
    /// Returns `None` unless the command is destructive.
    pub(crate) fn of(session: &Session, spec: &Spec, args: &Args<'_>) -> Option<Self> {
        let arguments = args.from(1).take(logged_words(spec, args)? - 1);
        let mut command = spec.name.to_ascii_uppercase().into_bytes();
        command.extend(arguments.flat_map(|it| b" ".iter().chain(it)).take(COMMAND_BYTES_MAX));
        let user = session.user().map(|user| user.name().to_vec()).unwrap_or_default();
        Some(Self { command, user, client: session.addr, database: session.database().number() })
    }

    pub(crate) fn log(&self) {
        let [command, user] = [&self.command, &self.user].map(|it| String::from_utf8_lossy(it));
        tracing::warn!(
            command = &*command, user = &*user, client = %self.client, db = self.database,
            "destructive command"
        );
    }
}
