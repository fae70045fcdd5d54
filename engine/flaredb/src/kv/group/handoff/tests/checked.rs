//! Checked entries in handoffs, and the formats of command version 6.

use super::*;
use crate::kv::format::entry::delete;
use crate::kv::partition::checked::checked;
use crate::kv::partition::sessions::{IDLE_MS, session_number};
use crate::kv::partition::types::Operation;

/// Keys in the lower and in the upper half of the slots.
const STAYS: &[u8] = b"bar";
const MOVES: &[u8] = b"foo";

fn once(session: u64, write: u64, first: u64, entry: &[u8], stamp: u64) -> Bytes {
    Write::Once { session, write, first, entry }.encode(stamp)
}

fn increment(key: &[u8]) -> Bytes {
    Write::Add { key, delta: 1 }.encode(0)
}

/// Reads a key several times, then deletes it.
fn take(key: &[u8], reads: usize) -> Bytes {
    let mut steps = vec![Step::Read(&Query::Get(key).encode(0)).encode(); reads];
    steps.push(Step::Write(&delete(0, [key].into_iter())).encode());
    transaction(1, std::iter::empty(), steps.iter().map(Vec::as_slice))
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

fn sessions(cluster: &mut Cluster) -> [usize; 2] {
    [1, 2].map(|group| cluster.group(group).partitions.iter().map(|p| p.sessions.len()).sum())
}

#[test]
fn a_session_moves_if_it_may_have_written_to_the_slots() {
    let mut cluster = Cluster::new();
    let acknowledged = checked(once(3, 0, 0, &increment(MOVES), 1));
    let cached =
        [checked(once(2, 0, 0, &increment(MOVES), 1)), once(4, 0, 0, &increment(MOVES), 1)];
    cluster.apply(1, &checked(once(1, 0, 0, &increment(STAYS), 1)));
    cluster.apply(1, &acknowledged);
    cluster.apply(1, &checked(once(3, 1, 1, &increment(STAYS), 1)));
    let replies = cached.each_ref().map(|write| cluster.apply(1, write));
    // The plain reply stays a candidate for every slot.
    cluster.apply(1, &checked(once(4, 1, 0, &increment(STAYS), 1)));
    cluster.start(1, 2, UPPER_HALF, false);
    cluster.settle();
    assert_eq!(sessions(&mut cluster), [3, 3]);
    assert_eq!(cached.each_ref().map(|write| cluster.apply(2, write)), replies);
    assert!(cluster.apply(2, &acknowledged).starts_with(b"-ERR this write was already applied"));
    assert_eq!(read(cluster.group(2), &Query::Get(MOVES).encode(1))[..], *b"$3");
}

#[test]
fn a_session_that_has_outlived_a_later_one_is_known_on_both_sides() {
    let mut cluster = Cluster::new();
    let (old, expired) = (session_number(1, 0), session_number(2, 0));
    cluster.apply(1, &checked(once(expired, 0, 0, &increment(STAYS), 2)));
    for (write, now) in [(0, IDLE_MS / 2), (1, IDLE_MS + 10)] {
        cluster.apply(1, &checked(once(old, write, write, &increment(STAYS), now)));
    }
    cluster.start(1, 2, UPPER_HALF, false);
    cluster.settle();
    let reply = cluster.apply(2, &checked(once(old, 2, 2, &increment(MOVES), IDLE_MS + 10)));
    assert_eq!(Answer::decode(&reply), Some(Answer::Integer(1)));
}

#[test]
fn a_handoff_sees_a_checked_transaction_unless_it_is_rolled_back() {
    let mut cluster = Cluster::new();
    for key in ["{foo}kept", "{foo}taken"] {
        cluster.apply(1, &set(key, &vec![0; 1 << 20], 1));
    }
    cluster.start(1, 2, UPPER_HALF, false);
    assert!(cluster.apply(1, &checked(take(b"{foo}kept", 32))).starts_with(b"-ERR the replies"));
    assert!(cluster.apply(1, &checked(take(b"{foo}taken", 6))).len() > 6 << 20);
    cluster.settle();
    let lengths = [&b"{foo}kept"[..], b"{foo}taken"]
        .map(|key| read(cluster.group(2), &Query::Length(key).encode(1)));
    let expected = [1 << 20, 0].map(|length| Some(Answer::Integer(length)));
    assert_eq!(lengths.each_ref().map(|reply| Answer::decode(reply)), expected);
}

#[test]
fn the_formats_of_version_6_do_not_change() {
    let mut cluster = Cluster::new();
    let entries = [checked(take(MOVES, 1)), checked(once(9, 2, 1, &increment(MOVES), 1))];
    let header = |operation: u8, stamp: u8| [1, operation, stamp, 0, 0, 0, 0, 0, 0, 0];
    let steps = [&b"\x0e\x01"[..], &header(0, 0), b"foo\x0f\0", &header(2, 0), b"\x03foo"].concat();
    assert_eq!(entries[0], [&header(34, 1)[..], b"\0", &steps].concat());
    let write = [&header(4, 0)[..], b"\x01\0\0\0\0\0\0\0foo"].concat();
    assert_eq!(entries[1], [&header(35, 1)[..], b"\x09\x02\x01", &write].concat());
    for entry in &entries {
        assert_eq!(cluster.group(1).command_version(entry), 6);
        cluster.apply(1, entry);
    }
    cluster.apply(1, &once(9, 3, 1, &increment(MOVES), 1));
    cluster.group(1).begin_snapshot();
    let snapshot = chunks(cluster.group(1));
    let session = b"\x09\x01\x01\0\xff\x7f\x02\x01\x96\x5f\x09:\x01\0\0\0\0\0\0\0";
    let plain_reply = b"\x03\0\x09:\x02\0\0\0\0\0\0\0";
    assert_eq!(snapshot[snapshot.len() - 2], [&[12][..], session, plain_reply].concat());
    assert_eq!(restore(1, &snapshot).digest(), cluster.group(1).digest());

    cluster.start(1, 2, UPPER_HALF, false);
    let [packet, _] = mail::packets(cluster.group(1), 1, 2, usize::MAX).unwrap();
    let item = [&[8, session.len() as u8][..], session].concat();
    assert!(contains(&packet, &item));
    // An older replica of the target must stop at it, instead of dropping the partition.
    let admission = cluster.group(2).admit(&engine::Op::Write(packet.clone()), 1);
    assert_eq!(admission.command().unwrap(), &[&header(36, 1)[..], &packet].concat());
    assert!(contains(&packet, b"\x01\0\0\0\x7e"));
    cluster.settle();

    // The trials of a transaction across slots, and the vote with their sizes.
    let pop = Operation::encode_named("lmpop", &[b"3", b"l{bar}", b"l{foo}", b"m{foo}", b"left"]);
    let steps = [Step::Write(&pop).encode(), Step::Read(&Query::Get(MOVES).encode(0)).encode()];
    let request = checked(transaction(1, std::iter::empty(), steps.iter().map(Vec::as_slice)));
    let routes = [(slot_of(STAYS), GroupId(1)), (slot_of(MOVES), GroupId(2))];
    let begin = Plan::begin(None, &engine::Op::Write(request), &routes, 1);
    assert_eq!(cluster.group(1).command_version(&begin), 6);
    cluster.apply(1, &begin);
    let [lock, _] = mail::packets(cluster.group(1), 1, 2, usize::MAX).unwrap();
    let candidate = |key| Operation::encode_named("lmpop", &[b"1", key, b"left"]);
    assert!(contains(&lock, &[b"\x84\0", &candidate(b"l{foo}")[..]].concat()));
    assert!(contains(&lock, &[b"\x85\0", &candidate(b"m{foo}")[..]].concat()));
    assert!(contains(&lock, &[b"\x84", &steps[1][..]].concat()));
    let admission = cluster.group(2).admit(&engine::Op::Write(lock), 1);
    assert_eq!(cluster.group(2).command_version(admission.command().unwrap()), 6);
    cluster.apply(2, admission.command().unwrap());
    let [vote, _] = mail::packets(cluster.group(2), 2, 1, usize::MAX).unwrap();
    assert!(vote.ends_with(b"\0\x05+none\x05+none\x06\x06\x02"), "{vote:?}");
}
