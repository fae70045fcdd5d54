//! Salvages surviving data directories and restores a new cluster from them.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use test_support::process::run;

use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, FREQUENT_SNAPSHOTS, salvage};

/// Returns the error message of a salvage that must fail.
fn salvage_error(backup: &Path, dirs: &[PathBuf]) -> String {
    let output = salvage(backup, dirs).output().unwrap();
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test]
async fn what_was_acknowledged_is_in_the_folders_of_two_nodes_of_three() {
    let mut lost = Cluster::start(ChainFire, 3, FREQUENT_SNAPSHOTS);
    let client = lost.client(lost.roles()[0]).await;
    // Enough for snapshots, and for entries after the last one.
    let value = "v".repeat(5000);
    for n in 0..100 {
        client.put(&format!("key-{n}"), &format!("{n} {value}")).await.unwrap();
    }
    let file = lost.dir.path().join("rest");
    let dirs = [0, 2].map(|member| lost.data(member));
    let error = salvage_error(&file, &dirs[..1]);
    assert!(error.contains("in use"), "{error}");
    (0..3).for_each(|member| lost.kill(member));
    // WAL segments and snapshots are readable only by their owner.
    assert!(test_support::modes::count_private_files(&dirs[0], 32 << 10).unwrap() >= 2);
    // Copies without snapshots have equally long logs but cannot be replayed, so salvage must
    // fall back on another directory.
    let incomplete = dirs.each_ref().map(|dir| {
        let copy = dir.with_extension("incomplete");
        assert!(Command::new("cp").arg("-r").args([dir, &copy]).status().unwrap().success());
        std::fs::remove_dir_all(copy.join("snapshots")).unwrap();
        copy
    });
    let others = [file.clone(), file.with_extension("snapshot")];
    others.iter().for_each(|path| std::fs::write(path, "earlier").unwrap());
    assert!(salvage_error(&file, &dirs).contains("the file exists"));
    assert_eq!(std::fs::read(&file).unwrap(), b"earlier");
    std::fs::remove_file(&file).unwrap();
    salvage_error(&file, &incomplete[..1]);
    assert!(!file.exists());
    assert_eq!(std::fs::read(&others[1]).unwrap(), b"earlier");
    run(&mut salvage(&file, &[dirs, incomplete].concat()));
    assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);

    let found = Cluster::restored(&file, 3, FREQUENT_SNAPSHOTS);
    let client = found.client(found.roles()[0]).await;
    for n in 0..100 {
        let held = client.get(&format!("key-{n}")).await.unwrap().unwrap();
        assert_eq!(held.value, format!("{n} {value}"), "{n}");
    }
}

#[test]
fn bootstrap_rejects_a_used_directory() {
    use chainfire::{BootstrapError, NodeConfig, NodeId};

    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("wal")).unwrap();
    let config = NodeConfig::new(NodeId(1), [].into(), dir.path());
    let result = chainfire::bootstrap_from_snapshot(&config, std::io::empty(), |_| Ok(()));
    assert!(matches!(result, Err(BootstrapError::InUse(path)) if path == dir.path()));
}
