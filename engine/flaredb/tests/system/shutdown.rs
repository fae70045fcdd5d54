//! Process exit after a WAL failure, on request, and at the end of a load run.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use test_support::ports::dev_port;
use test_support::process::Process;
use test_support::resp::connect;
use test_support::temp_dir;

use crate::support::node::PROGRAM;

/// Reads the child's output up to a line that contains `wanted`.
fn read_until(child: &mut Child, wanted: &str) -> BufReader<std::process::ChildStdout> {
    let mut output = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    while !line.contains(wanted) {
        line.clear();
        assert!(
            output.read_line(&mut line).unwrap() > 0,
            "the node exited before printing {wanted}"
        );
    }
    output
}

#[test]
fn a_failed_log_ends_the_node_in_one_sentence() {
    let dir = tempfile::tempdir().unwrap();
    let port = dev_port();
    let nodes = format!("1=127.0.0.1:{}/127.0.0.1:{port}", port + 10_000);
    // Ignoring SIGXFSZ makes a write past the file size limit fail instead of killing the node.
    let script = format!(
        "trap '' XFSZ; exec {PROGRAM} start --node 1 --cluster ends --nodes {nodes} \
         --data {} --cores 1 --pin false --log error --log-sync dsync --segment-bytes 4MB",
        dir.path().display()
    );
    let mut command = Command::new("sh");
    command.args(["-c", &script]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let _output = read_until(&mut child, "is up");
    let mut client = connect(([127, 0, 0, 1], port).into());
    assert_eq!(client.run_exact("SET k v"), "+OK");
    // A WAL writes once more when it becomes idle. The write that fails must be the client's.
    std::thread::sleep(Duration::from_millis(300));
    let pid = child.id().to_string();
    let limited = Command::new("prlimit").args(["--pid", &pid, "--fsize=4096"]).status().unwrap();
    assert!(limited.success());
    // The failed write may have reached the disk.
    assert_eq!(client.run("SET k w").error_code(), Some("UNCERTAIN"));
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let printed = String::from_utf8(output.stderr).unwrap();
    let own: Vec<&str> = printed.lines().filter(|line| line.starts_with("flaredb: ")).collect();
    assert_eq!(own, ["flaredb: a core of node 1 has failed, so the node is stopping; see the log"]);
    assert!(!printed.contains('\u{1b}'), "redirected output has colour codes");
}

#[test]
fn a_load_ends_with_a_table_and_an_interrupt_ends_it_at_once() {
    let port = dev_port();
    let dev = |load: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command.args(["dev", "--port", &port.to_string()]).args(load);
        command
    };
    let output = dev(&["--load", "1500ms"]).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    assert!(printed.contains(&format!("connect: redis-cli -c -p {port}\n")), "{printed}");
    assert_eq!(printed.matches(" wal writes/s").count(), 2, "{printed}");
    assert!(
        printed.contains("p50 ms") && printed.contains("\n  all ") && printed.contains("errors ")
    );
    // This load outlasts the wait for the exit.
    let directory = temp_dir();
    let mut process = Process::spawn(dev(&["--load", "1h"]), &directory.path().join("dev.log"));
    process.wait_for_output("ops/s");
    process.signal(libc::SIGINT);
    let intervals = |process: &Process| process.output().matches(" wal writes/s").count();
    let before = intervals(&process);
    assert!(process.wait().success() && process.output().contains("shutting down"));
    assert!(intervals(&process) <= before + 2, "the load went on: {}", process.output());
}

#[test]
fn a_load_finishes_although_its_output_is_closed() {
    let mut command = Command::new(PROGRAM);
    command.args(["dev", "--nodes", "1", "--load", "1s", "--port", &dev_port().to_string()]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    assert!(child.wait().unwrap().success());
}
