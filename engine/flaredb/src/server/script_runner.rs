//! Runs Lua scripts against a store. `redis.call` uses the ordinary command handlers.

mod keyspace;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use engine::{GroupId, NodeView, Op};
use flaredb_lua::{self as lua, Outcome, Script};

use super::listings::Listings;
use super::render;
use crate::acl::User;
use crate::command::permissions::check;
use crate::command::session::Session;
use crate::command::{self, Action, Call, CommandError};
use crate::config::tuning::Tunable;
use crate::kv::request::{Envelope, step_of};
use crate::kv::script::{Context, Runner, ScriptCall, Store};
use crate::kv::{Answer, Kv};
use crate::resp::{KeptArgs, Version, Writer};
use crate::slots::slot_of;
use crate::spec::{DENY_OOM, WRITE};
use crate::state::{ClientCounters, Server};
use crate::sync::lock;

/// No further script of a batch starts once its scripts have run for this long.
pub(super) const BATCH_TIME: Duration = Duration::from_millis(50);
/// The time limit of a script in a batch.
const BATCHED_SCRIPT_TIME: Duration = Duration::from_millis(200);
/// A script has room for this many values of the largest size.
const MEMORY_VALUES: usize = 8;
const UNTIMED: Duration = Duration::from_secs(24 * 3600);

const UNKNOWN_COMMAND: CommandError =
    CommandError::of("ERR Unknown Redis command called from script");
const WRONG_ARITY: CommandError =
    CommandError::of("ERR Wrong number of args calling Redis command from script");
const NOT_ALLOWED: CommandError =
    CommandError::of("ERR This Redis command is not allowed from script");
const LONG_COMMAND: CommandError =
    CommandError::of("ERR the command called from the script is too long");
const READ_ONLY: CommandError =
    CommandError::of("ERR Write commands are not allowed from read-only scripts.");
const WRITE_FLAG: &str = "ERR Can not execute a script with write flag using *_ro command.";
const SLOW_REQUEST: &str =
    "ERR the scripts of the transaction exceeded their time limit; nothing was changed";

thread_local! {
    /// The errors of a script's commands are not replies to a client.
    static UNREPORTED: ClientCounters = ClientCounters::default();
}

impl Server {
    /// Like [`Server::state_machine`], for a group whose leader can run scripts.
    #[must_use]
    pub fn state_machine_with_scripts(self: &Arc<Self>, group: GroupId, cluster_id: u128) -> Kv {
        let mut kv = self.state_machine(group, cluster_id);
        kv.set_script_runner(Box::new(ScriptRunner { server: Arc::clone(self), listings: None }));
        kv
    }
}

/// The [`Runner`] of a group or of one request.
#[derive(Debug)]
pub(super) struct ScriptRunner {
    server: Arc<Server>,
    /// A group has none, and leaves scripts that list keys to the client's node.
    listings: Option<Mutex<Listings>>,
}

impl ScriptRunner {
    /// Creates the runner of one request.
    pub(super) fn new(server: &Arc<Server>) -> Self {
        Self { server: Arc::clone(server), listings: Some(Mutex::default()) }
    }

    pub(super) fn listings(&self) -> MutexGuard<'_, Listings> {
        lock(self.listings.as_ref().unwrap_or_else(|| unreachable!("a request has listings")))
    }

    pub(super) fn server(&self) -> &Arc<Server> {
        &self.server
    }

    /// How long the scripts of a request may run together.
    pub(super) fn time_limit(&self, is_batch: bool) -> Duration {
        let limit = self.server.tuning().get(Tunable::ScriptMillis).unsigned_abs();
        Duration::from_millis(limit).min(if is_batch { BATCHED_SCRIPT_TIME } else { Duration::MAX })
    }

    fn host<'h, 's>(
        &'h self,
        call: &ScriptCall<'_>,
        &Context { view, request, seed, .. }: &Context<'h>,
        store: &'h mut Store<'s>,
    ) -> Host<'h, 's> {
        let mut session = Session::for_script(Arc::clone(&self.server), seed);
        session.has_databases = call.has_databases;
        session.select(call.database);
        let (listings, is_queued) = (self.listings.as_ref(), call.is_command);
        let caller = call.caller.map(|[name, rules]| self.server.users().caller(name, rules));
        let (is_read_only, is_full) = (false, false);
        Host { store, view, request, listings, session, caller, is_queued, is_read_only, is_full }
    }

    fn script(&self, call: &ScriptCall<'_>) -> Script {
        self.server.scripts().get(call.sha).unwrap_or_else(|| {
            // The node of the client's connection has compiled it.
            let script = Script::new(Bytes::copy_from_slice(call.source));
            self.server.scripts().insert(&script, false);
            script
        })
    }
}

