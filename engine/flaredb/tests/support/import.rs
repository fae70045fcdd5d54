//! Source servers, import processes, and a comparison that shares no code with the importer.

pub(crate) mod workload;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;
use test_support::process::Process;
use test_support::resp::{Connection, Redis, Reply, connect};
use test_support::temp_dir;
use test_support::wait::wait_for;

use super::cluster::{Cluster, is_ready};
use super::node::retry_at;
use super::tools;

/// The key in which an import stores its progress.
pub(crate) const CHECKPOINT: &str = "__flaredb_import__";

/// Starts `redis-server`, or the program in `SOURCE_PROGRAM`.
pub(crate) fn start_source(options: &str) -> Option<Redis> {
    let default = tools::find("redis-server")?;
    let program = std::env::var_os("SOURCE_PROGRAM").map_or(default, PathBuf::from);
    let options = format!("--repl-diskless-sync-delay 0 --shutdown-timeout 0 {options}");
    Some(Redis::start_program(&program, &options))
}

/// Starts a cluster with a node for each range of slots, or no node if Redis is missing.
pub(crate) fn start_source_cluster(ranges: &[&str]) -> Vec<Redis> {
    let nodes = Vec::from_iter(ranges.iter().map_while(|_| start_source("--cluster-enabled yes")));
    for (index, (node, range)) in nodes.iter().zip(ranges).enumerate() {
        if !range.is_empty() {
            node.run(&format!("CLUSTER ADDSLOTSRANGE {range}"));
        }
        for other in &nodes[..index] {
            node.run(&format!("CLUSTER MEET 127.0.0.1 {}", other.address().port()));
        }
    }
    nodes.iter().for_each(|node| node.wait_for_reply("CLUSTER INFO", "state:ok"));
    nodes
}

pub(crate) fn has_field_ttls(source: &Redis) -> bool {
    source.run("COMMAND INFO hpexpire").list() != [Reply::Nil]
}

/// A FlareDB cluster, and the state directory of the imports into it.
pub(crate) struct Target {
    pub(crate) cluster: Cluster,
    pub(crate) url: String,
    pub(crate) dir: TempDir,
    logs: TempDir,
    runs: usize,
}

impl Target {
    pub(crate) fn start(name: &str, source: &Redis) -> Self {
        let mut cluster = Cluster::prepare(name).with_standalone();
        (cluster.layout.groups, cluster.layout.snapshot_log_bytes) = (3, 64 << 20);
        cluster.start_all();
        Self::new(cluster, source)
    }

    /// Starts a cluster of one node.
    pub(crate) fn start_single(name: &str, source: &Redis) -> Self {
        let cluster = Cluster::prepare(name).with_standalone().with_groups(1).with_one_node();
        let mut target = Self::new(cluster, source);
        target.run_single(&[]);
        target
    }

    /// Starts the only node with these flags.
    pub(crate) fn run_single(&mut self, flags: &[&str]) {
        self.cluster.start_with(1, flags);
        wait_for("the node is ready", || is_ready(self.cluster.client(1)));
    }

    /// Sends a signal to the first node.
    pub(crate) fn signal(&mut self, signal: i32) {
        self.cluster.process(1).signal(signal);
    }

    fn new(cluster: Cluster, source: &Redis) -> Self {
        let url = format!("redis://{}", source.address());
        Self { cluster, url, dir: temp_dir(), logs: temp_dir(), runs: 0 }
    }

    pub(crate) fn command(&self, flags: &str) -> Command {
        let mut command = Command::new(&self.cluster.program);
        command.args(["import", "--from", &self.url, "--at", &self.cluster.client(1).to_string()]);
        command.arg("--state-dir").arg(self.dir.path()).args(flags.split_whitespace());
        command
    }

    pub(crate) fn import(&mut self, flags: &str) -> Process {
        self.runs += 1;
        Process::spawn(self.command(flags), &self.logs.path().join(self.runs.to_string()))
    }

    /// Runs an import to its end, checks its exit code and a part of its output, and returns that.
    pub(crate) fn expect(&mut self, flags: &str, code: i32, text: &str) -> String {
        expect_exit(self.import(flags), code, text)
    }

    /// Sends a command, again if a leader changes. It must be idempotent.
    pub(crate) fn ask(&self, words: &str) -> Reply {
        retry_at(self.cluster.standalone_addr(1), words)
    }

