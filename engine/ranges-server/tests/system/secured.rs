//! Three processes from one file, with tokens, generated certificates and scheduled backups.

use std::fs;
use std::path::Path;
use std::process::Command as Shell;

use ranges::remote::{ConnectError, ConnectOptions, connect};
use test_support::ports::port_with;
use test_support::process::run as run_tool;
use test_support::wait::wait_for;

use crate::node::{curl, refusal, run, spawn};
use crate::service::{Command, Store};

const MARKUP: &str = "<script>document.title='x'</script><b>";

/// Adapts the example to this machine. Returns the first port for remote clients.
fn configure(dir: &Path) -> u16 {
    let port = port_with(&[1, 2, 100, 101, 102, 200, 201, 202]);
    let mut text = run(dir, "generate config").unwrap();
    for node in 1..=3 {
        text = text.replace(
            &format!("db-{node}.example:7800"),
            &format!("localhost:{}", port + 99 + node),
        );
    }
    let text = text.replace("/etc/range-store/", "").replace("/var/lib/range-store/", "{node}/");
    let text = text.replace("\"6h\"", "\"1s\"").replace("keep = 7", "keep = 2\ncores = 1");
    fs::write(dir.join("node.toml"), text).unwrap();
    fs::write(dir.join("client.token"), "\u{feff}of-client \r\n").unwrap();
    fs::write(dir.join("operator.token"), "of-operator\n").unwrap();
    let check = || run(dir, "start --config node.toml --node 2 --check");
    assert!(check().unwrap_err().starts_with("2: "));
    run(dir, "generate certs --out .").unwrap();
    assert!(check().unwrap().contains("is valid"));
    let text = fs::read_to_string(dir.join("node.toml")).unwrap();
    fs::write(dir.join("mixed.toml"), text.replace("node-{node}", "node-1")).unwrap();
    let error = run(dir, "start --config mixed.toml --node 2 --check").unwrap_err();
    assert!(error.contains("node-2.shop"), "{error}");
    port
}

