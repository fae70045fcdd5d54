//! A restore that would exceed the memory limit of a node is refused before it writes.

use std::fs::File;
use std::ops::Range;

use flaredb::rdb::Writer;
use test_support::resp::connect;
use test_support::temp_dir;

use crate::support::cluster::Cluster;
use crate::support::tools::flaredb;

#[test]
fn a_restore_counts_the_replicas_and_keys_of_each_node() {
    let (mut cluster, directory) =
        (Cluster::prepare("restore-memory").with_standalone(), temp_dir());
    (cluster.layout.groups, cluster.layout.replicas) = (3, 2);
    cluster.layout.segment_bytes = Some(4 << 20);
    // Each node has two thirds of the keys, and room for about 1,450 in the cluster.
    cluster.layout.settings = vec!["memory_bytes_max = 1000000\n".to_owned(); 3];
    cluster.start_all();
    let (at, path) = (cluster.client(1).to_string(), directory.path().join("dump.rdb"));
    let restore = |flags: &str| {
        let words = ["restore", "--at", &at, path.to_str().unwrap()].into_iter();
        flaredb(&Vec::from_iter(words.chain(flags.split_whitespace())))
    };
    let write = |keys: Range<usize>, list_elements: usize| {
        let mut writer = Writer::new(File::create(&path).unwrap(), 0).unwrap();
        keys.for_each(|n| writer.string(n.to_string().as_bytes(), &[b'v'; 1000], None).unwrap());
        if list_elements > 0 {
            let elements = vec![[b'e'; 10_000]; list_elements];
            writer.list(b"list", list_elements as u64, elements, None).unwrap();
        }
        writer.finish().unwrap();
    };
    let keys = || connect(cluster.standalone_addr(1)).retry(&["DBSIZE"]);
    let assert_refused = |flags: &str, node: usize| {
        let before = keys();
        for dry_run in ["--dry-run", ""] {
            let error = restore(&format!("{flags} {dry_run}")).unwrap_err();
            assert!(error.contains(&format!("node {node} needs at least")), "{error}");
            assert_eq!(keys(), before);
        }
    };

    write(0..4400, 0);
    assert_refused("", 1);
    // The file is larger than the limit, but the share of a node is not.
    write(0..1300, 0);
    cluster.configure(3, "maxmemory", "700000");
    assert_refused("", 3);
    cluster.configure(3, "maxmemory", "1000000");
    restore("").unwrap();
    assert_eq!(keys().integer(), 1300);

    // Only the keys that are replaced make room.
    write(100..1350, 0);
    restore("--replace").unwrap();
    write(1000..1700, 0);
    assert_refused("--replace", 2);

    // A large key is built beside its old value.
    (1..=3).for_each(|node| cluster.configure(node, "maxmemory", "4000000"));
    write(0..0, 250);
    restore("--replace").unwrap();
    assert!(restore("--replace --dry-run").unwrap_err().contains("needs at least"));
    (1..=3).for_each(|node| cluster.configure(node, "maxmemory", "6500000"));
    restore("--replace --dry-run").unwrap();
}
