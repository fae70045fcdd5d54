//! Source servers, import processes, and a comparison that shares no code with the importer.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;

use redis::{Connection, FromRedisValue, Value};
use tempfile::TempDir;
use test_support::process::Process;
use test_support::wait::wait_for;
use test_support::{ports, temp_dir};

use crate::redis_server;
use crate::support::cluster::{Cluster, is_ready};
use crate::support::node::ask;
use crate::support::resp::Reply;
use crate::support::tools;

pub(super) fn connect(address: SocketAddr) -> Connection {
    redis::Client::open(format!("redis://{address}")).unwrap().get_connection().unwrap()
}

pub(super) fn call<T: FromRedisValue>(connection: &mut Connection, words: &str) -> T {
    let reply = redis::Cmd::new().arg(Vec::from_iter(words.split(' '))).query(connection);
    reply.unwrap_or_else(|error| panic!("{words:.100}: {error}"))
}

/// Pipelines commands that are separated by commas, and returns their replies, including errors.
pub(super) fn send(connection: &mut Connection, commands: &str) -> Vec<Value> {
    let (mut bytes, mut count) = (Vec::new(), 0);
    for command in commands.split(',').filter(|command| !command.is_empty()) {
        bytes.extend(crate::support::resp::command(&Vec::from_iter(command.split(' '))));
        count += 1;
    }
    connection.send_packed_command(&bytes).unwrap();
    (0..count).map(|_| connection.recv_response().unwrap()).collect()
}

/// A Redis or Valkey process: `redis-server`, or the program in `SOURCE_PROGRAM`.
pub(super) struct Source {
    process: Option<Process>,
    pub(super) address: SocketAddr,
    bus: u16,
    options: String,
    dir: TempDir,
}

impl Source {
    pub(super) fn start(options: &str) -> Option<Self> {
        tools::find("redis-server")?;
        let (address, bus) = (ports::address(), ports::address().port());
        let options = format!(
            "--cluster-port {bus} --repl-diskless-sync-delay 0 --shutdown-timeout 0 {options}"
        );
        let mut source = Self { process: None, address, bus, options, dir: temp_dir() };
        source.restart();
        Some(source)
    }

    /// Starts a cluster with a node for each range of slots, or no node if Redis is missing.
    pub(super) fn start_cluster(ranges: &[&str]) -> Vec<Self> {
        let nodes =
            Vec::from_iter(ranges.iter().map_while(|_| Self::start("--cluster-enabled yes")));
        for (index, (node, range)) in nodes.iter().zip(ranges).enumerate() {
            if !range.is_empty() {
                node.run(&format!("CLUSTER ADDSLOTSRANGE {range}"));
            }
            for other in &nodes[..index] {
                node.run(&format!("CLUSTER MEET 127.0.0.1 {} {}", other.address.port(), other.bus));
            }
        }
        wait_for("the nodes have met", || {
            nodes.iter().all(|node| node.call::<String>("CLUSTER INFO").contains("state:ok"))
        });
        nodes
    }

    pub(super) fn wait_for_info(&self, text: &str) {
        wait_for(text, || self.call::<String>("INFO").contains(text));
    }

    /// Kills the process, and starts it from its last saved snapshot.
    pub(super) fn restart(&mut self) {
        self.kill();
        let program = std::env::var_os("SOURCE_PROGRAM").unwrap_or("redis-server".into());
        let options = Vec::from_iter(self.options.split_whitespace());
        self.process = Some(redis_server::spawn(program, self.dir.path(), self.address, &options));
    }

    pub(super) fn kill(&mut self) {
        self.process = None;
    }

    pub(super) fn call<T: FromRedisValue>(&self, words: &str) -> T {
        call(&mut connect(self.address), words)
    }

    /// Runs commands that are separated by commas, and must succeed.
    pub(super) fn run(&self, commands: &str) {
        let replies = send(&mut connect(self.address), commands);
        Value::Array(replies).extract_error().unwrap();
    }

    pub(super) fn has_field_ttls(&self) -> bool {
        self.call::<Vec<Value>>("COMMAND INFO hpexpire") != [Value::Nil]
    }
}

/// A FlareDB cluster, and the state directory of the imports into it.
pub(super) struct Target {
    pub(super) cluster: Cluster,
    pub(super) url: String,
    pub(super) dir: TempDir,
    logs: TempDir,
    runs: usize,
}

impl Target {
    pub(super) fn start(name: &str, source: &Source) -> Self {
        let mut cluster = Cluster::prepare(name).with_standalone();
        (cluster.layout.groups, cluster.layout.snapshot_log_bytes) = (3, 64 << 20);
        cluster.start_all();
        Self::new(cluster, source)
    }

    /// Starts a cluster of one node.
    pub(super) fn start_single(name: &str, source: &Source) -> Self {
        let mut cluster = Cluster::prepare(name).with_standalone();
        cluster.layout.peers.truncate(1);
        (cluster.layout.groups, cluster.layout.replicas) = (1, 1);
        let mut target = Self::new(cluster, source);
        target.run_single(&[]);
        target
    }

    /// Starts the only node with these environment variables.
    pub(super) fn run_single(&mut self, settings: &[(&str, &str)]) {
        let mut command = self.cluster.command(1);
        command.envs(settings.iter().copied());
        self.cluster.run(1, command);
        wait_for("the node is ready", || is_ready(self.cluster.client(1)));
    }

    /// Sends a signal to the first node.
    pub(super) fn signal(&mut self, signal: i32) {
        self.cluster.process(1).signal(signal);
    }

