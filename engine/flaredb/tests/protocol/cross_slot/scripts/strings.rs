//! Scripts that use a long string across groups.

use super::Session;

/// Only bit 800,000 of `a` is set.
fn with_long_string() -> Session {
    let mut session = Session::new(2);
    assert_eq!(session.call("SETBIT a 800000 1"), ":0");
    session
}

#[test]
fn short_reads_do_not_copy_the_string() {
    let script = "redis.call('incr', 'b') redis.call('expire', 'a', 100)
        return {redis.call('getbit', 'a', 800000), redis.call('getbit', 'a', 5),
            redis.call('strlen', 'a'), redis.call('getrange', 'a', -1, -1):byte()}";
    for keys in ["a b", "b d"] {
        let mut session = with_long_string();
        assert_eq!(session.eval(script, keys), "[:1 :0 :100001 :128]");
        assert!(session.read_bytes < 1000, "{}", session.read_bytes);
    }
}

#[test]
fn a_short_read_sees_the_writes_of_its_script() {
    for (write, length) in
        [("'set', 'a', 'x'", 1), ("'expire', 'a', -1", 0), ("'append', 'a', 'x'", 100_002)]
    {
        let script = format!(
            "local before = redis.call('strlen', 'a') if before > 0 then redis.call({write}) end
            return {{before, redis.call('strlen', 'a')}}"
        );
        assert_eq!(with_long_string().eval(&script, "a b"), format!("[:100001 :{length}]"));
    }
}

#[test]
fn a_short_read_is_validated_at_the_commit() {
    let mut session = with_long_string();
    session.begin("return redis.call('incrby', 'b', redis.call('getbit', 'a', 5))", "a b", 1);
    session.run_until_write();
    session.call("SETBIT a 5 1");
    assert_eq!(session.finish(), ":1");
}

#[test]
fn setbit_does_not_copy_the_string() {
    let script = "redis.call('incr', 'b')
        return {redis.call('setbit', 'a', 800000, 0), redis.call('getbit', 'a', 800000),
            redis.call('setbit', 'a', 5, 1), redis.call('setbit', 'a', 5, 1)}";
    for keys in ["a b", "b d"] {
        let mut session = with_long_string();
        assert_eq!(session.eval(script, keys), "[:1 :0 :0 :1]");
        assert!(session.read_bytes < 1000, "{}", session.read_bytes);
        assert_eq!(session.call("GETBIT a 5"), ":1");
        assert_eq!(session.call("BITCOUNT a"), ":1");
    }
}

#[test]
fn other_reads_see_the_bits_that_their_script_has_set() {
    for (offset, read, expected) in [
        (7, "('getrange', 'a', 0, 0):byte()", ":1"),
        (7, "('bitcount', 'a')", ":2"),
        (800_008, "('strlen', 'a')", ":100002"),
    ] {
        let script = format!("redis.call('setbit', 'a', {offset}, 1) return redis.call{read}");
        assert_eq!(with_long_string().eval(&script, "a b"), expected);
    }
}
