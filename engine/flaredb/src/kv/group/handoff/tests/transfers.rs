//! Large values move between groups in steps.

use super::*;
use crate::kv::format::begin_options::BeginOptions;
use crate::kv::format::entry::hash_set_for;
use crate::kv::format::kind::Kind;
use crate::kv::group::tests::collections::workload;
use crate::kv::partition::image::STEP_FIELDS;

/// Applies an entry to both replicas of a group. Returns the number of its steps.
fn count_steps(cluster: &mut Cluster, group: u64, entry: &Bytes) -> usize {
    let [kv, other] = &mut cluster.0[group as usize - 1];
    let fields = |kv: &Kv| kv.partitions[0].fields.table.len();
    let (before, mut reply, mut steps) = (fields(kv), Vec::new(), 1);
    kv.apply_entry(LogId::default(), entry, &mut reply);
    while kv.transfer.is_some() {
        assert!(fields(kv) <= before + steps * STEP_FIELDS);
        let mut answer = Vec::new();
        kv.read_shared(&Query::Recent(&Query::Size.encode(1)).encode(1), &mut answer);
        assert_eq!(Answer::decode(&answer), Some(Answer::Old));
        kv.continue_entry(&mut Vec::new());
        steps += 1;
    }
    // An empty batch takes the deferred replies.
    kv.apply(&mut ApplyBatch::new(&[], &mut Replies::default()));
    assert_eq!(apply(other, entry), reply);
    assert_eq!(kv.digest(), other.digest());
    steps
}

/// Renames the key `bar` of group 1, which `writes` create, to `foo` in group 2.
fn rename_in_steps(writes: impl Iterator<Item = Bytes>) {
    let (mut cluster, key, to) = (Cluster::new(), &b"bar"[..], &b"foo"[..]);
    cluster.start(1, 2, UPPER_HALF, false);
    cluster.settle();
    writes.for_each(|entry| drop(cluster.apply(1, &entry)));
    let source = &cluster.group(1).partitions[0];
    let image = source.image(key, 1, 0, usize::MAX);
    let fields = source.fields.table.len();
    let steps = fields.div_ceil(STEP_FIELDS);
    assert!(steps > 1);

    let routes = [(slot_of(key), GroupId(1)), (slot_of(to), GroupId(2))];
    let begin = |key, to, options: Option<&BeginOptions<'_>>| {
        let rename = Op::Write(Write::Rename { key, to, only_if_absent: false }.encode(1));
        Plan::begin(options, &rename, &routes, 1)
    };
    let large = BeginOptions { is_large: true, ..BeginOptions::default() };
    assert_eq!(count_steps(&mut cluster, 1, &begin(key, to, Some(&large))), 2 * steps + 1);
    assert!(cluster.deliver(1, 2, usize::MAX) && cluster.deliver(2, 1, usize::MAX));

    // The lock request of another transaction follows the commit in its packet.
    cluster.apply(1, &set("{bar}2", b"v", 1));
    cluster.apply(1, &begin(&b"{bar}2"[..], &b"{foo}2"[..], None));
    let [packet, ack] = mail::packets(cluster.group(1), 1, 2, usize::MAX).unwrap();
    let commit = cluster.group(2).admit(&Op::Write(packet), 1).command().unwrap().clone();
    // Each field is stored, and then indexed.
    assert_eq!(count_steps(&mut cluster, 2, &commit), (2 * fields).div_ceil(STEP_FIELDS));
    cluster.apply(1, &ack);
    while cluster.round() {}
    assert_eq!(cluster.group(2).partitions[0].image(to, 1, 0, usize::MAX), image);
    assert_eq!(read(cluster.group(2), &Query::Get(b"{foo}2").encode(1)), &b"$v"[..]);
    assert!(cluster.group(1).partitions[0].live_record(key).is_none());
}

#[test]
fn a_large_hash_is_renamed_in_steps() {
    let words = Vec::from_iter((0..6 * STEP_FIELDS).map(|n| n.to_string()));
    for life in [Life::Forever, Life::In(1000)] {
        let pairs = words.iter().map(String::as_bytes);
        rename_in_steps(std::iter::once(hash_set_for(1, b"bar", pairs, life, None)));
    }
}

#[test]
fn a_large_collection_is_renamed_in_steps() {
    rename_in_steps(workload::large(Kind::List, b"bar"));
}
