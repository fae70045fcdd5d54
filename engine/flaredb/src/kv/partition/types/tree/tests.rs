//! Compares trees with a vector, and checks their structure and cost.

use std::cell::Cell;
use std::collections::BTreeMap;

use proptest::prelude::*;

use super::super::pages::{Pages, PagesMut};
use super::Tree;
use super::change::UNDERFULL_BYTES;
use super::node::{Node, PAGE_BYTES, SEPARATOR_BYTES};

const TREE: Tree = Tree::at(0);

#[derive(Default)]
struct Store {
    pages: BTreeMap<u64, Vec<u8>>,
    allocated: u64,
    reads: Cell<usize>,
    edited_bytes: usize,
}

impl<'a> Pages<'a> for &'a Store {
    fn page(self, number: u64) -> &'a [u8] {
        self.reads.set(self.reads.get() + 1);
        self.pages.get(&number).map_or(&[], Vec::as_slice)
    }
}

impl PagesMut for Store {
    type View<'a> = &'a Store;

    fn view(&self) -> &Store {
        self
    }

    fn edit(&mut self, number: u64, len: usize) -> &mut [u8] {
        self.edited_bytes += len;
        let page = self.pages.entry(number).or_default();
        page.extend(vec![0; len.saturating_sub(page.len())]);
        page.truncate(len);
        page
    }

    fn allocate(&mut self) -> u64 {
        self.allocated += 1;
        7 + self.allocated
    }

    fn free(&mut self, number: u64) {
        assert!(self.pages.remove(&number).is_some(), "page {number} was not in use");
    }
}

impl Store {
    fn height(&self) -> u8 {
        Node::new(self.page(0)).height()
    }

    /// Checks the structure, that every page is reachable, and that the entries are `expected`.
    fn check(&self, expected: &[Vec<u8>], sorted: bool) {
        assert!(self.page(0).len() <= PAGE_BYTES);
        let mut entries = Vec::new();
        let reached = if self.pages.is_empty() {
            0
        } else {
            self.visit(0, self.height(), sorted, &mut entries)
        };
        assert_eq!(reached, self.pages.len(), "leaked pages");
        assert!(entries == expected, "the entries differ");
        assert_eq!(TREE.len(self), expected.len() as u64);
        let root = Node::new(self.page(0));
        if !root.is_leaf() && root.len() == 1 {
            assert!(self.page(root.child(0).page).len() > PAGE_BYTES, "the root could collapse");
        }
    }

    fn visit<'a>(&'a self, page: u64, height: u8, sorted: bool, all: &mut Vec<&'a [u8]>) -> usize {
        let node = Node::new(self.page(page));
        assert_eq!(node.height(), height);
        assert!(node.len() > 0);
        assert!(node.size() <= PAGE_BYTES || (node.is_leaf() && node.len() == 1));
        if node.is_leaf() {
            all.extend(node.cells(0..node.len()));
            return 1;
        }
        let mut pages = 1;
        for index in 0..node.len() {
            let (child, first) = (node.child(index), all.len());
            pages += self.visit(child.page, height - 1, sorted, all);
            assert_eq!(child.count, (all.len() - first) as u64);
            let separator = child.separator;
            assert!(separator.len() <= if sorted { SEPARATOR_BYTES } else { 0 });
            if sorted && index > 0 {
                let truncated = separator.len() == SEPARATOR_BYTES;
                let last = all[first - 1];
                assert!(last < separator || (truncated && last.starts_with(separator)));
                assert!(separator <= all[first]);
            }
        }
        pages
    }
}

/// An entry of about `len` bytes. Those with a long `prefix` need truncated separators.
fn entry(prefix: usize, id: u32, len: usize) -> Vec<u8> {
    let mut entry = [&vec![b'p'; prefix][..], &id.to_be_bytes()].concat();
    entry.extend(vec![b's'; len]);
    entry
}

#[derive(Clone, Debug)]
enum Op {
    /// Adds `count` entries whose IDs, or ranks, are `stride` apart.
    Add {
        at: u32,
        stride: i32,
        count: u32,
        prefix: usize,
        len: usize,
    },
    AddShort(Vec<u8>),
    /// Builds a sorted tree again in bulk.
    Reload,
    /// Replaces an entry of a positional tree, or removes it by value from a sorted one.
    Change {
        at: u32,
        count: u32,
        len: usize,
    },
    Remove {
        at: u32,
        count: u32,
    },
}

