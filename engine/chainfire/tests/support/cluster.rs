//! A cluster of ChainFire or etcd processes, driven through HTTP and the JSON gateway.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use base64::prelude::{BASE64_STANDARD, Engine};
use chainfire::{Config, Server};
use serde_json::{Value, json};
use test_support::http;
use test_support::process::{Process, run};
use test_support::temp_dir;
use test_support::wait::wait_for;

use super::addresses;
use super::client::Client;

/// The server under test. Set `CHAINFIRE_BIN` to an absolute path to test another build.
pub(crate) const PROGRAM: &str = match option_env!("CHAINFIRE_BIN") {
    Some(path) => path,
    None => env!("CARGO_BIN_EXE_chainfire"),
};

/// A setting with which a short test takes several snapshots.
pub(crate) const FREQUENT_SNAPSHOTS: &str = "snapshot_log_bytes = 100000";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    ChainFire,
    Etcd,
}

pub(crate) fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Parses a 64-bit integer of the gateway, which omits zero.
pub(crate) fn number(value: &Value) -> i128 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}

/// Returns the configuration line `tls` or `client_tls` for these files.
pub(crate) fn tls_setting(name: &str, [cert, key, ca]: &[PathBuf; 3]) -> String {
    format!("{name} = {{ cert = {cert:?}, key = {key:?}, ca = {ca:?} }}\n")
}

/// Writes a cluster secret with a line for each name, and returns the configuration line for it.
pub(crate) fn secret_setting(dir: &Path, names: &[&str]) -> String {
    let file = dir.join(format!("secret-{}", names.join("-")));
    let lines = names.iter().map(|name| format!("{name}-0123456789abcdef0123456789abcdef\n"));
    // A member that is starting may be reading the file.
    if !file.exists() {
        fs::write(&file, String::from_iter(lines)).unwrap();
    }
    format!("cluster_secret_file = {file:?}\n")
}

/// Returns whether etcd and etcdctl are installed, and otherwise skips the test.
pub(crate) fn has_etcd() -> bool {
    ["etcd", "etcdctl"].into_iter().all(|name| test_support::find(name).is_some())
}

/// Returns an `etcdctl` command. `arguments` is split at whitespace.
pub(crate) fn etcdctl(endpoints: impl ToString, arguments: &str) -> Command {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").args(["--endpoints", &endpoints.to_string()]);
    command.args(arguments.split_whitespace());
    command
}

/// Returns a `chainfire salvage` command that writes a backup from these data directories.
pub(crate) fn salvage(backup: &Path, dirs: &[PathBuf]) -> Command {
    let mut command = Command::new(PROGRAM);
    command.arg("salvage").arg(backup).args(dirs);
    command
}

/// Members are numbered from 0, and their node IDs from 1. A member dies with the thread that
/// started it.
pub(crate) struct Cluster {
    kind: Kind,
    /// Declared before `dir`, so that the logs still exist when a failing test prints them.
    processes: Vec<Option<Process>>,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) clients: Vec<SocketAddr>,
    pub(crate) peers: Vec<SocketAddr>,
    /// Lines of ChainFire's configuration file, or flags of etcd.
    pub(crate) settings: String,
    pub(crate) name: &'static str,
}

impl Cluster {
    /// Reserves the directory and the ports, and starts no member.
    pub(crate) fn prepare(kind: Kind, size: usize, settings: &str) -> Self {
        Self {
            kind,
            processes: (0..size).map(|_| None).collect(),
            dir: temp_dir(),
            clients: addresses(size),
            peers: addresses(size),
            settings: settings.to_owned(),
            name: "a",
        }
    }

    /// Starts all members and waits until the cluster is [settled](Self::wait_settled).
    pub(crate) fn start(kind: Kind, size: usize, settings: &str) -> Self {
        let mut cluster = Self::prepare(kind, size, settings);
        cluster.boot_all();
        cluster
    }

    /// Like [`Self::start`], for a ChainFire cluster that begins with a backup. It has the name of
    /// every other cluster.
    pub(crate) fn restored(backup: &Path, size: usize, settings: &str) -> Self {
        let mut cluster = Self::prepare(Kind::ChainFire, size, settings);
        for member in 0..size {
            let output = cluster.restore(member, backup);
            assert!(output.status.success(), "{output:?}");
        }
        cluster.boot_all();
        cluster
    }

