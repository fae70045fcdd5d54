//! Certificate rotation on running nodes, the log of refused certificates, and the warnings of
//! their expiry.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use test_support::certs::{Authority, present_with_openssl, write_with_openssl};
use test_support::process::{run, try_run};
use test_support::wait::{wait_for, wait_for_async};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore};

use crate::support::cluster::{Cluster, Kind, PROGRAM, etcdctl, tls_setting};

/// Whether mutual TLS succeeds for a client that trusts this CA and has a certificate from it.
fn can_connect(authority: &Authority, server: SocketAddr) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem().as_bytes()).unwrap()).unwrap();
    let [cert, key] = authority.sign(&["client"]).map(String::into_bytes);
    let cert = CertificateDer::from_pem_slice(&cert).unwrap();
    let key = PrivateKeyDer::from_pem_slice(&key).unwrap();
    #[allow(deprecated, reason = "its replacement needs the ring provider, deprecated as well")]
    let config = ClientConfig::builder().with_root_certificates(roots);
    let config = Arc::new(config.with_client_auth_cert(vec![cert], key).unwrap());
    let mut tls = ClientConnection::new(config, server.ip().into()).unwrap();
    let mut stream = test_support::connect(server);
    let is_connected = tls.complete_io(&mut stream).is_ok();
    // With TLS 1.3 a client learns that its certificate was rejected only at its next read.
    tls.send_close_notify();
    is_connected && tls.complete_io(&mut stream).is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_and_nodes_go_by_the_files_that_are_there_now() {
    let mut cluster = Cluster::prepare(Kind::ChainFire, 2, "");
    cluster.name = "test";
    let (old, new, address) = (Authority::new(), Authority::new(), cluster.clients[0]);
    let clients = old.write_files("127.0.0.1", cluster.dir.path());
    let mut servers = Vec::new();
    for member in 0..2 {
        let peer = old.write_files(&format!("node-{}.test", member + 1), cluster.dir.path());
        cluster.settings = tls_setting("tls", &peer) + &tls_setting("client_tls", &clients);
        servers.push(cluster.serve(member).await);
    }
    wait_for_async("a leader is elected", async || servers[0].status().leader.is_some()).await;
    assert!(can_connect(&old, address) && !can_connect(&new, address));

    // The server keeps its certificate if the new one lacks its key, has expired, or has the wrong
    // name or issuer.
    fs::write(&clients[0], &new.sign(&["127.0.0.1"])[0]).unwrap();
    tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
    assert!(can_connect(&old, address));
    let expired = old.sign_for_years(&["127.0.0.1"], 2000..2001);
    for [cert, key] in [expired, old.sign(&["127.0.0.2"]), new.sign(&["127.0.0.1"])] {
        fs::write(&clients[0], cert).unwrap();
        fs::write(&clients[1], key).unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
        assert!(can_connect(&old, address));
    }
    new.write_files("127.0.0.1", cluster.dir.path());
    wait_for_async("the new certificate is served", async || can_connect(&new, address)).await;
    assert!(!can_connect(&old, address));

    // The second node restarts and trusts only the new CA, so the first must reload its files.
    for name in ["node-1.test", "node-2.test"] {
        new.write_files(name, cluster.dir.path());
    }
    servers.pop().unwrap().shutdown().await;
    wait_for_async("the leader is lost", async || servers[0].status().leader.is_none()).await;
    servers.push(cluster.serve(1).await);
    wait_for_async("a leader is elected", async || servers[0].status().leader.is_some()).await;
}

#[test]
fn a_refused_certificate_is_logged_with_its_cause() {
    let mut cluster = Cluster::prepare(Kind::ChainFire, 1, "");
    let dir = cluster.dir.path().to_owned();
    let Some(()) = write_with_openssl(&dir) else { return };
    let files = ["self.pem", "self.key", "self.pem"].map(|name| dir.join(name));
    cluster.settings = tls_setting("tls", &files) + &tls_setting("client_tls", &files);
    cluster.name = "test";
    cluster.boot(0);
    for (port, address) in [("client", cluster.clients[0]), ("peer", cluster.peers[0])] {
        wait_for("the refusal is logged", || {
            present_with_openssl(&dir, "old", address);
            cluster.log(0).contains(&format!("{port} port: the certificate is of X.509 version 1"))
        });
    }
}

#[test]
fn certificates_that_end_tomorrow_show_in_the_check_the_status_and_a_metric() {
    let Some(_) = test_support::find("openssl").and(test_support::find("etcdctl")) else { return };
    let Some(curl) = test_support::find("curl") else { return };
    let mut cluster = Cluster::prepare(Kind::ChainFire, 1, "");
    cluster.name = "test";
    let issue = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 1 -subj /CN=a \
                 -addext subjectAltName=DNS:node-1.test,IP:127.0.0.1 -keyout a.key -out a.pem \
                 -addext basicConstraints=CA:FALSE";
    run(Command::new("openssl").args(issue.split_whitespace()).current_dir(&cluster.dir));
    let files = ["a.pem", "a.key", "a.pem"].map(|name| cluster.dir.path().join(name));
    let [cert, key, _] = &files;
    cluster.settings =
        tls_setting("tls", &files) + &format!("client_tls = {{ cert = {cert:?}, key = {key:?} }}");
    let assert_warns = |text: String| {
        for port in ["peer", "client"] {
            assert!(text.contains(&format!("the {port} certificate or its CA expires")), "{text}");
        }
    };
    assert_warns(cluster.check(0).unwrap());

    cluster.boot(0);
    let url = format!("https://{}", cluster.clients[0]);
    let mut status = etcdctl(&url, "endpoint status --cacert");
    status.arg(cert);
    assert_warns(wait_for("the status is shown", || try_run(&mut status)));
    let metric = "chainfire_certificate_expiry_timestamp_seconds";
    let page = run(Command::new(curl).args(["-sSk", "--noproxy", "*"]).arg(url + "/metrics"));
    let expiry = page.lines().find_map(|line| line.strip_prefix(metric)?.trim().parse().ok());
    let tomorrow = UNIX_EPOCH.elapsed().unwrap().as_secs() + 86_400;
    assert!((tomorrow - 3600..=tomorrow).contains(&expiry.unwrap()), "{page}");

    let rules = run(Command::new(PROGRAM).args(["generate", "alerts"]));
    assert!(rules.contains(metric), "{rules}");
    let words = rules.split(|it: char| !it.is_alphanumeric() && it != '_');
    for name in words.filter(|word| word.starts_with("chainfire_") || word.starts_with("etcd_")) {
        assert!(page.contains(&format!("\n{name} ")), "an alert uses the unknown metric {name}");
    }
    if let Some(promtool) = test_support::find("promtool") {
        fs::write(cluster.dir.path().join("alerts.yml"), rules).unwrap();
        run(Command::new(promtool)
            .args(["check", "rules", "alerts.yml"])
            .current_dir(&cluster.dir));
    }
}
