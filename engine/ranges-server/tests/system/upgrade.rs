//! A rolling upgrade under load and kills.

mod client;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{env, fs, thread};

use tempfile::TempDir;
use test_support::ports::port_with;
use test_support::process::die_with_thread;
use test_support::upgrade::{Nodes, Upgrade};
use test_support::wait::wait_for;

use crate::node::{PROGRAM, curl, run};

#[derive(Default)]
struct Load {
    stop: AtomicBool,
    /// The numbers that each node has acknowledged.
    acknowledged: [Mutex<BTreeSet<u64>>; 3],
}

impl Load {
    /// Appends numbers to a node's own key, through that node. No request is repeated.
    fn write(&self, node: usize, base: &str) {
        for number in (0..).take_while(|_| !self.stop.load(Relaxed)) {
            let body = format!(r#"{{"append": "{number} "}}"#);
            if curl(&format!("{base}/v1/write/load-{node}"), &["-d", &body]).0 == 200 {
                self.acknowledged[node - 1].lock().unwrap().insert(number);
            }
            thread::sleep(Duration::from_millis(30));
        }
    }
}

struct Cluster {
    dir: TempDir,
    /// The first port for remote clients. Those for peers are 100 higher, and those for HTTP 200.
    port: u16,
    load: Arc<Load>,
}

impl Cluster {
    fn address(&self, node: usize, offset: u16) -> SocketAddr {
        ([127, 0, 0, 1], self.port + offset + node as u16 - 1).into()
    }

    fn url(&self, node: usize, path: &str) -> String {
        format!("http://{}{path}", self.address(node, 200))
    }

    fn admin(&self, call: &str) -> Result<String, String> {
        run(self.dir.path(), &format!("admin {call} --http {}", self.address(1, 200)))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.load.stop.store(true, Relaxed);
    }
}

impl Nodes for Cluster {
    /// Release 0.1.4 refuses a database that has applied a write set.
    const CAN_ROLL_BACK: bool = false;

    fn command(&mut self, node: usize, program: &Path, settings: &str) -> Command {
        let data = self.data(node);
        let mut text = format!("cluster = 'upgrade'\ndata = {data:?}\ncores = 1\n{settings}");
        text.extend((1..=3).map(|id| format!("nodes.{id} = '{}'\n", self.peer(id))));
        let path = data.with_extension("toml");
        fs::write(&path, text).unwrap();
        let mut command = Command::new(program);
        command.args(["start", "--node", &node.to_string(), "--config"]).arg(path);
        command
    }

    fn data(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("node-{node}"))
    }

    fn peer(&self, node: usize) -> SocketAddr {
        self.address(node, 100)
    }

    fn wait_for_writes(&mut self, running: &[usize]) {
        let writes = |node: usize| self.load.acknowledged[node - 1].lock().unwrap().len();
        let targets = Vec::from_iter(running.iter().map(|&node| (node, writes(node) + 5)));
        wait_for("writes are acknowledged", || {
            targets.iter().all(|&(node, target)| writes(node) >= target)
        });
    }

    fn is_connected(&self, node: usize, peer: usize) -> bool {
        let (_, page) = curl(&self.url(node, "/metrics"), &[]);
        let sample = format!("peer=\"{peer}\"}} 1");
        page.lines().any(|line| line.starts_with("range_store_peer_up{") && line.ends_with(&sample))
    }

    fn is_serving(&self, node: usize, timeout: Duration) -> bool {
        let seconds = timeout.as_secs_f64().to_string();
        let read = curl(&self.url(node, "/v1/read/probe"), &["--max-time", &seconds]);
        let put = ["--max-time", &seconds, "-d", r#"{"put": "1"}"#];
        read.0 == 200 || curl(&self.url(node, "/v1/write/probe"), &put).0 == 200
    }
}

#[test]
fn an_upgrade_under_kills_loses_no_write_and_admits_no_node_without_the_secret() {
    let Some(_) = test_support::find("curl") else { return };
    let port = port_with(&[1, 2, 100, 101, 102, 200, 201, 202]);
    let mut cluster = Cluster { dir: test_support::temp_dir(), port, load: Arc::default() };
    let writers = [1, 2, 3].map(|node| {
        let (load, base) = (Arc::clone(&cluster.load), cluster.url(node, ""));
        thread::spawn(move || load.write(node, &base))
    });
    let addresses = [1, 2, 3].map(|node| cluster.address(node, 0).to_string()).join(",");
    let old_client = env::var_os("OLD_BIN_DIR").map(|dir| {
        let mut command = Command::new(Path::new(&dir).join("upgrade_client"));
        die_with_thread(&mut command);
        command.arg(&addresses).stdin(Stdio::piped()).spawn().unwrap()
    });
    let load = Arc::clone(&cluster.load);
    let new_client = thread::spawn(move || client::run(&addresses, "new", &load.stop));
    let _processes = Upgrade::run(&mut cluster, PROGRAM);
    cluster.wait_for_writes(&[1, 2, 3]);
    cluster.load.stop.store(true, Relaxed);
    assert!(old_client.is_none_or(|mut client| client.wait().unwrap().success()));
    assert!(new_client.join().unwrap() > 0);
    writers.into_iter().for_each(|writer| writer.join().unwrap());

    for (node, acknowledged) in (1..).zip(&cluster.load.acknowledged) {
        let url = cluster.url(node, &format!("/v1/read/load-{node}"));
        let value = wait_for("the key is read", || match curl(&url, &[]) {
            (200, value) => Ok(value),
            failure => Err(failure),
        });
        let mut applied = BTreeSet::new();
        for number in value.trim_matches('"').split_whitespace() {
            assert!(applied.insert(number.parse().unwrap()), "{number} was applied twice");
        }
        let acknowledged = acknowledged.lock().unwrap();
        let lost = Vec::from_iter(acknowledged.difference(&applied));
        assert!(lost.is_empty(), "node {node} acknowledged the lost writes {lost:?}");
    }
    wait_for("all replicas are equal", || cluster.admin("check"));
}
