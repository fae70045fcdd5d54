use std::collections::BTreeSet;

use super::*;

const GROUP: GroupId = GroupId(1);

fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), Index(index))
}

fn appended(prev: u64, entries: &[(LogId, u64)], replace: bool) -> Note {
    Note::Appended { group: GROUP, prev: Term(prev), entries: entries.to_vec(), replace }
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
    oracle.note(0, appended(0, &entries, false)).unwrap();
    oracle.leads(0, GROUP, Term(1), &voters(&[1]), |_| Some(Term(1))).unwrap();
    assert_eq!(oracle.commits(0, GROUP, Index(2), |_| Some(Term(1))), Ok(true));
    oracle
}

fn assert_breaks(law: &str, broken: Result<(), String>) {
    assert!(broken.as_ref().is_err_and(|what| what.starts_with(law)), "{law}: {broken:?}");
}

fn applied(index: u64, data: u64, digest: Option<u64>) -> AppliedEntry {
    AppliedEntry { group: GROUP, id: id(1, index), data, digest, changes: Vec::new() }
}

#[test]
fn what_is_right_breaks_nothing() {
    let mut oracle = settled();
    oracle.note(1, appended(0, &[(id(1, 1), 10 << 2), (id(1, 2), 20 << 2)], false)).unwrap();
    oracle.leads(1, GROUP, Term(2), &voters(&[2]), |_| Some(Term(1))).unwrap();
    oracle.note(1, appended(1, &[(id(2, 3), 30 << 2)], false)).unwrap();
    oracle.note(2, appended(1, &[(id(2, 3), 30 << 2)], true)).unwrap();
    oracle.applies(1, applied(1, 10, Some(5))).unwrap();
    oracle.applies(2, applied(1, 10, Some(5))).unwrap();
    oracle.settles(GROUP, vec![voters(&[1, 2, 3])], &nodes(&[1, 2])).unwrap();
    oracle.held(GROUP, &nodes(&[2, 3])).unwrap();
}

#[test]
fn election_safety_and_one_vote_per_term() {
    let mut oracle = settled();
    assert_breaks(
        "Election Safety",
        oracle.leads(1, GROUP, Term(1), &voters(&[2]), |_| Some(Term(1))),
    );
    let vote = |candidate| Note::Voted { group: GROUP, term: Term(3), candidate };
    oracle.note(2, vote(NodeId(1))).unwrap();
    oracle.note(2, vote(NodeId(1))).unwrap();
    assert_breaks("One Vote Per Term", oracle.note(2, vote(NodeId(2))));
}

#[test]
fn a_leader_has_the_votes_of_a_quorum() {
    let mut oracle = settled();
    let leads = |oracle: &mut Oracle, conf: &ConfState| {
        oracle.leads(1, GROUP, Term(3), conf, |_| Some(Term(1)))
    };
    assert_breaks("Elected By Quorum", leads(&mut oracle.clone(), &voters(&[1, 2, 3])));
    let vote = Note::Voted { group: GROUP, term: Term(3), candidate: NodeId(2) };
    oracle.note(2, vote).unwrap();
    leads(&mut oracle.clone(), &voters(&[1, 2, 3])).unwrap();
    let outgoing = ConfState { voters_outgoing: vec![NodeId(1)], ..voters(&[1, 2, 3]) };
    assert_breaks("Elected By Quorum", leads(&mut oracle, &outgoing));
}

#[test]
fn the_dead_stay_dead() {
    let mut oracle = settled();
    let tombstone = |gone| Tombstone::of_term(GROUP, Term(4), gone);
    oracle.buries(1, tombstone(false));
    oracle.lives(2, GROUP, Term(4)).unwrap();
    oracle.lives(1, GROUP, Term(5)).unwrap();
    assert_breaks("The Dead Stay Dead", oracle.lives(1, GROUP, Term(4)));
    oracle.buries(1, tombstone(true));
    assert_breaks("The Dead Stay Dead", oracle.lives(1, GROUP, Term(5)));
    oracle.lives(1, GROUP.reborn().unwrap(), Term(0)).unwrap();
}

#[test]
fn leader_append_only_and_log_matching() {
    let mut oracle = settled();
    let again = [(id(1, 2), 20 << 2)];
    assert_breaks("Leader Append-Only", oracle.note(0, appended(1, &again, true)));
    let other = [(id(1, 2), 21 << 2)];
    assert_breaks("Log Matching", oracle.note(1, appended(1, &other, false)));
    let elsewhere = [(id(1, 2), 20 << 2)];
    assert_breaks("Log Matching", oracle.note(1, appended(0, &elsewhere, false)));
}

#[test]
fn leader_completeness_and_committed_is_durable() {
    let mut oracle = settled();
    assert_breaks("Leader Completeness", oracle.leads(1, GROUP, Term(2), &voters(&[2]), |_| None));
    let joint = ConfState { voters_outgoing: nodes(&[3]).into_iter().collect(), ..voters(&[1]) };
    let lone = oracle.settles(GROUP, vec![voters(&[1, 2]), joint.clone()], &nodes(&[1]));
    assert_breaks("Committed Is Durable", lone);
    oracle.settles(GROUP, vec![joint, voters(&[1, 2])], &nodes(&[1, 3])).unwrap();
    assert_breaks("Committed Is Durable", oracle.held(GROUP, &nodes(&[1, 2])));
}

#[test]
fn state_machine_safety() {
    let mut oracle = settled();
    let other = oracle.commits(1, GROUP, Index(2), |_| Some(Term(2)));
    assert_breaks("State Machine Safety", other.map(|_| ()));
    let last = id(2, 2);
    let installed = oracle.note(1, Note::Installed { group: GROUP, last });
    assert_breaks("State Machine Safety", installed);
    assert_breaks("State Machine Safety", oracle.applies(2, applied(1, 11, None)));
}

#[test]
fn each_entry_once_and_equal_states() {
    let mut oracle = settled();
    oracle.applies(0, applied(1, 10, Some(5))).unwrap();
    assert_breaks("Apply Once", oracle.applies(0, applied(1, 10, Some(5))));
    assert_breaks("Equal States", oracle.applies(1, applied(1, 10, Some(6))));
}

#[test]
fn committed_is_final() {
    let mut oracle = settled();
    oracle.stays(2, GROUP, Index(2), |_| Some(Term(1))).unwrap();
    oracle.stays(2, GROUP, Index(2), |_| Some(Term(4))).unwrap();
    oracle.stays(2, GROUP, Index(3), |index| Some(Term(index.0 / 3 + 1))).unwrap();
    let replaced = oracle.stays(2, GROUP, Index(4), |_| Some(Term(4)));
    assert_breaks("Committed Is Final", replaced);
    // The commit of entry 3 was not durable, so this check forgets it in a crash.
    oracle.died(2, |_| true, |_, _| Some(id(1, 2)));
    oracle.stays(2, GROUP, Index(3), |index| Some(Term(index.0 / 3 * 3 + 1))).unwrap();
}

#[test]
fn persist_before_send() {
    let mut oracle = settled();
    let promise = |matched| Note::Promised { group: GROUP, matched, durable: Index(2) };
    oracle.note(1, promise(Index(2))).unwrap();
    assert_breaks("Persist Before Send", oracle.note(1, promise(Index(3))));
}
