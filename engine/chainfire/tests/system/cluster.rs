//! A cluster of ChainFire or etcd processes, driven through HTTP and the JSON gateway.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::support::process::PROGRAM;
use crate::support::{PATIENCE, addresses};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    ChainFire,
    Etcd,
}

/// Returns whether etcd and etcdctl are installed.
pub(crate) fn has_etcd() -> bool {
    let found =
        ["etcd", "etcdctl"].iter().all(|name| Command::new(name).arg("-h").output().is_ok());
    if !found {
        test_support::skip("etcd or etcdctl is not installed");
    }
    found
}

/// Runs `scenario` against ChainFire and, at the same time, against etcd.
pub(crate) fn on_both(scenario: fn(Kind)) {
    std::thread::scope(|scope| {
        if has_etcd() {
            let thread = std::thread::Builder::new().name("etcd".to_owned());
            thread.spawn_scoped(scope, || scenario(Kind::Etcd)).unwrap();
        }
        scenario(Kind::ChainFire);
    });
}

#[track_caller]
pub(crate) fn wait(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        sleep(Duration::from_millis(50));
    }
}

pub(crate) fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Parses a 64-bit integer of the gateway, which omits zero.
pub(crate) fn number(value: &Value) -> i128 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}

/// Flips a bit in the first occurrence of `text` in a file of `dir`, and returns that file.
pub(crate) fn corrupt(dir: &Path, text: &str) -> PathBuf {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).collect();
    paths.sort();
    for path in paths.into_iter().rev() {
        let file = File::options().read(true).write(true).open(&path).unwrap();
        let mut bytes = Vec::new();
        (&file).take(1 << 20).read_to_end(&mut bytes).unwrap();
        if let Some(at) = bytes.windows(text.len()).position(|found| found == text.as_bytes()) {
            std::os::unix::fs::FileExt::write_all_at(&file, &[bytes[at] ^ 1], at as u64).unwrap();
            file.sync_all().unwrap();
            return path;
        }
    }
    panic!("{text} is not in {}", dir.display());
}

pub(crate) struct Cluster {
    kind: Kind,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) clients: Vec<SocketAddr>,
    pub(crate) peers: Vec<SocketAddr>,
    /// Lines of ChainFire's configuration file, or flags of etcd.
    pub(crate) settings: String,
    /// A command that starts ChainFire, given as its last arguments.
    pub(crate) launcher: Vec<String>,
    pub(crate) name: &'static str,
    children: Vec<Option<Child>>,
}

impl Cluster {
    pub(crate) fn prepare(kind: Kind, size: usize, settings: &str) -> Self {
        Self {
            kind,
            dir: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
            clients: addresses(size),
            peers: addresses(size),
            settings: settings.to_owned(),
            launcher: Vec::new(),
            name: "a",
            children: (0..size).map(|_| None).collect(),
        }
    }

    /// Starts all members and waits until they are healthy.
    pub(crate) fn start(kind: Kind, size: usize, settings: &str) -> Self {
        let mut cluster = Self::prepare(kind, size, settings);
        cluster.boot_all();
        cluster
    }

    pub(crate) fn boot_all(&mut self) {
        (0..self.clients.len()).for_each(|member| self.boot(member));
        (0..self.clients.len()).for_each(|member| self.wait_healthy(member));
    }

    pub(crate) fn data(&self, member: usize) -> PathBuf {
        self.dir.path().join(format!("data-{member}"))
    }

