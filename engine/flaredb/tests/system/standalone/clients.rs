//! Unmodified clients without cluster support, with their default settings.

use std::net::SocketAddr;
use std::process::Command;

use super::{TIMEOUT, start};
use crate::support::node::info_number;
use crate::support::tools;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/standalone");

/// Runs a script that asserts the replies it gets, and prints the versions it used.
fn run_script(command: &mut Command, script: &str, addr: SocketAddr) {
    command.arg(format!("{SCRIPTS}/{script}")).arg(format!("redis://{addr}"));
    let output = tools::run(command, "", TIMEOUT);
    assert!(output.status.success(), "{script}: {}", tools::text(&output));
    print!("{}", tools::text(&output));
}

#[test]
fn redis_cli_needs_no_cluster_mode() {
    let Some(cli) = tools::find("redis-cli") else { return };
    let cluster = start("redis-cli");
    let run = |node: usize, arguments: &[&str], input: &str| {
        let mut command = Command::new(&cli);
        command.args(["-p", &cluster.standalone_addr(node).port().to_string()]).args(arguments);
        let output = tools::run(&mut command, input, TIMEOUT);
        assert!(output.status.success(), "{}", tools::text(&output));
        tools::text(&output)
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
    let Some(python) = tools::python_with("django", &[tools::DJANGO, tools::REDIS_PY]) else {
        return;
    };
    let cluster = start("python");
    run_script(&mut Command::new(python), "clients.py", cluster.standalone_addr(1));
}

#[test]
fn node_redis_and_keyv_work() {
    let packages = [tools::NODE_REDIS, tools::KEYV[0], tools::KEYV[1]];
    let Some((node, modules)) = tools::node_with("keyv", &packages) else { return };
    let cluster = start("javascript");
    let mut command = Command::new(node);
    run_script(command.env("NODE_PATH", modules), "clients.js", cluster.standalone_addr(2));
}