    /// Runs `chainfire restore` for a member.
    pub(crate) fn restore(&self, member: usize, backup: &Path) -> Output {
        self.restore_with(member, backup, "")
    }

    /// Like [`Self::restore`], with further flags.
    pub(crate) fn restore_with(&self, member: usize, backup: &Path, flags: &str) -> Output {
        let mut command = Command::new(PROGRAM);
        self.configure(command.arg("restore"), member);
        command.arg("--from").arg(backup).args(flags.split_whitespace()).output().unwrap()
    }

    pub(crate) fn boot_all(&mut self) {
        (0..self.clients.len()).for_each(|member| self.boot(member));
        self.wait_settled();
    }

    /// Waits until every member serves linearizable reads and has a healthy report from each voter.
    /// A report follows the handshake, so the member then also knows the command version.
    #[track_caller]
    pub(crate) fn wait_settled(&self) {
        let size = self.clients.len();
        for member in 0..size {
            self.wait_healthy(member);
            // etcd and the first release lack this metric.
            wait_for("all voters are healthy", || {
                self.metric(member, "chainfire_voters_healthy").is_none_or(|it| it == size as u64)
            });
        }
    }

    pub(crate) fn data(&self, member: usize) -> PathBuf {
        self.dir.path().join(format!("node-{}", member + 1))
    }

    /// Waits until a member has stored its cluster UUID, and returns it.
    pub(crate) fn uuid(&self, member: usize) -> String {
        wait_for("the member has a UUID", || {
            let file = fs::read_to_string(self.data(member).join("CLUSTER")).ok()?;
            file.lines().find_map(|line| line.strip_prefix("uuid ")).map(str::to_owned)
        })
    }

    /// Writes a member's configuration file. It names no node, and `--data` must override it.
    pub(crate) fn write_config(&self, member: usize) -> PathBuf {
        let Self { name, settings, .. } = self;
        let data = self.dir.path();
        let mut text = format!("cluster = '{name}'\nlog = 'warn'\ndata = {data:?}\n{settings}\n");
        for (id, (client, peer)) in (1..).zip(self.clients.iter().zip(&self.peers)) {
            text += &format!("[[nodes]]\nid = {id}\nclient = '{client}'\npeer = '{peer}'\n");
        }
        let config = self.data(member).with_extension("toml");
        fs::write(&config, text).unwrap();
        config
    }

    fn configure(&self, command: &mut Command, member: usize) {
        command.arg("--config").arg(self.write_config(member));
        command.args(["--node", &(member + 1).to_string(), "--data"]).arg(self.data(member));
    }

