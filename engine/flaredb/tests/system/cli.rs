//! Tests the command line: errors, help, `--check` and generated files.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::{Command, Output};

use test_support::listing::Listing;
use test_support::{ports, temp_dir};

use crate::support::files::SECRET_FILE;
use crate::support::tools::flaredb_command;

fn flaredb(args: &[&str]) -> Output {
    flaredb_command(args).output().unwrap()
}

fn refused(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(2));
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(printed.starts_with("flaredb: ") && printed.lines().count() == 1, "{printed}");
    printed
}

#[test]
fn mistakes_get_one_sentence() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.toml");
    let path = path.to_str().unwrap();
    assert!(refused(&flaredb(&["check-config", path])).contains("cannot read configuration file"));
    std::fs::write(path, "node = 1\nnoode = 2\n").unwrap();
    let printed = refused(&flaredb(&["check-config", path]));
    assert!(printed.contains("line 2: unknown field `noode`"), "{printed}");
    std::fs::write(path, "node = \n").unwrap();
    assert!(refused(&flaredb(&["start", "--config", path])).contains("line 1"));
    let name = "nodes = [{ id = 1, peer = \"127.0.0.1:1\", client = \"localhost\" }]\n";
    std::fs::write(path, name).unwrap();
    let printed = refused(&flaredb(&["check-config", path]));
    assert!(printed.contains("line 1: expected IP:port"), "{printed}");
    assert!(refused(&flaredb(&["start"])).contains("`node` is missing"));
    assert_eq!(flaredb(&["frobnicate"]).status.code(), Some(2));
}

/// Returns `start --check` for the example file.
fn check_example() -> Command {
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/node.example.toml");
    flaredb_command(&[
        "start",
        "--config",
        example,
        "--cluster-secret-file",
        SECRET_FILE,
        "--check",
    ])
}

#[test]
fn check_tells_each_value_and_its_origin() {
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/node.example.toml");
    let (dir, text) = (temp_dir(), std::fs::read_to_string(example).unwrap());
    let copy = dir.path().join("node.toml");
    std::fs::write(&copy, text.replace("/etc/flaredb/cluster-secret", SECRET_FILE)).unwrap();
    assert!(flaredb(&["check-config", copy.to_str().unwrap()]).status.success());
    let output = check_example().args(["--cores", "2"]).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success());
    assert!(printed.contains("cores                flag           2\n"), "{printed}");
    assert!(printed.contains("cluster              file           example\n"), "{printed}");
    assert!(printed.contains("groups               default        12\n"), "{printed}");
}

#[test]
fn shipped_files_leave_read_leases_off() {
    let manifests = flaredb(&["generate", "kubernetes", "--image", "flaredb"]).stdout;
    for text in [include_str!("../../node.example.toml"), &String::from_utf8(manifests).unwrap()] {
        let settings = text.lines().map(str::trim).filter(|it| it.starts_with("read_leases"));
        assert_eq!(Vec::from_iter(settings), ["read_leases = false"]);
    }
}

#[test]
fn manifests_follow_the_sizing_rules() {
    for (flags, lines, warning) in [
        ("", ["cores = 2", "\"1638MiB\"", "storage: 32768Mi"], None),
        ("--memory 64GiB", ["cores = 2", "\"26214MiB\"", "storage: 217088Mi"], None),
        ("--memory 1GiB --cpus 8", ["cores = 3", "\"146MiB\"", "cpu: 8"], Some("raise --memory")),
        ("--storage 4GiB", ["cores = 2", "\"1638MiB\"", "storage: 4096Mi"], Some("needs 16GiB")),
    ] {
        let line = format!("generate kubernetes --image flaredb {flags}");
        let Output { stdout, stderr, .. } = flaredb(&Vec::from_iter(line.split_whitespace()));
        let [manifests, printed] = [stdout, stderr].map(|it| String::from_utf8(it).unwrap());
        assert!(lines.iter().all(|line| manifests.contains(line)), "{flags}: {manifests}");
        assert!(warning.map_or(printed.is_empty(), |it| printed.contains(it)), "{printed}");
    }
}

