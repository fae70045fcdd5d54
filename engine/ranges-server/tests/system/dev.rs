//! `dev`, with the clients and commands that a new user tries.

use std::process::Command as Shell;
use std::time::Duration;

use ranges::remote::{ConnectOptions, connect};
use ranges::{Client, Error, RequestId};
use test_support::ports::port_with;
use test_support::process::Process;
use test_support::wait::wait_for;

use crate::node::{curl, refusal, run, spawn};
use crate::service::{Command, Store};

#[test]
fn dev_serves_curl_remote_clients_and_operators() {
    let Some(_) = test_support::find("curl") else { return };
    let (dir, port) = (test_support::temp_dir(), port_with(&[1, 2, 100, 101, 102, 200, 201, 202]));
    let mut dev = spawn(dir.path(), &format!("dev --port {port} --data data"), "status page");
    let (base, http) = (format!("http://127.0.0.1:{}", port + 200), port + 201);
    let operate = |line: &str| run(dir.path(), &format!("{line} --http 127.0.0.1:{http}"));
    wait_for("the node is ready", || curl(&format!("{base}/readyz"), &[]).0 == 200);
    assert_eq!(operate("admin split m"), Ok("ok\n".to_owned()));

    use_curl(&base);
    let client =
        connect::<Store>(&format!("localhost:{port}"), ConnectOptions::new()).wait().unwrap();
    use_rust(&client);
    let mut watcher = Shell::new("curl");
    watcher.args(["-sN", "--noproxy", "*", &format!("{base}/v1/watch/news")]);
    let mut watcher = Process::spawn(watcher, &dir.path().join("watcher.log"));
    watcher.wait_for_output("data: null\n\n");
    client.write("news", Command::Put("a\nb".into())).wait().unwrap();
    watcher.wait_for_output("data: \"a\\nb\"\n\n");

    let status = operate("status").unwrap();
    assert!(status.contains("node 3 at") && status.contains(r#""m"..: "#), "{status}");
    assert!(operate("admin placement split_bytes=1GiB").unwrap().contains("1073741824"));
    assert!(operate("admin placement splits=1").unwrap_err().contains("unknown field `splits`"));
    assert!(operate("admin check").unwrap().contains(r#""equal_ranges": 2"#));
    assert!(operate("admin repair-time").unwrap().contains(r#""ranges": 0"#));
    wait_for("a node can stop", || operate("admin safe-to-stop 1"));
    assert!(operate("backup saved").unwrap().starts_with("done: 2 of 2 ranges"));
    assert_eq!(operate("admin verify-backup saved"), Ok("ok\n".to_owned()));
    assert!(operate("restore saved").unwrap_err().contains("range-store: cannot restore"));

    dev.terminate();
    assert!(dev.output().contains("stopped"), "{}", dev.output());
    watcher.wait_for_output("event: failed");
    assert!(operate("status").unwrap_err().contains("start the node"));
    // The client finds the cluster again.
    let _dev = spawn(dir.path(), &format!("dev --data data --port {port}"), "status page");
    assert_eq!(client.read("news", ()).wait(), Ok(Some("a\nb".into())));
}

fn use_curl(base: &str) {
    let send = |path: &str, options: &[&str]| curl(&format!("{base}/v1/{path}"), options);
    let ok = |body: &str| (200, body.to_owned());
    assert_eq!(send("write/a/b%20%FF", &["-d", r#"{"put": "1"}"#]), ok(r#""1""#));
    let id = format!("Request-Id: {}", RequestId::random());
    for _ in 0..2 {
        assert_eq!(send("write/z", &["-H", &id, "-d", r#"{"append": "x"}"#]), ok(r#""x""#));
    }
    let swap = r#"[{"key": "b", "command": {"put": "2"}},
                   {"key": "z", "command": {"swap": {"old": "y", "new": "3"}}}]"#;
    let (status, body) = send("write", &["-d", swap]);
    assert!(status == 409 && body.contains(r#""position":1"#) && body.contains("another value"));
    assert_eq!(send("read", &["-d", r#"[{"key": "b"}, {"key": [122]}]"#]), ok(r#"[null,"x"]"#));
    assert_eq!(send("read/", &[]), ok("null"));
    let first = r#"{"items":[{"key":[97,47,98,32,255],"reply":"1"}],"cursor":null}"#;
    assert_eq!(send("scan?prefix=a/", &[]), ok(first));
    assert_eq!(
        send("scan?start=b&limit=5", &[]),
        ok(r#"{"items":[{"key":"z","reply":"x"}],"cursor":null}"#)
    );
    let page: serde_json::Value = serde_json::from_str(&send("scan?limit=1", &[]).1).unwrap();
    let cursor = page["cursor"].as_str().unwrap();
    assert_eq!(send(&format!("scan?cursor={cursor}"), &[]), send("scan?start=b", &[]));
    for (path, options, expected) in [
        (
            "write/a?wait=50ms",
            &["-d", r#"{"swap": {"old": "y", "new": ""}}"#][..],
            (409, "rejected"),
        ),
        ("write/a", &["-d", r#"{"pit": "1"}"#], (400, "malformed")),
        ("write/a", &["-H", "Request-Id: 7", "-d", r#""delete""#], (400, "invalid_id")),
        ("write/a", &["-H", "Request-Id: 7-7", "-d", r#""delete""#], (410, "expired")),
        ("read/a?timeout=30", &[], (400, "malformed")),
        ("read/a?limit=1", &[], (400, "malformed")),
        ("write/a", &[], (405, "wrong_method")),
        ("reed/a", &[], (404, "not_found")),
        (
            "write/a",
            &["-H", "Origin: http://other.example", "-d", r#""delete""#],
            (403, "forbidden"),
        ),
        ("read/a", &["-H", "Host: other.example"], (403, "forbidden")),
    ] {
        let response = send(path, options);
        match expected.0 {
            410 => assert!(response.0 == 410 && response.1.contains(":true"), "{response:?}"),
            _ => assert_eq!(refusal(response), (expected.0, expected.1.to_owned()), "{path}"),
        }
    }
}

fn use_rust(client: &Client<Store>) {
    let snapshot = client.snapshot(Duration::from_secs(600)).wait().unwrap();
    let swap = Command::Swap { old: Some("xxxxxxxx".into()), new: "full".into() };
    let waiting = client.write_when_ready("count", swap, Duration::from_secs(600));
    let extend = || {
        client.transact(async |tx| {
            let count = tx.read("count", ()).await?.unwrap_or_default();
            let keys = tx.scan("n/".."n0", (), 100).await?.items.len();
            tx.write(format!("n/{keys}"), Command::Put(count.clone()));
            tx.write("count", Command::Put(count + "x"));
            Ok::<_, Error<String>>(())
        })
    };
    std::thread::scope(|scope| (0..8).for_each(|_| _ = scope.spawn(|| extend().wait().unwrap())));
    assert_eq!(waiting.wait(), Ok(Some("full".into())));
    let lengths = client.scan_all("n/".."n0", ()).reverse().into_iter();
    assert!(lengths.map(|item| item.unwrap().1.unwrap().len()).eq((0..8).rev()));
    assert_eq!(snapshot.scan_all(.., ()).into_iter().count(), 2);

    let large = "v".repeat(1 << 20);
    let writes =
        Vec::from_iter((0..20).map(|n| client.write([b'o', n], Command::Put(large.clone()))));
    assert!(writes.into_iter().all(|write| write.wait().unwrap().as_ref() == Some(&large)));
    client.delete_keys("n".."p").wait().unwrap();
    assert_eq!(client.read_many([("n/0", ()), ("z", ())]).wait(), Ok(vec![None, Some("x".into())]));
}
