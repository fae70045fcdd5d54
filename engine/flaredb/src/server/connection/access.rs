//! Enforces the permissions of the connection's user, and waits for its changes of users.
//!
//! Every callback first applies changed users, so no command runs and no message is delivered
//! under rules that the node has replaced.

use std::sync::Arc;

use engine::{ProtocolContext, Ticket};

use super::transaction::is_script;
use super::{Connection, State};
use crate::acl::replication::Proposal;
use crate::acl::{Change, Matcher, Standing, User, Users};
use crate::command::permissions::{check, check_with, needs_confirmation};
use crate::command::{CommandError, Role, Spec, audit};
use crate::resp::{Args, KeptArgs, Writer};
use crate::server::render;
use crate::slots::Route;
use crate::spec::NO_AUTH;
use crate::state::users::Input;

/// After a command was refused for lack of confirmed users, the rest of its pipeline is refused
/// too, so that it cannot overtake the retry. This bounds that time.
const HOLD_MS: u64 = 1000;
/// A pipeline yields the core after this many steps of permission checks: a few milliseconds.
const STEPS_PER_TURN: u64 = 1 << 20;

const UNCONFIRMED: CommandError = CommandError::of(
    "CLUSTERDOWN this node has not confirmed the cluster's users; it needs its peers, and the \
     leader of the home group if there are users",
);
const CHANGED: CommandError = CommandError::of(
    "NOPERM the permissions of this user have changed since MULTI; send the transaction again",
);
const NO_NODE: CommandError = CommandError::of("ERR this server does not replicate users");

#[derive(Debug, Default)]
pub(super) struct Access {
    /// The [epoch](crate::state::Server::users_epoch) of the users that the session follows.
    epoch: u64,
    /// The ACL SETUSER or ACL DELUSER for which parsing pauses.
    change: Option<(Ticket, Arc<Proposal>)>,
    /// The last blocking command.
    blocked: Option<Box<(&'static Spec, KeptArgs)>>,
    /// The user that last sent MONITOR. The client may have logged in as another one since.
    monitor: Option<Arc<User>>,
    /// When a command was last refused for lack of confirmed users.
    refused_ms: u64,
    /// The steps of its permission checks since it last yielded.
    steps: u64,
    /// The connection has lost a permission that it was using, and does nothing more.
    is_revoked: bool,
}

impl Access {
    pub(super) fn is_changing_users(&self) -> bool {
        self.change.is_some()
    }

    pub(super) fn note_blocked(&mut self, spec: &'static Spec, args: &Args<'_>) {
        self.blocked = Some(Box::new((spec, args.keep())));
    }

    pub(super) fn note_monitor(&mut self, user: Option<&Arc<User>>) {
        self.monitor = user.cloned();
    }
}

impl Connection {
    /// Applies changed users. Returns whether the connection may continue.
    #[inline]
    pub(super) fn follow_users(&mut self, context: &mut ProtocolContext<'_>) -> bool {
        self.access.epoch == self.server.users_epoch() || self.apply_users(context)
    }

    #[cold]
    fn apply_users(&mut self, context: &mut ProtocolContext<'_>) -> bool {
        if self.access.is_revoked {
            return false;
        } else if self.access.epoch == 0 {
            self.session.note(|entry| entry.waker = Some(context.waker()));
        }
        let (epoch, users) = (self.server.users_epoch(), self.server.users());
        let is_recent = self.access.refused_ms.abs_diff(context.unix_ms()) < HOLD_MS;
        let is_held = users.is_confirmed() && self.unparsed > 0 && is_recent;
        let standing = if is_held { Standing::Unconfirmed } else { users.standing() };
        let exists = self.session.follow(&users, standing);
        if !exists && self.access.is_changing_users() && !self.is_subscribed() {
            // A user that deletes itself gets the reply.
            self.closing = true;
        } else if !exists || !self.may_keep_waiting() || !self.may_keep_monitoring(&users) {
            self.server.clients().remove(&self.session.id);
            // Closing alone would wait until the client has read the output.
            self.server.disconnect(self.session.id);
            context.close();
            (self.access.is_revoked, self.closing) = (true, true);
            return false;
        }
        if !is_held {
            self.access.epoch = epoch;
            self.routing.forget_users_wait();
        }
        true
    }

    /// Whether the user may still run the connection's blocked command and have its subscriptions.
    fn may_keep_waiting(&self) -> bool {
        let blocked = self.access.blocked.as_deref().filter(|_| self.jobs.is_blocked());
        let Some(permissions) = self.session.user().map(|user| user.permissions()) else {
            return blocked.is_none() && !self.is_subscribed();
        };
        let matcher = &mut Matcher::default();
        let is_allowed = |(name, is_pattern)| {
            permissions
                .selectors()
                .iter()
                .any(|it| matcher.charge(1) && it.allows_channel(name, is_pattern, matcher))
        };
        blocked.is_none_or(|(spec, args)| check(permissions, spec, &args.args()).is_ok())
            && self.pubsub.subscriptions().all(is_allowed)
    }

