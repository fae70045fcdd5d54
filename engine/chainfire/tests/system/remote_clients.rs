//! Clients on another machine are served only with authentication, a client CA or
//! `insecure_clients`.

use std::fs;
use std::path::Path;

use chainfire::api::WatchResponse;
use serde_json::json;
use test_support::certs::Authority;
use test_support::hosts::Hosts;
use test_support::http;
use test_support::process::try_run;
use test_support::wait::wait_for;
use tokio::runtime::Runtime;

use crate::support::client::watch_of;
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, PROGRAM, base64, etcdctl, tls_setting};

const REMEDY: &str = "To serve everyone, set `insecure_clients`";
const PASSWORD: &str = "a-password-for-root";

/// One member on host 1. The test itself is on another machine.
struct Site {
    cluster: Cluster,
    hosts: Hosts,
}

impl Site {
    fn enter() -> Option<Self> {
        test_support::find("etcdctl")?;
        let (hosts, mut cluster) = (Hosts::enter()?, Cluster::prepare(ChainFire, 1, ""));
        cluster.clients = vec![Hosts::clients()[0]];
        Some(Self { cluster, hosts })
    }

    fn restart(&mut self, settings: &str) {
        self.cluster.settings = settings.to_owned();
        self.cluster.boot_with(0, self.hosts.at(1, Path::new(PROGRAM)));
    }

    /// Runs `etcdctl` on the member's machine.
    fn local(&self, arguments: &str) -> String {
        let mut command = self.hosts.at(1, Path::new("etcdctl"));
        command.args(etcdctl(self.cluster.clients[0], arguments).get_args());
        wait_for(arguments, || try_run(&mut command))
    }

    fn remote(&self, arguments: &str) -> Result<String, String> {
        try_run(&mut etcdctl(self.cluster.clients[0], arguments))
    }

    fn login(&self) -> String {
        let request = json!({ "name": "root", "password": PASSWORD });
        let reply =
            wait_for("root logs in", || self.cluster.call(0, "auth/authenticate", &request));
        reply["token"].as_str().unwrap().to_owned()
    }

    #[track_caller]
    fn assert_only_probes_are_served(&self, token: &str) {
        for path in [
            "kv/range",
            "kv/put",
            "kv/deleterange",
            "kv/txn",
            "watch",
            "lease/grant",
            "lease/keepalive",
            "lock/lock",
            "cluster/member/list",
            "cluster/member/add",
            "maintenance/status",
            "maintenance/snapshot",
            "auth/user/add",
            "auth/enable",
        ] {
            let request = http::post(&format!("/v3/{path}"), "{}").header("token", token);
            let (code, body) = self.cluster.send(0, &request);
            assert!(code == 403 && body.contains(REMEDY), "{path}: {code} {body}");
        }
        for command in ["get key", "get key --consistency s", "put key new", "user add root:mine"] {
            let refusal = self.remote(command).unwrap_err();
            assert!(refusal.contains(REMEDY), "{command}: {refusal}");
        }
        for path in ["/health", "/livez", "/readyz", "/version", "/metrics"] {
            wait_for(path, || self.cluster.page(0, path).0 == 200);
        }
    }
}

#[test]
fn only_local_clients_are_served_while_authentication_is_disabled() {
    let Some(mut site) = Site::enter() else { return };
    site.restart("");
    site.local("put key value");
    site.assert_only_probes_are_served("");

    site.local(&format!("user add root:{PASSWORD}"));
    site.local("user grant-role root root");
    site.local("auth enable");
    assert!(site.remote("get key").unwrap_err().contains("user name is empty"));
    let (runtime, token) = (Runtime::new().unwrap(), site.login());
    let mut client = runtime.block_on(site.cluster.client(0));
    client.token = Some(token.clone());
    assert_eq!(runtime.block_on(client.get("key")).unwrap().unwrap().value, "value");
    let mut watch = runtime.block_on(client.watch(watch_of("key", "", 0))).unwrap();
    assert!(runtime.block_on(watch.next::<WatchResponse>()).unwrap().unwrap().created);

    // Neither the open stream nor the token outlives authentication.
    site.local(&format!("--user root:{PASSWORD} auth disable"));
    site.local("put key later");
    let ended = runtime.block_on(watch.next::<WatchResponse>()).unwrap_err();
    assert!(format!("{ended:?}").contains("insecure_clients"), "{ended:?}");
    site.assert_only_probes_are_served(&token);
}

#[test]
fn insecure_clients_a_client_ca_and_a_root_password_each_open_the_port() {
    let Some(mut site) = Site::enter() else { return };
    site.restart("insecure_clients = true");
    site.cluster.put(0, "key", "value");
    let errors = site.cluster.status(0)["errors"].to_string();
    assert!(errors.contains("`insecure_clients` is set"), "{errors}");
    site.remote("user add root:of-the-first-comer").unwrap();

    let (dir, address) = (site.cluster.dir.path().to_owned(), site.cluster.clients[0]);
    let files = Authority::new().write_files(&address.ip().to_string(), &dir);
    site.restart(&tls_setting("client_tls", &files));
    let [cert, key, ca] = &files;
    let mut get = etcdctl(format!("https://{address}"), "get key --print-value-only");
    get.arg("--cert").arg(cert).arg("--key").arg(key).arg("--cacert").arg(ca);
    assert_eq!(wait_for("the key is read", || try_run(&mut get)), "value\n");

    let file = dir.join("root");
    fs::write(&file, format!("{PASSWORD}\n")).unwrap();
    site.restart(&format!("root_password_file = {file:?}"));
    site.cluster.wait_healthy(0);
    assert!(site.remote("get key").unwrap_err().contains("user name is empty"));
    let refusal = site.remote("--user root:of-the-first-comer get key").unwrap_err();
    assert!(refusal.contains("authentication failed"), "{refusal}");
    let (token, range) = (site.login(), json!({ "key": base64("key") }));
    let found = site.cluster.call_with(0, "kv/range", &[("token", &token)], &range).unwrap();
    assert_eq!(found["kvs"][0]["value"], base64("value"));
}

#[test]
fn a_web_page_in_a_local_browser_is_no_local_client() {
    let mut cluster = Cluster::prepare(ChainFire, 1, "");
    cluster.boot_with(0, std::process::Command::new(PROGRAM));
    cluster.put(0, "key", "value");
    let read = |headers: &[(&str, &str)]| {
        cluster.call_with(0, "kv/range", headers, &json!({ "key": base64("key") }))
    };
    read(&[("Host", "localhost:2379")]).unwrap();
    let refusal =
        read(&[("Host", "localhost:2379"), ("Origin", "http://other.example")]).unwrap_err();
    assert!(refusal.contains("other sites"), "{refusal}");
    let refusal = read(&[("Host", "other.example:2379"), ("Origin", "http://other.example:2379")])
        .unwrap_err();
    assert!(refusal.contains(REMEDY), "{refusal}");
}

#[test]
fn a_short_root_password_is_refused() {
    let mut cluster = Cluster::prepare(ChainFire, 1, "");
    let file = cluster.dir.path().join("root");
    fs::write(&file, "a\n").unwrap();
    cluster.settings = format!("root_password_file = {file:?}");
    let refusal = cluster.check(0).unwrap_err();
    assert!(refusal.contains("chainfire generate secret"), "{refusal}");
    cluster.fails_to_start(0);
    assert!(!cluster.data(0).exists());
}