impl Runner for ScriptRunner {
    fn run(
        &self,
        call: &ScriptCall<'_>,
        context: &mut Context<'_>,
        store: &mut Store<'_>,
        reply: &mut Vec<u8>,
    ) -> bool {
        if call.is_command {
            // Only RESTORE has a key. Like any other write, it fails the whole transaction.
            let is_full = self.is_full(context.view, &mut call.keys.iter().map(|it| slot_of(it)));
            let mut host = Host { is_full, ..self.host(call, context, store) };
            lua::Host::call(&mut host, &call.args, call.is_resp3, reply);
            return !is_full;
        }
        let (begun, script, is_timed) =
            (Instant::now(), self.script(call), self.server.scripts().is_timed());
        let mut refuse = |text: &[u8]| Writer::new(reply, Version::Two).error_bytes(text);
        let time = self.time_limit(context.is_batch).saturating_sub(context.spent);
        if is_timed && (time.is_zero() || context.is_batch && context.spent > BATCH_TIME) {
            refuse(SLOW_REQUEST.as_bytes());
            return false;
        }
        let flags = script.flags().unwrap_or_default();
        let is_full = match store.slots().next() {
            _ if flags.allow_oom => false,
            None => flags.declared && self.server.is_memory_full(),
            Some(_) => self.is_full(context.view, &mut store.slots()),
        };
        // A script with a shebang declares whether it writes.
        if flags.declared && !flags.no_writes && (call.is_read_only || is_full) {
            let full = CommandError::FULL;
            refuse(if call.is_read_only { WRITE_FLAG.as_bytes() } else { full.text() });
            return true;
        }
        let is_read_only = call.is_read_only || flags.no_writes;
        let mut host = Host { is_read_only, is_full, ..self.host(call, context, store) };
        let mut limits = lua::Limits::default();
        limits.memory = limits.memory.max(MEMORY_VALUES * self.server.settings().value_bytes_max);
        match is_timed {
            true => (limits.time, limits.instructions) = (time, u64::MAX),
            false => limits.time = UNTIMED,
        }
        let names = call.keys.iter().map(|key| call.database.name_of(key).unwrap_or(key));
        let (keys, args, seed) = (&Vec::from_iter(names), &call.args, context.seed);
        let outcome = lua::run(&script, keys, args, call.is_resp3, seed, &limits, &mut host, reply);
        context.spent += begun.elapsed();
        matches!(outcome, Outcome::Finished)
    }

    fn is_full(&self, view: &NodeView, slots: &mut dyn Iterator<Item = u16>) -> bool {
        self.server.has_full_slot(view, slots)
    }
}

/// Runs the commands of one script.
struct Host<'h, 's> {
    store: &'h mut Store<'s>,
    view: &'h NodeView,
    request: Envelope<'h>,
    listings: Option<&'h Mutex<Listings>>,
    session: Session,
    /// The user, unless it may do everything.
    caller: Option<Arc<User>>,
    /// It runs a command of a transaction instead.
    is_queued: bool,
    is_read_only: bool,
    /// A node is over its memory limit, and this script has not written yet, as in Redis.
    is_full: bool,
}

impl lua::Host for Host<'_, '_> {
    fn call(&mut self, args: &[&[u8]], resp3: bool, reply: &mut Vec<u8>) {
        self.session.version = if resp3 { Version::Three } else { Version::Two };
        if let Err(error) = self.execute(args, reply) {
            Writer::new(reply, self.session.version).error_bytes(error.text());
        }
    }