#[test]
fn tokens_and_tls_guard_a_cluster_that_backs_itself_up() {
    let Some(_) = test_support::find("curl") else { return };
    let dir = test_support::temp_dir();
    let (port, ca) = (configure(dir.path()), dir.path().join("ca.pem"));
    let start = |node| {
        let line = format!("start --config node.toml --node {node} --zone <i>\u{1b}[2J{node}");
        spawn(dir.path(), &line, "is up")
    };
    let mut nodes = [3, 2, 1].map(start);
    let operate = |line: &str| run(dir.path(), &format!("{line} --config node.toml"));
    let (plain, ca_text) = (format!("http://localhost:{}", port + 200), ca.to_str().unwrap());
    let send = |token: &str, path: &str, more: &[&str]| {
        let credentials = ["--cacert", ca_text, "-H", &format!("Authorization: Bearer {token}")];
        curl(&format!("{}{path}", plain.replace("http", "https")), &[&credentials, more].concat())
    };
    wait_for("node 1 is ready", || curl(&format!("{plain}/readyz"), &[]).0 == 200);

    assert_eq!(refusal(curl(&format!("{plain}/v1/read/a"), &[])).0, 403);
    assert_eq!(refusal(send("wrong", "/v1/read/a", &[])).0, 401);
    for token in ["of-client", "of-operator"] {
        assert_eq!(send(token, "/v1/write/a", &["-d", r#"{"put": "1"}"#]).0, 200);
    }
    for path in ["/", "/metrics", "/v1/status"] {
        assert_eq!([send("of-client", path, &[]).0, send("of-operator", path, &[]).0], [403, 200]);
    }
    let help = run(dir.path(), "admin --help").unwrap();
    let calls = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    let calls = calls.take_while(|line| !line.is_empty()).filter_map(|it| it.split(' ').nth(2));
    for call in calls.filter(|call| !call.is_empty()).chain(["backup", "restore"]) {
        let response = send("of-client", &format!("/v1/admin/{call}"), &["-d", "{}"]);
        assert_eq!(refusal(response).0, 403, "{call}");
    }
    assert!(
        operate("status --token-file client.token").unwrap_err().contains("an operator's token")
    );

    let (address, options) = (format!("localhost:{port}"), ConnectOptions::new());
    for (options, cause) in [
        (options.clone().tls_ca(&ca), "the token is missing"),
        (options.clone().tls_ca(&ca).token("wrong"), "the token is wrong"),
        (options.clone().token("of-client"), "requires TLS"),
    ] {
        let error = connect::<Store>(&address, options).wait().unwrap_err();
        assert!(matches!(&error, ConnectError::Refused(text) if text.contains(cause)), "{error}");
    }
    let foreign = dir.path().join("foreign.pem");
    fs::write(&foreign, test_support::certs::Authority::new().pem()).unwrap();
    let error = connect::<Store>(&address, options.clone().tls_ca(foreign)).wait().unwrap_err();
    assert!(error.to_string().contains("is not signed by a trusted CA"), "{error}");
    curl(&format!("https://{address}"), &[]);
    nodes[2].wait_for_output("TLS failed on the client port: the other side does not trust");
    let client = connect::<Store>(&address, options.tls_ca(&ca).token("of-client")).wait().unwrap();
    operate(&format!("admin split {MARKUP}")).unwrap();
    check_backups(&dir.path().join("1/backups"), operate);
    check_alerts(dir.path(), &send("of-operator", "/metrics", &[]).1);
    let status =
        wait_for("the zones are known", || operate("status").ok().filter(|it| it.contains("2J3")));
    assert!(!status.contains('\u{1b}'), "{status}");

    wait_for("node 1 can stop", || curl(&format!("{plain}/safe-to-stop"), &[]).0 == 200);
    nodes[0].kill();
    assert_eq!(client.write("a", Command::Append("2".into())).wait(), Ok(Some("12".into())));
    wait_for("node 1 is needed", || curl(&format!("{plain}/safe-to-stop"), &[]).0 == 503);
    let page = send("of-operator", "/", &[]).1;
    assert!(page.contains("node 3 is down") && page.contains("&lt;script&gt;"), "{page}");
    assert!(!page.contains("<script") && !page.contains("<i>"), "{page}");
    nodes[1].terminate();
    wait_for("node 1 has no quorum", || curl(&format!("{plain}/readyz"), &[]).0 == 503);
    nodes[2].terminate();
}

fn check_backups(directory: &Path, operate: impl Fn(&str) -> Result<String, String>) {
    let names = || {
        let entries = fs::read_dir(directory).into_iter().flatten();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        Vec::from_iter(names.filter(|name| !name.ends_with(".partial")))
    };
    let first = wait_for("a backup exists", || names().pop());
    wait_for("only the newest are kept", || names().len() == 2 && !names().contains(&first));
    wait_for("the newest is intact", || {
        operate(&format!("admin verify-backup 1/backups/{}", names().iter().max().unwrap()))
    });
}

fn check_alerts(dir: &Path, metrics: &str) {
    let rules = run(dir, "generate alerts").unwrap();
    let words = rules.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    let used = Vec::from_iter(words.filter(|word| word.starts_with("range_store_")));
    assert!(used.len() > 10);
    for name in used {
        assert!(metrics.contains(&format!("# TYPE {name} ")), "no node has {name}");
    }
    fs::write(dir.join("alerts.yml"), rules).unwrap();
    if let Some(promtool) = test_support::find("promtool") {
        run_tool(Shell::new(promtool).args(["check", "rules", "alerts.yml"]).current_dir(dir));
    }
    let unit = run(dir, "generate systemd --node 2 --user root").unwrap();
    assert!(unit.contains("\nEnvironment=RANGES_NODE=2\n"), "{unit}");
    fs::write(dir.join("store.service"), unit).unwrap();
    if let Some(analyze) = test_support::find("systemd-analyze") {
        run_tool(Shell::new(analyze).arg("verify").arg(dir.join("store.service")));
    }
}