fn op() -> impl Strategy<Value = Op> {
    let at = || prop_oneof![1 => Just(0), 1 => Just(u32::MAX), 4 => 0..3000u32];
    let len = || prop_oneof![8 => 0..40usize, 8 => 300..1100usize, 3 => 1900..2100usize];
    let prefix = || prop_oneof![Just(0), SEPARATOR_BYTES - 5..SEPARATOR_BYTES + 2];
    let stride = prop_oneof![-1..2, any::<i32>()];
    prop_oneof![
        8 => (at(), stride, 1..150u32, prefix(), len()).prop_map(
            |(at, stride, count, prefix, len)| Op::Add { at, stride, count, prefix, len }
        ),
        1 => (at(), prefix())
            .prop_map(|(at, prefix)| Op::Add { at, stride: 1, count: 2, prefix, len: 70_000 }),
        1 => prop::collection::vec(prop_oneof![Just(0), Just(b'p')], 0..3).prop_map(Op::AddShort),
        2 => Just(Op::Reload),
        3 => (at(), 1..60u32, len()).prop_map(|(at, count, len)| Op::Change { at, count, len }),
        3 => (at(), prop_oneof![0..4u32, 0..500u32])
            .prop_map(|(at, count)| Op::Remove { at, count }),
    ]
}

fn add(store: &mut Store, model: &mut Vec<Vec<u8>>, sorted: bool, at: u32, entry: Vec<u8>) {
    if !sorted {
        let rank = if at == u32::MAX { model.len() } else { at as usize % (model.len() + 1) };
        TREE.insert_at(store, rank as u64, &entry);
        return model.insert(rank, entry);
    }
    let found = model.binary_search(&entry);
    let (Ok(rank) | Err(rank)) = found;
    let next = model.get(rank).map(Vec::as_slice);
    assert_eq!(TREE.lower_bound(&*store, &entry), (rank as u64, next));
    assert_eq!(TREE.seek(&*store, &entry), next);
    assert_eq!(TREE.insert(store, &entry), found.is_err());
    if found.is_err() {
        model.insert(rank, entry);
    }
}

fn run(ops: Vec<Op>, sorted: bool) {
    let (mut store, mut model) = (Store::default(), Vec::<Vec<u8>>::new());
    for op in ops {
        match op {
            Op::Add { at, stride, count, prefix, len } => {
                for step in 0..count {
                    let at = at.wrapping_add(step.wrapping_mul(stride as u32));
                    let id = if sorted { at } else { step };
                    add(&mut store, &mut model, sorted, at, entry(prefix, id, len));
                }
            }
            Op::AddShort(entry) => add(&mut store, &mut model, sorted, 0, entry),
            Op::Reload if sorted => {
                TREE.remove_range(&mut store, 0..u64::MAX);
                TREE.load(&mut store, model.iter());
            }
            Op::Reload => {}
            Op::Change { at, count, len } => {
                for step in 0..count.min(model.len() as u32) {
                    let rank = (at as usize + step as usize) % model.len();
                    if sorted {
                        let entry = model.remove(rank);
                        assert!(TREE.remove(&mut store, &entry));
                        assert!(!TREE.remove(&mut store, &entry));
                    } else {
                        model[rank] = entry(0, step, len);
                        TREE.replace_at(&mut store, rank as u64, &model[rank]);
                    }
                }
            }
            Op::Remove { at, count } => {
                let start = at as usize % (model.len() + 1);
                let end = start + count as usize;
                let ranks = start as u64..end as u64;
                let removed: Vec<_> = model.drain(start..end.min(model.len())).collect();
                assert!(TREE.range(&store, ranks.clone()).eq(&removed));
                assert!(TREE.range_rev(&store, ranks.clone()).eq(removed.iter().rev()));
                TREE.remove_range(&mut store, ranks);
                assert_eq!(TREE.get(&store, start as u64), model.get(start).map(Vec::as_slice));
            }
        }
        store.check(&model, sorted);
    }
    assert_eq!(TREE.get(&store, u64::MAX), None);
    while !model.is_empty() {
        let ranks = model.len() / 3..model.len() * 2 / 3 + 1;
        TREE.remove_range(&mut store, ranks.start as u64..ranks.end as u64);
        model.drain(ranks);
        store.check(&model, sorted);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(test_support::settings::scaled(16)))]

    #[test]
    fn a_positional_tree_matches_a_vector(ops in prop::collection::vec(op(), 1..40)) {
        run(ops, false);
    }

    #[test]
    fn a_sorted_tree_matches_a_sorted_vector(ops in prop::collection::vec(op(), 1..40)) {
        run(ops, true);
    }
}

