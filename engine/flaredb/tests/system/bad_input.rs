//! Bad input gets a clear error, and the node either keeps running or refuses to start.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use test_support::process::Process;
use test_support::resp::{Reply, connect};
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::chaos::Rng;
use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::files::{files_of_type, flip_bit};
use crate::support::node::{core_number, info_number};

/// Returns reproducible random bytes.
fn garbage(bytes: usize) -> Vec<u8> {
    let mut rng = Rng::new(0, 0);
    (0..bytes).map(|_| rng.below(256) as u8).collect()
}

/// Asserts that the cluster serves a write and a read.
fn assert_works(cluster: &Cluster, key: &str) {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    assert_eq!(client.run(&["SET", key, "here"]).text(), "OK");
    assert_eq!(client.retry(&["GET", key]).text(), "here");
}

/// Asserts that malformed input gets an error, and that the connection then closes.
fn assert_refused(address: SocketAddr, what: &str, bytes: &[u8]) {
    let mut connection = connect(address);
    connection.send(bytes).unwrap();
    let reply = connection.receive().unwrap();
    let Reply::Error(text) = &reply else {
        panic!("{what} got the reply {reply:?}");
    };
    println!("{what}: {text}");
    assert!(connection.is_closed_soon(), "{what}: the connection stays open");
}

#[test]
fn clients_that_talk_nonsense_are_told_so_and_bother_nobody() {
    let mut cluster = Cluster::start_small("nonsense");
    let address = cluster.client(1);
    let memory = info_number(address, "used_memory_rss");
    // An incomplete command stays pending throughout.
    let mut half = connect(address);
    half.send(b"*2\r\n$4\r\nPI").unwrap();

    assert_refused(address, "a huge array", b"*2147483647\r\n");
    assert_refused(address, "a negative length", b"*1\r\n$-5\r\n");
    assert_refused(address, "a huge value", b"*2\r\n$3\r\nGET\r\n$99999999999\r\n");
    assert_refused(address, "a non-numeric length", b"*1\r\n$abc\r\n");
    assert_refused(address, "an integer as an argument", b"*1\r\n:5\r\n");
    assert_refused(address, "an endless line", &vec![b'x'; 256 << 10]);
    for round in 0..20 {
        let mut connection = connect(address);
        // The node may close before it has read everything.
        let _ = connection.send(&garbage(1000 << (round % 8)));
    }

    half.send(b"NG\r\n$2\r\nhi\r\n").unwrap();
    assert_eq!(half.receive().unwrap(), Reply::Text("hi".to_owned()), "half a command, finished");
    let grown = info_number(address, "used_memory_rss").saturating_sub(memory);
    println!("resident memory grew by {} KiB", grown >> 10);
    assert!(grown < 256 << 20, "malformed input cost {grown} bytes");
    assert!(cluster.process(1).is_running());
    assert_works(&cluster, "after-nonsense");
}

/// Asserts that new connections inherit no input from closed ones.
fn assert_no_leftover_input(address: SocketAddr) {
    for _ in 0..20 {
        let mut connection = connect(address);
        let reply = connection.call(&["ECHO", "mine"]).unwrap();
        assert_eq!(reply, Reply::Text("mine".to_owned()));
    }
}

#[test]
fn half_commands_of_the_gone_are_forgotten() {
    let cluster = Cluster::start_small("half");
    let address = cluster.client(1);
    let whole: &[u8] = b"*3\r\n$3\r\nSET\r\n$4\r\nhalf\r\n$4\r\ndone\r\n";
    for cut in 1..whole.len() {
        let mut connection = connect(address);
        connection.send(&whole[..cut]).unwrap();
    }
    assert_no_leftover_input(address);
    let mut client = ClusterClient::new(&cluster.layout.clients);
    assert_eq!(client.retry(&["GET", "half"]), Reply::Nil);
    println!("{} incomplete commands were discarded", whole.len() - 1);
}

#[test]
fn strangers_on_the_peer_port_are_refused() {
    let mut cluster = Cluster::start_small("home");
    let before = peers_refused(&cluster, 1);
    let peer = cluster.peer(1);
    for bytes in [garbage(64), garbage(100_000), vec![0; 4096], vec![0xff; 4096]] {
        let mut stream = TcpStream::connect(peer).unwrap();
        // The node may close before it has read everything.
        let _ = stream.write_all(&bytes);
        drop(stream);
    }
    assert_no_leftover_input(cluster.client(1));
    wait_for("garbage is counted as refused", || peers_refused(&cluster, 1) > before);
    let output = cluster.process(1).output();
    let named = output.lines().filter(|line| line.contains("peer handshake rejected")).count();
    assert_eq!(named, 1, "the warning is rate-limited: {output}");

    // A node of another cluster has our nodes as its peers. The node with the lower ID dials.
    let before = peers_refused(&cluster, 2);
    let mut foreign = Cluster::prepare("elsewhere");
    for node in 1..3 {
        foreign.layout.peers[node] = cluster.layout.peers[node];
        foreign.layout.clients[node] = cluster.layout.clients[node];
    }
    foreign.start_node(1);
    wait_for("the foreign node is counted as refused", || peers_refused(&cluster, 2) > before);
    println!("peers refused: {}", peers_refused(&cluster, 2));
    assert_works(&cluster, "after-strangers");
    for node in 1..=3 {
        assert!(cluster.process(node).is_running());
    }
}

