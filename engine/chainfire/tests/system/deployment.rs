//! Runs single nodes as operators deploy them.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use test_support::restrictions::{IO_URING_CALLS, check_unit, deny, on_ext4, with_file_limit};
use test_support::temp_dir;
use test_support::wait::TIMEOUT;

use crate::support::client::Client;
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, PROGRAM};

fn one_node() -> Cluster {
    Cluster::prepare(ChainFire, 1, "")
}

/// Runs `start` in the cluster's directory, with the required settings and these.
fn spawn(cluster: &mut Cluster, mut command: Command, settings: &str) {
    let (name, client, peer) = (cluster.name, cluster.clients[0], cluster.peers[0]);
    let nodes = format!("nodes = [{{ id = '1', peer = '{peer}', client = '{client}' }}]");
    let text = format!("node = '1'\ncluster = '{name}'\n{nodes}\n{settings}");
    fs::write(cluster.dir.path().join("node.toml"), text).unwrap();
    command.args(["start", "--config", "node.toml"]).current_dir(&cluster.dir);
    cluster.spawn(0, command);
}

/// Starts the node and waits until it has served a write.
async fn start(cluster: &mut Cluster, command: Command, settings: &str) -> Client {
    spawn(cluster, command, settings);
    cluster.put(0, "ready", "yes");
    cluster.client(0).await
}

#[tokio::test]
async fn a_relative_data_path_is_shown_in_full_and_still_opens() {
    let mut cluster = one_node();
    let settings = "data = 'data'\nquota_bytes = '1GB'\nsnapshot_log_bytes = '1 MiB'\njoin = 'no'";
    let absolute = cluster.dir.path().canonicalize().unwrap().join("data");
    start(&mut cluster, Command::new(PROGRAM), settings).await.put("k", "v").await.unwrap();
    cluster.wait_log(0, &format!("{}, which holds no store", absolute.display()));
    let client = start(&mut cluster, Command::new(PROGRAM), settings).await;
    cluster.wait_log(0, "which holds an existing store");
    assert!(client.get("k").await.unwrap().is_some());
}

