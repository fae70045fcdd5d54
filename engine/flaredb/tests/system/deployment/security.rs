//! Generated secrets and certificates, turning peer TLS on, and the protection of the HTTP port.

use std::os::unix::fs::PermissionsExt as _;

use test_support::certs::Authority;
use test_support::http;
use test_support::ports;
use test_support::resp::text;

use super::*;
use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::node::metric;

/// Runs `generate certs` for `node.toml` in `dir`.
fn generate(dir: &Path, flags: &[&str]) -> (i32, String) {
    run(flaredb_in(dir).args(["generate", "certs"]).args(flags))
}

#[test]
fn a_running_cluster_turns_tls_on_node_by_node() {
    let (mut cluster, site) = (Cluster::prepare("rolling"), Site::new());
    cluster.layout.cores = 2;
    cluster.start_all();
    fs::write(site.path("node.toml"), cluster.layout.toml(1, &site.path("data"))).unwrap();
    shows(&generate(site.dir.path(), &[]).1, "node-3.pem for node-3.rolling, 127.0.0.1");
    let start = |cluster: &mut Cluster, node: usize, optional: &str| {
        let mut command = cluster.command(node);
        let path = command.get_args().last().unwrap().to_owned();
        let tls =
            format!("[tls]\nca = 'ca.pem'\ncert = 'node-{node}.pem'\nkey = 'node-{node}.key'");
        fs::write(&path, fs::read_to_string(&path).unwrap() + &tls).unwrap();
        command.current_dir(site.path("certs")).args(["--tls-optional", optional]);
        cluster.run(node, command);
    };
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for (round, optional) in ["true", "false"].into_iter().enumerate() {
        for node in 1..=3 {
            cluster.process(node).terminate();
            start(&mut cluster, node, optional);
            // Every replica must be current, so all pairs of nodes are connected.
            let key = format!("{round}-{node}");
            assert_eq!(client.retry(&["SET", &key, "v"]), text("OK"));
            for other in 1..=3 {
                let words = format!("node safe-to-stop {other}");
                wait_for(&words, || cluster.admin(node, &words).is_ok());
            }
        }
    }
    assert_eq!(client.retry(&["GET", "0-1"]), text("v"));

    // A node with a member's ID but without its certificate is now refused.
    cluster.process(1).terminate();
    let count = |cluster: &mut Cluster| cluster.process(2).output().matches("rejected").count();
    let before = count(&mut cluster);
    cluster.start_node(1);
    wait_for("the refusal", || count(&mut cluster) > before);
    assert!(!cluster.process(1).output().contains("peer connected"));
}

#[test]
fn certificates_are_added_and_renewed_under_the_same_ca() {
    let site = Site::new();
    let configure = |cluster: &str, ids: &[u64]| {
        let node = |id| format!("[[nodes]]\nid = {id}\npeer = '[::1]:1'\nclient = '0.0.0.0:2'\n");
        let nodes = String::from_iter(ids.iter().map(node));
        fs::write(site.path("node.toml"), format!("cluster = '{cluster}'\n{nodes}")).unwrap();
    };
    let read = |name: &str| fs::read(site.path("certs").join(name)).unwrap();
    let files = || ["ca.pem", "node-1.key", "node-1.pem"].map(read);
    configure("my cluster", &[1]);
    shows(&generate(site.dir.path(), &[]).1, "--domain");
    configure("site", &[1]);
    assert_eq!(generate(site.dir.path(), &[]).0, 0);
    for key in ["certs/ca.key", "certs/node-1.key"] {
        assert_eq!(fs::metadata(site.path(key)).unwrap().permissions().mode() & 0o77, 0);
    }
    let first = files();
    configure("site", &[1, 2]);
    shows(&generate(site.dir.path(), &["--hosts", "lb"]).1, "for node-2.site, ::1, lb");
    assert_eq!(files(), first);
    assert_eq!(generate(site.dir.path(), &["--renew"]).0, 0);
    assert!(files()[..2] == first[..2] && files()[2] != first[2]);

    fs::write(site.path("certs/ca.pem"), Authority::new().pem()).unwrap();
    let (code, output) = generate(site.dir.path(), &["--renew"]);
    assert!(code == 1 && output.contains("not made by this command"), "{output}");
}

