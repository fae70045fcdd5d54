//! Clients that ask for large replies and do not read them take bounded memory.
//!
//! `TEST_SCALE` multiplies their number.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use test_support::process::resident_bytes;
use test_support::resp::{Connection, connect, text};
use test_support::settings::scaled;
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::cluster::{Cluster, is_ready};
use crate::support::node::{core_number, info_number};

const VALUE_BYTES: usize = 16 << 20;
/// One unread value exceeds half of this limit, and two exceed all of it.
const LOW_LIMIT: &str = "limits.core_client_output_bytes_max = 18000000\n";
const READ_ONLY_SCRIPT: &str = "EVAL_RO \"return redis.call('GET', KEYS[1])\" 1 big";
const TRANSACTION: &str = "MULTI;GET big;EXEC";

/// Starts one node, and sends it `write` with a large value as its last argument.
fn start(name: &str, settings: &str, write: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name).with_standalone().with_groups(1).with_one_node();
    cluster.layout.settings = vec![settings.to_owned()];
    cluster.layout.snapshot_log_bytes = 100 << 20;
    cluster.start_node(1);
    wait_for("the node is ready", || is_ready(cluster.client(1)));
    connect(cluster.standalone_addr(1)).run_ok(&format!("{write} {}", "v".repeat(VALUE_BYTES)));
    cluster
}

/// Encodes inline commands that are separated by semicolons.
fn inline(pipeline: &str) -> String {
    format!("{pipeline};").replace(';', "\r\n")
}

fn last_error(client: &mut Connection, pipeline: &str) -> Option<String> {
    client.send(inline(pipeline).as_bytes()).unwrap();
    let mut replies = Vec::from_iter(pipeline.split(';').map(|_| client.receive().unwrap()));
    replies.pop().unwrap().error_code().map(str::to_owned)
}

/// A client that has read only the first line of its last reply.
struct SlowReader {
    _socket: TcpStream,
    is_served: bool,
}

impl SlowReader {
    fn start(addr: SocketAddr, pipeline: &str) -> Self {
        let mut socket = TcpStream::connect(addr).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.write_all(inline(pipeline).as_bytes()).unwrap();
        let earlier = pipeline.matches(';').count();
        let line = BufReader::new(&socket).lines().nth(earlier).unwrap().unwrap();
        let is_served = line.starts_with(['$', '*']);
        assert!(is_served || line.starts_with("-OVERLOADED"), "{pipeline}: {line}");
        Self { _socket: socket, is_served }
    }
}

/// Checks the memory that many slow readers take. Returns whether all of them were served.
fn check_memory(cluster: &Cluster, addr: SocketAddr, pipeline: &str) -> bool {
    wait_for("earlier clients have left", || info_number(addr, "connected_clients") <= 1);
    let first = SlowReader::start(addr, pipeline);
    assert!(first.is_served, "{pipeline}");
    let before = resident_bytes(cluster.pid(1));
    let others = Vec::from_iter((0..scaled(25_usize)).map(|_| SlowReader::start(addr, pipeline)));
    let growth_mib = resident_bytes(cluster.pid(1)).saturating_sub(before) >> 20;
    // Each connection may also fill its own output buffer.
    assert!(growth_mib < 64 + others.len() as u64, "{pipeline} took {growth_mib} MiB");
    others.iter().all(|reader| reader.is_served)
}

#[test]
fn readers_of_a_large_field_share_its_memory() {
    let cluster = start("output-field", "", "HSET big field");
    assert!(check_memory(&cluster, cluster.client(1), "HGET big field"));
}

#[test]
fn replies_to_writes_scripts_and_transactions_take_bounded_memory() {
    let cluster = start("output-writes", LOW_LIMIT, "SET big");
    for addr in [cluster.client(1), cluster.standalone_addr(1)] {
        for pipeline in ["GETEX big PERSIST", "SET big x NX GET", READ_ONLY_SCRIPT, TRANSACTION] {
            assert!(!check_memory(&cluster, addr, pipeline), "{pipeline} was never refused");
        }
    }
}