    /// Waits until the import has applied all earlier writes of the source.
    pub(crate) fn catch_up(&self, source: &Redis, key: &str, import: &mut Process) {
        let value = source.run(&format!("INCR {key}")).integer();
        wait_for("the import catches up", || {
            assert!(import.is_running());
            self.ask(&format!("GET {key}")) == Reply::Text(value.to_string())
        });
    }

    /// Asserts that the keys, types, values and expiry times are those of the sources together,
    /// and that the state directory is empty. Returns the number of keys.
    pub(crate) fn assert_equal(&mut self, sources: &[&Redis]) -> usize {
        if self.cluster.layout.peers.len() > 1 {
            self.cluster.wait_until_ready();
        }
        let mut target = connect(self.cluster.standalone_addr(1));
        let mut extra = scan(&mut target);
        let count = extra.len();
        for source in sources {
            let (mut connection, fields) = (connect(source.address()), has_field_ttls(source));
            for keys in Vec::from_iter(scan(&mut connection)).chunks(500) {
                let expected = read(&mut connection, keys, fields).unwrap();
                let found = wait_for("FlareDB serves reads", || read(&mut target, keys, fields));
                for ((key, expected), found) in keys.iter().zip(expected).zip(found) {
                    assert!(found == expected, "{key}: {found:.300} instead of {expected:.300}");
                    assert!(extra.remove(key), "{key}");
                }
            }
        }
        assert_eq!(extra, BTreeSet::new());
        assert_eq!(self.dir.path().read_dir().unwrap().count(), 0);
        count
    }
}

pub(crate) fn expect_exit(mut import: Process, code: i32, text: &str) -> String {
    assert_eq!(import.wait().code(), Some(code));
    assert!(import.output().contains(text), "no {text:?}");
    import.output()
}

fn scan(connection: &mut Connection) -> BTreeSet<String> {
    let (mut keys, mut cursor) = (BTreeSet::new(), "0".to_owned());
    wait_for("the scan ends", || {
        let Reply::List(page) = connection.run(&format!("SCAN {cursor} COUNT 10000")) else {
            return false;
        };
        keys.extend(page[1].texts());
        cursor = page[0].text().to_owned();
        cursor == "0"
    });
    keys
}

/// Describes each key. Returns `None` after an error reply.
fn read(connection: &mut Connection, keys: &[String], field_ttls: bool) -> Option<Vec<String>> {
    let mut ask = |lines: Vec<String>| {
        Some(connection.pipeline(&lines))
            .filter(|replies| !replies.iter().any(Reply::contains_error))
    };
    let kinds = ask(keys.iter().map(|key| format!("TYPE {key}")).collect())?;
    let typed_keys = || keys.iter().zip(kinds.iter().map(Reply::text));
    let values = ask(typed_keys().map(|(key, kind)| read_command(key, kind)).collect())?;
    let (mut descriptions, mut expiry_reads) = (Vec::new(), Vec::new());
    for ((key, kind), value) in typed_keys().zip(values) {
        let value = sorted(value, kind);
        expiry_reads.push(if kind == "hash" && field_ttls {
            let names = Vec::from_iter(value.list().iter().step_by(2).map(Reply::text));
            format!("HPEXPIRETIME {key} FIELDS {} {}", names.len(), names.join(" "))
        } else {
            format!("EXISTS {key}")
        });
        expiry_reads.push(format!("PEXPIRETIME {key}"));
        descriptions.push(format!("{kind} {value:?}"));
    }
    let expiries = ask(expiry_reads)?;
    let all = descriptions.iter().zip(expiries.chunks(2));
    Some(all.map(|(value, expiry)| format!("{expiry:?} {value}")).collect())
}

/// Returns the command that reads a whole value of this type.
fn read_command(key: &str, kind: &str) -> String {
    match kind {
        "hash" => format!("HGETALL {key}"),
        "list" => format!("LRANGE {key} 0 -1"),
        "set" => format!("SMEMBERS {key}"),
        "zset" => format!("ZRANGE {key} 0 -1 WITHSCORES"),
        "stream" => format!("XRANGE {key} - +"),
        _ => format!("GET {key}"),
    }
}

/// Sorts the members of a set, or the fields of a hash.
fn sorted(value: Reply, kind: &str) -> Reply {
    let mut entries = match kind {
        "set" => Vec::from_iter(value.list().chunks(1)),
        "hash" => Vec::from_iter(value.list().chunks(2)),
        _ => return value,
    };
    entries.sort_by_key(|entry| entry[0].text());
    Reply::List(entries.concat())
}
