//! Salvages surviving data directories and restores a new cluster from them.

use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use crate::support::client::Client;
use crate::support::process::Processes;

fn salvage(words: &[&std::path::Path]) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_chainfire"));
    let output = command.arg("salvage").args(words).output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&said).into_owned())
}

#[tokio::test]
async fn what_was_acknowledged_is_in_the_folders_of_two_nodes_of_three() {
    let mut lost = Processes::start();
    let client = Client::connect(lost.clients[lost.leader().await]).await.unwrap();
    // Enough for snapshots, and for a log behind the last of them.
    let value = "v".repeat(1000);
    for n in 0..500 {
        client.put(&format!("key-{n}"), &format!("{n} {value}")).await.unwrap();
    }
    let file = lost.folder().join("rest");
    let folders = [1, 3].map(|id| lost.folder().join(format!("node-{id}")));
    let (well, said) = salvage(&[&file, &folders[0]]);
    assert!(!well && said.contains("in use"), "{said}");
    (0..3).for_each(|place| lost.kill(place));
    // WAL segments and snapshots are readable only by their owner.
    assert!(test_support::modes::count_private_files(&folders[0], 32 << 10).unwrap() >= 2);
    // What one folder cannot give, though its log goes as far, another does.
    let useless = folders.each_ref().map(|folder| {
        let copy = folder.with_extension("useless");
        assert!(Command::new("cp").arg("-r").args([folder, &copy]).status().unwrap().success());
        std::fs::remove_dir_all(copy.join("snapshots")).unwrap();
        copy
    });
    let others = [file.clone(), file.with_extension("snapshot")];
    others.iter().for_each(|path| std::fs::write(path, "earlier").unwrap());
    let (well, said) = salvage(&[&file, &useless[0]]);
    assert!(!well, "{said}");
    others.iter().for_each(|path| assert_eq!(std::fs::read(path).unwrap(), b"earlier"));
    let (well, said) = salvage(&[&file, &folders[0], &folders[1], &useless[0], &useless[1]]);
    assert!(well, "{said}");
    assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);

    let found = Processes::restored(&file);
    let client = Client::connect(found.clients[found.leader().await]).await.unwrap();
    for n in 0..500 {
        let held = client.get(&format!("key-{n}")).await.unwrap().unwrap();
        assert_eq!(held.value, format!("{n} {value}"), "{n}");
    }
}

#[test]
fn bootstrap_and_its_alias_reject_a_used_directory() {
    use chainfire::{BootstrapError, FoundError, NodeConfig, NodeId};

    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("wal")).unwrap();
    let config = NodeConfig::new(NodeId(1), [].into(), dir.path());
    let result = chainfire::bootstrap_from_snapshot(&config, std::io::empty(), |_| Ok(()));
    assert!(matches!(result, Err(BootstrapError::InUse(path)) if path == dir.path()));
    let result = chainfire::found(&config, std::io::empty(), |_| Ok(()));
    assert!(matches!(result, Err(FoundError::InUse(path)) if path == dir.path()));
}
