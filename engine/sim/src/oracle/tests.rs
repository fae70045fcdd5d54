use std::collections::BTreeSet;

use super::*;

const GROUP: GroupId = GroupId(1);

fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), Index(index))
}

fn appended(prev: u64, entries: &[(LogId, u64)], replace: bool) -> Observation {
    Observation::Appended { group: GROUP, prev: Term(prev), entries: entries.to_vec(), replace }
}

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn voters(ids: &[u64]) -> ConfState {
    ConfState::of_voters(nodes(ids))
}

/// A cluster in which node 0 led in term 1 and entries 1 and 2 of that term were committed.
fn settled() -> Oracle {
    let mut oracle = Oracle::default();
    let entries = [(id(1, 1), 10 << 2), (id(1, 2), 20 << 2)];
    oracle.observe(0, appended(0, &entries, false)).unwrap();
    oracle.check_leader(0, GROUP, Term(1), &voters(&[1]), |_| Some(Term(1))).unwrap();
    assert_eq!(oracle.check_commit(0, GROUP, Index(2), |_| Some(Term(1))), Ok(true));
    oracle
}

fn assert_violates(invariant: &str, result: Result<(), String>) {
    assert!(
        result.as_ref().is_err_and(|what| what.starts_with(invariant)),
        "{invariant}: {result:?}"
    );
}

fn applied(index: u64, data: u64, digest: Option<u64>) -> AppliedEntry {
    AppliedEntry { group: GROUP, id: id(1, index), data, digest, changes: Vec::new() }
}

#[test]
fn what_is_right_breaks_nothing() {
    let mut oracle = settled();
    oracle.observe(1, appended(0, &[(id(1, 1), 10 << 2), (id(1, 2), 20 << 2)], false)).unwrap();
    oracle.check_leader(1, GROUP, Term(2), &voters(&[2]), |_| Some(Term(1))).unwrap();
    oracle.observe(1, appended(1, &[(id(2, 3), 30 << 2)], false)).unwrap();
    oracle.observe(2, appended(1, &[(id(2, 3), 30 << 2)], true)).unwrap();
    oracle.check_applied(1, applied(1, 10, Some(5))).unwrap();
    oracle.check_applied(2, applied(1, 10, Some(5))).unwrap();
    oracle.record_commit(GROUP, vec![voters(&[1, 2, 3])], &nodes(&[1, 2])).unwrap();
    oracle.check_durable(GROUP, &nodes(&[2, 3])).unwrap();
}

#[test]
fn election_safety_and_one_vote_per_term() {
    let mut oracle = settled();
    assert_violates(
        "Election Safety",
        oracle.check_leader(1, GROUP, Term(1), &voters(&[2]), |_| Some(Term(1))),
    );
    let vote = |candidate| Observation::Voted { group: GROUP, term: Term(3), candidate };
    oracle.observe(2, vote(NodeId(1))).unwrap();
    oracle.observe(2, vote(NodeId(1))).unwrap();
    assert_violates("One Vote Per Term", oracle.observe(2, vote(NodeId(2))));
}

#[test]
fn a_leader_has_the_votes_of_a_quorum() {
    let mut oracle = settled();
    let leads = |oracle: &mut Oracle, conf: &ConfState| {
        oracle.check_leader(1, GROUP, Term(3), conf, |_| Some(Term(1)))
    };
    assert_violates("Elected By Quorum", leads(&mut oracle.clone(), &voters(&[1, 2, 3])));
    let vote = Observation::Voted { group: GROUP, term: Term(3), candidate: NodeId(2) };
    oracle.observe(2, vote).unwrap();
    leads(&mut oracle.clone(), &voters(&[1, 2, 3])).unwrap();
    let outgoing = ConfState { voters_outgoing: vec![NodeId(1)], ..voters(&[1, 2, 3]) };
    assert_violates("Elected By Quorum", leads(&mut oracle, &outgoing));
}

