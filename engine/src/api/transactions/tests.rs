//! Tests the protocol between groups whose mail is carried by hand.

use test_support::settings::scaled;

use super::*;
use crate::api::mailbox::Mailbox;

/// The name of a transaction that replies at its decision.
const REPLIES_EARLY: u8 = b'!';
/// The name of one that is suspended instead.
const SUSPENDS: u8 = b'?';

/// Appends the plan of each transaction, and each command, to a log.
struct Journal {
    mailbox: Mailbox,
    log: Vec<u8>,
}

impl Participant for Journal {
    fn mailbox(&mut self) -> &mut Mailbox {
        &mut self.mailbox
    }

    fn prepare(&mut self, keys: &[&[u8]], _: &[u8]) -> Result<Bytes, Bytes> {
        if keys.contains(&&b"foreign"[..]) { Err("refused".into()) } else { Ok(Bytes::new()) }
    }

    fn decide(&mut self, plan: &[u8], votes: &[Option<&[u8]>]) -> Decision {
        let decision = Decision::commit(vec![Bytes::copy_from_slice(plan); votes.len()]);
        match plan {
            [REPLIES_EARLY] => decision.with_reply(Bytes::new()),
            [SUSPENDS] => Decision::suspend(Bytes::new()),
            _ => decision,
        }
    }

    fn commit(&mut self, work: &[u8]) -> Bytes {
        self.run(work)
    }

    fn finish(&mut self, _: &[u8], results: &[Option<&[u8]>]) -> Bytes {
        results.iter().flat_map(|result| result.unwrap_or(b"?")).copied().collect()
    }

    fn run(&mut self, command: &[u8]) -> Bytes {
        self.log.extend(command);
        Bytes::copy_from_slice(command)
    }
}

/// Groups 0 to 3. The entry of each request has its name as the index.
struct Groups(Vec<(Transactions, Journal)>);

fn entry(name: u8) -> LogId {
    LogId::new(Term(1), Index(name.into()))
}

impl Groups {
    fn new() -> Self {
        let journal = |group| Journal { mailbox: Mailbox::new(group, b"M"), log: Vec::new() };
        Self((0..4).map(GroupId).map(|g| (Transactions::new(g, b"T"), journal(g))).collect())
    }

    fn begin(&mut self, at: usize, name: u8, groups: &[u64], key: &'static str) {
        let part = |group: &u64| Part::new(GroupId(*group), vec![key.into()], Bytes::new());
        let (all, state) = &mut self.0[at];
        all.begin(state, entry(name), vec![name].into(), groups.iter().map(part).collect());
    }

    fn enqueue(&mut self, at: usize, name: u8, scope: Scope<'_>) {
        let (all, state) = &mut self.0[at];
        all.enqueue(state, entry(name), scope, vec![name].into());
    }

    fn timer(&mut self, at: usize) {
        let (all, state) = &mut self.0[at];
        all.on_timer(state);
    }

    /// Delivers the mail between two groups, after restoring the receiver from its snapshot.
    fn deliver(&mut self, from: usize, to: usize) -> bool {
        let (sender, peer) = (&mut self.0[from].1.mailbox, GroupId(to as u64));
        let unsent = sender.unacknowledged(peer);
        if unsent.is_empty() {
            return false;
        }
        let packet = sender.data_packet(peer, unsent.start, usize::MAX);
        drop(sender.receive(&sender.ack_packet(peer, unsent.end), &mut Vec::new()));
        self.receive(to, &packet);
        true
    }

    /// Proposes a transaction on `key` in all groups, and returns its datagrams.
    fn propose(&mut self, at: usize, name: u8, commits: bool) -> Vec<(GroupId, Bytes)> {
        let part = |group| Part::new(GroupId(group), vec!["key".into()], Bytes::new());
        let (all, state) = &mut self.0[at];
        all.lock_early(&mut state.mailbox, entry(name), (0..4).map(part).collect());
        let datagrams = state.mailbox.datagrams_of(entry(name)).unwrap().to_vec();
        if commits {
            all.begin_early(state, entry(name), vec![name].into(), (0..4).map(part).collect());
        }
        datagrams
    }

