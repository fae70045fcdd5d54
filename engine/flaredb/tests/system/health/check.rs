//! `flaredb admin check` under live writes.

use std::fs::{self, File};
use std::path::Path;

use engine::{ApplyBatch, Entry, GroupId, LogId, Replies, StateMachine};
use flaredb::kv::entry::{Life, Presence, SetAnswer};
use flaredb::kv::{Kv, Write};
use flaredb::slots::SlotMap;
use wal::snapshot::{FileReader, FileWriter};

use super::*;
use crate::support::node::attribute;

/// Changes a value in the newest snapshot of a group. All checksums of the file remain valid.
fn falsify_snapshot(core: &Path, group: GroupId, mut kv: Kv, key: &str) {
    let files = fs::read_dir(core.join("snapshots")).unwrap().map(|file| file.unwrap().path());
    let is_of_group = |path: &std::path::PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        name.starts_with(&format!("{:016x}-", group.0)) && name.ends_with(".snap")
    };
    let path = files.filter(is_of_group).max().unwrap();
    let (mut reader, mut chunk) =
        (FileReader::new(File::open(&path).unwrap()).unwrap(), Vec::new());
    while reader.next(&mut chunk).unwrap() {
        kv.restore_chunk(&chunk).unwrap();
    }
    let (life, presence, answer) = (Life::Forever, Presence::Present, SetAnswer::Status);
    let write = Write::Set { key: key.as_bytes(), value: b"wrong", life, presence, answer };
    let (entries, before) =
        ([Entry::command(LogId::default(), write.encode(kv.clock()))], kv.digest());
    kv.apply(&mut ApplyBatch::new(&entries, &mut Replies::default()));
    assert_ne!(kv.digest(), before, "the snapshot has the key");

    let mut writer = FileWriter::new(Vec::new(), group, reader.meta()).unwrap();
    let mut more = kv.begin_snapshot();
    while more {
        chunk.clear();
        more = kv.snapshot_chunk(64 << 10, &mut chunk);
        writer.piece(&chunk).unwrap();
    }
    fs::write(path, writer.finish().unwrap()).unwrap();
}

#[test]
fn check_names_the_replica_that_differs() {
    let mut nodes = Monitored::start(Cluster::prepare("check"), &[]);
    let key = nodes.cluster.key_of(4);
    nodes.write(&["SET", &key, "right"]);
    nodes.write(&["HSET", "hash", "field", "value"]);
    nodes.write(&["MSET", "a", "1", "b", "2"]);
    let report = nodes.under_load(|| nodes.cluster.admin(1, "check")).unwrap();
    assert_eq!(report, "18 replicas of 6 groups checked: no differences\n");
    // Every replica has the key in its newest snapshot after this one.
    nodes.cluster.admin(2, "check").unwrap();

    let me = ask(nodes.cluster.client(3), &["FLARE.ADMIN", "ME"]).unwrap();
    let id = attribute(me.text(), ' ', "cluster").unwrap();
    let kv = Kv::for_group(GroupId(4), SlotMap::new(6), u128::from_str_radix(id, 16).unwrap());
    nodes.cluster.kill(3);
    let unreachable = "group 4: node 3 was not checked: it is unreachable";
    wait_for_text(&[unreachable], || nodes.cluster.admin(1, "check").unwrap_err());
    falsify_snapshot(&nodes.cluster.data(3).join("core-000"), GroupId(4), kv, &key);
    nodes.start_node(3);
    nodes.wait_until_ready(3);

    let report = nodes.under_load(|| nodes.cluster.admin(1, "check")).unwrap_err();
    println!("{report}");
    let lines: Vec<_> = report.lines().collect();
    assert!(lines[0].starts_with("group 4: replicas differ at index "));
    assert!(lines[0].contains(" on nodes 1, 2; ") && lines[0].ends_with(" on node 3"));
    assert_eq!(lines[1..], ["flaredb: replicas differ in group 4"]);
}
