//! Executes one parsed command: admits it, routes it, invokes its handler and submits its request.

use engine::{LocalReader, Op, ProtocolContext, RequestError};

use super::Connection;
use super::routing::RouteCheck;
use crate::command::session::Span;
use crate::command::{self, Action, Call, Category, CommandError, Once, Role, Spec, audit};
use crate::kv::later;
use crate::resp::Args;
use crate::server::job::FanOut;
use crate::slots::{Route, SlotRange};
use crate::spec::{BLOCKING, NO_QUEUE, READ};
use crate::state::topology::remote_leader;

/// How the request of a command reaches its keys.
#[derive(Clone, Copy)]
enum Path {
    /// As one request to the local replica of a group.
    Direct { slot: Option<u16>, route: Route, is_follower_read: bool },
    /// As a job that forwards requests.
    Job,
}

impl Connection {
    /// Executes a command. If a step returns `None`, the command has its reply or must wait.
    pub(super) fn execute(
        &mut self,
        mut args: Args<'_>,
        context: &mut ProtocolContext<'_>,
        reader: &mut dyn LocalReader,
    ) {
        if args.is_empty() {
            return;
        }
        self.now = later(self.now, context.unix_ms());
        let Some((spec, once)) = self.admit(&mut args, context) else { return };
        if self.awaits_peers(spec, &args, context) {
            return self.order.drain();
        }
        let own = spec.slots(&args);
        self.begin_trace(spec, &args, context.unix_micros());
        let span = self.span_of(spec, own);
        let Some(path) = self.route(spec, span, context) else { return };
        if context.is_over_soft_output_limit() && self.lacks_room_for_reply(spec, &args, context) {
            self.refuse_for_output(span, context);
        } else if self.session.transaction.is_none() || spec.has(NO_QUEUE) {
            self.invoke(spec, args, once, (span, path), context, reader);
        } else if once.is_some() {
            self.reject(&CommandError::NOT_ONCE, context);
        } else if own == Span::None
            && (spec.category != Category::Generic || spec.uses_keyspace(&args))
            && spec.role != Role::Script
        {
            self.defer_until_exec(spec, args.keep(), context);
        } else {
            let (now, micros, view) = (self.now, context.unix_micros(), context.view());
            let (session, mut out) = (&mut self.session, Vec::new());
            let executed =
                Call { args, spec, now, micros, view, session, out: &mut out }.invoke_queued();
            self.sample_keys(&self.trace, 0, micros);
            self.enqueue(own, args.len(), executed, out, context);
        }
    }

    /// Removes a FLARE.ONCE prefix, finds the command and checks that the client may send it.
    fn admit(
        &mut self,
        args: &mut Args<'_>,
        context: &mut ProtocolContext<'_>,
    ) -> Option<(&'static Spec, Option<Once>)> {
        let once = Once::strip(args).map_err(|error| self.reject(&error, context)).ok()?;
        // Clients often repeat a command.
        let (name, last) = (args.at(0), command::SPECS.get(usize::from(self.trace.command)));
        let last = last.filter(|last| name.eq_ignore_ascii_case(last.name.as_bytes()));
        let (spec, port) = (last.or_else(|| command::find(name)), self.session.port);
        let Some(spec) = spec.filter(|spec| port.has_command(spec)) else {
            // An HTTP request, which a web page may have made a browser send.
            self.closing |=
                [&b"post"[..], b"host:"].iter().any(|word| args.at(0).eq_ignore_ascii_case(word));
            self.reject(&CommandError::unknown_command(args.at(0), args.from(1)), context);
            return None;
        };
        if !spec.allows(args.len()) {
            self.reject_arity(spec, context);
        } else if !self.session.is_unrestricted() && !self.authorize(spec, args, context) {
            return None;
        } else if let Err(error) = port.check_role(spec) {
            self.reject(&error, context);
        } else if !self.pubsub.concerns(spec)
            || !self.execute_pubsub(spec, args, once.is_some(), context)
        {
            return Some((spec, once));
        }
        None
    }

    fn route(
        &mut self,
        spec: &Spec,
        span: Span,
        context: &mut ProtocolContext<'_>,
    ) -> Option<Path> {
        let (slot, is_redirected) = (span.slot(), span != Span::Many && !self.session.standalone);
        // A script is redirected like other commands, and then runs as a job.
        let is_job = !is_redirected
            || self.submits_script(spec)
            || slot.is_some() && self.reads_under_lease(spec, context.view());
        if self.must_change_path(is_job) {
            self.order.drain();
            return None;
        }
        let route = self.server.slot_table().route(slot.unwrap_or(0));
        let is_follower_read = match slot {
            Some(slot) if is_redirected => self.check_leader(spec, slot, route, context)?,
            _ => false,
        };
        Some(if is_job { Path::Job } else { Path::Direct { slot, route, is_follower_read } })
    }

    /// Redirects a command unless this node can serve its slot. Returns whether a follower does.
    fn check_leader(
        &mut self,
        spec: &Spec,
        slot: u16,
        route: Route,
        context: &mut ProtocolContext<'_>,
    ) -> Option<bool> {
        let (view, group, mut unreachable) = (context.view(), route.group(), None);
        if !self.routing.is_settled(route) {
            match self.check_route(slot, route, !spec.has(READ), context) {
                RouteCheck::Use => {}
                RouteCheck::Wait => return None,
                RouteCheck::Refuse(error) => unreachable = Some(error),
            }
        }
        let leader = remote_leader(view, group);
        let here = leader.is_some() && self.may_read_here(spec, view, group);
        let moved = leader.filter(|_| !here).map(|leader| RequestError::NotLeader { leader });
        match self.order.refusal(group).or(unreachable).or(moved) {
            Some(_) if self.awaits_first_refusal(group) => self.order.drain(),
            Some(error) => {
                match spec.role {
                    Role::Exec => self.end_transaction(),
                    _ => self.fail_transaction(),
                }
                self.session.watched.is_refused |= spec.role == Role::Watch;
                self.refuse_and_fence(slot, &[group], error, context);
            }
            None if !here
                && self.order.awaits_follower_read(group, self.front)
                && self.has_requests_in_flight() =>
            {
                self.order.drain();
            }
            None => return Some(here),
        }
        None
    }

