//! The life of a cluster that runs the command lines of `generate kubernetes`, with TLS, host names
//! and a new IP address at every start.
//!
//! The older release of the service and the Rust client are copies of this test's binary.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{env, fs, thread};

use linearizability::list_append::History;
use ranges::remote::{ConnectOptions, connect};
use ranges::{Rows, Service};
use ranges_server::Program;
use test_support::pods::{DOMAIN, Pods, Shell};
use test_support::wait::wait_for;

use crate::history::{KEYS, now, record, record_output, run_client};
use crate::service::{Command, Store};

const PROGRAM: &str = env!("CARGO_BIN_EXE_range-store");

/// In a copy of the test: the arguments of the older program, or the stop file of the client.
const ARGUMENTS: &str = "OLDER_ARGUMENTS";
const STOP_FILE: &str = "CLIENT_STOP_FILE";
const TOKEN_FILE: &str = "/etc/range-store/tokens/client";
const CA: &str = "/etc/range-store/tls/ca.crt";

/// The service before it had `Expire`.
struct Older;

impl Service for Older {
    type Command = Command;
    type Query = ();
    type Reply = Option<String>;
    type Error = String;

    fn apply(&self, key: &[u8], it: Command, rows: &mut Rows<'_>) -> Result<Self::Reply, String> {
        Store.apply(key, it, rows)
    }

    fn read(&self, key: &[u8], (): (), rows: &Rows<'_>) -> Result<Self::Reply, String> {
        Store.read(key, (), rows)
    }
}

/// Returns whether this process is a copy of the test, which has now done its part.
fn play_role() -> bool {
    if let Ok(arguments) = env::var(ARGUMENTS) {
        let code = Program::new(Older).name("range-store").run_with(arguments.split(' '));
        assert_eq!(code, std::process::ExitCode::SUCCESS);
        return true;
    }
    let Ok(stop) = env::var(STOP_FILE) else { return false };
    let [token, ca] = ["TOKEN", "CA"].map(|name| env::var(name).unwrap());
    let options = ConnectOptions::new().token(token).tls_ca(ca);
    let client = connect(&format!("db-0.{DOMAIN}:7700"), options).wait().unwrap();
    run_client(&client.with_timeout(std::time::Duration::from_secs(300)), Path::new(&stop));
    true
}

fn own_command() -> String {
    format!("{} {}", env::current_exe().unwrap().display(), test_support::own_arguments().join(" "))
}

fn write_older_program(dir: &Path) -> PathBuf {
    let path = dir.join("range-store");
    fs::write(&path, format!("#!/bin/sh\n{ARGUMENTS}=\"$*\" exec {}\n", own_command())).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    path
}

/// Repeats a command for operators in pod 0 until it succeeds.
fn operate(shell: &Shell, line: &str) -> String {
    wait_for(line, || shell.run(120, PROGRAM, line))
}

fn client_token(shell: &Shell) -> String {
    shell.run(60, "cat", TOKEN_FILE).unwrap().trim().to_owned()
}

fn post(shell: &Shell, path: &str, body: &str) -> String {
    let token = client_token(shell);
    let line =
        format!("-s --cacert {CA} -u :{token} -d {body} https://db-0.{DOMAIN}:7900/v1/{path}");
    shell.run(60, "curl", &line).unwrap()
}

/// Returns the lists of all keys, as the steps of a history.
fn read_all(shell: &Shell) -> Vec<crate::history::Step> {
    let queries = serde_json::json!(KEYS.map(|key| serde_json::json!({"key": key})));
    let lists: Vec<String> =
        serde_json::from_str(&post(shell, "read", &queries.to_string())).unwrap();
    KEYS.into_iter().zip(lists).map(|(key, list)| (key.to_owned(), None, list)).collect()
}

fn await_status(shell: &Shell, what: &str, holds: impl Fn(&ranges::Status) -> bool) {
    wait_for(what, || {
        let text = shell.run(60, PROGRAM, "status --json")?;
        let status = serde_json::from_str(&text).unwrap();
        (holds(&status) && status.warnings.is_empty()).then_some(()).ok_or(text)
    });
}