    fn receive(&mut self, to: usize, packet: &[u8]) {
        let (all, state) = &mut self.0[to];
        let (mut snapshot, completed) = (Vec::new(), std::mem::take(&mut all.completed));
        all.encode(&mut snapshot);
        assert_eq!(all.restore(&snapshot), Ok(&[][..]));
        all.completed = completed;
        for (from, message) in state.mailbox.receive(packet, &mut Vec::new()).unwrap() {
            assert!(all.receive(state, from, &message));
        }
    }

    fn settle(&mut self) {
        while (0..16).filter(|pair| self.deliver(pair / 4, pair % 4)).count() > 0 {}
    }

    fn reply(&self, at: usize, name: u8) -> Option<Option<&[u8]>> {
        let found = self.0[at].0.completed.iter().find(|(id, _)| *id == entry(name));
        found.map(|(_, reply)| reply.as_deref())
    }

    fn log(&self, at: usize) -> &str {
        std::str::from_utf8(&self.0[at].1.log).unwrap()
    }

    fn is_idle(&self) -> bool {
        self.0.iter().all(|(all, _)| all.is_idle() && !all.needs_timer())
    }
}

/// Returns a generator of numbers below its argument.
fn random(mut state: u64) -> impl FnMut(usize) -> usize {
    move |below| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % below
    }
}

#[test]
fn early_locks_may_be_lost_late_or_repeated_and_their_entries_may_be_lost() {
    for seed in 1..=scaled(100_u64) {
        let (mut groups, mut next, mut sent) = (Groups::new(), random(seed), Vec::new());
        for step in 0..600 {
            if step % 20 == 0 && step < 160 {
                sent.extend(groups.propose(next(4), b'a' + (step / 20) as u8, step % 80 != 0));
            } else if step == 200 {
                (0..4).for_each(|group| groups.timer(group));
            } else if next(5) == 0 {
                let (to, datagram) = &sent[next(sent.len())];
                groups.receive(to.0 as usize, datagram);
            }
            groups.deliver(next(4), next(4));
        }
        groups.settle();
        assert_eq!(groups.log(0).len(), 6, "seed {seed}");
        assert!((1..4).all(|group| groups.log(group) == groups.log(0)), "seed {seed}");
        assert!(groups.is_idle(), "seed {seed}");
    }
}

#[test]
fn a_datagram_after_the_commit_does_not_make_a_cut_repeat_the_work() {
    let mut groups = Groups::new();
    let (_, late) = groups.propose(3, 5, true).remove(1);
    groups.timer(3);
    assert!((0..3).all(|group| groups.deliver(3, group) && groups.deliver(group, 3)));
    groups.deliver(3, 1);
    groups.receive(1, &late);
    assert_eq!((groups.0[3].0.unconfirmed().count(), groups.0[1].0.holders().count()), (3, 0));
    let mut state = Vec::new();
    groups.0[1].0.encode(&mut state);
    assert_eq!(state, b"\x02\0\0\0\x01\x03\x85\x80\x80\x80\x80\x80\x82\x80\x80\x01");
}

#[test]
fn the_format_of_an_early_lock_does_not_change() {
    let (to, datagram) = Groups::new().propose(3, 5, false).remove(1);
    let message = b"T\x85\x80\x80\x80\x80\x80\x82\x80\x80\x01\x07\x01\x03key\0";
    let header = b"M\x02\x03\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x12\0\0\0";
    assert_eq!((to, datagram), (GroupId(1), [&header[..], message].concat().into()));
    assert!(Transactions::is_early_message(b"T", message));
    assert!(!Transactions::is_early_message(b"T", b"T\x05\x01"));
}

