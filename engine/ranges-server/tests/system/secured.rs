//! Three processes from one file, with generated secrets and certificates, and scheduled backups.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command as Shell;

use ranges::remote::{ConnectError, ConnectOptions, connect};
use ranges::{Error, Failure};
use test_support::ports::port_with;
use test_support::process::run as run_tool;
use test_support::wait::wait_for;

use crate::node::{curl, metric, refusal, run, secret, spawn};
use crate::service::{Command, Store};

const CLIENT: &str = "the-token-of-a-client";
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
    let check = |file: &str| run(dir, &format!("start --config {file} --node 2 --check"));
    assert!(check("node.toml").unwrap_err().starts_with("2: "));
    run(dir, "generate secret cluster.secret client.token operator.token").unwrap();
    assert_eq!(fs::metadata(dir.join("client.token")).unwrap().mode() & 0o777, 0o600);
    assert!(run(dir, "generate secret client.token").unwrap_err().contains("is kept"));
    fs::write(dir.join("client.token"), format!("\u{feff}{CLIENT} \r\n")).unwrap();
    assert!(check("node.toml").unwrap_err().starts_with("2: "));
    assert!(!run(dir, "generate certs --out . --days 1").unwrap().contains("[tls]"));
    assert!(check("node.toml").unwrap().contains("is valid"));
    check_peer_settings(dir);
    port
}

/// Checks files that have other settings in place of the secret.
fn check_peer_settings(dir: &Path) {
    let line = "start --config other.toml --node 2 --check";
    let replace_secret = |settings: &str| {
        let text = fs::read_to_string(dir.join("node.toml")).unwrap();
        let text = text.replace("cluster_secret_file = \"cluster.secret\"", settings);
        fs::write(dir.join("other.toml"), text).unwrap();
    };
    let tls = |node| {
        let files = format!("cert = 'node-{node}.pem', key = 'node-{node}.key', ca = 'ca.pem'");
        format!("tls = {{ {files}, domain = 'shop' }}")
    };
    for (settings, cause) in [
        ("listen = '0.0.0.0:1'", "`range-store generate secret "),
        ("cluster_secret_file = 'missing'", "`cluster_secret_file`"),
        (&tls(1), "node-2.shop"),
    ] {
        replace_secret(settings);
        let error = run(dir, line).unwrap_err();
        assert!(error.starts_with("2: ") && error.contains(cause), "{error}");
    }
    replace_secret(&tls(2));
    let output = spawn(dir, line, "is valid").output();
    for purpose in ["peer", "client"] {
        assert!(
            output.contains(&format!("the {purpose} certificate or its CA expires")),
            "{output}"
        );
    }
}

#[test]
fn tokens_and_tls_guard_a_cluster_that_backs_itself_up() {
    let Some(_) = test_support::find("curl") else { return };
    let dir = test_support::temp_dir();
    let (port, ca) = (configure(dir.path()), dir.path().join("ca.pem"));
    let operator = &*secret(dir.path(), "operator.token");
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
    for token in [CLIENT, operator] {
        assert_eq!(send(token, "/v1/write/a", &["-d", r#"{"put": "1"}"#]).0, 200);
    }
    for path in ["/", "/metrics", "/v1/status"] {
        assert_eq!([send(CLIENT, path, &[]).0, send(operator, path, &[]).0], [403, 200]);
    }
    let help = run(dir.path(), "admin --help").unwrap();
    let calls = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    let calls = calls.take_while(|line| !line.is_empty()).filter_map(|it| it.split(' ').nth(2));
    for call in calls.filter(|call| !call.is_empty()).chain(["backup", "restore"]) {
        let response = send(CLIENT, &format!("/v1/admin/{call}"), &["-d", "{}"]);
        assert_eq!(refusal(response).0, 403, "{call}");
    }
    assert!(
        operate("status --token-file client.token").unwrap_err().contains("an operator's token")
    );

    let (address, options) = (format!("localhost:{port}"), ConnectOptions::new());
    for (options, cause) in [
        (options.clone().tls_ca(&ca), "the token is missing"),
        (options.clone().tls_ca(&ca).token("wrong"), "the token is wrong"),
        (options.clone().token(CLIENT), "requires TLS"),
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
    let with_token = |token| connect::<Store>(&address, options.clone().tls_ca(&ca).token(token));
    let client = with_token(CLIENT).wait().unwrap();
    assert!(matches!(client.delete_keys(..).wait(), Err(Error::Failed(Failure::Forbidden(_)))));
    with_token(operator).wait().unwrap().delete_keys("x"..).wait().unwrap();
    let log = nodes.each_ref().map(|node| node.output()).concat();
    for line in [r#"refused delete_keys(""..)"#, r#"running delete_keys("x"..)"#] {
        assert!(log.contains(line), "{line}");
    }
    operate(&format!("admin split {MARKUP}")).unwrap();
    check_backups(&dir.path().join("1/backups"), operate);
    for node in 2..=3 {
        let backups = dir.path().join(format!("{node}/backups"));
        wait_for("each node has had its turn", || backups.exists());
    }
    let metrics = send(operator, "/metrics", &[]).1;
    check_alerts(dir.path(), &metrics);
    assert!(metric(&metrics, "client_certificate_expiry_timestamp_seconds") > 0);
    let expiring = "node 3: the client certificate or its CA expires";
    wait_for(expiring, || operate("status").is_ok_and(|status| status.contains(expiring)));
    let status =
        wait_for("the zones are known", || operate("status").ok().filter(|it| it.contains("2J3")));
    assert!(!status.contains('\u{1b}'), "{status}");

    wait_for("node 1 can stop", || curl(&format!("{plain}/safe-to-stop"), &[]).0 == 200);
    nodes[0].kill();
    assert_eq!(client.write("a", Command::Append("2".into())).wait(), Ok(Some("12".into())));
    wait_for("node 1 is needed", || curl(&format!("{plain}/safe-to-stop"), &[]).0 == 503);
    let page = send(operator, "/", &[]).1;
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
    let first = wait_for("a backup exists", || names().into_iter().min());
    wait_for("only the newest are kept", || names().len() == 2 && !names().contains(&first));
    wait_for("the newest is intact", || {
        let newest = directory.join(names().iter().max().unwrap());
        operate(&format!("admin verify-backup {}", newest.display()))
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