    fn is_permitted(&mut self, args: &[&[u8]]) -> Option<bool> {
        let spec = command::find(args.first()?)?;
        let Some(user) = &self.caller else { return Some(true) };
        let bytes = args.iter().map(|word| word.len()).sum::<usize>();
        Some(
            bytes <= self.session.server().limits().command_bytes_max
                && check(
                    user.permissions(),
                    spec,
                    &KeptArgs::from_words(args.iter().copied()).args(),
                )
                .is_ok(),
        )
    }
}

impl Host<'_, '_> {
    fn execute(&mut self, words: &[&[u8]], out: &mut Vec<u8>) -> Result<(), CommandError> {
        // A string may be passed many times, so the interpreter's memory limit does not bound this.
        let limits = self.session.server().limits();
        if !self.is_queued && words.iter().any(|word| word.len() > limits.bulk_bytes_max) {
            return Err(CommandError::LONG_VALUE);
        } else if words.iter().map(|word| word.len()).sum::<usize>() > limits.command_bytes_max {
            return Err(LONG_COMMAND);
        }
        self.dispatch(&KeptArgs::from_words(words.iter().copied()), out)
    }

    fn dispatch(&mut self, kept: &KeptArgs, out: &mut Vec<u8>) -> Result<(), CommandError> {
        let (args, view, now) = (kept.args(), self.view, self.store.unix_ms());
        let spec = command::find(args.at(0)).ok_or(UNKNOWN_COMMAND)?;
        let has_bad_sub = spec.sub(&args).is_err();
        if has_bad_sub && spec.sub_named(args.at(1)).is_none() {
            return Err(UNKNOWN_COMMAND);
        } else if has_bad_sub || !spec.allows(args.len()) {
            return Err(WRONG_ARITY);
        }
        if !self.is_queued && !spec.is_allowed_in_script(&args) {
            return Err(NOT_ALLOWED);
        }
        if let Some(user) = &self.caller {
            check(user.permissions(), spec, &args).map_err(|denial| {
                denial.report_in_script((&self.session, user.name()), spec, &args, now)
            })?;
        }
        if self.is_read_only && (spec.publishes() || spec.has(WRITE)) {
            return Err(READ_ONLY);
        }
        if self.is_full && spec.has(DENY_OOM) {
            return Err(CommandError::FULL);
        }
        self.is_full &= !spec.has(WRITE);
        // A script sees the keys of all groups on both ports.
        self.session.standalone = match self.is_queued {
            true => self.session.has_databases,
            false => matches!(spec.name, "keys" | "scan"),
        };
        let (micros, session) = (now.saturating_mul(1000), &mut self.session);
        let (op, transform) =
            match (Call { args, spec, now, micros, view, session, out }).invoke()? {
                Action::Replied if spec.publishes() => {
                    self.store.publish(args.at(1), args.at(2), spec.publishes_to_shard());
                    return Ok(());
                }
                Action::Replied => return Ok(()),
                Action::Keyed(op @ (Op::Read(_) | Op::Write(_))) => (op, None),
                Action::Transform(op, transform) => (op, Some(transform)),
                action => return self.run_on_keyspace(action, &args, out),
            };
        let mut answer = Vec::new();
        self.store.execute(step_of(&op), &mut answer);
        let answer = transform.into_iter().fold(answer.into(), |answer, it| it.apply(answer));
        let mut writer = Writer::new(out, self.session.version);
        UNREPORTED.with(|counters| render::answer(Answer::decode(&answer), &mut writer, counters));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::config::tuning::Tuning;

    #[test]
    fn no_time_limit_costs_a_group_its_leader() {
        let config = engine::EngineConfig::new(engine::NodeId(1), Vec::new(), "unused");
        let grace = 10 * config.tick * config.election_timeout_ticks as u32;
        // A script that is short of CPU time runs half as long again.
        let too_long = (grace * 2 / 3).as_millis().to_string();
        assert!(Tuning::read(b"script-time-limit", too_long.as_bytes()).unwrap().is_err());
    }
}