/// The bytes are a fixture of the format.
#[test]
fn done_is_lazy_only_after_early_locks_and_an_early_reply() {
    for (name, locks_early, commit, done, is_lazy) in [
        (b'a', true, b"\x02\x01a\0", &b"\x06\x01\x01a"[..], false),
        (REPLIES_EARLY, false, b"\x02\x01!\0", b"\x06\x01\x01!", false),
        (REPLIES_EARLY, true, b"\x02\x01!\x02", b"\x06\0", true),
    ] {
        let mut groups = Groups::new();
        if locks_early {
            for (to, datagram) in groups.propose(0, name, true) {
                groups.receive(to.0 as usize, &datagram);
            }
        } else {
            groups.begin(0, name, &[1], "key");
            groups.deliver(0, 1);
        }
        (1..4).for_each(|from| _ = groups.deliver(from, 0));
        for (from, to, suffix, is_lazy) in [(0, 1, &commit[..], false), (1, 0, done, is_lazy)] {
            let (mailbox, peer) = (&groups.0[from].1.mailbox, GroupId(to as u64));
            let unsent = mailbox.unacknowledged(peer);
            assert!(mailbox.data_packet(peer, unsent.start, usize::MAX).ends_with(suffix));
            assert_eq!(mailbox.urgent_end(peer), if is_lazy { unsent.start } else { unsent.end });
            groups.deliver(from, to);
        }
        groups.settle();
        assert!(groups.is_idle() && groups.log(1).as_bytes() == [name]);
    }
}

#[test]
fn conflicting_transactions_all_commit_in_one_order_whatever_the_delivery_order() {
    for seed in 1..=scaled(50_u64) {
        let (mut groups, mut next) = (Groups::new(), random(seed));
        for name in b'a'..=b'l' {
            groups.begin(next(4), name, &[3, 1, 0, 2], "key");
            for _ in 0..next(12) {
                groups.deliver(next(4), next(4));
            }
        }
        groups.settle();
        assert_eq!(groups.log(0).len(), 12, "seed {seed}");
        assert!((1..4).all(|group| groups.log(group) == groups.log(0)), "seed {seed}");
        assert!(groups.is_idle(), "seed {seed}");
    }
}

#[test]
fn commands_wait_for_the_locks_of_their_scope() {
    let mut groups = Groups::new();
    groups.begin(0, b'a', &[0, 1], "key");
    assert!(!groups.0[0].0.must_wait(Scope::Keys(&[b"other"])));
    groups.enqueue(0, b'b', Scope::Keys(&[b"key"]));
    groups.enqueue(0, b'c', Scope::Earlier);
    groups.enqueue(0, b'd', Scope::Keys(&[b"other"]));
    groups.enqueue(0, b'e', Scope::All);
    groups.enqueue(0, b'f', Scope::Keys(&[b"other"]));
    assert_eq!((groups.log(0), groups.reply(0, b'b')), ("d", None));
    groups.settle();
    assert_eq!((groups.log(0), groups.reply(0, b'a')), ("dabcef", Some(Some(&b"aa"[..]))));
    assert!(groups.is_idle());
}

#[test]
fn a_refusal_aborts_with_its_reply() {
    let mut groups = Groups::new();
    groups.begin(0, b'a', &[1, 2], "foreign");
    groups.settle();
    assert_eq!((groups.log(1), groups.reply(0, b'a')), ("", Some(Some(&b"refused"[..]))));
    assert!(groups.is_idle());
}