#[test]
fn the_dead_stay_dead() {
    let mut oracle = settled();
    let tombstone = |gone| Tombstone::of_term(GROUP, Term(4), gone);
    oracle.record_tombstone(1, tombstone(false));
    oracle.check_not_removed(2, GROUP, Term(4)).unwrap();
    oracle.check_not_removed(1, GROUP, Term(5)).unwrap();
    assert_violates("The Dead Stay Dead", oracle.check_not_removed(1, GROUP, Term(4)));
    oracle.record_tombstone(1, tombstone(true));
    assert_violates("The Dead Stay Dead", oracle.check_not_removed(1, GROUP, Term(5)));
    oracle.check_not_removed(1, GROUP.next_generation().unwrap(), Term(0)).unwrap();
}

#[test]
fn leader_append_only_and_log_matching() {
    let mut oracle = settled();
    let again = [(id(1, 2), 20 << 2)];
    assert_violates("Leader Append-Only", oracle.observe(0, appended(1, &again, true)));
    let other = [(id(1, 2), 21 << 2)];
    assert_violates("Log Matching", oracle.observe(1, appended(1, &other, false)));
    let elsewhere = [(id(1, 2), 20 << 2)];
    assert_violates("Log Matching", oracle.observe(1, appended(0, &elsewhere, false)));
}

#[test]
fn leader_completeness_and_committed_is_durable() {
    let mut oracle = settled();
    assert_violates(
        "Leader Completeness",
        oracle.check_leader(1, GROUP, Term(2), &voters(&[2]), |_| None),
    );
    let joint = ConfState { voters_outgoing: nodes(&[3]).into_iter().collect(), ..voters(&[1]) };
    let lone = oracle.record_commit(GROUP, vec![voters(&[1, 2]), joint.clone()], &nodes(&[1]));
    assert_violates("Committed Is Durable", lone);
    oracle.record_commit(GROUP, vec![joint, voters(&[1, 2])], &nodes(&[1, 3])).unwrap();
    assert_violates("Committed Is Durable", oracle.check_durable(GROUP, &nodes(&[1, 2])));
}

#[test]
fn state_machine_safety() {
    let mut oracle = settled();
    let other = oracle.check_commit(1, GROUP, Index(2), |_| Some(Term(2)));
    assert_violates("State Machine Safety", other.map(|_| ()));
    let last = id(2, 2);
    let installed = oracle.observe(1, Observation::Installed { group: GROUP, last });
    assert_violates("State Machine Safety", installed);
    assert_violates("State Machine Safety", oracle.check_applied(2, applied(1, 11, None)));
}

#[test]
fn each_entry_once_and_equal_states() {
    let mut oracle = settled();
    oracle.check_applied(0, applied(1, 10, Some(5))).unwrap();
    assert_violates("Apply Once", oracle.check_applied(0, applied(1, 10, Some(5))));
    assert_violates("Equal States", oracle.check_applied(1, applied(1, 10, Some(6))));
}

#[test]
fn committed_is_final() {
    let mut oracle = settled();
    oracle.check_commit_kept(2, GROUP, Index(2), |_| Some(Term(1))).unwrap();
    oracle.check_commit_kept(2, GROUP, Index(2), |_| Some(Term(4))).unwrap();
    oracle.check_commit_kept(2, GROUP, Index(3), |index| Some(Term(index.0 / 3 + 1))).unwrap();
    let replaced = oracle.check_commit_kept(2, GROUP, Index(4), |_| Some(Term(4)));
    assert_violates("Committed Is Final", replaced);
    // The commit of entry 3 was not durable, so this check forgets it in a crash.
    oracle.record_crash(2, |_| true, |_, _| Some(id(1, 2)));
    oracle.check_commit_kept(2, GROUP, Index(3), |index| Some(Term(index.0 / 3 * 3 + 1))).unwrap();
}

#[test]
fn persist_before_send() {
    let mut oracle = settled();
    let promise = |matched| Observation::Acked { group: GROUP, matched, durable: Index(2) };
    oracle.observe(1, promise(Index(2))).unwrap();
    assert_violates("Persist Before Send", oracle.observe(1, promise(Index(3))));
}