    #[inline(always)]
    fn invoke(
        &mut self,
        spec: &'static Spec,
        args: Args<'_>,
        once: Option<Once>,
        (span, path): (Span, Path),
        context: &mut ProtocolContext<'_>,
        reader: &mut dyn LocalReader,
    ) {
        // The handler of EXEC takes the transaction.
        let exec = (spec.role == Role::Exec).then(|| self.describe_exec());
        let is_read_only_exec = exec.is_some() && self.has_queued_only_reads();
        let (now, micros, view) = (self.now, context.unix_micros(), context.view());
        let direct = self.queue.is_empty();
        let out = if direct { context.output() } else { &mut self.scratch };
        let start = out.len();
        let mut call = Call { args, spec, now, micros, view, session: &mut self.session, out };
        let executed = call.invoke().and_then(|action| match once {
            Some(once) => once.wrap(action, &call),
            None => Ok(action),
        });
        if spec.has(BLOCKING)
            && matches!(&executed, Ok(Action::Keyed(op)) if self.block(op, context))
        {
            return self.access.note_blocked(spec, &args);
        }
        self.trace.transform = match executed {
            Ok(Action::Transform(_, transform)) => Some(transform),
            _ => None,
        };
        match executed {
            Ok(Action::Keyed(op) | Action::Transform(op, _)) => {
                let values = spec.values(args.len());
                if let (true, Op::Read(query), None) = (direct, &op, self.trace.transform)
                    && !self.submits_script(spec)
                    && self.answer_now(query, span, values, context, reader)
                {
                    return;
                }
                return self.submit_keyed(op, values, path, context);
            }
            Ok(Action::Slot(slot, op)) => {
                self.trace.transform = exec.map(|(_, transform)| transform);
                let steps = exec.map_or(0, |(steps, _)| steps);
                self.await_commit();
                let place = self.queue.len();
                self.submit_to_slot(slot, op, steps, path, context);
                if let Some(pending) = self.queue.get_mut(place) {
                    pending.is_read_only_exec = is_read_only_exec;
                }
            }
            Ok(Action::Watch(keys, op)) => {
                self.watch(keys);
                match path {
                    Path::Direct { slot, route, .. } => {
                        self.submit(slot.unwrap_or(0), route, 0, op, context);
                    }
                    Path::Job => self.forward(op, 0, context),
                }
            }
            Ok(Action::Page(page, op)) => {
                self.submit_all(FanOut::of_page(*page, &op, self.server.slot_table()), context);
            }
            Ok(Action::FanOut(target, merge, op)) => self.fan_out(target, merge, op, context),
            Ok(Action::KeyScan(key_scan)) => {
                let table = self.server.slot_table();
                let slots = match key_scan.slot {
                    Some(slot) => SlotRange { first: slot, last: slot }.into(),
                    None => self.served_slots(view),
                };
                self.submit_all(FanOut::of_keys(key_scan, &slots, table), context);
            }
            Ok(Action::ChangeUsers(change)) => self.change_users(*change, context),
            Ok(Action::Replied) => {
                self.server.client_counters(self.shard).times.record(spec.number, 0);
                self.publish_executed();
                self.end_reply(direct, start, context);
            }
            Ok(Action::Close) => {
                self.end_reply(direct, start, context);
                self.closing = true;
            }
            Err(error) => {
                self.session.after_commit = None;
                return self.refuse(&error, context);
            }
        }
        // A command that has to wait is invoked again.
        if !self.order.is_draining() {
            audit::log(&self.session, spec, &args);
        }
    }

    /// Submits a request for the command's keys. Its reply may have up to `values` values.
    fn submit_keyed(
        &mut self,
        mut op: Op,
        values: usize,
        path: Path,
        context: &mut ProtocolContext<'_>,
    ) {
        let Path::Direct { slot, route, is_follower_read } = path else {
            return self.forward(op, values, context);
        };
        if let Op::Read(query) = &op {
            if is_follower_read {
                op = self.read_here(query);
                self.order.note_follower_read(route.group(), self.next_number());
            } else if self.session.read_only {
                // This lets the followers know that they are up to date.
                self.advance_idle_clock(route.group(), self.staleness_max() / 2, context);
            }
        }
        self.submit(slot.unwrap_or(0), route, values, op, context);
    }

    /// Submits a request for a slot that the handler chose, and that routing may not have checked.
    fn submit_to_slot(
        &mut self,
        slot: u16,
        op: Op,
        values: usize,
        path: Path,
        context: &mut ProtocolContext<'_>,
    ) {
        let route = match path {
            Path::Job => return self.forward(op, values, context),
            Path::Direct { slot: checked, route, .. } if checked == Some(slot) => route,
            Path::Direct { .. } => self.server.slot_table().route(slot),
        };
        match self.order.refusal(route.group()) {
            Some(error) => {
                self.abandon_watching();
                self.refuse_and_fence(slot, &[route.group()], error, context);
            }
            None => self.submit(slot, route, values, op, context),
        }
    }
}