#[test]
fn check_warns_about_placeholders_and_a_final_newline() {
    let data = temp_dir();
    let warnings = |name: &str, password: &str| {
        let mut command = check_example();
        command.args(["--cluster", name, "--data"]).arg(data.path());
        let output = command.env("FLAREDB_PASSWORD", password).output().unwrap();
        assert!(output.status.success());
        let printed = String::from_utf8(output.stderr).unwrap();
        ["`example` is a placeholder", "`password` is a placeholder", "ends with a newline"]
            .map(|warning| printed.contains(warning))
    };
    assert_eq!(warnings("example", "change me"), [true, true, false]);
    assert_eq!(warnings("orders", "b71f09c2\n"), [false, false, true]);
    assert_eq!(warnings("orders", "b71f09c2"), [false; 3]);
}

#[test]
fn only_its_own_part_of_the_environment_must_be_text() {
    let with = |name: &str| {
        let mut command = check_example();
        command.env(name, OsStr::from_bytes(b"caf\xe9")).output().unwrap()
    };
    assert!(with("PLACE").status.success());
    let printed = refused(&with("FLAREDB_LOG"));
    assert!(printed.contains("FLAREDB_LOG is not UTF-8"), "{printed}");
}

#[test]
fn files_for_other_programs_are_made() {
    let text = |args: &[&str]| {
        let output = flaredb(args);
        assert!(output.status.success(), "{args:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let unit = text(&["generate", "systemd", "--config", "/etc/node.toml", "--user", "me"]);
    assert!(unit.contains("flaredb start --config /etc/node.toml\nUser=me\n"), "{unit}");
    let dashboard: serde_json::Value =
        serde_json::from_str(&text(&["generate", "grafana"])).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let (rows, first): (Vec<_>, Vec<_>) = panels.iter().partition(|panel| panel["type"] == "row");
    assert_eq!((rows.len(), first.len()), (8, 21));
    assert_eq!(rows[7]["collapsed"], true);
    assert!(rows[7]["panels"].as_array().unwrap().len() > 30);
    assert!(text(&["generate", "completions", "bash"]).contains("selftest"));
}

#[test]
fn a_disk_is_measured_and_left_as_it_was() {
    let directory = temp_dir();
    let path = directory.path().to_str().unwrap();
    let output = flaredb(&["selftest", "disk", path]);
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success() && printed.contains("the WAL would"), "{printed}");
    assert_eq!(std::fs::read_dir(path).unwrap().count(), 0);
    let output = flaredb(&["selftest", "disk", "/nowhere"]);
    assert_eq!(output.status.code(), Some(1));
}

/// Returns `start --check` for a file in `dir` with the required settings and `extra`.
fn check(dir: &Path, extra: &str) -> Command {
    let node = |id| format!("{{ id = {id}, peer = '[::1]:1{id}', client = '[::1]:{id}0000' }}");
    let nodes = [1, 2, 3].map(node).join(", ");
    let text = format!("node = 1\ncluster = 'c'\ndata = 'data'\nnodes = [{nodes}]\n{extra}");
    std::fs::write(dir.join("node.toml"), text).unwrap();
    let mut command = flaredb_command(&["start", "--check", "--config", "node.toml"]);
    command.current_dir(dir);
    command
}

/// Runs `start --check` and returns the source and value of `key`, such as `default 3`.
fn effective(check: &mut Command, key: &str) -> String {
    let output = check.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let rest = text.lines().find_map(|line| line.strip_prefix(&format!("{key} "))).unwrap();
    rest.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn start_help_shows_the_real_defaults_and_environment_variables() {
    let dir = tempfile::tempdir().unwrap();
    let help = String::from_utf8(flaredb(&["start", "--help"]).stdout).unwrap();
    let cores = std::thread::available_parallelism().unwrap().get();
    std::fs::write(dir.path().join("secret"), "password").unwrap();
    let [cert, private_key, ca] =
        test_support::certs::Authority::new().write_files("node-1", dir.path());
    let tls = format!("tls = {{ cert = {cert:?}, key = {private_key:?}, ca = {ca:?} }}");
    let mut settings = 0;
    for entry in help.split("\n      --").skip(1) {
        let words: Vec<&str> = entry.split_whitespace().collect();
        let (key, entry) = (words[0].replace('-', "_"), words.join(" "));
        if key == "config" || key == "check" {
            continue;
        }
        settings += 1;
        let tag = |name: &str| Some(entry.split_once(name)?.1.split_once(']')?.0);
        let default = tag("[default: ");
        assert_eq!(default.is_none(), entry.contains("(required)"), "{entry}");
        if let Some(default) = default {
            let expected = match (key.as_str(), default) {
                ("cores", "auto") => cores.to_string(),
                (_, "2 x cores x nodes") => (2 * cores * 3).to_string(),
                ("memory_bytes_max", _) => flaredb_settings::memory::cgroup_bytes()
                    .map_or(format!("({default})"), |limit| (limit / 2).to_string()),
                (_, "none" | "no limit" | "all allowed") => format!("({default})"),
                _ => default.to_owned(),
            };
            let actual = effective(&mut check(dir.path(), ""), &key);
            assert_eq!(actual, format!("default {expected}"), "{key}");
        }
        let value = match key.as_str() {
            "nodes" => "1=[::1]:1/db-1.test:2",
            _ if words[1] == "<ADDR>" => "[::1]:3",
            "cores" | "groups" | "memory_bytes_max" => "1",
            "cpus" => "0",
            "auto_join" => "db-{ordinal}.test",
            "advertise_standalone" | "advertise_sentinel" | "advertise_replica" => "db-1.test:4",
            "cluster_secret_file" => SECRET_FILE,
            "password_file" | "http_password_file" => "secret",
            _ => default.filter(|default| !["none", "no limit"].contains(default)).unwrap_or("1"),
        };
        let required = match key.as_str() {
            "auto_join" => &tls,
            "advertise_standalone" | "sentinel" | "sentinel_replica" => "standalone = '[::1]:4'",
            "advertise_sentinel" | "advertise_replica" => {
                "standalone = '[::1]:4'\nsentinel = '[::1]:5'\nsentinel_replica = '[::1]:6'"
            }
            _ => "",
        };
        let actual =
            effective(check(dir.path(), required).env(tag("[env: ").unwrap(), value), &key);
        assert_eq!(actual, format!("environment {value}"), "{key}");
    }
    assert!(settings >= 25, "{help}");
}

#[test]
fn a_flag_overrides_a_variable_and_that_the_file() {
    let (dir, key) = (tempfile::tempdir().unwrap(), "on_wal_corruption");
    let mut check = check(dir.path(), "on_wal_corruption = 'isolate'");
    assert_eq!(effective(&mut check, key), "file isolate");
    assert_eq!(effective(check.env("FLAREDB_ON_WAL_CORRUPTION", "fail"), key), "environment fail");
    assert_eq!(effective(check.arg("--on-wal-corruption=isolate"), key), "flag isolate");
}

#[test]
fn a_chainfire_directory_is_named_and_left_unchanged() {
    let dir = temp_dir();
    let root = dir.path().join("chainfire");
    std::fs::create_dir(&root).unwrap();
    let archive =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../chainfire/tests/compat/3f9d942/data.tar.gz");
    let mut unpack = Command::new("tar");
    unpack.args(["--occurrence", "-xzf", archive, "node-1"]).current_dir(&root);
    assert!(unpack.status().unwrap().success());
    let node = |id| {
        format!("{{ id = {id}, peer = '{}', client = '{}' }}", ports::address(), ports::address())
    };
    let (nodes, port) = ([1, 2].map(node).join(", "), ports::dev_port());
    let config =
        format!("node = 1\ncluster = 'test'\ndata = 'chainfire/node-1'\nnodes = [{nodes}]\n");
    std::fs::write(dir.path().join("node.toml"), config).unwrap();
    let before = Listing::of(&root);
    let run = |line: &str| {
        let args = Vec::from_iter(line.split(' '));
        let output = flaredb_command(&args).current_dir(&dir).output().unwrap();
        assert!(Listing::of(&root) == before, "`{line}` modified the directory");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    for (line, code) in [
        ("start --config node.toml", 1),
        ("start --config node.toml --groups 2", 1),
        ("start --config node.toml --join", 1),
        ("start --config node.toml --check", 2),
        ("check-config node.toml", 2),
        (&format!("dev --port {port} --load 1ms --data chainfire"), 1),
        (&format!("dev --port {port} --load 1ms --data chainfire/node-1"), 1),
        ("salvage salvaged.rdb chainfire/node-1", 1),
        ("inspect wal verify chainfire/node-1", 2),
        ("inspect wal dump chainfire/node-1", 2),
        ("inspect wal quarantine chainfire/node-1 --yes", 2),
    ] {
        let (status, message) = run(line);
        let owner = "belongs to ChainFire or another RaftNode program (node 1 of cluster ";
        assert!(message.contains(owner) && status == Some(code), "{line}: {status:?}: {message}");
    }
    // The WAL format is shared, and ChainFire's errors recommend this command.
    assert_eq!(run("inspect wal verify chainfire/node-1/wal"), (Some(0), String::new()));
}