#[test]
fn a_refusal_for_output_has_no_effect_and_small_clients_are_refused_last() {
    let cluster = start("output-refusals", LOW_LIMIT, "SET big");
    let addr = cluster.standalone_addr(1);
    let (mut small, mut turns_large) = (connect(addr), connect(addr));
    small.run_ok("RPUSH list a b c");
    turns_large.run_ok("HSET hash field 1");
    let slow = SlowReader::start(addr, "GETEX big PERSIST");
    for pipeline in [
        "GETDEL big",
        "SET big x GET",
        "HGETDEL hash FIELDS 1 field",
        "LPOP list;DEL hash",
        "BLPOP list 0",
        "KEYS *",
        "MULTI;LPOP list;EXEC",
        "EVAL \"return redis.call('LPOP', KEYS[1])\" 1 list",
    ] {
        let error = last_error(&mut connect(addr), pipeline);
        assert_eq!(error.as_deref(), Some("OVERLOADED"), "{pipeline}");
    }
    assert_eq!(small.run("LPOP list"), text("a"));
    for pipeline in [READ_ONLY_SCRIPT, TRANSACTION] {
        assert_eq!(last_error(&mut small, pipeline).as_deref(), Some("ERR"), "{pipeline}");
    }

    turns_large.send(inline("GETEX big EX 1000").as_bytes()).unwrap();
    wait_for("a second reply is unread", || small.run("TTL big").integer() > 0);
    assert_eq!(small.run("LPOP list").error_code(), Some("OVERLOADED"));
    assert_eq!(connect(addr).run("SET plain 1 EX 1000"), text("OK"));
    assert_eq!(connect(addr).run("HGET hash field"), text("1"));

    assert_eq!(turns_large.receive().unwrap().text().len(), VALUE_BYTES);
    drop(slow);
    wait_for("a new client is served", || connect(addr).run("LPOP list") == text("b"));
}

#[test]
fn refusals_evict_a_stalled_reader_so_that_a_retry_is_served() {
    let cluster = start("output-stalled", LOW_LIMIT, "SET big");
    let addr = cluster.client(1);
    let _stalled = SlowReader::start(addr, "GETEX big PERSIST");
    let pop = || last_error(&mut connect(addr), "LPOP list");
    assert_eq!(pop().as_deref(), Some("OVERLOADED"));
    wait_for("a retry is served", || pop().is_none());
    assert_eq!(core_number(addr, "clients_evicted"), 1);
}

#[test]
fn writes_that_start_together_keep_a_bounded_number_of_replies() {
    let below_one_value = "limits.core_client_output_bytes_max = 9000000\n";
    let cluster = start("output-together", below_one_value, "SET big");
    let (addr, script) = (cluster.client(1), READ_ONLY_SCRIPT.replace("EVAL_RO", "EVAL"));
    let transaction = "MULTI;GETEX big PERSIST;EXEC";
    for pipeline in ["GETEX big PERSIST", "SET big x NX GET", transaction, script.as_str()] {
        wait_for("earlier clients have left", || info_number(addr, "connected_clients") <= 1);
        let sockets =
            Vec::from_iter((0..scaled(6_usize)).map(|_| TcpStream::connect(addr).unwrap()));
        for mut socket in &sockets {
            socket.set_read_timeout(Some(TIMEOUT)).unwrap();
            socket.write_all(inline(pipeline).as_bytes()).unwrap();
        }
        // No client reads its value until each is served, refused or disconnected.
        let mut readers = Vec::from_iter(sockets.iter().map(BufReader::new));
        readers.retain_mut(|reader| {
            let line = reader.lines().nth(pipeline.matches(';').count());
            matches!(line, Some(Ok(line)) if line.starts_with(['$', '*']))
        });
        assert!(!readers.is_empty(), "{pipeline} was never served");
        let mut value = vec![0; VALUE_BYTES];
        readers.retain_mut(|reader| reader.read_exact(&mut value).is_ok());
        assert_eq!(readers.len(), 1, "the replies that {pipeline} kept");
    }
}