#[test]
fn timers_refuse_only_undecided_transactions_and_queued_commands() {
    let mut groups = Groups::new();
    groups.begin(0, b'a', &[0, 1], "first");
    assert!(groups.deliver(0, 1) && groups.deliver(1, 0));
    groups.begin(0, b'b', &[0, 2], "second");
    groups.enqueue(1, b'c', Scope::Keys(&[b"first"]));
    groups.enqueue(0, b'd', Scope::Keys(&[b"second"]));
    while groups.0.iter().any(|(all, _)| all.needs_timer()) {
        (0..2).for_each(|group| groups.timer(group));
    }
    assert_eq!([groups.reply(0, b'b'), groups.reply(1, b'c')], [Some(None); 2]);
    assert_eq!(groups.0[1].0.stats(), TransactionStats { open: 0, blocked: 1, locked_keys: 1 });
    assert_eq!(Vec::from_iter(groups.0[1].0.blockers()), [GroupId(0)]);
    groups.settle();
    assert_eq!([0, 1, 2].map(|group| groups.log(group)), ["ad", "a", ""]);
    assert!(groups.is_idle());
}

#[test]
fn a_queue_that_moves_never_times_out() {
    let mut groups = Groups::new();
    (b'a'..=b'h').for_each(|name| groups.begin(0, name, &[1], "key"));
    groups.deliver(0, 1);
    groups.enqueue(1, b'i', Scope::Keys(&[b"key"]));
    groups.enqueue(1, b'j', Scope::Earlier);
    while !groups.is_idle() {
        (0..2).for_each(|group| groups.timer(group));
        groups.deliver(1, 0);
        groups.deliver(0, 1);
    }
    assert_eq!(groups.log(1), "abcdefghij");
}

#[test]
fn nothing_waits_for_a_destroyed_group() {
    let mut groups = Groups::new();
    groups.begin(0, b'a', &[0, 1], "committed");
    assert!(groups.deliver(0, 1) && groups.deliver(1, 0));
    groups.begin(0, b'b', &[0, 1], "undecided");
    groups.begin(1, b'c', &[0, 1], "coordinated there");
    groups.deliver(1, 0);
    let (all, state) = &mut groups.0[0];
    state.mailbox.close(GroupId(1));
    all.forget(state, GroupId(1));
    assert!(all.is_idle());
    groups.begin(0, b'd', &[0, 1], "later");
    let replies = b"abd".map(|name| groups.reply(0, name));
    assert_eq!(replies, [Some(Some(&b"a?"[..])), Some(None), Some(None)]);
}

#[test]
fn a_leader_foresees_the_locks_of_unapplied_entries() {
    let (mut groups, scope) = (Groups::new(), Scope::Keys(&[b"key"]));
    groups.0[0].0.claim(entry(1), scope);
    assert!(groups.0[0].0.may_wait(scope) && groups.0[0].0.may_wait(Scope::Earlier));
    assert!(!groups.0[0].0.must_wait(scope) && !groups.0[0].0.may_wait(Scope::Keys(&[b"other"])));

    // Group 2 releases its own lock while it waits for group 1, and can take it again at any time.
    groups.begin(1, b'a', &[1, 3], "key");
    groups.begin(2, b'b', &[1, 2], "key");
    assert!(groups.deliver(2, 1) && groups.deliver(1, 2));
    assert!(!groups.0[2].0.must_wait(scope) && groups.0[2].0.may_wait(scope));
}

#[test]
fn only_the_callers_in_a_moving_queue_are_renewed() {
    let mut groups = Groups::new();
    groups.begin(0, b'a', &[0, 1], "k");
    groups.begin(0, b'b', &[0, 1], "k");
    groups.enqueue(0, b'c', Scope::Keys(&[b"k"]));
    let mut renewed = || {
        groups.timer(0);
        let mut entries = std::mem::take(&mut groups.0[0].0.renewed);
        entries.sort();
        entries
    };
    assert_eq!(renewed(), b"abc".map(entry));
    // Group 1 does not reply. The first transaction is blocked, and the queue behind it stands.
    assert_eq!(renewed(), [entry(b'b')]);
}

