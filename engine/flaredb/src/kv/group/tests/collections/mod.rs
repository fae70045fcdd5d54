//! Tests what all types of collection share: snapshots, key commands, expiry and memory.

mod fuzz;
mod lists;
mod removals;
pub(in crate::kv) mod workload;

use self::workload::{Workload, add, command, contents, fill, remove, run};
use super::snapshots::{drawn, restored};
use super::*;
use crate::kv::format::kind::Kind;
use crate::kv::format::query::versions;
use crate::kv::storage::table;

/// Enough elements for two levels of pages.
const ELEMENTS: u64 = 200;

/// Runs a command whose words are separated by spaces, and returns its reply as text.
fn call(kv: &mut Kv, line: &str) -> String {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let reply = run(kv, &command(&words, false, 1, kv.clock()));
    String::from_utf8_lossy(&reply[1..]).trim_end().replace("\r\n", " ")
}

fn filled(kind: Kind, elements: u64) -> Kv {
    let mut kv = kv();
    fill(kind, b"k", 0..elements, 1).for_each(|entry| drop(one(&mut kv, entry)));
    assert!(pages(&kv) > 2, "{kind:?}");
    kv
}

fn pages(kv: &Kv) -> usize {
    kv.partitions[0].fields.table.len()
}

/// Applies entries until all deleted data is freed.
fn collect_garbage(kv: &mut Kv) {
    let has_garbage = |p: &Partition| p.fields.has_garbage() || !p.garbage.is_empty();
    one(kv, Write::AdvanceClock.encode(kv.clock()));
    while has_garbage(&kv.partitions[0]) {
        one(kv, Write::AdvanceClock.encode(kv.clock()));
    }
}

/// Checks the byte counts, and that every stored page belongs to a key.
pub(in crate::kv) fn check_accounting(kv: &mut Kv) {
    collect_garbage(kv);
    let partition = &kv.partitions[0];
    let bytes = |table: &table::Table| table.iter().map(|r| r.packed().len()).sum::<usize>();
    assert_eq!(partition.record_bytes, bytes(&partition.table));
    assert_eq!(partition.fields.bytes(), bytes(&partition.fields.table));
    let mut owned = 0;
    for head in partition.table.iter().filter_map(|record| record.head()) {
        assert_eq!(partition.fields.of(head.hash).count() as u64, head.fields);
        owned += head.fields as usize;
    }
    assert_eq!(owned, pages(kv));
}

fn version(kv: &mut Kv, key: &[u8]) -> Vec<u8> {
    run(kv, &versions(kv.clock(), [key].into_iter()))
}

#[test]
fn a_snapshot_has_the_collections_of_its_beginning() {
    let (mut kv, mut workload) = (kv(), Workload::new(1));
    for round in 0..4 {
        (0..250).for_each(|_| drop(one(&mut kv, workload.write(0))));
        let (digest, mut later) = (kv.digest(), Vec::new());
        assert!(kv.begin_snapshot());
        let chunks = drawn(&mut kv, 4000, |kv| {
            let clear = (round == 3 && later.len() == 12).then(|| Write::Clear.encode(1));
            for entry in (0..4).map(|_| workload.write(0)).chain(clear) {
                later.push((entry.clone(), one(kv, entry)));
            }
        });
        assert!(later.len() > 20, "{} entries during the snapshot", later.len());
        let mut copy = restored(&chunks).unwrap();
        assert_eq!(copy.digest(), digest);
        for (entry, reply) in later {
            assert_eq!(one(&mut copy, entry), reply);
        }
        assert_eq!(copy.digest(), kv.digest());
        [&mut kv, &mut copy].into_iter().for_each(check_accounting);
    }
}

#[test]
fn a_copy_is_independent_and_a_rename_keeps_the_elements() {
    for kind in Kind::ALL {
        let (mut kv, mut expected) = (filled(kind, ELEMENTS), filled(kind, ELEMENTS));
        let original = contents(&mut kv, b"k", 1);
        one(&mut kv, Write::Copy { key: b"k", to: b"copy", replace: false }.encode(1));
        assert_eq!(contents(&mut kv, b"copy", 1), original);
        // New pages of the copy must not overwrite copied ones.
        for (kv, key) in [(&mut kv, &b"copy"[..]), (&mut expected, b"k")] {
            fill(kind, key, ELEMENTS..2 * ELEMENTS, 1).for_each(|entry| drop(one(kv, entry)));
        }
        assert_eq!(contents(&mut kv, b"k", 1), original);
        one(&mut kv, Write::Rename { key: b"copy", to: b"k", only_if_absent: false }.encode(1));
        assert_eq!(contents(&mut kv, b"k", 1), contents(&mut expected, b"k", 1));
        check_accounting(&mut kv);
        assert_eq!((kv.partitions[0].table.len(), pages(&kv)), (1, pages(&expected)));
    }
}

#[test]
fn the_limit_of_copy_counts_bytes() {
    let mut kv = kv();
    let push = command(&[b"rpush", b"k", &vec![b'v'; 3 << 20]], false, 1, 1);
    let copy = Write::Copy { key: b"k", to: b"copy", replace: true }.encode(1);
    apply(&mut kv, &vec![push.clone(); 5], &[1]);
    one(&mut kv, copy.clone());
    one(&mut kv, push);
    assert!(one(&mut kv, copy).starts_with(b"-ERR COPY is limited to 16 MiB"));
    assert_eq!(call(&mut kv, "llen copy"), ":5");
}

