//! Tests `flaredb inspect wal` on a real node's WAL: intact, in use, corrupt and quarantined.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;
use test_support::ports::dev_port;
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::files::flip_bit;
use crate::support::node::PROGRAM;

/// Exit code, standard output and standard error of `flaredb inspect wal`.
fn inspect(verb: &str, dir: &Path, rest: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(PROGRAM);
    let output = command.args(["inspect", "wal", verb]).arg(dir).args(rest).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    (output.status.code().unwrap(), text(&output.stdout), text(&output.stderr))
}

fn json(verb: &str, dir: &Path) -> (i32, Value) {
    let (code, out, _) = inspect(verb, dir, &["--json"]);
    (code, serde_json::from_str(&out).unwrap())
}

/// Returns the command for a node with one core and two groups, under load for this duration.
fn dev(data: &Path, load: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(["dev", "--nodes", "1", "--cores", "1", "--groups", "2", "--load", load]);
    command.arg("--port").arg(dev_port().to_string()).arg("--data").arg(data);
    command.stdout(Stdio::null());
    command
}

/// Runs a node under load until it stops, and returns its WAL directory.
fn written(data: &Path) -> PathBuf {
    assert!(dev(data, "300ms").status().unwrap().success());
    data.join("node-1/core-000/wal")
}

#[test]
fn a_whole_log_is_shown_counted_and_exported() {
    let directory = temp_dir();
    let dir = written(directory.path());
    let (code, out, _) = inspect("verify", &dir, &[]);
    assert!(code == 0 && out.starts_with("sound: 1 segments, "), "{out}");
    let (code, report) = json("verify", &dir);
    // Two groups, and the node's replica catalogue as group 0.
    assert_eq!((code, &report["verdict"], &report["groups"]), (0, &"sound".into(), &3.into()));
    let (_, stat) = json("stat", &dir);
    assert_eq!((&stat["bytes"], &stat["batches"]["close"]), (&report["bytes"], &1.into()));
    assert_eq!(stat["kinds"][0]["name"], "ENTRY");
    let (_, out, _) = inspect("stat", &dir, &["--groups", "1"]);
    assert!(out.contains("3 groups, the 1 largest:"), "{out}");
    let (_, out, _) = inspect("tail", &dir, &["-n", "2"]);
    assert!(out.lines().count() == 3 && out.trim_end().ends_with("CLOSE"), "{out}");

    for group in stat["groups"].as_array().unwrap() {
        let (number, last) = (group["group"].to_string(), group["last_index"].as_u64().unwrap());
        if number == "0" {
            continue;
        }
        let (code, out, _) = inspect("export", &dir, &["--group", &number]);
        let mut lines = out.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let state = lines.next().unwrap();
        assert_eq!(
            (code, state["last_index"].as_u64(), &state["vote"]),
            (0, Some(last), &1.into())
        );
        assert!(last > 20 && state["commit"].as_u64().unwrap() <= last, "{state}");
        let entries: BTreeMap<u64, Value> =
            lines.map(|line| (line["index"].as_u64().unwrap(), line)).collect();
        assert_eq!(entries.keys().copied().collect::<Vec<_>>(), (1..=last).collect::<Vec<_>>());
        assert_eq!((&entries[&1]["kind"], &entries[&1]["data"]), (&"no-op".into(), &"".into()));
        assert!(entries[&2]["data"].as_str().unwrap().len() > 10);
        let range = ["--group", &number, "--from", "3", "--to", "12"];
        let (_, out, _) = inspect("dump", &dir, &range);
        assert!(out.lines().count() == 11 && out.matches(" ENTRY ").count() == 10, "{out}");
    }
}

