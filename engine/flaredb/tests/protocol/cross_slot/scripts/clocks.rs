//! Scripts on a node whose clock is ahead of the leaders', and scripts that run out of time.

use engine::StateMachine;

use super::super::resend::LOST;
use super::{Op, Session};

const SKEW_MS: u64 = 5000;

/// Runs a script with the keys `a` and `b` on a node whose clock is ahead.
fn eval_ahead(session: &mut Session, script: &str) -> String {
    session.host.unix_ms += SKEW_MS;
    session.begin(script, "a b", 1);
    while let Some((group, op, ticket)) = session.client.requests.pop_front() {
        let is_tick = session.is_tick(group);
        let host = &mut session.host;
        host.unix_ms -= SKEW_MS;
        let outcome = match is_tick {
            true => Ok(Default::default()),
            false => host.perform(group, &host.groups[0].restamp(op, host.unix_ms)),
        };
        host.unix_ms += SKEW_MS;
        session.client.settle(host, ticket, outcome);
    }
    session.host.unix_ms -= SKEW_MS;
    session.finish()
}

#[test]
fn a_hash_field_does_not_expire_early() {
    for others in [0, 1, 1000] {
        let mut session = Session::new(2);
        session.fill("HSET a", "other# value", others);
        session.call("HSET a f v");
        assert_eq!(session.call("HEXPIRE a 4 FIELDS 1 f"), "[:1]");
        let copy = "local value = redis.call('hget', 'a', 'f')
                redis.call('set', 'b', value or 'nothing')
                return {value, redis.call('hlen', 'a')}";
        let expected = format!("['v' :{}]", others + 1);
        assert_eq!(eval_ahead(&mut session, copy), expected);
        assert_eq!(session.call("GET b"), "'v'");
        assert_eq!(session.call("HPTTL a FIELDS 1 f"), "[:4000]");
    }
}

#[test]
fn the_absolute_expiry_time_of_a_hash_field_is_exact() {
    let mut session = Session::new(2);
    let at = session.host.unix_ms + 9000;
    let script = format!(
        "redis.call('hsetex', 'a', 'pxat', {at}, 'fields', 3, 'f', 1, 'kept', 1, 'relative', 1)
        redis.call('hpersist', 'a', 'fields', 1, 'kept')
        redis.call('hpexpire', 'a', 70, 'fields', 1, 'relative')
        redis.call('hset', 'b', 'f', 1)
        redis.call('hpexpireat', 'b', {at}, 'fields', 1, 'f')
        return redis.call('rename', 'b', '{{b}}renamed')"
    );
    assert_eq!(eval_ahead(&mut session, &script), "OK");
    assert_eq!(session.call("HPTTL a FIELDS 3 f kept relative"), "[:9000 :-1 :70]");
    assert_eq!(session.call("HPTTL {b}renamed FIELDS 1 f"), "[:9000]");
}

#[test]
fn a_script_whose_outcomes_are_lost_is_not_resent_after_its_time() {
    let mut session = Session::new(2);
    session.begin("return redis.call('get', KEYS[1])", "a", 1);
    let mut attempts = 0;
    while let Some((_, Op::Write(_), ticket)) = session.client.requests.pop_front() {
        attempts += 1;
        session.host.unix_ms += 15_000;
        session.client.settle(&session.host, ticket, Err(LOST));
        // The fence finds that the attempt has had no effect.
        session.step();
    }
    assert_eq!(attempts, 2);
    assert!(session.finish().starts_with("-CLUSTERDOWN"));
}