#[test]
fn a_peer_port_beyond_loopback_is_refused_unless_it_is_protected_or_declared_insecure() {
    let site = Site::new();
    let create = || run(flaredb_in(site.dir.path()).args(["generate", "secret", "secret"]));
    assert_eq!(create().0, 0);
    shows(&create().1, "it exists, and is kept");
    assert_eq!(fs::metadata(site.path("secret")).unwrap().permissions().mode() & 0o777, 0o600);
    let (secret, tls) =
        ("cluster_secret_file = 'secret'", "tls = { cert = 'a', key = 'b', ca = 'c' }");
    let refusal = "`flaredb generate secret cluster-secret`";
    for (bind, more, expected_code, message) in [
        ("127.0.0.1:1", "", 0, None),
        ("0.0.0.0:1", "password = 'b71f09c2'", 2, Some(refusal)),
        ("0.0.0.0:1", secret, 0, None),
        ("0.0.0.0:1", &format!("{secret}\nauto_join = 'db-{{ordinal}}.test'"), 0, None),
        ("0.0.0.0:1", tls, 0, None),
        ("0.0.0.0:1", &format!("{secret}\n{tls}"), 2, Some("remove one")),
        ("0.0.0.0:1", "cluster_secret_file = ''", 2, Some("flaredb generate secret")),
        ("0.0.0.0:1", "insecure_peers = true", 0, Some("warning: `insecure_peers` is set")),
    ] {
        let settings = format!("listen_peer = '{bind}'\n{more}");
        let (code, output) =
            run(site.command(flaredb_in(site.dir.path()), &settings).arg("--check"));
        assert_eq!(code, expected_code, "{output}");
        assert!(message.map_or(!output.contains("warning"), |it| output.contains(it)), "{output}");
    }

    // The wildcard is bound in a network namespace that has only loopback.
    let script = "ip link set lo up || exit; \"$0\" \"$@\" & \
                  until \"$0\" status --at 127.0.0.1:9700; do kill -0 $! || exit; sleep 0.2; done; \
                  kill $!; wait $!";
    if !Command::new("unshare")
        .args(["--net", "ip", "link", "set", "lo", "up"])
        .output()
        .is_ok_and(|o| o.status.success())
    {
        return test_support::skip("cannot make a network namespace");
    }
    let start = |more: &str| {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", script, PROGRAM]);
        let settings = format!("http = '127.0.0.1:9700'\nlisten_peer = '0.0.0.0:7100'\n{more}");
        tools::text(&tools::run(&mut site.command(command, &settings), "", TIMEOUT))
    };
    shows(&start(""), refusal);
    assert!(!site.path("data").exists());
    shows(&start("insecure_peers = true"), "node 1: `insecure_peers` is set");
}

#[test]
fn a_certificate_that_ends_tomorrow_is_reported() {
    let (site, http) = (Site::new(), ports::address());
    let files = "cert = 'certs/node-1.pem', key = 'certs/node-1.key'";
    let settings = format!("http = '{http}'\ntls = {{ {files}, ca = 'certs/ca.pem' }}");
    let mut check = site.command(flaredb_in(site.dir.path()), &settings);
    assert_eq!(generate(site.dir.path(), &["--days", "1"]).0, 0);
    shows(&run(check.arg("--check")).1, "warning: the peer certificate or its CA expires at");
    let _node = site.start(flaredb_in(site.dir.path()), &settings);
    let (_, status) = run(flaredb().args(["status", "--at", &http.to_string()]));
    shows(&status, "node 1: the peer certificate or its CA expires at");
    let expiry = metric(http, "certificate_expiry_timestamp_seconds").unwrap();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    assert!((now..now + 2 * 86_400).contains(&expiry), "{expiry}");
}

#[test]
fn the_http_port_needs_its_password_and_tls_except_for_probes() {
    let (site, http) = (Site::new(), ports::address());
    let settings = format!("http = '{http}'\nhttp_password = 'pass:word'\n");
    let status = |password: &str, flags: &[&str]| {
        let mut command = flaredb_in(site.dir.path());
        command.args(["status", "--at", &http.to_string()]).args(flags);
        run(command.env("FLAREDB_HTTP_PASSWORD", password)).1
    };
    let assert_codes = |headers: &[(&str, &str)], code: u16| {
        let status = |path| http::get(path).headers(headers).send(http).unwrap().0;
        assert_eq!(["/", "/metrics", "/v1/state"].map(status), [code; 3]);
        assert_eq!(status("/livez"), 200);
        wait_for("readiness", || status("/readyz") == 200);
    };
    let bearer = &[("Authorization", "Bearer pass:word"), ("Host", "db.example")];

    let mut node = site.start(flaredb(), &settings);
    assert_codes(&[], 401);
    for wrong in ["Bearer pass", "Basic ?"] {
        assert_codes(&[("Authorization", wrong)], 401);
    }
    assert_codes(bearer, 200);
    shows(&status("wrong", &[]), "FLAREDB_HTTP_PASSWORD");
    shows(&status("pass:word", &[]), "1 of 1 nodes reachable");
    node.terminate();

    assert_eq!(generate(site.dir.path(), &[]).0, 0);
    let tls = "http_tls = { cert = 'certs/node-1.pem', key = 'certs/node-1.key' }";
    let _node = site.start(flaredb_in(site.dir.path()), &(settings + tls));
    assert_codes(bearer, 403);
    shows(&status("pass:word", &[]), "--cacert");
    shows(&status("wrong", &["--cacert", "certs/ca.pem"]), "FLAREDB_HTTP_PASSWORD");
    shows(&status("pass:word", &["--cacert", "certs/ca.pem"]), "1 of 1 nodes reachable");
}

#[test]
fn a_password_file_loses_its_byte_order_mark_and_a_final_space_gets_a_warning() {
    let site = Site::new();
    fs::write(site.path("secret"), "\u{feff}b71f09c2 \r\n").unwrap();
    let start = || site.command(flaredb_in(site.dir.path()), "password_file = 'secret'");
    let warning = "the password in `password_file` ends with a space";
    shows(&run(start().arg("--check")).1, warning);
    let mut node = Process::spawn(start(), &site.path("log"));
    node.wait_for_output(warning);
    wait_for("the password is accepted", || {
        ask(site.client, &["AUTH", "b71f09c2 "]).is_ok_and(|reply| reply.to_string() == "OK")
    });
    let mut admin = flaredb();
    admin.args(["admin", "--at", &site.client.to_string(), "node", "list"]);
    let (code, output) = run(admin.env("FLAREDB_PASSWORD_FILE", site.path("secret")));
    assert_eq!(code, 0, "{output}");
    shows(&output, "the password in `FLAREDB_PASSWORD_FILE` ends with a space");
}
