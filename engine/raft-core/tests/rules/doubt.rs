//! A replica whose disk may have been lost: what another one had promised in its place must not be
//! voted away, and a new group must come up all the same.

use raft_core::{Config, Event, LogId, Role, Term};

use crate::common::disk::Disk;
use crate::common::id;
use crate::common::solo::{
    Solo, TIMEOUT, accepted, append, ask_pre_vote, ask_vote, config, heartbeat, members, pre_vote,
    snapshot, timeout_now, vote,
};

/// Node 1 with an empty disk, of which nobody knows whether it was always so.
fn doubted(voters: &[u64]) -> Solo {
    let mut s = Solo::on(Config { pre_vote: true, ..config() }, Disk::new(voters));
    s.core.mark_log_maybe_lost();
    s
}

fn succeeds(s: &Solo) -> Option<Term> {
    s.events.iter().find_map(|event| match event {
        Event::Succeeds { predecessor } => Some(*predecessor),
        _ => None,
    })
}

/// Whether it votes for a log that ends like this when its leader is silent.
fn elects(s: &mut Solo, candidate: u64, term: u64, last: LogId) -> bool {
    s.ticks(TIMEOUT);
    s.take();
    s.step(candidate, ask_vote(term, last));
    s.take() == [(candidate, vote(term, true))]
}

#[test]
fn a_new_group_elects_its_first_leaders_as_ever() {
    let mut s = doubted(&[1, 2, 3]);
    s.step(2, ask_pre_vote(1, id(0, 0)));
    s.step(2, ask_vote(1, id(0, 0)));
    assert_eq!(s.take(), [(2, pre_vote(0, 1, true)), (2, vote(1, true))]);
    // The first leader dies early: its founders go on, also after a start.
    let mut s = s.restart();
    s.core.mark_log_maybe_lost();
    s.step(3, ask_vote(2, id(1, 1)));
    assert_eq!(s.take(), [(3, vote(2, true))]);

    // Its vote says so until there is another term, and somebody else remembers it then.
    let mut s = doubted(&[1, 2, 3]);
    s.step(2, ask_vote(1, id(0, 0)));
    assert_eq!(succeeds(&s), None);
    s.step(3, ask_vote(2, id(0, 0)));
    assert_eq!(succeeds(&s), Some(Term(0)));
    let mut s = s.restart();
    s.core.set_predecessor(LogId::end_of(Term(0)));
    s.step(2, ask_vote(3, id(0, 0)));
    assert_eq!(s.take(), [(2, vote(3, true))], "there was nobody before it");

    let mut leader = doubted(&[1, 2, 3]);
    leader.elect();
    let mut alone = doubted(&[1]);
    alone.ticks(2 * TIMEOUT);
    assert_eq!(alone.core.role(), Role::Leader);
}

#[test]
fn who_may_have_lost_its_disk_elects_nobody_with_a_past() {
    let mut s = doubted(&[1, 2, 3]);
    s.step(2, ask_pre_vote(6, id(4, 60)));
    s.step(2, ask_vote(6, id(4, 60)));
    assert_eq!(s.take(), [(2, pre_vote(0, 6, false)), (2, vote(6, false))]);
    // Nor is it elected by who believes that it has everything.
    s.step(3, timeout_now(6));
    assert_eq!((s.core.role(), s.take()), (Role::Follower, vec![]));
    // A leader that was elected without it fills its log, and ends before it is done.
    s.step(3, append(7, id(0, 0), 1, &[(1, 1), (4, 2)]));
    assert_eq!((s.take(), succeeds(&s)), (vec![(3, accepted(7, 2))], Some(Term(6))));
    let mut s = s.restart();
    s.core.set_predecessor(LogId::end_of(Term(6)));
    s.core.mark_log_maybe_lost();
    s.step(2, ask_vote(8, id(4, 60)));
    s.core.handle_campaign();
    s.turn();
    assert_eq!((s.core.role(), s.take()), (Role::Follower, vec![(2, vote(8, false))]));
    // The next one goes on. With an entry of its term everything is here.
    s.step(3, append(9, id(4, 2), 2, &[(4, 3), (9, 4)]));
    assert_eq!(s.take(), [(3, accepted(9, 4))]);
    assert!(elects(&mut s, 2, 10, id(9, 4)));
}

#[test]
fn a_snapshot_is_a_past() {
    let mut s = doubted(&[1, 2, 3]);
    s.step(2, snapshot(5, id(3, 40), &members(&[1, 2, 3], &[])));
    assert_eq!((s.take(), succeeds(&s)), (vec![(2, accepted(5, 40))], Some(Term(4))));
    assert!(!elects(&mut s, 3, 6, id(3, 41)));
}

/// A node that comes late to a new group has missed nothing: there is nothing to remember.
#[test]
fn a_group_that_begins_with_its_leader_has_no_past() {
    let mut s = doubted(&[1, 2, 3]);
    s.step(2, heartbeat(2, 0, 0));
    s.step(2, append(2, id(0, 0), 0, &[(2, 1), (2, 2)]));
    assert_eq!(succeeds(&s), None);
    assert!(elects(&mut s, 3, 3, id(2, 2)));
}
