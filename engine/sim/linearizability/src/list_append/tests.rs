use std::collections::BTreeMap;

use super::AnomalyKind::*;
use super::*;

fn ok(started: u64, ended: u64) -> Transaction {
    Transaction::new(started, Outcome::Ok { ended })
}

/// A transaction that is concurrent with every other one made by this function.
fn concurrent() -> Transaction {
    ok(0, 100)
}

fn unknown(started: u64) -> Transaction {
    Transaction::new(started, Outcome::Unknown)
}

fn check(transactions: impl IntoIterator<Item = Transaction>) -> Result<Summary, Anomaly> {
    let mut history = History::default();
    transactions.into_iter().for_each(|transaction| history.record(transaction));
    history.check()
}

fn anomaly(transactions: impl IntoIterator<Item = Transaction>) -> Option<AnomalyKind> {
    check(transactions).err().map(|anomaly| anomaly.kind())
}

#[test]
fn a_valid_history_is_counted() {
    let summary = check([
        ok(0, 1).read(1, []).append(1, 1).append(1, 2).read(1, [1, 2]),
        unknown(2).append(1, 3).append(2, 3),
        unknown(2).append(1, 4).read(1, [99]),
        Transaction::new(2, Outcome::Failed).append(1, 5),
        ok(3, 4).read(1, [1, 2]),
        ok(5, 6).read(1, [1, 2, 3]).append(1, 6),
    ]);
    let Summary { ok, failed, unknown, unknown_committed, .. } = summary.unwrap();
    assert_eq!((ok, failed, unknown, unknown_committed), (3, 1, 2, 1));
}

#[test]
fn workload_mistakes_are_reported() {
    assert_eq!(anomaly([ok(0, 1).append(1, 1), ok(2, 3).append(1, 1)]), Some(InvalidHistory));
    assert_eq!(anomaly([ok(1, 0)]), Some(InvalidHistory));
}

#[test]
fn every_element_needs_exactly_one_append_that_did_not_fail() {
    assert_eq!(anomaly([ok(0, 1).append(1, 1), ok(2, 3).read(1, [1, 1])]), Some(Duplicate));
    assert_eq!(anomaly([unknown(0).append(2, 1), ok(2, 3).read(1, [1])]), Some(UnknownElement));
    let failed = Transaction::new(0, Outcome::Failed).append(1, 1);
    assert_eq!(anomaly([failed, ok(2, 3).read(1, [1])]), Some(FailedAppendRead));
}

#[test]
fn an_append_is_lost_only_if_a_later_read_misses_it() {
    assert_eq!(anomaly([ok(0, 1).append(1, 1), ok(2, 3).read(1, [])]), Some(LostAppend));
    assert_eq!(anomaly([ok(0, 2).append(1, 1), ok(2, 3).read(1, [])]), None);
}

#[test]
fn reads_must_agree_on_the_order() {
    let appends = [concurrent().append(1, 1), concurrent().append(1, 2)];
    let reads = [concurrent().read(1, [1, 2]), concurrent().read(1, [2])];
    assert_eq!(anomaly(appends.into_iter().chain(reads)), Some(IncompatibleOrder));
}

#[test]
fn a_transaction_must_agree_with_itself() {
    let other = || concurrent().append(1, 9);
    for transaction in [
        concurrent().append(1, 1).read(1, []),
        concurrent().append(1, 1).read(1, [1, 9]),
        concurrent().read(1, []).read(1, [9]),
        concurrent().read(1, [1]).append(1, 1),
    ] {
        assert_eq!(anomaly([other(), transaction]), Some(Internal));
    }
    let reversed = [concurrent().append(1, 1).append(1, 2), concurrent().read(1, [2, 1])];
    assert_eq!(anomaly(reversed), Some(Internal));
}

#[test]
fn isolation_anomalies_are_cycles() {
    let t = concurrent;
    let both = |element| t().append(1, element).append(2, element);
    let histories = [
        ("write cycle", vec![both(1), both(2), t().read(1, [1, 2]).read(2, [2, 1])]),
        ("circular reads", vec![t().append(1, 1).read(2, [2]), t().append(2, 2).read(1, [1])]),
        ("intermediate read", vec![t().append(1, 1).append(1, 2), t().read(1, [1])]),
        ("fractured read", vec![both(1), t().read(1, [1]).read(2, [])]),
        ("lost update", vec![t().read(1, []).append(1, 1), t().read(1, []).append(1, 2)]),
        ("write skew", vec![t().read(1, []).append(2, 1), t().read(2, []).append(1, 2)]),
    ];
    for (name, history) in histories {
        assert_eq!(anomaly(history), Some(Cycle), "{name}");
    }
}

#[test]
fn an_unknown_transaction_is_atomic_and_follows_its_start() {
    let half = [unknown(0).append(1, 1).append(2, 1), ok(1, 2).read(1, [1]), ok(3, 4).read(2, [])];
    assert_eq!(anomaly(half), Some(Cycle));
    assert_eq!(anomaly([ok(0, 1).read(1, [1]), unknown(2).append(1, 1)]), Some(Cycle));
}