#[test]
fn the_keys_of_a_sole_request_are_locked_before_and_after_others_arrive() {
    let request = |keys: &[&'static str]| {
        let keys = Target::Keys(keys.iter().map(|key| Blob(Bytes::from(*key))).collect());
        Request::new(Owner::Command(Caller(1, 1)), keys, Blob::default())
    };
    let held = |locks: &Locks| [b"a", b"b", b"c"].map(|key| locks.is_held(key));
    let mut locks = Locks::default();
    for _ in 0..2 {
        assert!(!locks.push(request(&["a", "b"])));
        assert!(locks.is_taken(b"b") && !locks.is_held(b"b") && !locks.is_taken(b"c"));
        assert_eq!((locks.grant_next(), locks.keys()), (Some(0), 2));
        assert_eq!(held(&locks), [true, true, false]);
        assert!(locks.push(request(&["b", "c"])));
        assert_eq!((locks.grant_next(), locks.keys()), (None, 3));
        assert_eq!(held(&locks), [true, true, false]);
        locks.remove(0);
        assert_eq!((locks.grant_next(), held(&locks)), (Some(1), [false, true, true]));
        locks.remove(1);
        assert_eq!((locks.keys(), held(&locks)), (0, [false; 3]));
    }
}

/// Group 0 has suspended a transaction on `key` in groups 0 to 2, and `w` waits in each of them.
fn suspended() -> (Groups, TransactionId) {
    let mut groups = Groups::new();
    groups.begin(0, SUSPENDS, &[0, 1, 2], "key");
    groups.settle();
    assert_eq!(groups.reply(0, SUSPENDS), Some(Some(&[][..])));
    (0..3).for_each(|group| groups.enqueue(group, b'w', Scope::Keys(&[b"key"])));
    let (id, _) = groups.0[0].0.undecided().next().unwrap();
    (groups, id)
}

#[test]
fn a_resumed_transaction_keeps_its_place_unless_a_new_key_is_taken() {
    for (is_taken, expected) in [(false, "rw"), (true, "wor")] {
        let (mut groups, id) = suspended();
        if is_taken {
            groups.enqueue(1, b'o', Scope::Keys(&[b"key", b"new"]));
        }
        let part = |group| Part::new(GroupId(group), vec!["key".into(), "new".into()], "".into());
        let (all, state) = &mut groups.0[0];
        all.resume(state, id, entry(b'r'), "r".into(), [0, 1, 3].map(part).into());
        groups.settle();
        assert_eq!([0, 1, 2, 3].map(|group| groups.log(group)), ["rw", expected, "w", "r"]);
        assert!(groups.is_idle());
    }
}

#[test]
fn a_suspended_transaction_ends_when_it_is_cancelled_or_at_the_second_timer() {
    for is_cancelled in [true, false] {
        let (mut groups, id) = suspended();
        groups.timer(0);
        let (all, state) = &mut groups.0[0];
        assert!(all.is_suspended(id) && state.log.is_empty());
        if is_cancelled {
            all.cancel(state, id, Bytes::new())
        } else {
            all.on_timer(state)
        }
        groups.settle();
        assert!(groups.is_idle() && (0..3).all(|group| groups.log(group) == "w"));
    }
}

#[test]
fn the_format_of_a_relock_does_not_change() {
    let body = Body::Relock { attempt: 2, keys: vec![Blob("k".into())], input: Blob("i".into()) };
    assert_eq!(Groups::new().0[0].0.encode_message(5, body), b"T\x05\x08\x02\x01\x01k\x01i");
}

#[test]
fn bulk_mail_does_not_prolong_a_suspension() {
    let mut groups = Groups::new();
    let part = |group| Part::new(GroupId(group), vec!["key".into()], "".into());
    let (all, state) = &mut groups.0[0];
    all.begin_large(state, entry(SUSPENDS), vec![SUSPENDS].into(), [0, 1].map(part).into());
    groups.settle();
    let (all, state) = &mut groups.0[0];
    state.mailbox().send_large(GroupId(1), &vec![0; 2 << 20]).unwrap();
    for is_locked in [true, false] {
        all.on_timer(state);
        assert_eq!(all.is_locked(b"key"), is_locked);
    }
}