    fn etcd(&self, member: usize) -> Command {
        let [client, peer] =
            [&self.clients, &self.peers].map(|all| format!("http://{}", all[member]));
        let all = self.peers.iter().enumerate().map(|(name, peer)| format!("{name}=http://{peer}"));
        let mut command = Command::new("etcd");
        command
            .args(["--pre-vote", "--name", &member.to_string()])
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &all.collect::<Vec<_>>().join(",")])
            .args(self.settings.split_whitespace())
            .arg("--data-dir")
            .arg(self.data(member));
        command
    }

    /// Starts a member, and does not wait for it.
    pub(crate) fn boot(&mut self, member: usize) {
        match self.kind {
            Kind::ChainFire => self.boot_with(member, Command::new(PROGRAM)),
            Kind::Etcd => self.spawn(member, self.etcd(member)),
        }
    }

    /// Like [`Self::boot`], with a command that ends in a `chainfire` binary.
    pub(crate) fn boot_with(&mut self, member: usize, mut command: Command) {
        self.configure(command.arg("start"), member);
        self.spawn(member, command);
    }

    /// Runs `start --check` for a member. Returns its warnings, or its refusal as the error.
    pub(crate) fn check(&self, member: usize) -> Result<String, String> {
        let mut command = Command::new(PROGRAM);
        self.configure(command.args(["start", "--check"]), member);
        let output = command.output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Starts a member that forms a new cluster without waiting for all others.
    pub(crate) fn boot_with_majority(&mut self, member: usize) {
        let mut command = Command::new(PROGRAM);
        self.configure(command.args(["start", "--bootstrap-with-majority"]), member);
        self.spawn(member, command);
    }

    /// Runs a member inside the test's own process.
    pub(crate) async fn serve(&self, member: usize) -> Server {
        let config = Config::read(&self.write_config(member)).unwrap();
        let config = Config { node: member as u64 + 1, data: self.data(member), ..config };
        Server::start(&config).await.unwrap()
    }

    /// Runs a complete command as a member, after killing its previous process.
    pub(crate) fn spawn(&mut self, member: usize, command: Command) {
        self.processes[member] = None;
        self.processes[member] = Some(Process::spawn_appending(command, &self.log_path(member)));
    }

    /// Returns a member's latest process.
    pub(crate) fn process(&mut self, member: usize) -> &mut Process {
        self.processes[member].as_mut().unwrap()
    }

    #[track_caller]
    pub(crate) fn kill(&mut self, member: usize) {
        self.process(member).kill();
    }

    /// Starts a member and expects it to exit with code 1.
    pub(crate) fn fails_to_start(&mut self, member: usize) {
        self.boot(member);
        assert_eq!(self.process(member).wait().code(), Some(1));
    }

    fn log_path(&self, member: usize) -> PathBuf {
        self.data(member).with_extension("log")
    }

    /// Returns the output of all of a member's runs.
    pub(crate) fn log(&self, member: usize) -> String {
        fs::read_to_string(self.log_path(member)).unwrap_or_default()
    }

    /// Waits for a log line that contains `text`, and prints it.
    #[track_caller]
    pub(crate) fn wait_log(&self, member: usize, text: &str) {
        wait_for(text, || self.log(member).contains(text));
        println!("{}", self.log(member).lines().find(|line| line.contains(text)).unwrap());
    }

    pub(crate) async fn client(&self, member: usize) -> Client {
        Client::connect(self.clients[member]).await.unwrap()
    }

    /// Returns the status code and body, or code 0 if the member is down.
    pub(crate) fn send(&self, member: usize, request: &http::Request) -> (u16, String) {
        request.send(self.clients[member]).unwrap_or_default()
    }

    pub(crate) fn page(&self, member: usize, path: &str) -> (u16, String) {
        self.send(member, &http::get(path))
    }

    pub(crate) fn metric(&self, member: usize, name: &str) -> Option<u64> {
        let (_, page) = self.page(member, "/metrics");
        page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    #[track_caller]
    pub(crate) fn wait_metric(&self, member: usize, name: &str, value: u64) {
        wait_for(&format!("{name} is {value}"), || self.metric(member, name) == Some(value));
    }

    /// Calls the gateway, and returns the response or the error message.
    pub(crate) fn call(&self, member: usize, path: &str, request: &Value) -> Result<Value, String> {
        self.call_with(member, path, &[], request)
    }

    /// Calls a method of `cluster/member`. etcd drops a change without a reply if it arrives just
    /// after the reply to the previous one, so there the call has a deadline and is repeated.
    pub(crate) fn change_members(
        &self,
        member: usize,
        verb: &str,
        request: &Value,
    ) -> Result<Value, String> {
        let path = format!("cluster/member/{verb}");
        if self.kind == Kind::ChainFire {
            return self.call(member, &path, request);
        }
        wait_for("etcd replies", || {
            let result = self.call_with(member, &path, &[("Grpc-Timeout", "10S")], request);
            (!result.as_ref().is_err_and(|it| it.contains("deadline exceeded"))).then_some(result)
        })
    }

    /// Like [`Self::call`], with these headers.
    pub(crate) fn call_with(
        &self,
        member: usize,
        path: &str,
        headers: &[(&str, &str)],
        request: &Value,
    ) -> Result<Value, String> {
        let request = http::post(&format!("/v3/{path}"), &request.to_string()).headers(headers);
        let (code, body) = self.send(member, &request);
        let response: Value = serde_json::from_str(&body).map_err(|_| body)?;
        if code == 200 {
            Ok(response)
        } else {
            Err(response["message"].as_str().unwrap().to_owned())
        }
    }

    pub(crate) fn try_put(&self, member: usize, key: &str, value: &str) -> Result<i128, String> {
        let request = json!({ "key": base64(key), "value": base64(value) });
        self.call(member, "kv/put", &request).map(|done| number(&done["header"]["revision"]))
    }

    /// Puts a value, retrying across elections, and returns the revision.
    #[track_caller]
    pub(crate) fn put(&self, member: usize, key: &str, value: &str) -> i128 {
        wait_for("the put succeeds", || self.try_put(member, key, value))
    }

    /// Waits until a linearizable read succeeds, and checks its value.
    #[track_caller]
    pub(crate) fn assert_value(&self, member: usize, key: &str, value: &str) {
        let range = json!({ "key": base64(key) });
        let found = wait_for("the read succeeds", || self.call(member, "kv/range", &range));
        assert_eq!(found["kvs"][0]["value"], base64(value));
    }

    #[track_caller]
    pub(crate) fn wait_healthy(&self, member: usize) {
        wait_for("the member is healthy", || match self.page(member, "/health") {
            (200, _) => Ok(()),
            response => Err(response),
        });
    }

    pub(crate) fn status(&self, member: usize) -> Value {
        self.call(member, "maintenance/status", &json!({})).unwrap_or_default()
    }

    /// Returns the remaining seconds of a lease, if the member replies.
    pub(crate) fn ttl(&self, member: usize, id: i64) -> Option<i128> {
        let found = self.call(member, "lease/timetolive", &json!({ "ID": id }));
        found.ok().map(|found| number(&found["TTL"]))
    }

    pub(crate) fn id(&self, member: usize) -> String {
        self.status(member)["header"]["member_id"].as_str().unwrap().to_owned()
    }

    /// Returns the leader, followed by the other two members.
    pub(crate) fn roles(&self) -> [usize; 3] {
        let leads = |member: &usize| {
            let status = self.status(*member);
            status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
        };
        let leader = wait_for("a leader is elected", || (0..3).find(leads));
        [0, 1, 2].map(|offset| (leader + offset) % 3)
    }

    pub(crate) fn is_leader(&self, member: usize) -> bool {
        self.metric(member, "etcd_server_is_leader") == Some(1)
    }

    /// Transfers leadership to a ChainFire member.
    pub(crate) fn make_leader(&self, member: usize) {
        let target = json!({ "targetID": member + 1 });
        let transfer = |from| self.call(from, "maintenance/transfer-leadership", &target).is_ok();
        wait_for("leadership is transferred", || {
            (0..self.clients.len()).any(transfer) && self.is_leader(member)
        });
    }

    /// Returns the line of a member's `PEERS` file with the last incarnation it has seen of `peer`.
    pub(crate) fn seen_incarnation(&self, member: usize, peer: usize) -> Option<String> {
        let file = fs::read_to_string(self.data(member).join("PEERS")).unwrap();
        let prefix = format!("seen {} ", peer + 1);
        file.lines().find(|line| line.starts_with(&prefix)).map(str::to_owned)
    }

    /// Saves a backup of member 0, and returns its path.
    pub(crate) fn save_backup(&self) -> PathBuf {
        let file = self.dir.path().join("backup.db");
        if self.kind == Kind::Etcd {
            run(etcdctl(self.clients[0], "--command-timeout=60s snapshot save").arg(&file));
        } else {
            fs::write(&file, self.snapshot(0)).unwrap();
        }
        file
    }

    /// Makes a ChainFire member take a snapshot, and returns the backup.
    pub(crate) fn snapshot(&self, member: usize) -> Vec<u8> {
        let (code, body) = self.send(member, &http::post("/v3/maintenance/snapshot", "{}"));
        assert_eq!(code, 200, "{body}");
        let blob = |line: &str| {
            let part: Value = serde_json::from_str(line).unwrap();
            BASE64_STANDARD.decode(part["result"]["blob"].as_str().expect(line)).unwrap()
        };
        Vec::from_iter(body.lines().map(blob)).concat()
    }
}