#[test]
fn the_page_format_is_stable() {
    let mut store = Store::default();
    TREE.insert(&mut store, b"bc");
    TREE.insert(&mut store, b"a");
    assert_eq!(store.page(0), b"abc\0\0\x01\0\x02\0\0");
    TREE.insert(&mut store, &[b'b'; PAGE_BYTES]);
    let child = |page: u64, separator: &[u8]| {
        [&1u64.to_le_bytes()[..], &page.to_le_bytes(), separator].concat()
    };
    let trailer = vec![0, 0, 16, 0, 33, 0, 3, 0, 1];
    assert_eq!(store.page(0), [child(8, b""), child(9, b"b"), child(10, b"bc"), trailer].concat());
}

#[test]
fn appends_and_prepends_leave_full_pages() {
    for rank in [0, u64::MAX] {
        let mut store = Store::default();
        (0..3000).for_each(|id| TREE.insert_at(&mut store, rank, &entry(0, id, 26)));
        let partial = store.pages.values().filter(|page| page.len() + 32 <= PAGE_BYTES).count();
        assert!(partial <= 3, "{partial} of {} pages are not full", store.pages.len());
    }
}

#[test]
fn a_load_writes_each_page_once_and_fills_it() {
    for (count, len, height) in [(0, 0, 0), (1, 0, 0), (1, 3000, 1), (64, 26, 1), (9000, 26, 2)] {
        let (mut store, model) = (Store::default(), (0..count).map(|id| entry(0, id, len)));
        TREE.load(&mut store, model.clone());
        store.check(&Vec::from_iter(model), true);
        assert_eq!(store.height(), height);
        assert_eq!(store.edited_bytes, store.pages.values().map(Vec::len).sum::<usize>());
        let partial = store.pages.values().filter(|page| page.len() + 32 <= PAGE_BYTES).count();
        assert!(partial <= 1 + usize::from(height), "{partial} pages are not full");
    }
}

#[test]
fn insertions_beside_a_large_entry_share_pages_and_do_not_copy_it() {
    let mut store = Store::default();
    TREE.insert_at(&mut store, 0, &vec![0; 3 << 20]);
    store.edited_bytes = 0;
    for _ in 0..100 {
        TREE.insert_at(&mut store, 1, b"after");
        TREE.remove_range(&mut store, 1..2);
    }
    (0..100).for_each(|rank| TREE.insert_at(&mut store, rank, b"before"));
    assert_eq!(store.pages.len(), 3);
    assert!(store.edited_bytes < 1 << 20, "{}", store.edited_bytes);
}

#[test]
fn large_entries_with_a_common_prefix_keep_the_tree_shallow() {
    let mut store = Store::default();
    let model: Vec<_> = (0..400).map(|id| entry(3 * PAGE_BYTES, id, 0)).collect();
    (0..400).for_each(|step| assert!(TREE.insert(&mut store, &model[step * 7 % 400])));
    store.check(&model, true);
    assert_eq!(store.height(), 3);
}

#[test]
fn scattered_removals_merge_pages() {
    let mut store = Store::default();
    let all: Vec<_> = (0..3000).map(|id| entry(0, id, 100)).collect();
    all.iter().for_each(|entry| assert!(TREE.insert(&mut store, entry)));
    assert_eq!(store.height(), 2);
    for id in (0..3000).map(|step| step * 7 % 3000).filter(|id| id % 30 != 0) {
        assert!(TREE.remove(&mut store, &all[id]));
    }
    store.check(&all.into_iter().step_by(30).collect::<Vec<_>>(), true);
    assert_eq!(store.height(), 1);
    assert!(store.pages.len() <= 100 * 106 / UNDERFULL_BYTES, "{}", store.pages.len());
}

#[test]
fn removing_a_range_does_not_read_its_leaves() {
    let mut store = Store::default();
    (0..2000).for_each(|id| TREE.insert_at(&mut store, u64::MAX, &entry(0, id, 900)));
    assert!(store.pages.len() > 1000);
    store.reads.set(0);
    TREE.remove_range(&mut store, 1..1999);
    assert!(store.reads.get() < 200, "{}", store.reads.get());
    store.check(&[entry(0, 0, 900), entry(0, 1999, 900)], false);
    assert_eq!(store.pages.len(), 3);
    assert!(!TREE.is_single_page(&store));
}
