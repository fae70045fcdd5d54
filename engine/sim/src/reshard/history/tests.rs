use flaredb::slots::SlotRange;

use super::*;

/// A command on the first key that takes one time unit, at a clock equal to the time.
fn command(at: Nanos, verb: Verb, reply: Reply) -> Operation {
    let action = Action::Command(Command { key: 0, verb });
    Operation {
        action,
        started: at,
        reply: Some((at + 1, reply)),
        clock: (at, at + 1),
        order: None,
    }
}

fn set(at: Nanos, value: &str) -> Operation {
    command(at, Verb::Set(value.to_owned(), None), ok())
}

fn get(at: Nanos, value: Option<&str>) -> Operation {
    command(at, Verb::Get, value.map_or(Reply::Nil, |value| Reply::Bulk(value.into())))
}

/// Returns the name of the violated invariant.
fn violation(operations: Vec<Operation>, keyspace: Option<KeyspaceOperation>) -> Option<String> {
    let mut history = History::default();
    let object = history.add_object(Kind::Text);
    operations.into_iter().for_each(|operation| history.record(object, operation));
    history.keyspace.extend(keyspace);
    Some(history.check().err()?.split(':').next()?.to_owned())
}

#[test]
fn a_field_expires_at_its_deadline_and_takes_its_hash_along() {
    let run = |reads: &[(Nanos, bool)]| {
        let mut operations = vec![
            command(0, Verb::SetFields(vec!['a'], "v".to_owned()), Reply::Integer(1)),
            command(10, Verb::ExpireField('a', 50), Reply::Array(vec![Reply::Integer(1)])),
        ];
        let exists =
            |(at, is): &(Nanos, bool)| command(*at, Verb::Exists, Reply::Integer((*is).into()));
        operations.extend(reads.iter().map(exists));
        violation(operations, None).is_none()
    };
    assert!(run(&[(50, true), (70, false)]));
    assert!(!run(&[(50, false)]), "too early");
    assert!(!run(&[(70, true)]), "too late");
}

#[test]
fn a_read_must_not_see_a_later_write_of_its_pipeline() {
    let run = |seen| {
        let order = |number| Some(Order { client: 1, number, after: 0 });
        let read = Operation { order: order(1), ..get(10, Some(seen)) };
        violation(vec![set(0, "old"), read, Operation { order: order(2), ..set(10, "new") }], None)
    };
    assert_eq!(run("old"), None);
    assert_eq!(run("new").as_deref(), Some("Pipeline Order"));
    assert_eq!(run("other").as_deref(), Some("Linearizability"));
}

#[test]
fn a_watched_transaction_aborts_only_after_a_change() {
    let run = |change: Option<Operation>, reply| {
        let watch = Operation { action: Action::Watch { id: 1, key: 0 }, ..set(10, "") };
        let commands = vec![Command { key: 1, verb: Verb::Delete }];
        let action = Action::Transaction { watch: Some(1), commands };
        let exec = Operation { action, ..command(30, Verb::Get, reply) };
        violation([set(0, "a"), watch, exec].into_iter().chain(change).collect(), None).is_none()
    };
    let committed = || Reply::Array(vec![Reply::Integer(0)]);
    assert!(run(None, committed()) && run(Some(set(20, "b")), Reply::Nil));
    assert!(!run(None, Reply::Nil) && !run(Some(set(20, "b")), committed()));
}

fn keyspace(scope: SlotSet, keys: Option<&[&str]>) -> Option<KeyspaceOperation> {
    let keys = keys.map(|keys| keys.iter().map(|key| key.as_bytes().to_vec()).collect());
    Some(KeyspaceOperation { started: 10, ended: Some(20), clock: (10, 20), scope, keys })
}

#[test]
fn a_scan_returns_the_keys_of_its_scope_and_no_absent_key() {
    let run = |scope, keys| violation(vec![set(0, "a")], keyspace(scope, Some(keys)));
    assert_eq!(run(SlotRange::ALL.into(), &["key{0}0"]), None);
    assert_eq!(run(SlotSet::default(), &[]), None);
    assert_eq!(run(SlotRange::ALL.into(), &[]).as_deref(), Some("Complete Scan"));
    assert_eq!(run(SlotSet::default(), &["key{0}1"]).as_deref(), Some("Complete Scan"));
}

#[test]
fn a_flush_clears_its_scope() {
    let run = |scope, seen| violation(vec![set(0, "a"), get(30, seen)], keyspace(scope, None));
    assert_eq!(run(SlotRange::ALL.into(), None), None);
    assert_eq!(run(SlotSet::default(), Some("a")), None);
    assert_eq!(run(SlotRange::ALL.into(), Some("a")).as_deref(), Some("Linearizability"));
}