#[test]
fn a_log_in_use_is_only_looked_at_live() {
    let directory = temp_dir();
    let mut node = dev(directory.path(), "30s").spawn().unwrap();
    let dir = directory.path().join("node-1/core-000/wal");
    wait_for("writes", || {
        let (code, out, _) = inspect("tail", &dir, &["--live", "-n", "30"]);
        code == 0 && out.matches(" NORMAL").count() >= 20
    });
    let (code, out, err) = inspect("verify", &dir, &[]);
    assert!(code == 2 && out.is_empty() && err.contains("in use by another process"), "{err}");
    let (code, out, err) = inspect("dump", &dir, &["--live"]);
    assert!(code == 0 && out.lines().count() > 30 && err.contains("may be in use"), "{err}");
    let (code, _, err) = inspect("quarantine", &dir, &["--yes"]);
    assert!(code == 2 && err.contains("in use by another process"), "{err}");
    let mut follow = Command::new(PROGRAM);
    follow.args(["inspect", "wal", "tail"]).arg(&dir).args(["--live", "-n", "1", "--follow"]);
    let mut follow = follow.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let lines = BufReader::new(follow.stdout.take().unwrap()).lines().skip(1).map(Result::unwrap);
    // A write that is in progress during the first read is reported as a possible torn tail.
    let lines = lines.filter(|line| !line.contains("torn tail or corruption")).take(20);
    let batch = |line: String| line.split_whitespace().nth(2).unwrap().parse::<u64>().unwrap();
    let batches: Vec<u64> = lines.map(batch).collect();
    assert!(batches.len() == 20 && batches.is_sorted_by(|a, b| a < b), "{batches:?}");
    follow.kill().unwrap();
    follow.wait().unwrap();
    node.kill().unwrap();
    node.wait().unwrap();
    let (code, report) = json("verify", &dir);
    assert!(code == 0 && report["batches"].as_u64().unwrap() > 30, "{report}");
}

#[test]
fn damage_is_named_and_taken_away_only_when_asked() {
    let directory = temp_dir();
    let dir = written(directory.path());
    let (_, before) = json("verify", &dir);
    let (_, out, _) = inspect("dump", &dir, &["--group", "1", "--from", "9", "--to", "9"]);
    let offset: u64 =
        out.lines().nth(1).unwrap().split_whitespace().nth(1).unwrap().parse().unwrap();
    flip_bit(&dir.join("0000000000000001.seg"), offset + 40);
    let (code, out, _) = inspect("verify", &dir, &[]);
    let sentence = format!(
        "corruption: segment 0000000000000001.seg is corrupt at offset {offset} (group 1 index 9)"
    );
    assert!(code == 1 && out.starts_with(&sentence), "{out}");
    let (code, report) = json("verify", &dir);
    let found = &report["damage"];
    assert_eq!((code, &report["verdict"]), (1, &"corruption".into()));
    assert_eq!(
        (&found["segment"], &found["offset"]),
        (&"0000000000000001.seg".into(), &offset.into())
    );
    assert_eq!((&found["group"], &found["index"]), (&1.into(), &9.into()));
    assert_eq!(report["gaps"].as_array().unwrap().len(), 1);
    let (code, _, err) = inspect("export", &dir, &["--group", "1"]);
    assert!(code == 2 && err.contains("is corrupt at offset"), "{err}");
    let (code, out, _) = inspect("dump", &dir, &[]);
    assert!(code == 0 && out.contains("\n-- segment ") && out.contains("(after a gap)"), "{out}");

    let (code, out, _) = inspect("quarantine", &dir, &[]);
    assert!(code == 2 && out.contains("Nothing was changed. Repeat with --yes"), "{out}");
    assert!(out.contains("Warning: the node") && !dir.join("quarantine").exists(), "{out}");
    assert_eq!(json("verify", &dir).1, report);
    let (code, out, _) = inspect("quarantine", &dir, &["--yes"]);
    assert!(code == 0 && out.contains("Done. Remaining WAL:\nsound: "), "{out}");
    assert!(dir.join("quarantine/0000000000000001.seg").exists());
    let (code, left) = json("verify", &dir);
    assert_eq!((code, &left["verdict"]), (0, &"sound".into()));
    assert!(left["batches"].as_u64() < before["batches"].as_u64(), "{left}");
    let (code, out, _) = inspect("quarantine", &dir, &["--yes"]);
    assert!(code == 0 && out.starts_with("nothing to move"), "{out}");
    // The node starts on the remaining WAL and appends to it.
    written(directory.path());
    let (code, after) = json("verify", &dir);
    assert!(code == 0 && after["batches"].as_u64() > left["batches"].as_u64(), "{after}");
}

#[test]
fn mistakes_get_one_sentence() {
    let directory = temp_dir();
    for verb in ["dump", "verify", "stat", "tail", "quarantine"] {
        let (code, out, err) = inspect(verb, directory.path(), &[]);
        assert!(code == 2 && out.is_empty() && err.lines().count() == 1, "{err}");
        assert!(err.starts_with("flaredb: ") && err.contains("contains no WAL segments"), "{err}");
        let (code, out, _) = inspect(verb, Path::new("--help"), &[]);
        assert!(code == 0 && out.contains("Examples:\n  flaredb inspect wal "), "{out}");
    }
    assert_eq!(inspect("export", directory.path(), &[]).0, 2, "the group is missing");
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
}
