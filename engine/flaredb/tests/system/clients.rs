//! Unmodified third-party Redis clients against a cluster.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::process::Command;

use redis::Commands as _;
use redis::cluster::ClusterClient;
use test_support::settings::scaled;

use crate::support::cluster::Cluster;
use crate::support::tools;

/// Runs a script that checks every reply against its own model.
fn run_mixed_operations(mut script: Command, operations: u32) {
    let cluster = Cluster::start_small("mixed-operations");
    script.arg(cluster.client(1).port().to_string()).arg(scaled(operations).to_string());
    print!("{}", tools::try_run(&mut script, "").unwrap());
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
    let text = tools::try_run(&mut command, &input).unwrap();
    let replies = text.lines().filter(|l| !l.is_empty() && !l.starts_with("->"));
    let expected = (0..KEYS).flat_map(|n| ["OK".to_owned(), format!("value-{n}")]);
    assert!(replies.eq(expected), "redis-cli: {text}");
    println!("redis-cli -c: {KEYS} keys set and got");
}

/// redis-cli asks every node for its map and compares them.
fn redis_cli_check(address: SocketAddr) {
    let Some(cli) = tools::find("redis-cli") else {
        return;
    };
    let mut command = Command::new(cli);
    command.args(["--cluster", "check", &address.to_string()]);
    let text = tools::try_run(&mut command, "").unwrap();
    for content in ["All nodes agree about slots configuration", "All 16384 slots covered"] {
        assert!(text.contains(content), "redis-cli --cluster check: {text}");
    }
    assert!(!text.contains("[ERR]") && !text.contains("[WARNING]"), "{text}");
}

/// redis-benchmark counts error replies as successes, so this checks the servers' counters too.
fn redis_benchmark(cluster: &Cluster) {
    let Some(benchmark) = tools::find("redis-benchmark") else {
        return;
    };
    let before = (cluster.total("total_commands_processed"), cluster.total("total_error_replies"));
    let port = cluster.client(1).port().to_string();
    let mut command = Command::new(benchmark);
    command
        .args(["-h", "127.0.0.1", "-p", &port, "--cluster", "-t", "set,get,incr", "-q"])
        .args(["-n", "10000", "-c", "50", "-P", "16", "-d", "128"]);
    let text = tools::try_run(&mut command, "").unwrap().replace('\r', "\n");
    let rates: Vec<&str> = text.lines().filter(|l| l.contains("requests per second")).collect();
    assert_eq!(rates.len(), 3, "redis-benchmark: {text}");
    let refused = text.to_lowercase();
    assert!(!refused.contains("error") && !refused.contains("err "), "redis-benchmark: {text}");
    let commands = cluster.total("total_commands_processed") - before.0;
    let errors = cluster.total("total_error_replies") - before.1;
    println!("redis-benchmark: {commands} commands, {errors} error replies\n{}", rates.join("\n"));
    assert!(commands >= 30_000, "only {commands} commands came in");
    assert_eq!(errors, 0, "redis-benchmark was given error replies");
}

/// The crate `redis` reads what it has written.
fn redis_crate(cluster: &Cluster) {
    const KEYS: i64 = 400;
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

#[test]
fn tools_of_redis_and_the_redis_crate_work_unchanged() {
    let cluster = Cluster::start_small("tools");
    redis_cli(cluster.client(2));
    redis_cli_check(cluster.client(3));
    redis_benchmark(&cluster);
    redis_crate(&cluster);
}

#[test]
fn redis_py_sees_what_its_model_says() {
    let Some(script) = tools::redis_py("support/mixed_operations.py") else { return };
    run_mixed_operations(script, 1500);
}

#[test]
fn ioredis_sees_what_its_model_says() {
    let Some(script) = tools::ioredis("support/mixed_operations.js") else { return };
    run_mixed_operations(script, 1000);
}
