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
