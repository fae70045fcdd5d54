//! Unmodified clients without cluster support, with their default settings.

use std::net::SocketAddr;
use std::process::Command;

use crate::support::cluster::Cluster;
use crate::support::node::info_number;
use crate::support::tools;

/// Runs a script that asserts the replies it gets, and prints the versions it used.
fn run_script(mut script: Command, addr: SocketAddr) {
    print!("{}", tools::try_run(script.arg(format!("redis://{addr}")), "").unwrap());
}

#[test]
fn redis_cli_needs_no_cluster_mode() {
    let Some(cli) = tools::find("redis-cli") else { return };
    let cluster = Cluster::start_standalone("redis-cli");
    let run = |node: usize, arguments: &[&str], input: &str| {
        let mut command = Command::new(&cli);
        command.args(["-p", &cluster.standalone_addr(node).port().to_string()]).args(arguments);
        tools::try_run(&mut command, input).unwrap()
    };
    let input = "MSET a 1 b 2 c 3\nINCR b\nRENAME c d\nMGET a b d\nMULTI\nINCR a\nDEL b\nEXEC\n";
    assert_eq!(run(1, &[], input), "OK\n3\nOK\n1\n3\n3\nOK\nQUEUED\nQUEUED\n2\n1\n");
    let input: String = (0..100).map(|n| format!("SET key:{n} {n}\r\n")).collect();
    assert!(run(2, &["--pipe"], &input).contains("errors: 0, replies: 100"));
    assert_eq!(run(3, &["--scan", "--pattern", "key:*"], "").lines().count(), 100);
    assert!(run(3, &["--bigkeys"], "").contains("Sampled 102 keys"));
    for node in 1..=3 {
        assert_eq!(info_number(cluster.client(node), "redirects"), 0);
    }
}

#[test]
fn redis_py_and_the_django_cache_work() {
    let (packages, path) = ([tools::DJANGO, tools::REDIS_PY], "extended/standalone_clients.py");
    let Some(script) = tools::python("django", &packages, path) else { return };
    let cluster = Cluster::start_standalone("python");
    run_script(script, cluster.standalone_addr(1));
}

#[test]
fn node_redis_and_keyv_work() {
    let packages = [tools::NODE_REDIS, tools::KEYV[0], tools::KEYV[1]];
    let Some(script) = tools::node("keyv", &packages, "extended/standalone_clients.js") else {
        return;
    };
    let cluster = Cluster::start_standalone("javascript");
    run_script(script, cluster.standalone_addr(2));
}