    fn new(cluster: Cluster, source: &Source) -> Self {
        let url = format!("redis://{}", source.address);
        Self { cluster, url, dir: temp_dir(), logs: temp_dir(), runs: 0 }
    }

    pub(super) fn command(&self, flags: &str) -> Command {
        let mut command = Command::new(&self.cluster.program);
        command.args(["import", "--from", &self.url, "--at", &self.cluster.client(1).to_string()]);
        command.arg("--state-dir").arg(self.dir.path()).args(flags.split_whitespace());
        command
    }

    pub(super) fn import(&mut self, flags: &str) -> Process {
        self.runs += 1;
        Process::spawn(self.command(flags), &self.logs.path().join(self.runs.to_string()))
    }

    /// Runs an import to its end, checks its exit code and a part of its output, and returns that.
    pub(super) fn expect(&mut self, flags: &str, code: i32, text: &str) -> String {
        expect_exit(self.import(flags), code, text)
    }

    /// Sends a command, again if a leader changes. It must be idempotent.
    pub(super) fn ask(&self, words: &str) -> Reply {
        wait_for(words, || {
            match ask(self.cluster.standalone_addr(1), &Vec::from_iter(words.split(' '))) {
                failure @ (Err(_) | Ok(Reply::Error(_))) => Err(failure),
                Ok(reply) => Ok(reply),
            }
        })
    }

    /// Waits until the import has applied all earlier writes of the source.
    pub(super) fn catch_up(&self, source: &Source, key: &str, import: &mut Process) {
        let value = source.call::<i64>(&format!("INCR {key}"));
        wait_for("the import catches up", || {
            assert!(import.is_running());
            self.ask(&format!("GET {key}")) == Reply::Text(value.to_string())
        });
    }

    /// Asserts that the keys, types, values and expiry times are those of the sources together,
    /// and that the state directory is empty. Returns the number of keys.
    pub(super) fn assert_equal(&mut self, sources: &[&Source]) -> usize {
        if self.cluster.layout.peers.len() > 1 {
            self.cluster.wait_until_ready();
        }
        let mut target = connect(self.cluster.standalone_addr(1));
        let mut extra = scan(&mut target);
        let count = extra.len();
        for source in sources {
            let (mut connection, fields) = (connect(source.address), source.has_field_ttls());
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

pub(super) fn expect_exit(mut import: Process, code: i32, text: &str) -> String {
    assert_eq!(import.wait().code(), Some(code));
    assert!(import.output().contains(text), "no {text:?}");
    import.output()
}

fn scan(connection: &mut Connection) -> BTreeSet<String> {
    let (mut keys, mut cursor) = (BTreeSet::new(), "0".to_owned());
    wait_for("the scan ends", || {
        let mut command = redis::cmd("SCAN");
        let page = command.arg(&cursor).arg("COUNT").arg(10_000).query(connection);
        let Ok::<(String, Vec<String>), _>((next, page)) = page else { return false };
        keys.extend(page);
        cursor = next;
        cursor == "0"
    });
    keys
}

/// Describes each key. Returns `None` after an error reply.
fn read(connection: &mut Connection, keys: &[String], field_ttls: bool) -> Option<Vec<String>> {
    let mut ask = |commands: String| {
        let replies = send(connection, &commands).into_iter().map(Value::extract_error);
        replies.map(|reply| reply.ok().map(flatten)).collect::<Option<Vec<_>>>()
    };
    let kinds = ask(keys.iter().map(|key| format!("TYPE {key},")).collect())?;
    let values =
        ask(String::from_iter(keys.iter().zip(&kinds).map(|(key, kind)| match &*kind[0] {
            "hash" => format!("HGETALL {key},"),
            "list" => format!("LRANGE {key} 0 -1,"),
            "set" => format!("SMEMBERS {key},"),
            "zset" => format!("ZRANGE {key} 0 -1 WITHSCORES,"),
            "stream" => format!("XRANGE {key} - +,"),
            _ => format!("GET {key},"),
        })))?;
    let mut expiry = String::new();
    let values =
        Vec::from_iter(keys.iter().zip(&kinds).zip(values).map(|((key, kind), mut value)| {
            let width = if kind[0] == "hash" { 2 } else { 1 };
            if ["hash", "set"].contains(&&*kind[0]) {
                value = BTreeSet::from_iter(value.chunks(width))
                    .into_iter()
                    .flatten()
                    .cloned()
                    .collect();
            }
            let names = Vec::from_iter(value.iter().step_by(2).map(String::as_str));
            expiry += &match kind[0] == "hash" && field_ttls {
                true => format!("HPEXPIRETIME {key} FIELDS {} {},", names.len(), names.join(" ")),
                false => format!("EXISTS {key},"),
            };
            expiry += &format!("PEXPIRETIME {key},");
            format!("{} {}", kind[0], value.join(" "))
        }));
    let expiry = ask(expiry)?;
    Some(
        values
            .iter()
            .zip(expiry.chunks(2))
            .map(|(it, expiry)| format!("{expiry:?} {it}"))
            .collect(),
    )
}

fn flatten(reply: Value) -> Vec<String> {
    match reply {
        Value::Array(items) => items.into_iter().flat_map(flatten).collect(),
        Value::BulkString(bytes) => vec![String::from_utf8_lossy(&bytes).into_owned()],
        Value::SimpleString(text) => vec![text],
        other => vec![format!("{other:?}")],
    }
}
