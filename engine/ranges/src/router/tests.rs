//! A router whose ranges are scripted.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::internal::procedure::Request;
use engine::{AdminStep, GroupId, GroupSpec, NodeId, NodeSpec, NodeView, Op};

use super::{Maintenance, Operation, OwnedSingle, Router, Until, Waiting};
use crate::bounds::{Bounds, FIRST_RANGE};
use crate::registry::{RangeInfo, Registry};
use crate::wire::{self, BatchReply, Class, Condition, Conflict, Query, Response, Step, StepKind};

const TIMEOUT: Duration = Duration::from_secs(8);
const UNIX_MS: u64 = 1_700_000_000_000;
const SECOND_RANGE: GroupId = GroupId(3);

/// Returns the view of node 1, which is connected to nodes 2 and 3. They have two ranges.
fn view() -> NodeView {
    let (nodes, peer_addr) = ([1, 2, 3].map(NodeId), (Ipv4Addr::LOCALHOST, 7).into());
    let specs = nodes.map(|id| NodeSpec { id, peer_addr, client_addr: None });
    let groups = [FIRST_RANGE, SECOND_RANGE].map(|id| GroupSpec { id, replicas: nodes.to_vec() });
    let view = NodeView::new(nodes[0], 9, specs.to_vec(), groups.to_vec(), 1, None);
    nodes[1..].iter().for_each(|node| view.note_connected(*node, true));
    view
}

/// Returns how often a waiting command is logged, if its first attempt gets `response`.
fn attempts(response: Response, is_dropped: bool) -> usize {
    let (view, mut router, presence) = (view(), Router::new(1, TIMEOUT), Arc::new(()));
    let step = Step { position: 0, key: "a".into(), kind: StepKind::Command, input: "take".into() };
    let until = Until::Accepted(8000, Arc::downgrade(&presence));
    let waiting = Waiting { step, class: Class::INTERNAL, timeout_ms: 8000, until, id: None };
    router.submit(Operation::Waiting(Box::new(waiting)), TIMEOUT, ());

    let mut presence = Some(presence);
    let (mut response, mut attempts) = (Some(response), 0);
    for now_ms in 0..20 {
        for (ticket, _, op) in router.poll(&view, now_ms, UNIX_MS + now_ms) {
            let Op::Write(entry) = op else { continue };
            // Another write ends the reservation of the key.
            attempts += usize::from(entry.windows(4).any(|bytes| bytes == b"take"));
            let Some(response) = response.take() else { continue };
            presence.take_if(|_| is_dropped);
            let reply = BatchReply::Served { responses: vec![response], bounds: None };
            router.outcome(ticket, Ok(wire::encode(&reply).into()));
        }
    }
    attempts
}

#[test]
fn a_dropped_waiting_command_is_not_repeated_after_a_lock_or_a_redirect() {
    let locked = || {
        let conflict = Some(Conflict { holder: None, is_next: true });
        Response::Locked { replies: Vec::new(), conflict }
    };
    assert_eq!([attempts(locked(), false), attempts(Response::Moved, false)], [2, 2]);
    assert_eq!([attempts(locked(), true), attempts(Response::Moved, true)], [1, 1]);
}

#[test]
fn the_first_request_of_a_router_goes_to_a_range_that_only_the_scout_has_asked() {
    let (view, registry) = (view(), Arc::<Registry>::default());
    let mut scout = Router::<()>::new(1, TIMEOUT).with_registry(Arc::clone(&registry)).into_scout();
    let mut first = Bounds::default();
    let second = first.split_off("m".into(), SECOND_RANGE);
    for (ticket, group, _) in scout.poll(&view, 0, UNIX_MS) {
        let bounds = Some(if group == FIRST_RANGE { first.clone() } else { second.clone() });
        let info = RangeInfo { bounds, ..RangeInfo::default() };
        scout.outcome(ticket, Ok(wire::encode(&info).into()));
    }
    assert!(scout.poll(&view, 60_000, UNIX_MS).is_empty());

    let mut router = Router::new(2, TIMEOUT).with_registry(registry);
    let write = OwnedSingle::new(b"z".to_vec(), 1, true);
    router.submit(Operation::Single(write, Class::INTERNAL), TIMEOUT, ());
    let requests = router.poll(&view, 60_000, UNIX_MS);
    assert!(matches!(requests[..], [(_, SECOND_RANGE, Op::Write(_))]), "{requests:?}");
}

/// Returns whether node 1 may stop its replica, which knows of commits up to index 57. That of node
/// 2 is intact, and that of node 3 damaged. They know of those up to these indexes.
fn may_stop([second, third]: [u64; 2]) -> bool {
    let (view, mut router) = (view(), Router::new(1, TIMEOUT));
    let mut script = Vec::<(Op, Bytes)>::new();
    for (node, condition, commit) in [
        (1, Condition::Rebuilding, 57),
        (2, Condition::Intact, second),
        (3, Condition::Damaged, third),
    ] {
        let question = Request::read_on(NodeId(node), FIRST_RANGE, Query::Condition.encode());
        script.push((question.route(&view).1, wire::encode(&condition).into()));
        let question = Request::of_step(&AdminStep::status().on(NodeId(node)), FIRST_RANGE, &view);
        let status = format!(
            "group=2 leads=0 leader=3 established=0 stopped=0 term=4 commit={commit} applied=0 \
             last=57 epoch=0 voters=1,2,3 outgoing= learners= demoted= leaving=0 peers="
        );
        script.push((question.route(&view).1, status.into()));
    }
    let answer = |op: Op| {
        let found =
            script.iter().find(|(question, _)| format!("{question:?}") == format!("{op:?}"));
        found.map(|(_, answer)| answer.clone())
    };
    router.maintain(FIRST_RANGE, Maintenance::ConfirmStop, ());
    for now_ms in (0..10_000).step_by(10) {
        for (ticket, _, op) in router.poll(&view, now_ms, UNIX_MS + now_ms) {
            answer(op).into_iter().for_each(|reply| router.outcome(ticket, Ok(reply)));
        }
        if let Some(((), completion)) = router.take_finished().pop() {
            return completion.failure().is_none();
        }
    }
    panic!("the job does not end")
}

#[test]
fn a_damaged_replica_stops_only_once_the_other_voters_have_caught_up() {
    assert_eq!([[24, 57], [57, 24], [57, 57]].map(may_stop), [false, false, true]);
}