    /// MONITOR shows all keys and channels, so any change of its user ends it.
    fn may_keep_monitoring(&self, users: &Users) -> bool {
        self.access.monitor.as_ref().filter(|_| self.pubsub.is_monitor()).is_none_or(|old| {
            users
                .get(old.name())
                .is_some_and(|new| (new.id(), new.rules()) == (old.id(), old.rules()))
        })
    }

    fn is_subscribed(&self) -> bool {
        self.pubsub.subscriptions().next().is_some()
    }

    /// Checks a command of a session that is not unrestricted. If the result is `false`, the
    /// command has its reply or must wait.
    pub(super) fn authorize(
        &mut self,
        spec: &'static Spec,
        args: &Args<'_>,
        context: &mut ProtocolContext<'_>,
    ) -> bool {
        if self.access.steps > STEPS_PER_TURN {
            self.access.steps = 0;
            self.order.drain();
            return false;
        }
        let matcher = &mut Matcher::default();
        let checked = self.check_command(spec, args, matcher, context);
        self.access.steps += matcher.steps();
        let error = match checked {
            Ok(true) => {
                self.session.transaction.iter_mut().for_each(|open| open.keep(spec, args));
                return true;
            }
            Ok(false) => return false,
            Err(error) => error,
        };
        if spec.role == Role::Exec && self.session.is_authenticated() {
            self.end_transaction();
            self.refuse(&error.aborting(), context);
        } else {
            self.reject(&error, context);
        }
        false
    }

    /// Returns `Ok(false)` if the command must wait.
    fn check_command(
        &mut self,
        spec: &Spec,
        args: &Args<'_>,
        matcher: &mut Matcher,
        context: &mut ProtocolContext<'_>,
    ) -> Result<bool, CommandError> {
        // A repair must work without a quorum, but a node that has one is about to be confirmed.
        if self.session.standing() == Standing::Unconfirmed
            && audit::is_destructive(spec, args)
            && self.wait_for_users(context)
        {
            return Ok(false);
        }
        let Some(user) = self.session.user() else {
            return spec.has(NO_AUTH).then_some(true).ok_or(CommandError::NO_AUTH);
        };
        let (sub, standing) = (spec.sub(args)?, self.session.standing());
        if !matches!(standing, Standing::Confirmed(_)) && needs_confirmation(spec, sub, standing) {
            if self.wait_for_users(context) {
                return Ok(false);
            } else if !self.server.users().is_confirmed() {
                self.access.refused_ms = context.unix_ms();
            }
            return Err(UNCONFIRMED);
        }
        let mut check = |spec: &Spec, args: &Args<'_>| {
            let result = check_with(matcher, user.permissions(), spec, args);
            result.map_err(|denial| denial.report(&self.session, spec, args, self.now))
        };
        check(spec, args)?;
        let open = self.session.transaction.as_ref();
        if let Some(open) = open.filter(|it| spec.role == Role::Exec && it.needs_check()) {
            // A queued script has the permissions of the time when it was queued.
            let queued = open.kept().filter(|_| !open.steps.iter().any(is_script));
            queued.ok_or(CHANGED)?.iter().try_for_each(|(spec, args)| check(spec, &args.args()))?;
        }
        Ok(true)
    }

    /// Starts the current command, which changes users.
    pub(super) fn change_users(&mut self, change: Change, context: &mut ProtocolContext<'_>) {
        let proposal = Proposal::new(change, context.waker());
        if !self.server.send_user_input(Input::Proposal(Arc::clone(&proposal))) {
            return self.refuse(&NO_NODE, context);
        }
        self.access.change = Some((self.ticket(), proposal));
        self.push(0, Route::default(), 0, false, State::Outstanding);
    }

    /// Replies to the connection's change of users, if that has its result.
    pub(super) fn poll_user_change(&mut self, context: &mut ProtocolContext<'_>) {
        let Some((ticket, proposal)) = &self.access.change else { return };
        let Some(result) = proposal.result() else { return };
        let (place, mut reply) = (self.place_of(*ticket), Vec::new());
        let mut writer = Writer::new(&mut reply, self.queue[place].version);
        match result {
            Ok(None) => writer.status("OK"),
            Ok(Some(deleted)) => writer.integer(*deleted as i64),
            Err(text) => {
                render::fail(text.as_bytes(), &mut writer, self.server.client_counters(self.shard))
            }
        }
        self.waiting_bytes += reply.len();
        (self.queue[place].state, self.access.change) = (State::Written(reply), None);
        self.record_latency(&self.queue[place].trace, context);
        self.advance(context);
    }
}