/// Returns the number of connections and frames that a node has refused on its peer port.
fn peers_refused(cluster: &Cluster, node: usize) -> u64 {
    core_number(cluster.client(node), "peers_refused")
}

/// Asserts that a command fails without a panic, and that its last line contains `expected`.
fn assert_does_not_start(command: Command, dir: &Path, expected: &[&str]) {
    let name = format!("{command:?}");
    let mut process = Process::spawn(command, &dir.join("refused.log"));
    let status = process.wait();
    let output = process.output();
    assert!(!status.success(), "{name} succeeded: {output}");
    assert!(status.code().is_some(), "{name} ended with {status}: {output}");
    let lines: Vec<&str> = output.lines().filter(|l| !l.trim().is_empty()).collect();
    let last = lines.last().copied().unwrap_or_default();
    println!("exit code {}: {last}", status.code().unwrap_or_default());
    assert!(!output.contains("panicked") && !output.contains("stack backtrace"), "{output}");
    assert!(
        expected.iter().all(|word| last.contains(word)),
        "expected {expected:?} in the last line of: {output}"
    );
}

/// Returns the newest segment of a node that holds data, and its bytes up to the last nonzero one.
fn newest_segment(data: &Path) -> (PathBuf, Vec<u8>) {
    let used = |path: PathBuf| {
        let mut bytes = fs::read(&path).unwrap();
        bytes.truncate(bytes.iter().rposition(|&byte| byte != 0)? + 1);
        (bytes.len() > 8192).then_some((path, bytes))
    };
    files_of_type(data, "seg").into_iter().rev().find_map(used).unwrap()
}

/// Returns a cluster with some data, whose nodes have all been killed.
fn dead_cluster(cluster_id: &str) -> Cluster {
    let mut cluster = Cluster::start(cluster_id);
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for n in 0..500 {
        assert_eq!(client.run(&["SET", &format!("damaged-{n}"), &"v".repeat(200)]).text(), "OK");
    }
    cluster.kill_all();
    cluster
}

#[test]
fn a_damaged_log_is_refused() {
    let cluster = dead_cluster("damage");
    let dir = temp_dir();

    let (path, used) = newest_segment(&cluster.data(1));
    OpenOptions::new().write(true).open(path).unwrap().set_len(used.len() as u64 / 2).unwrap();
    assert_does_not_start(cluster.command(1), dir.path(), &["segment"]);

    // A zero byte could be padding.
    let (path, used) = newest_segment(&cluster.data(2));
    flip_bit(&path, (used.len() / 2..).find(|at| used[*at] != 0).unwrap() as u64);
    assert_does_not_start(cluster.command(2), dir.path(), &["is corrupt"]);
}

#[test]
fn a_port_in_use_is_named() {
    let cluster = Cluster::prepare("port");
    let dir = temp_dir();
    for address in [cluster.client(1), cluster.peer(1)] {
        let _held = TcpListener::bind(address).unwrap();
        let port = address.port().to_string();
        assert_does_not_start(cluster.command(1), dir.path(), &[&port, "in use"]);
    }
}

#[test]
fn a_folder_that_cannot_be_written_is_named() {
    let cluster = Cluster::prepare("folder");
    let dir = temp_dir();
    // A file takes the place of the directory, so not even root can write below it.
    fs::write(cluster.data(1), "").unwrap();
    let name = cluster.data(1).display().to_string();
    assert_does_not_start(cluster.command(1), dir.path(), &[&name, "cannot be used"]);
}

#[test]
fn too_little_lockable_memory_is_named() {
    let (cluster, dir) = (Cluster::prepare("memlock"), temp_dir());
    let mut command = cluster.command(1);
    // The reply of a kernel that charges rings to the limit, once that is used up.
    let refuse =
        || test_support::seccomp::deny_on_this_thread(libc::SYS_io_uring_setup, libc::ENOMEM);
    // SAFETY: the closure only makes two system calls, which is safe between fork and exec.
    unsafe { command.pre_exec(refuse) };
    assert_does_not_start(command, dir.path(), &["locked memory", "LimitMEMLOCK=", "containerd"]);
}