#[test]
fn watch_sees_every_change_and_nothing_else() {
    for kind in Kind::ALL {
        let mut kv = filled(kind, ELEMENTS);
        let before = version(&mut kv, b"k");
        contents(&mut kv, b"k", 1);
        one(&mut kv, remove(kind, b"k", 9999, 1));
        assert_eq!(version(&mut kv, b"k"), before, "{kind:?}");
        let mut seen = vec![before];
        for entry in [add(kind, b"k", 9999..10_000, 1), remove(kind, b"k", 9999, 1)] {
            one(&mut kv, entry);
            let after = version(&mut kv, b"k");
            assert!(!seen.contains(&after), "{kind:?}");
            seen.push(after);
        }
    }
    // This changes a leaf, but neither the root nor the number of pages.
    let mut kv = filled(Kind::List, ELEMENTS);
    let before = version(&mut kv, b"k");
    assert_eq!(call(&mut kv, "lset k 100 x"), "+OK");
    assert_ne!(version(&mut kv, b"k"), before);
}

#[test]
fn a_changed_collection_keeps_its_expiry_and_a_new_one_starts_empty() {
    for kind in Kind::ALL {
        let mut kv = filled(kind, ELEMENTS);
        one(&mut kv, Write::Expire { key: b"k", life: Life::In(10), when: ExpireIf(0) }.encode(1));
        one(&mut kv, add(kind, b"k", ELEMENTS..ELEMENTS + 50, 5));
        assert_ne!(contents(&mut kv, b"k", 11), contents(&mut kv, b"absent", 11));
        let mut expected = super::kv();
        for kv in [&mut kv, &mut expected] {
            one(kv, add(kind, b"k", 0..1, 12));
        }
        assert_eq!(contents(&mut kv, b"k", 100), contents(&mut expected, b"k", 100));
        check_accounting(&mut kv);
        assert_eq!((pages(&kv), kv.partitions[0].deadlines.len()), (pages(&expected), 0));
    }
}

#[test]
fn every_way_to_remove_a_collection_returns_its_memory() {
    let expire = Write::Expire { key: b"k", life: Life::In(1), when: ExpireIf(0) }.encode(1);
    let del = || delete(1, [&b"k"[..]].into_iter());
    for kind in Kind::ALL {
        let each = (0..ELEMENTS).map(|id| remove(kind, b"k", id, 1));
        for entries in [
            vec![del()],
            vec![Write::Clear.encode(1)],
            vec![set(b"k", b"string", Life::Forever, 1), del()],
            vec![expire.clone(), Write::AdvanceClock.encode(3)],
            // An empty stream remains a key.
            each.chain((kind == Kind::Stream).then(del)).collect(),
        ] {
            let mut kv = filled(kind, ELEMENTS);
            assert!(kv.gauges.bytes.read() > ELEMENTS * workload::ELEMENT_BYTES as u64);
            apply(&mut kv, &entries, &[16]);
            check_accounting(&mut kv);
            let partition = &kv.partitions[0];
            assert_eq!((partition.record_bytes, partition.fields.bytes()), (0, 0), "{kind:?}");
            assert_eq!(kv.gauges.keys.read(), 0);
        }
    }
}

#[test]
fn snapshots_and_deletions_of_large_collections_proceed_in_small_steps() {
    for kind in Kind::ALL {
        let mut kv = kv();
        workload::large(kind, b"k").for_each(|entry| drop(one(&mut kv, entry)));
        assert!(pages(&kv) > 1000, "{kind:?}: {} pages", pages(&kv));
        let digest = kv.digest();
        assert!(kv.begin_snapshot());
        let mut entry = delete(1, [&b"k"[..]].into_iter());
        // Pages that are freed before the snapshot reaches them are set aside for it.
        let chunks = drawn(&mut kv, 64 << 10, |kv| {
            let before = pages(kv);
            one(kv, std::mem::replace(&mut entry, Write::AdvanceClock.encode(1)));
            assert!(before - pages(kv) <= 256, "{kind:?}: {} pages", before - pages(kv));
        });
        assert_eq!(pages(&kv), 0);
        let longest = chunks.iter().map(Vec::len).max().unwrap();
        assert!(longest < 70 << 10, "{kind:?}: a chunk has {longest} bytes");
        assert_eq!(restored(&chunks).unwrap().digest(), digest);
    }
}

/// A shard applies a whole pipeline without a pause, so its entries must each free little.
#[test]
fn a_pipeline_after_a_deletion_frees_few_pages_and_the_timer_frees_the_rest() {
    let mut kv = kv();
    workload::large(Kind::List, b"k").for_each(|entry| drop(one(&mut kv, entry)));
    one(&mut kv, Write::Copy { key: b"k", to: b"copy", replace: false }.encode(1));
    let before = pages(&kv);
    one(&mut kv, delete(1, [&b"k"[..], b"copy"].into_iter()));
    apply(&mut kv, &vec![set(b"other", b"v", Life::Forever, 1); 100], &[100]);
    assert_eq!(before - pages(&kv), 400);
    for _ in 0..8 {
        assert_eq!(kv.next_deadline(), Some(0));
        let entry = kv.deadline_command(1).unwrap();
        one(&mut kv, entry);
    }
    assert_eq!((pages(&kv), kv.next_deadline()), (0, None));
}