#[test]
fn connection_order_binds_only_after_an_acknowledged_transaction() {
    let history = |first: Transaction, connection| {
        let second = concurrent().append(1, 2).on_connection(connection);
        [first.append(1, 1).on_connection(1), second, concurrent().read(1, [2, 1])]
    };
    assert_eq!(anomaly(history(concurrent(), 1)), Some(Cycle));
    assert_eq!(anomaly(history(concurrent(), 2)), None);
    assert_eq!(anomaly(history(unknown(0), 1)), None);
}

#[test]
fn a_backup_that_breaks_real_time_order_is_explained() {
    let backup = concurrent().labelled("backup").read(1, []).read(2, [8]);
    let unrelated = (2..20).map(|n| ok(n, n).append(3, n));
    let history = [ok(0, 1).append(1, 7), ok(30, 31).append(2, 8), backup];
    let text = check(history.into_iter().chain(unrelated)).unwrap_err().to_string();
    for line in [
        "Cycle: 3 transactions",
        "real time: T0 ended before T1 started",
        "wr: T1 appended to key 2 and T2 read it",
        "rw: T2 read key 1 without T0's append",
        "T2 (backup) ok 0..100: read(1, length 0) read(2, length 1)",
    ] {
        assert!(text.contains(line), "{text}");
    }
}

/// Returns a generator of numbers below its argument.
fn random(mut state: u64) -> impl FnMut(u64) -> u64 {
    move |bound| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) % bound
    }
}

type Lists = BTreeMap<Key, Vec<Element>>;

/// Adds three random steps on `keys` to `transaction` and executes them on `lists`.
fn execute(
    mut transaction: Transaction,
    id: u64,
    keys: std::ops::Range<Key>,
    lists: &mut Lists,
    below: &mut impl FnMut(u64) -> u64,
) -> Transaction {
    for element in id * 3..id * 3 + 3 {
        let key = keys.start + below(keys.end - keys.start);
        let list = lists.entry(key).or_default();
        transaction = if below(2) == 0 {
            list.push(element);
            transaction.append(key, element)
        } else {
            transaction.read(key, list.clone())
        };
    }
    transaction
}

impl crate::Operation for Transaction {
    type State = Lists;

    fn started(&self) -> u64 {
        self.started
    }

    fn ended(&self) -> Option<u64> {
        if let Outcome::Ok { ended } = self.outcome { Some(ended) } else { None }
    }

    fn outcomes(&self, state: &Lists, next: &mut Vec<Lists>) {
        let mut state = state.clone();
        for step in &self.steps {
            match step {
                Step::Append(key, element) => state.entry(*key).or_default().push(*element),
                Step::Read(key, list) => {
                    if self.ended().is_some() && state.entry(*key).or_default() != list {
                        return;
                    }
                }
            }
        }
        next.push(state);
    }

    fn changes_nothing(&self) -> bool {
        false
    }

    fn does_the_same(&self, _: &Self) -> bool {
        false
    }
}

#[test]
fn verdicts_match_the_exhaustive_search() {
    let mut below = random(1);
    let mut valid = 0;
    for _ in 0..5000 {
        let mut states = vec![Lists::new()];
        let mut history = Vec::new();
        for id in 0..5 {
            let started = id + below(6);
            let empty = if below(5) == 0 { unknown(started) } else { ok(started, started + 2) };
            // Sometimes one key reverts to an earlier state.
            let mut lists = states[id as usize].clone();
            if below(4) == 0 {
                let (key, earlier) = (below(3), &states[below(id + 1) as usize]);
                lists.insert(key, earlier.get(&key).cloned().unwrap_or_default());
            }
            history.push(execute(empty, id, 0..3, &mut lists, &mut below));
            states.push(lists);
        }
        let expected = crate::check(&history, Lists::new(), usize::MAX);
        let found = check(history.clone());
        assert_eq!(
            found.is_ok(),
            expected == crate::Verdict::Linearizable,
            "{found:?} {history:?}"
        );
        valid += usize::from(found.is_ok());
    }
    assert!((1000..4000).contains(&valid), "{valid} valid histories");
}

#[test]
fn a_long_history_has_few_edges_and_a_short_explanation() {
    const COUNT: u64 = 100_000;
    let (mut history, mut lists, mut below) = (History::default(), Lists::new(), random(2));
    for id in 0..COUNT {
        let (empty, first_key) = (ok(id, id + below(64)), id / 100);
        history.record(execute(empty, id, first_key..first_key + 8, &mut lists, &mut below));
    }
    let summary = history.check().unwrap();
    assert!(summary.edges < 10 * summary.ok, "{summary:?}");

    history.record(ok(2 * COUNT, 2 * COUNT).read(5, []));
    let found = history.check().unwrap_err();
    assert!(found.to_string().lines().count() < 10, "{found}");
}
