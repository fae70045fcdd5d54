//! Runs single nodes as operators deploy them.

#[path = "../../../tests/support/restrictions.rs"]
mod restrictions;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use crate::support::client::Client;
use crate::support::process::PROGRAM;
use crate::support::{PATIENCE, addresses, until};
use restrictions::{IO_URING_CALLS, check_unit, deny, on_ext4, with_file_limit};

/// A one-node cluster. Its process is killed on drop.
struct Site {
    dir: tempfile::TempDir,
    cluster: &'static str,
    client: SocketAddr,
    peer: SocketAddr,
    process: Option<Child>,
}

impl Site {
    fn new() -> Self {
        let (dir, all) = (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), addresses(2));
        Self { dir, cluster: "site", client: all[0], peer: all[1], process: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs `start` in the site's directory, with these settings and the required others.
    fn spawn(&mut self, mut command: Command, settings: &str) {
        self.stop();
        let Self { cluster, client, peer, .. } = self;
        let nodes = format!("nodes = [{{ id = '1', peer = '{peer}', client = '{client}' }}]");
        let text = format!("node = '1'\ncluster = '{cluster}'\n{nodes}\n{settings}");
        fs::write(self.path("node.toml"), text).unwrap();
        command.args(["start", "--config", "node.toml"]).current_dir(&self.dir);
        command.stdout(Stdio::null()).stderr(File::create(self.path("log")).unwrap());
        self.process = Some(command.spawn().unwrap());
    }

    /// Starts the node and waits until it has served a write.
    async fn start(&mut self, command: Command, settings: &str) -> Client {
        self.spawn(command, settings);
        self.writer().await
    }

    async fn writer(&self) -> Client {
        until("the node serves a write", async || {
            let Ok(client) = Client::connect(self.client).await else { return false };
            client.put("ready", "yes").await.is_ok()
        })
        .await;
        Client::connect(self.client).await.unwrap()
    }

    fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    /// Asserts that the log has `expected`, and prints the line.
    #[track_caller]
    fn shows(&self, expected: &str) {
        let log = self.log();
        let line = log.lines().find(|line| line.contains(expected));
        println!("{}", line.unwrap_or_else(|| panic!("no `{expected}` in the log")));
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.stop();
        if std::thread::panicking() {
            println!("{}", self.log());
        }
    }
}

#[tokio::test]
async fn a_relative_data_path_is_shown_in_full_and_still_opens() {
    let mut site = Site::new();
    let settings = "data = 'data'\nquota_bytes = '1GB'\nsnapshot_log_bytes = '1 MiB'\njoin = 'no'";
    let absolute = site.dir.path().canonicalize().unwrap().join("data");
    site.start(Command::new(PROGRAM), settings).await.put("k", "v").await.unwrap();
    site.shows(&format!("{}, which holds no store", absolute.display()));
    let client = site.start(Command::new(PROGRAM), settings).await;
    site.shows("which holds an existing store");
    assert!(client.get("k").await.unwrap().is_some());
}

#[tokio::test]
async fn an_empty_data_path_and_equal_ports_are_refused() {
    let mut site = Site::new();
    for (settings, cause) in [("data = ''", "`data` is empty"), ("data = 'data'", "the same port")]
    {
        site.spawn(Command::new(PROGRAM), settings);
        until("the node reports an error", async || site.log().ends_with('\n')).await;
        site.shows(cause);
        assert_eq!(site.process.take().unwrap().wait().unwrap().code(), Some(1));
        assert_eq!(fs::read_dir(&site.dir).unwrap().count(), 2, "files were created");
        site.peer = site.client;
    }
}

#[tokio::test]
async fn data_on_tmpfs_gets_a_warning_at_level_warning() {
    let free = Command::new("stat").args(["-f", "--printf=%a %S", "/dev/shm"]).output().unwrap();
    let free = String::from_utf8(free.stdout).unwrap();
    // A container has 64 MiB by default.
    if free.split(' ').map(|number| number.parse::<u64>().unwrap()).product::<u64>() < 140 << 20 {
        return test_support::skip("/dev/shm has no room for two WAL segments");
    }
    let (memory, mut site) = (tempfile::tempdir_in("/dev/shm").unwrap(), Site::new());
    let mut command = Command::new(PROGRAM);
    command.env("CHAINFIRE_SERVICE_HOST", "127.0.0.1");
    site.start(command, &format!("data = {:?}\nlog = 'warning'", memory.path())).await;
    site.shows("in-memory file system");
    assert!(!site.log().contains("INFO"));
}

#[tokio::test]
async fn fast_commit_and_a_faulty_debian_kernel_get_warnings() {
    let mut site = Site::new();
    let Some(command) = on_ext4(PROGRAM, site.dir.path(), "fast_commit", "6.1.64-1") else {
        return;
    };
    site.start(command, "data = 'data/node'").await;
    site.shows("ext4 fast_commit is enabled");
    site.shows("this kernel (6.1.64)");
}

#[tokio::test]
async fn a_denied_io_uring_call_is_named_and_the_node_serves() {
    for (call, name) in IO_URING_CALLS {
        let (mut site, mut command) = (Site::new(), Command::new(PROGRAM));
        deny(&mut command, call);
        site.start(command, "data = 'data'").await;
        site.shows(&format!("{name} failed"));
        assert!(site.log().contains("allows io_uring_setup, io_uring_enter and io_uring_register"));
        assert!(!site.log().contains("ext4"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_above_the_file_limit_are_refused() {
    let mut site = Site::new();
    let writer = site.start(with_file_limit(PROGRAM, 128, 256), "data = 'data'").await;
    writer.put("k", "v").await.unwrap();
    let served = Vec::from_iter((0..250).map_while(|_| probe(site.client)));
    assert!((150..250).contains(&served.len()), "{} clients were served", served.len());
    site.shows("client connection limit reached");
    writer.put("k", "v").await.unwrap();
}

/// Requests `/version`. Returns the open connection, or `None` if the node closed it.
fn probe(address: SocketAddr) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(b"GET /version HTTP/1.1\r\nhost: a\r\n\r\n").ok()?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).ok()?;
    assert_eq!(&status, b"HTTP/1.1 200");
    Some(stream)
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_lock_out_neither_probes_nor_clients() {
    let mut site = Site::new();
    let writer = site.start(with_file_limit(PROGRAM, 128, 128), "data = 'data'").await;
    writer.put("k", "v").await.unwrap();
    let _silent = Vec::from_iter((0..300).map(|_| TcpStream::connect(site.client).unwrap()));
    assert!(probe(site.client).is_some());
    Client::connect(site.client).await.unwrap().put("k", "new").await.unwrap();
    writer.put("k", "old").await.unwrap();
}

#[tokio::test]
async fn an_empty_cluster_name_is_refused() {
    let mut site = Site::new();
    site.cluster = "";
    site.spawn(Command::new(PROGRAM), "data = 'data'");
    until("the node prints a line", async || site.log().ends_with('\n')).await;
    site.shows("`cluster` is empty");
    assert_eq!(site.process.take().unwrap().wait().unwrap().code(), Some(1));
}

#[test]
fn systemd_accepts_the_unit_for_any_path() {
    check_unit(PROGRAM, Site::new().dir.path());
    let script = Command::new(PROGRAM).args(["generate", "completions", "bash"]).output().unwrap();
    assert!(String::from_utf8_lossy(&script.stdout).contains("salvage"));
}

#[test]
fn systemd_is_told_of_readiness_and_of_errors_that_a_restart_does_not_fix() {
    let (mut site, sockets) = (Site::new(), tempfile::tempdir().unwrap());
    let manager = UnixDatagram::bind(sockets.path().join("notify")).unwrap();
    manager.set_read_timeout(Some(PATIENCE)).unwrap();
    let managed = || {
        let mut command = Command::new(PROGRAM);
        command.env("NOTIFY_SOCKET", sockets.path().join("notify"));
        command
    };
    site.spawn(managed(), "data = 'data'");
    let mut message = [0; 7];
    manager.recv(&mut message).unwrap();
    assert_eq!(&message, b"READY=1");
    TcpStream::connect(site.client).unwrap();
    assert!(!site.log().contains("does not require TLS"));

    for (settings, code) in [
        ("unknown = 1", 78),
        ("data = 'data'\nclient_tls = { cert = '/dev/null', key = '/dev/null' }", 78),
        // A missing file may appear later.
        ("data = 'data'\nclient_tls = { cert = 'no', key = 'no' }", 1),
    ] {
        site.spawn(managed(), settings);
        assert_eq!(site.process.take().unwrap().wait().unwrap().code(), Some(code), "{settings}");
    }
}