    /// Returns a `chainfire` command with a member's configuration.
    pub(crate) fn chainfire(&self, verb: &str, member: usize) -> Command {
        let (id, data, settings) = (member + 1, self.data(member), &self.settings);
        let name = self.name;
        let mut text =
            format!("node = {id}\ncluster = '{name}'\nlog = 'warn'\ndata = {data:?}\n{settings}\n");
        for (id, (client, peer)) in (1..).zip(self.clients.iter().zip(&self.peers)) {
            text += &format!("[[nodes]]\nid = {id}\nclient = '{client}'\npeer = '{peer}'\n");
        }
        let config = self.dir.path().join(format!("{member}.toml"));
        fs::write(&config, text).unwrap();
        let mut words = self.launcher.iter().map(String::as_str).chain([PROGRAM, verb, "--config"]);
        let mut command = Command::new(words.next().unwrap());
        command.args(words).arg(config);
        command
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

    pub(crate) fn boot(&mut self, member: usize) {
        let log = self.dir.path().join(format!("log-{member}"));
        let log = File::options().create(true).append(true).open(log).unwrap();
        let mut command = match self.kind {
            Kind::ChainFire => self.chainfire("start", member),
            Kind::Etcd => self.etcd(member),
        };
        self.children[member] = Some(command.stdout(Stdio::null()).stderr(log).spawn().unwrap());
    }

    pub(crate) fn kill(&mut self, member: usize) {
        if let Some(mut child) = self.children[member].take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    pub(crate) fn pid(&self, member: usize) -> u32 {
        self.children[member].as_ref().unwrap().id()
    }

    /// Starts a member and expects it to exit with code 1.
    pub(crate) fn fails_to_start(&mut self, member: usize) {
        self.boot(member);
        let child = self.children[member].as_mut().unwrap();
        wait("the member exits", || child.try_wait().unwrap().is_some());
        assert_eq!(self.children[member].take().unwrap().wait().unwrap().code(), Some(1));
    }

    pub(crate) fn log(&self, member: usize) -> String {
        fs::read_to_string(self.dir.path().join(format!("log-{member}"))).unwrap_or_default()
    }

    /// Waits for a log line that contains `text`, and prints it.
    #[track_caller]
    pub(crate) fn wait_log(&self, member: usize, text: &str) {
        wait(text, || self.log(member).contains(text));
        println!("{}", self.log(member).lines().find(|line| line.contains(text)).unwrap());
    }

    /// Returns the status code and body, or code 0 if the member is down. `head` is the request
    /// line and any headers.
    pub(crate) fn http(&self, member: usize, head: &str, body: &str) -> (u16, String) {
        let exchange = || {
            let mut stream = TcpStream::connect(self.clients[member]).ok()?;
            stream.set_read_timeout(Some(PATIENCE)).ok()?;
            let request = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            stream.write_all(request.as_bytes()).ok()?;
            let mut response = String::new();
            stream.read_to_string(&mut response).ok()?;
            let (head, body) = response.split_once("\r\n\r\n")?;
            Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
        };
        exchange().unwrap_or_default()
    }

    pub(crate) fn page(&self, member: usize, path: &str) -> (u16, String) {
        self.http(member, &format!("GET {path} HTTP/1.0"), "")
    }

    pub(crate) fn metric(&self, member: usize, name: &str) -> Option<u64> {
        let (_, page) = self.page(member, "/metrics");
        page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    /// Calls the gateway, and returns the response or the error message.
    pub(crate) fn call(&self, member: usize, path: &str, request: &Value) -> Result<Value, String> {
        self.post(member, &format!("POST /v3/{path} HTTP/1.0"), request)
    }

    /// Calls a method of `cluster/member`. etcd drops a change without a reply if it arrives just
    /// after the reply to the previous one, so there the call has a deadline and is repeated.
    pub(crate) fn change_members(
        &self,
        member: usize,
        verb: &str,
        request: &Value,
    ) -> Result<Value, String> {
        let head = format!("POST /v3/cluster/member/{verb} HTTP/1.0");
        if self.kind == Kind::ChainFire {
            return self.post(member, &head, request);
        }
        let mut result = Err(String::new());
        wait("etcd replies", || {
            result = self.post(member, &format!("{head}\r\nGrpc-Timeout: 10S"), request);
            !result.as_ref().is_err_and(|error| error.contains("deadline exceeded"))
        });
        result
    }

    pub(crate) fn post(&self, member: usize, head: &str, request: &Value) -> Result<Value, String> {
        let (code, body) = self.http(member, head, &request.to_string());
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
        let mut revision = Err(String::new());
        wait("the put succeeds", || {
            revision = self.try_put(member, key, value);
            revision.is_ok()
        });
        revision.unwrap()
    }

    /// Waits until a linearizable read succeeds, and checks its value.
    #[track_caller]
    pub(crate) fn assert_value(&self, member: usize, key: &str, value: &str) {
        wait("the read succeeds", || {
            let found = self.call(member, "kv/range", &json!({ "key": base64(key) }));
            found.inspect(|found| assert_eq!(found["kvs"][0]["value"], base64(value))).is_ok()
        });
    }

    #[track_caller]
    pub(crate) fn wait_healthy(&self, member: usize) {
        wait("the member is healthy", || self.page(member, "/health").0 == 200);
    }

    pub(crate) fn status(&self, member: usize) -> Value {
        self.call(member, "maintenance/status", &json!({})).unwrap_or_default()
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
        let mut leader = None;
        wait("a leader is elected", || {
            leader = (0..3).find(leads);
            leader.is_some()
        });
        [0, 1, 2].map(|offset| (leader.unwrap() + offset) % 3)
    }

    pub(crate) fn etcdctl(&self, member: usize, arguments: &str) -> Output {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").arg(format!("--endpoints={}", self.clients[member]));
        command.arg("--command-timeout=60s").args(arguments.split(' ')).output().unwrap()
    }

    /// Makes a ChainFire member take a snapshot, and returns the backup.
    pub(crate) fn snapshot(&self, member: usize) -> Vec<u8> {
        let (code, body) = self.http(member, "POST /v3/maintenance/snapshot HTTP/1.0", "{}");
        assert_eq!(code, 200, "{body}");
        let blob = |line: &str| {
            let part: Value = serde_json::from_str(line).unwrap();
            BASE64_STANDARD.decode(part["result"]["blob"].as_str().expect(line)).unwrap()
        };
        Vec::from_iter(body.lines().map(blob)).concat()
    }

    /// Starts one member from a backup.
    pub(crate) fn restored(backup: &[u8]) -> Self {
        let mut cluster = Self::prepare(Kind::ChainFire, 1, "");
        cluster.name = "restored";
        let file = cluster.dir.path().join("backup");
        fs::write(&file, backup).unwrap();
        let output = cluster.chainfire("restore", 0).arg("--from").arg(&file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        cluster.boot_all();
        cluster
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in 0..self.children.len() {
            self.kill(member);
            if std::thread::panicking() && self.kind == Kind::ChainFire {
                println!("log of member {member}:\n{}", self.log(member));
            }
        }
    }
}
