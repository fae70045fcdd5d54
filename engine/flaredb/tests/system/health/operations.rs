//! A node that is set up for production: password files, the autopilot and scheduled backups.

use serde_json::Value;
use test_support::http;
use test_support::resp::connect;
use test_support::temp_dir;
use test_support::wait::wait_for;

use super::Monitored;
use crate::support::cluster::Cluster;
use crate::support::tools::{command_at, try_run};

#[test]
fn password_files_serve_node_and_tools_and_the_state_shows_its_operation() {
    let (mut cluster, dir, backups) =
        (Cluster::prepare("operations").with_groups(1), temp_dir(), temp_dir());
    let [client_file, http_file] = ["client", "http"].map(|name| {
        let path = dir.path().join(name);
        std::fs::write(&path, format!("for-{name}\n")).unwrap();
        path
    });
    cluster.layout.settings = vec![format!(
        "password_file = {client_file:?}\nhttp_password_file = {http_file:?}\n\
         backup_dir = {:?}\nbackup_interval = '1s'\n",
        backups.path()
    )];
    let node = Monitored::start_single(cluster);
    let (client, http) = (node.cluster.client(1), node.http[0]);
    assert_eq!(connect(client).retry(&["AUTH", "for-client"]).text(), "OK");
    assert_eq!(node.get(1, "/v1/state").0, 401);

    let mut admin = command_at(client, "admin", &["autopilot", "on"]);
    let missing = try_run(admin.env("FLAREDB_PASSWORD_FILE", dir.path().join("none")), "");
    assert!(missing.unwrap_err().contains("the password file is unreadable"));
    try_run(admin.env("FLAREDB_PASSWORD_FILE", client_file), "").unwrap();
    let mut status = command_at(http, "status", &[]);
    try_run(status.env("FLAREDB_HTTP_PASSWORD_FILE", http_file), "").unwrap();

    let request = http::get("/v1/state").header("Authorization", "Bearer for-http");
    wait_for("the state shows the disk, the autopilot and a backup", || {
        let (_, text) = request.send(http).unwrap();
        let state: Value = serde_json::from_str(&text).unwrap_or_default();
        state["disk"]["free_bytes"].as_u64() > Some(0)
            && state["autopilot"]["enabled"] == true
            && state["backup"]["age_seconds"].is_u64()
    });
}
