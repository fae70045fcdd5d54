//! Scripts that contend for their keys.

use engine::Op;

use super::{Session, TAKE};

#[test]
fn contending_scripts_take_turns_oldest_first() {
    let mut session = Session::new(2);
    session.fill("RPUSH a", "job#", 2000);
    session.begin(TAKE, "a b", 1);
    session.run_until_write();
    session.call("LPOP a");
    session.step();
    session.run_until_write();
    // The first script has lost once and is about to commit. A younger one waits for it.
    let older = std::mem::replace(&mut session.client, session.host.connect_standalone());
    // By then it would not wait for the same batch.
    session.host.unix_ms += 300;
    session.begin(TAKE, "a b", 1);
    session.run_until_write();
    assert!(session.is_tick(session.client.requests[0].0));
    let younger = std::mem::replace(&mut session.client, older);
    assert_eq!(session.finish(), "'job1'");
    session.client = younger;
    assert_eq!(session.finish(), "'job2'");

    // The reservations of a client that has gone expire.
    session.begin(TAKE, "a b", 1);
    session.run_until_write();
    session.call("LPOP a");
    session.step();
    session.run_until_write();
    session.client = session.host.connect_standalone();
    session.host.unix_ms += 500;
    assert_eq!(session.eval(TAKE, "a b"), "'job4'");
}

/// Locks `a` and `b` with a transaction whose mail is not delivered.
fn lock_keys(session: &mut Session) {
    let mut other = session.host.connect();
    let begun = crate::cross_slot::begin(&mut session.host, &mut other, "MSETNX a 1 b 1");
    let from = begun.group.0;
    assert!(session.host.deliver(from, 3 - from));
}

#[test]
fn a_script_keeps_its_turn_while_commits_are_slow() {
    let mut session = Session::new(2);
    session.fill("RPUSH a", "job#", 10);
    lock_keys(&mut session);
    session.begin(TAKE, "a b", 1);
    session.host.unix_ms += 2000;
    // It reads many times while the keys are locked.
    for _ in 0..400 {
        session.step();
        session.host.unix_ms += 1;
    }
    assert_eq!(session.writes, 0);
    while session.host.deliver_mail() {}
    while !matches!(session.client.requests[0].1, Op::Write(_)) {
        session.step();
    }
    // A younger script waits for its slow commit.
    let older = std::mem::replace(&mut session.client, session.host.connect_standalone());
    session.host.unix_ms += 1000;
    session.begin(TAKE, "a b", 1);
    session.run_until_write();
    assert!(session.is_tick(session.client.requests[0].0));
    let younger = std::mem::replace(&mut session.client, older);
    assert_eq!(session.finish(), "'job0'");
    session.client = younger;
    assert_eq!(session.finish(), "'job1'");
}

#[test]
fn a_script_whose_keys_stay_locked_queues_for_the_locks() {
    let mut session = Session::new(2);
    session.fill("RPUSH a", "job#", 10);
    lock_keys(&mut session);
    session.begin(TAKE, "a b", 1);
    while !matches!(session.client.requests[0].1, Op::Write(_)) {
        assert!(session.queries < 1000, "it only reads");
        session.step();
        session.host.unix_ms += 10;
    }
    assert_eq!((&*session.finish(), session.writes), ("'job0'", 2));
}

#[test]
fn a_script_that_keeps_losing_reads_under_locks() {
    let mut session = Session::new(2);
    session.fill("RPUSH a", "job#", 2000);
    session.fill("HSET b", "job# data#", 1000);
    session.begin("return redis.call('hdel', 'b', redis.call('lpop', 'a'))", "a b", 1);
    session.host.unix_ms += 1000;
    // After this many conflicts, an old request reads under locks.
    for _ in 0..33 {
        session.run_until_write();
        session.call("LPOP a");
        session.step();
    }
    (0..4).for_each(|_| session.step());
    session.call("LPOP a");
    assert_eq!((&*session.finish(), session.writes), (":1", 33 + 2));
}