#[test]
fn an_empty_data_path_and_equal_ports_are_refused() {
    let mut cluster = one_node();
    for (settings, cause) in [("data = ''", "`data` is empty"), ("data = 'data'", "the same port")]
    {
        spawn(&mut cluster, Command::new(PROGRAM), settings);
        cluster.wait_log(0, cause);
        assert_eq!(cluster.process(0).wait().code(), Some(1));
        assert_eq!(fs::read_dir(&cluster.dir).unwrap().count(), 2, "files were created");
        cluster.peers[0] = cluster.clients[0];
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
    let (memory, mut cluster) = (tempfile::tempdir_in("/dev/shm").unwrap(), one_node());
    let mut command = Command::new(PROGRAM);
    command.env("CHAINFIRE_SERVICE_HOST", "127.0.0.1");
    start(&mut cluster, command, &format!("data = {:?}\nlog = 'warning'", memory.path())).await;
    cluster.wait_log(0, "in-memory file system");
    assert!(!cluster.log(0).contains("INFO"));
}

#[tokio::test]
async fn fast_commit_and_a_faulty_debian_kernel_get_warnings() {
    let mut cluster = one_node();
    let Some(command) = on_ext4(PROGRAM, cluster.dir.path(), "fast_commit", "6.1.64-1") else {
        return;
    };
    start(&mut cluster, command, "data = 'data/node'").await;
    cluster.wait_log(0, "ext4 fast_commit is enabled");
    cluster.wait_log(0, "this kernel (6.1.64)");
}

#[tokio::test]
async fn a_denied_io_uring_call_is_named_and_the_node_serves() {
    for (call, name) in IO_URING_CALLS {
        let (mut cluster, mut command) = (one_node(), Command::new(PROGRAM));
        deny(&mut command, call);
        start(&mut cluster, command, "data = 'data'").await;
        cluster.wait_log(0, &format!("{name} failed"));
        assert!(
            cluster.log(0).contains("allows io_uring_setup, io_uring_enter and io_uring_register")
        );
        assert!(!cluster.log(0).contains("ext4"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_above_the_file_limit_are_refused() {
    let mut cluster = one_node();
    let writer = start(&mut cluster, with_file_limit(PROGRAM, 128, 256), "data = 'data'").await;
    writer.put("k", "v").await.unwrap();
    let served = Vec::from_iter((0..250).map_while(|_| probe(cluster.clients[0])));
    assert!((150..250).contains(&served.len()), "{} clients were served", served.len());
    cluster.wait_log(0, "client connection limit reached");
    writer.put("k", "v").await.unwrap();
}

/// Requests `/version`. Returns the open connection, or `None` if the node closed it.
fn probe(address: SocketAddr) -> Option<TcpStream> {
    let mut stream = test_support::connect(address);
    stream.write_all(b"GET /version HTTP/1.1\r\nhost: a\r\n\r\n").ok()?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).ok()?;
    assert_eq!(&status, b"HTTP/1.1 200");
    Some(stream)
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_lock_out_neither_probes_nor_clients() {
    let mut cluster = one_node();
    let writer = start(&mut cluster, with_file_limit(PROGRAM, 128, 128), "data = 'data'").await;
    writer.put("k", "v").await.unwrap();
    let _silent = Vec::from_iter((0..300).map(|_| TcpStream::connect(cluster.clients[0]).unwrap()));
    assert!(probe(cluster.clients[0]).is_some());
    cluster.client(0).await.put("k", "new").await.unwrap();
    writer.put("k", "old").await.unwrap();
}

#[test]
fn an_empty_cluster_name_is_refused() {
    let mut cluster = one_node();
    cluster.name = "";
    spawn(&mut cluster, Command::new(PROGRAM), "data = 'data'");
    cluster.wait_log(0, "`cluster` is empty");
    assert_eq!(cluster.process(0).wait().code(), Some(1));
}

#[test]
fn systemd_accepts_the_unit_for_any_path() {
    check_unit(PROGRAM, temp_dir().path());
    let script = Command::new(PROGRAM).args(["generate", "completions", "bash"]).output().unwrap();
    assert!(String::from_utf8_lossy(&script.stdout).contains("salvage"));
}

#[test]
fn systemd_is_told_of_readiness_and_of_errors_that_a_restart_does_not_fix() {
    let (mut cluster, sockets) = (one_node(), tempfile::tempdir().unwrap());
    let manager = UnixDatagram::bind(sockets.path().join("notify")).unwrap();
    manager.set_read_timeout(Some(TIMEOUT)).unwrap();
    let managed = || {
        let mut command = Command::new(PROGRAM);
        command.env("NOTIFY_SOCKET", sockets.path().join("notify"));
        command
    };
    spawn(&mut cluster, managed(), "data = 'data'");
    let mut message = [0; 7];
    manager.recv(&mut message).unwrap();
    assert_eq!(&message, b"READY=1");
    TcpStream::connect(cluster.clients[0]).unwrap();
    assert!(!cluster.log(0).contains("insecure"));

    for (settings, code) in [
        ("unknown = 1", 78),
        ("data = 'data'\nlisten_peer = '0.0.0.0:0'", 78),
        ("data = 'data'\ncluster_secret_file = '/dev/null'", 78),
        ("data = 'data'\ncluster_secret_file = 'no'", 1),
        ("data = 'data'\nclient_tls = { cert = '/dev/null', key = '/dev/null' }", 78),
        // A missing file may appear later.
        ("data = 'data'\nclient_tls = { cert = 'no', key = 'no' }", 1),
    ] {
        spawn(&mut cluster, managed(), settings);
        assert_eq!(cluster.process(0).wait().code(), Some(code), "{settings}");
    }
}

#[test]
fn etcd_variables_get_a_warning() {
    let mut cluster = Cluster::prepare(ChainFire, 1, "");
    let variables = ["ETCD_DATA_DIR=secret", "ETCD_INITIAL_CLUSTER_STATE=new", "ETCD_ENABLE_V2=1"];
    let mut command = Command::new("env");
    command.arg("ETCD_SERVICE_HOST=127.0.0.1").args(variables).arg(PROGRAM);
    cluster.boot_with(0, command);
    cluster.wait_settled();
    cluster.wait_log(0, "ETCD_DATA_DIR is ignored; use `data` or --data");
    cluster.wait_log(0, "ETCD_INITIAL_CLUSTER_STATE is ignored; use `join`");
    cluster.wait_log(0, "ETCD_ENABLE_V2 is ignored; ChainFire has no such setting");
    assert!(!cluster.log(0).contains("secret") && !cluster.log(0).contains("SERVICE_HOST"));
}