#[test]
fn pods_start_grow_lose_a_disk_upgrade_shrink_and_are_restored() {
    if play_role() {
        return;
    }
    let Some(mut pods) = Pods::enter(PROGRAM, "python3") else { return };
    let (shell, dir) = (pods.shell(), test_support::temp_dir());
    let (stop, backup) = (dir.path().join("stop"), dir.path().join("backup"));
    pods.set_program(&write_older_program(dir.path()));
    pods.start(2);
    assert!(pods.probe(2, "readiness").is_err());
    [0, 1].into_iter().for_each(|pod| pods.start(pod));
    pods.wait_ready();
    for key in ["b", "m", "y"] {
        operate(&shell, &format!("admin split {key}"));
    }
    await_status(&shell, "the manifests schedule backups", |it| it.last_backup.is_some());
    operate(&shell, "admin placement merge_bytes=0 cooldown_ms=200ms");

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/extended/client.py");
    let lines = [
        format!("{STOP_FILE}={} CA={CA} {}", stop.display(), own_command()),
        format!("python3 {script} {DOMAIN} {CA} {}", stop.display()),
    ];
    let clients = lines.map(|line| {
        let (shell, line) = (shell.clone(), format!("TOKEN={} {line}", client_token(&shell)));
        thread::spawn(move || shell.run(900, "env", &line))
    });
    grow_and_upgrade(&mut pods, &shell);
    let backup_started = now();
    operate(&shell, &format!("backup {}", backup.display()));
    let backup_ended = now();
    shrink(&mut pods, &shell);

    fs::write(&stop, "").unwrap();
    let mut history = History::default();
    for client in clients {
        assert!(record_output(&mut history, &client.join().unwrap().unwrap()) >= 10);
    }
    let (started, last) = (now(), read_all(&shell));
    record(&mut history, (started, now(), last));

    (0..3).for_each(|pod| pods.lose_disk(pod));
    [1, 2, 0].into_iter().for_each(|pod| pods.start(pod));
    pods.wait_ready();
    operate(&shell, &format!("restore {}", backup.display()));
    record(&mut history, (backup_started, backup_ended, read_all(&shell)));
    println!("{:?}", history.check().unwrap_or_else(|anomaly| panic!("{anomaly}")));
}

fn grow_and_upgrade(pods: &mut Pods, shell: &Shell) {
    [4, 3].into_iter().for_each(|pod| pods.start(pod));
    await_status(shell, "five nodes have ranges", |status| {
        status.nodes.iter().filter(|node| node.ranges > 0).count() == 5 && status.changes.is_empty()
    });
    pods.lose_disk(1);
    pods.start(1);
    await_status(shell, "the disk is rebuilt", |_| true);

    pods.set_program(Path::new(PROGRAM));
    for pod in (0..5).rev() {
        operate(shell, &format!("admin safe-to-stop {}", pod + 1));
        pods.stop(pod);
        pods.start(pod);
        pods.wait_probe(pod, "readiness");
    }
    wait_for("the new command works", || post(shell, "write/x", r#"{"expire":1}"#) == "null\n");

    // All nodes move at once.
    (0..5).for_each(|pod| pods.stop(pod));
    [3, 0, 4, 2, 1].into_iter().for_each(|pod| pods.start(pod));
    pods.wait_ready();
}

fn shrink(pods: &mut Pods, shell: &Shell) {
    for pod in [4, 3] {
        operate(shell, &format!("admin drain-node {}", pod + 1));
        operate(shell, &format!("admin remove-node {}", pod + 1));
        pods.stop(pod);
        pods.lose_disk(pod);
    }
    await_status(shell, "three nodes remain", |status| status.nodes.len() == 3);
    pods.start(3);
    await_status(shell, "a removed node joins again", |it| {
        it.nodes.get(3).is_some_and(|it| it.ranges > 0)
    });
    operate(shell, "admin drain-node 4");
    operate(shell, "admin remove-node 4");
    pods.lose_disk(3);
    operate(shell, "admin check");
}
