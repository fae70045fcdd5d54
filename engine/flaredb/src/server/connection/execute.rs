//! Executes one parsed command: validates it, routes it, and replies or submits its request.

use engine::{Op, ProtocolContext, RequestError};

use super::Connection;
use super::routing::RouteCheck;
use super::timing::CommandTrace;
use crate::command::session::Span;
use crate::command::{self, Action, Call, Category, CommandError, Once, Role, Transform};
use crate::kv::later;
use crate::kv::query::Only;
use crate::server::fan_out::FanOut;
use crate::slots::SlotRange;
use crate::spec::{BLOCKING, COLLECTIONS, DENY_OOM, NO_AUTH, NO_QUEUE, READ};
use crate::state::topology::remote_leader;

impl Connection {
    /// Executes the command that the parser has found.
    pub(super) fn execute(&mut self, input: &[u8], context: &mut ProtocolContext<'_>) {
        let mut args = self.parser.args(input);
        if args.is_empty() {
            return;
        }
        self.now = later(self.now, context.unix_ms());
        let (view, now) = (context.view(), self.now);
        let once = match Once::strip(&mut args) {
            Ok(once) => once,
            Err(error) => return self.reject(&error, context),
        };
        let Some(spec) = command::find(args.at(0)) else {
            let error = CommandError::unknown_command(args.at(0), args.from(1));
            // What a browser sends first: somebody is made to talk to us who does not know it.
            self.closing |=
                [&b"post"[..], b"host:"].iter().any(|word| args.at(0).eq_ignore_ascii_case(word));
            return self.reject(&error, context);
        };
        if !spec.allows(args.len()) {
            return self.reject_arity(spec, context);
        }
        if !self.session.authenticated && !spec.has(NO_AUTH) {
            return self.reject(&CommandError::NO_AUTH, context);
        }
        if self.pubsub.concerns(spec) {
            let words = args.len();
            if self.execute_pubsub(spec, input, context) {
                return;
            }
            args = self.parser.args(input);
            args = args.after(args.len() - words);
        }
        let own = spec.slots(&args);
        let span = self.span_of(spec, own);
        let forwards = span == Span::Many || self.session.standalone;
        let slot = span.slot();
        let micros = context.unix_micros();
        self.trace = CommandTrace::new(spec, &args, micros);
        let route = self.server.slot_table().route(slot.unwrap_or(0));
        let group = route.group();
        let mut here = false;
        let outdated = match span {
            Span::Many => self.server.node_without_transactions(view),
            _ if spec.has(COLLECTIONS) => self.server.node_without_collections(view),
            _ => None,
        };
        if let Some((node, is_known)) = outdated {
            let words = args.len();
            if !is_known && self.wait_for_version(context) {
                return;
            }
            if span == Span::Many {
                if spec.role == Role::Exec {
                    self.end_transaction();
                }
                return self.reject(&CommandError::cross_slot(node, is_known), context);
            }
            args = self.parser.args(input);
            args = args.after(args.len() - words);
        }
        // A script is redirected like other commands, and then takes the forwarding path.
        let (is_redirected, forwards) = (!forwards, forwards || self.submits_script(spec));
        if self.must_change_path(forwards) {
            return self.order.drain();
        }
        if let Some(slot) = slot.filter(|_| is_redirected) {
            let mut unreachable = None;
            if !self.routing.is_settled(route) {
                let (words, writes) = (args.len(), !spec.has(READ));
                match self.check_route(slot, route, writes, context) {
                    RouteCheck::Use => {}
                    RouteCheck::Wait => return,
                    RouteCheck::Refuse(error) => unreachable = Some(error),
                }
                // The arguments borrow the parser, which the check must not hold.
                args = self.parser.args(input);
                args = args.after(args.len() - words);
            }
            let leader = remote_leader(view, group);
            here = leader.is_some() && self.may_read_here(spec, view, group);
            let moved = leader.filter(|_| !here).map(|leader| RequestError::NotLeader { leader });
            if let Some(error) = self.order.refusal(group).or(unreachable).or(moved) {
                if self.awaits_first_refusal(group) {
                    return self.order.drain();
                }
                match spec.role {
                    Role::Exec => self.end_transaction(),
                    _ => self.fail_transaction(),
                }
                return self.refuse_and_fence(slot, &[group], error, context);
            }
            if !here
                && self.order.awaits_follower_read(group, self.front)
                && self.has_requests_in_flight()
            {
                return self.order.drain();
            }
        }
        if spec.has(DENY_OOM) && once.is_none() && self.server.must_refuse_growth(view) {
            return self.reject(&CommandError::FULL, context);
        }
        if self.session.transaction.is_some() && !spec.has(NO_QUEUE) {
            if once.is_some() {
                return self.reject(&CommandError::NOT_ONCE, context);
            }
            if own == Span::None && spec.category != Category::Generic && spec.role != Role::Script
            {
                return self.defer_until_exec(spec, args.keep(), context);
            }
            let mut out = Vec::new();
            let mut call =
                Call { args, spec, now, micros, view, session: &mut self.session, out: &mut out };
            let executed = call.invoke();
            return self.enqueue(own, executed, out, context);
        }
        // Those of a transaction that is taken now.
        let steps = self.session.transaction.as_ref().map_or(0, |open| open.steps.len());
        let direct = self.queue.is_empty();
        let out = if direct { context.output() } else { &mut self.scratch };
        let mut call = Call { args, spec, now, micros, view, session: &mut self.session, out };
        let executed = call.invoke().and_then(|action| match once {
            Some(once) => once.wrap(action, &call),
            None => Ok(action),
        });
        let words = args.len();
        if spec.has(BLOCKING)
            && matches!(&executed, Ok(Action::Keyed(op)) if self.block(op, context))
        {
            return;
        }
        self.trace.transform = match executed {
            Ok(Action::Transform(_, transform)) => Some(transform),
            Ok(Action::Slot(_, Op::Write(_))) if spec.role == Role::Exec => {
                Some(Transform::Executed)
            }
            _ => None,
        };
        match executed {
            Ok(Action::Keyed(op) | Action::Transform(op, _)) if forwards => {
                self.forward(op, spec.values(words), context);
            }
            Ok(Action::Slot(_, op)) if forwards => self.forward(op, steps, context),
            Ok(Action::Watch(keys, op)) if forwards => {
                self.watch(keys);
                self.forward(op, 0, context);
            }
            Ok(Action::Keyed(mut op) | Action::Transform(mut op, _)) => {
                let values = spec.values(words);
                if let Op::Read(query) = &op {
                    if here {
                        op = self.read_here(query);
                        self.order.note_follower_read(group, self.next_number());
                    } else if self.session.read_only {
                        // So other replicas know that they are up to date.
                        self.advance_idle_clock(group, self.staleness_max() / 2, context);
                    }
                }
                self.submit(slot.unwrap_or(0), route, values, op, context);
            }
            Ok(Action::Slot(given, op)) => {
                let is_checked = slot == Some(given);
                let route = if is_checked { route } else { self.server.slot_table().route(given) };
                match self.order.refusal(route.group()) {
                    Some(error) => self.refuse_and_fence(given, &[route.group()], error, context),
                    None => self.submit(given, route, steps, op, context),
                }
            }
            Ok(Action::Watch(keys, op)) => {
                self.watch(keys);
                self.submit(slot.unwrap_or(0), route, 0, op, context);
            }
            Ok(Action::Page(page, op)) => {
                self.submit_all(FanOut::of_page(*page, &op, self.server.slot_table()), context);
            }
            Ok(Action::FanOut(target, merge, op)) => self.fan_out(target, merge, op, context),
            Ok(Action::KeyScan(key_scan)) => {
                let table = self.server.slot_table();
                let slots = match key_scan.only {
                    Only::Slot(slot) => SlotRange { first: slot, last: slot }.into(),
                    _ => self.served_slots(view),
                };
                self.submit_all(FanOut::of_keys(key_scan, &slots, table), context);
            }
            Ok(Action::Replied) => {
                self.server.door(self.shard).times.record(spec.number, 0);
                self.publish_executed();
                self.queue_scratch(direct);
            }
            Ok(Action::Close) => {
                self.queue_scratch(direct);
                self.closing = true;
            }
            Err(error) => self.refuse(&error, context),
        }
    }
}
