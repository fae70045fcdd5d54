//! Scripts that contend for their keys.

use engine::{GroupId, Op, StateMachine};

use super::Session;
use crate::cross_slot::resend::LOST;
use crate::cross_slot::{begin, finish};

const COPY: &str = "local n = redis.call('incr', 'a') redis.call('set', 'b', n) return n";

impl Session {
    fn has_locks(&self) -> bool {
        self.host.groups.iter().any(|kv| kv.transaction_stats().locked_keys > 0)
    }

    /// Runs the script until its commit is due, and changes `a`.
    fn conflicting(script: &str) -> Self {
        let mut session = Self::new(2);
        session.begin(script, "a b", 1);
        session.run_until_write();
        session.call("INCR a");
        session
    }

    fn finish_without_locks(&mut self) -> String {
        let reply = self.finish();
        while self.host.deliver_mail() {}
        assert!(!self.has_locks());
        reply
    }
}

#[test]
fn a_plain_write_waits_for_a_script_that_has_had_a_conflict() {
    let mut session = Session::conflicting(COPY);
    session.step();
    let mut other = session.host.connect();
    let waiting = begin(&mut session.host, &mut other, "INCR a");
    assert_eq!((&*session.finish_without_locks(), session.writes), (":2", 2));
    assert_eq!(finish(&mut session.host, &mut other, waiting), ":3\r\n");
    assert!(session.host.logs[0].iter().any(|(_, entry)| entry[1] == 60), "mail of version 15");
}

#[test]
fn the_locks_end_with_the_script_whatever_its_second_run_does() {
    for (second_run, expected) in [
        ("return 7", ":7"),
        ("return redis.call('incr', 'c')", ":1"),
        ("return #redis.call('keys', '*')", ":1"),
        ("return redis.call('lpop', 'a')", "WRONGTYPE"),
        ("return ('x'):rep(2^30)", "memory limit"),
    ] {
        let mut session = Session::conflicting(&format!(
            "if redis.call('get', 'a') then {second_run} end {COPY}"
        ));
        session.step();
        assert!(session.has_locks());
        while !session.client.requests.is_empty() {
            session.step();
            while session.host.deliver_mail() {}
        }
        let reply = session.finish_without_locks();
        assert!(reply.contains(expected), "{second_run}: {reply}");
    }
}

#[test]
fn a_script_whose_locks_have_timed_out_is_validated_again() {
    let mut session = Session::conflicting(COPY);
    session.step();
    session.run_until_write();
    for _ in 0..2 {
        let timer = session.host.groups[1].timer_command().unwrap();
        session.host.apply(GroupId(2), &timer).unwrap();
    }
    assert_eq!(session.call("INCR a"), ":2");
    assert_eq!(session.finish_without_locks(), ":3");
}

#[test]
fn the_fence_of_a_lost_commit_does_not_wait_for_its_locks() {
    let mut session = Session::conflicting(COPY);
    let (group, commit, ticket) = session.client.requests.pop_front().unwrap();
    session.host.perform(group, &commit).unwrap();
    session.client.settle(&session.host, ticket, Err(LOST));
    assert_eq!(session.finish_without_locks(), ":2");
}

#[test]
fn a_script_whose_keys_stay_locked_queues_for_the_locks() {
    let mut session = Session::new(2);
    let mut other = session.host.connect();
    begin(&mut session.host, &mut other, "MSET a 5 b 5");
    session.begin(COPY, "a b", 1);
    session.run_until_write();
    assert!(matches!(session.client.requests[0].1, Op::Write(_)));
    assert_eq!((&*session.finish_without_locks(), session.writes), (":6", 2));
}
