//! A replica whose disk may have been lost. Its vote must not lose entries that its predecessor
//! acknowledged, yet a new group must still bootstrap.

use raft_core::{Config, Event, LogId, Role, Term};

use crate::common::disk::Disk;
use crate::common::id;
use crate::common::solo::{
    Solo, TIMEOUT, accepted, append, ask_pre_vote, ask_vote, config, heartbeat, members, pre_vote,
    snapshot, timeout_now, vote,
};

/// Node 1 with an empty disk, which may or may not have held a log before.
fn maybe_lost(voters: &[u64]) -> Solo {
    let mut s = Solo::on(Config { pre_vote: true, ..config() }, Disk::new(voters));
    s.core.mark_log_maybe_lost();
    s
}

fn reported_predecessor(s: &Solo) -> Option<Term> {
    s.events.iter().find_map(|event| match event {
        Event::Succeeds { predecessor } => Some(*predecessor),
        _ => None,
    })
}

/// Whether it votes for a log that ends at `last`, once its leader has timed out.
fn elects(s: &mut Solo, candidate: u64, term: u64, last: LogId) -> bool {
    s.ticks(TIMEOUT);
    s.take();
    s.step(candidate, ask_vote(term, last));
    s.take() == [(candidate, vote(term, true))]
}

#[test]
fn a_new_group_elects_its_first_leaders_normally() {
    let mut s = maybe_lost(&[1, 2, 3]);
    s.step(2, ask_pre_vote(1, id(0, 0)));
    s.step(2, ask_vote(1, id(0, 0)));
    assert_eq!(s.take(), [(2, pre_vote(0, 1, true)), (2, vote(1, true))]);
    // The first leader fails early. Its voters elect another, even after a restart.
    let mut s = s.restart();
    s.core.mark_log_maybe_lost();
    s.step(3, ask_vote(2, id(1, 1)));
    assert_eq!(s.take(), [(3, vote(2, true))]);

    // The vote records the bootstrap until the next term. From then on the host must store it.
    let mut s = maybe_lost(&[1, 2, 3]);
    s.step(2, ask_vote(1, id(0, 0)));
    assert_eq!(reported_predecessor(&s), None);
    s.step(3, ask_vote(2, id(0, 0)));
    assert_eq!(reported_predecessor(&s), Some(Term(0)));
    let mut s = s.restart();
    s.core.set_predecessor(LogId::end_of(Term(0)));
    s.step(2, ask_vote(3, id(0, 0)));
    assert_eq!(s.take(), [(2, vote(3, true))], "it has no predecessor");

    let mut leader = maybe_lost(&[1, 2, 3]);
    leader.elect();
    let mut alone = maybe_lost(&[1]);
    alone.ticks(2 * TIMEOUT);
    assert_eq!(alone.core.role(), Role::Leader);
}

#[test]
fn a_replica_that_may_have_lost_its_disk_rejects_non_empty_logs() {
    let mut s = maybe_lost(&[1, 2, 3]);
    s.step(2, ask_pre_vote(6, id(4, 60)));
    s.step(2, ask_vote(6, id(4, 60)));
    assert_eq!(s.take(), [(2, pre_vote(0, 6, false)), (2, vote(6, false))]);
    // It also ignores `TimeoutNow` from a leader that believes it is up to date.
    s.step(3, timeout_now(6));
    assert_eq!((s.core.role(), s.take()), (Role::Follower, vec![]));
    // A leader that was elected without it sends part of the log, then fails.
    s.step(3, append(7, id(0, 0), 1, &[(1, 1), (4, 2)]));
    assert_eq!((s.take(), reported_predecessor(&s)), (vec![(3, accepted(7, 2))], Some(Term(6))));
    let mut s = s.restart();
    s.core.set_predecessor(LogId::end_of(Term(6)));
    s.core.mark_log_maybe_lost();
    s.step(2, ask_vote(8, id(4, 60)));
    s.core.handle_campaign();
    s.turn();
    assert_eq!((s.core.role(), s.take()), (Role::Follower, vec![(2, vote(8, false))]));
    // The next leader continues. With an entry of its term, the log is complete.
    s.step(3, append(9, id(4, 2), 2, &[(4, 3), (9, 4)]));
    assert_eq!(s.take(), [(3, accepted(9, 4))]);
    assert!(elects(&mut s, 2, 10, id(9, 4)));
}

#[test]
fn a_snapshot_from_an_earlier_term_implies_a_predecessor() {
    let mut s = maybe_lost(&[1, 2, 3]);
    s.step(2, snapshot(5, id(3, 40), &members(&[1, 2, 3], &[])));
    assert_eq!((s.take(), reported_predecessor(&s)), (vec![(2, accepted(5, 40))], Some(Term(4))));
    assert!(!elects(&mut s, 3, 6, id(3, 41)));
}

/// A node that joins a new group late cannot have had a predecessor, so there is nothing to store.
#[test]
fn a_log_that_starts_in_the_current_term_implies_no_predecessor() {
    let mut s = maybe_lost(&[1, 2, 3]);
    s.step(2, heartbeat(2, 0, 0));
    s.step(2, append(2, id(0, 0), 0, &[(2, 1), (2, 2)]));
    assert_eq!(reported_predecessor(&s), None);
    assert!(elects(&mut s, 3, 3, id(2, 2)));
}
