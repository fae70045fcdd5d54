//! Unmodified third-party Redis clients against a cluster.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::process::Command;

use redis::Commands as _;
use redis::cluster::ClusterClient;
use test_support::settings::scaled;
use test_support::wait::TIMEOUT;

use crate::support::cluster::Cluster;
use crate::support::node::info_number;
use crate::support::tools;

fn total(cluster: &Cluster, field: &str) -> u64 {
    (1..=3).map(|n| info_number(cluster.client(n), field)).sum()
}

/// redis-py checks every reply against a model of its own.
fn redis_py(address: SocketAddr) {
    let Some(python) = tools::python_with_redis() else {
        return;
    };
    let mut command = Command::new(python);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/mixed_operations.py");
    command.arg(script).arg(address.port().to_string()).arg(scaled(4000_u32).to_string());
    let output = tools::run(&mut command, "", TIMEOUT);
    let text = tools::text(&output);
    assert!(output.status.success(), "redis-py: {text}");
    print!("redis-py: {text}");
}

/// redis-cli follows redirects to keys all over the slots.
fn redis_cli(address: SocketAddr) {
    const KEYS: usize = 300;
    let Some(cli) = tools::find("redis-cli") else {
        return;
    };
    let mut input = String::new();
    for n in 0..KEYS {
        writeln!(input, "SET cli:{n} value-{n}").unwrap();
        writeln!(input, "GET cli:{n}").unwrap();
    }
    let mut command = Command::new(cli);
    command.args(["-c", "-h", "127.0.0.1", "-p", &address.port().to_string()]);
    let output = tools::run(&mut command, &input, TIMEOUT);
    let text = tools::text(&output);
    assert!(output.status.success(), "redis-cli: {text}");
    let answers = text.lines().filter(|l| !l.is_empty() && !l.starts_with("->"));
    let expected = (0..KEYS).flat_map(|n| ["OK".to_owned(), format!("value-{n}")]);
    assert!(answers.eq(expected), "redis-cli: {text}");
    println!("redis-cli -c: {KEYS} keys set and got");
}

/// redis-cli asks every node for its map and compares them.
fn redis_cli_check(address: SocketAddr) {
    let Some(cli) = tools::find("redis-cli") else {
        return;
    };
    let mut command = Command::new(cli);
    let output =
        tools::run(command.args(["--cluster", "check", &address.to_string()]), "", TIMEOUT);
    let text = tools::text(&output);
    assert!(output.status.success(), "redis-cli --cluster check: {text}");
    for content in ["All nodes agree about slots configuration", "All 16384 slots covered"] {
        assert!(text.contains(content), "redis-cli --cluster check: {text}");
    }
    assert!(!text.contains("[ERR]") && !text.contains("[WARNING]"), "{text}");
}

/// redis-benchmark, which takes error replies for successes: so the servers are asked as well.
fn redis_benchmark(cluster: &Cluster) {
    let Some(benchmark) = tools::find("redis-benchmark") else {
        return;
    };
    let before =
        (total(cluster, "total_commands_processed"), total(cluster, "total_error_replies"));
    let port = cluster.client(1).port().to_string();
    let mut command = Command::new(benchmark);
    command
        .args(["-h", "127.0.0.1", "-p", &port, "--cluster", "-t", "set,get,incr", "-q"])
        .args(["-n", "10000", "-c", "50", "-P", "16", "-d", "128"]);
    let output = tools::run(&mut command, "", TIMEOUT);
    let text = tools::text(&output).replace('\r', "\n");
    assert!(output.status.success(), "redis-benchmark: {text}");
    let rates: Vec<&str> = text.lines().filter(|l| l.contains("requests per second")).collect();
    assert_eq!(rates.len(), 3, "redis-benchmark: {text}");
    let refused = text.to_lowercase();
    assert!(!refused.contains("error") && !refused.contains("err "), "redis-benchmark: {text}");
    let commands = total(cluster, "total_commands_processed") - before.0;
    let errors = total(cluster, "total_error_replies") - before.1;
    println!("redis-benchmark: {commands} commands, {errors} error replies\n{}", rates.join("\n"));
    assert!(commands >= 30_000, "only {commands} commands came in");
    assert_eq!(errors, 0, "redis-benchmark was given error replies");
}

#[test]
fn tools_of_redis_work_unchanged() {
    let cluster = Cluster::start_small("tools");
    redis_cli(cluster.client(2));
    redis_cli_check(cluster.client(3));
    redis_benchmark(&cluster);
}

#[test]
fn redis_py_sees_what_its_model_says() {
    let cluster = Cluster::start_small("redis-py");
    redis_py(cluster.client(1));
}

#[test]
fn ioredis_sees_what_its_model_says() {
    let Some((node, modules)) = tools::node_with_ioredis() else {
        return;
    };
    let cluster = Cluster::start_small("ioredis");
    let mut command = Command::new(node);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/mixed_operations.js");
    command
        .arg(script)
        .args([&cluster.client(1).port().to_string(), &scaled(2000_u32).to_string()]);
    let output = tools::run(command.env("NODE_PATH", modules), "", TIMEOUT);
    let text = tools::text(&output);
    assert!(output.status.success(), "ioredis: {text}");
    print!("ioredis: {text}");
}

#[test]
fn the_redis_crate_sees_what_it_wrote() {
    const KEYS: i64 = 400;
    let cluster = Cluster::start_small("redis-rs");
    let nodes = cluster.layout.clients.iter().map(|a| format!("redis://{a}"));
    let client = ClusterClient::new(nodes.collect::<Vec<_>>()).unwrap();
    let mut connection = client.get_connection().unwrap();
    for n in 0..KEYS {
        let () = connection.set(format!("rs:{n}"), format!("value {n}")).unwrap();
        let count: i64 = connection.incr("rs:count", 1).unwrap();
        assert_eq!(count, n + 1);
    }
    for n in 0..KEYS {
        let value: String = connection.get(format!("rs:{n}")).unwrap();
        assert_eq!(value, format!("value {n}"));
    }
    let gone: i64 = connection.del("rs:0").unwrap();
    let nothing: Option<String> = connection.get("rs:0").unwrap();
    assert_eq!((gone, nothing), (1, None));
    println!("redis crate: {} operations", 3 * KEYS + 2);
}
