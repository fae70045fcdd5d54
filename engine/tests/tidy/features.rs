//! A user who turns off a crate's default features must not build what they stand for.

use std::collections::BTreeSet;
use std::process::Command;

use super::root;

/// Returns the names of all crates that a build with these arguments compiles.
fn crates_built(arguments: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .current_dir(root())
        .args(["tree", "--locked", "--edges", "normal,build", "--prefix", "none"])
        .args(arguments)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).unwrap();
    lines.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

#[test]
fn a_simulation_builds_only_the_dependencies_of_ranges() {
    let ranges = crates_built(&["--package", "ranges"]);
    let added_by = |arguments| Vec::from_iter(&crates_built(arguments) - &ranges);
    assert_eq!(
        added_by(&["--package", "sim", "--no-default-features"]),
        ["sim"],
        "put other dependencies of `sim` behind its feature `scenarios`"
    );
    assert!(added_by(&["--package", "sim"]).contains(&"flaredb".to_owned()));
}

#[test]
fn no_default_build_needs_rocksdb_or_libclang() {
    let built = crates_built(&["--workspace", "--edges", "dev"]);
    for name in ["librocksdb-sys", "clang-sys"] {
        assert!(!built.contains(name), "put {name} behind a feature that is off by default");
    }
}

#[test]
fn ranges_builds_no_server_and_a_remote_client_no_database() {
    let node = crates_built(&["--package", "ranges"]);
    for name in ["axum", "hyper", "tokio", "clap"] {
        assert!(!node.contains(name), "{name} belongs in `ranges-server`");
    }
    let client = crates_built(&["--package", "ranges", "--no-default-features"]);
    assert!(node.contains("lsm-tree") && !client.contains("lsm-tree"));
}
