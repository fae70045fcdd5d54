//! Settings as other tools and habits write them.

use test_support::ports;
use test_support::resp::text;

use super::*;

fn check(site: &Site, command: Command, settings: &str) -> (i32, String) {
    let (code, output) = run(site.command(command, settings).arg("--check"));
    let words = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ") + "\n";
    (code, output.lines().map(words).collect())
}

#[test]
fn variables_of_a_kubernetes_service_are_ignored() {
    let (site, mut command) = (Site::new(), flaredb());
    command.envs([
        ("FLAREDB_SERVICE_HOST", "127.0.0.1"),
        ("FLAREDB_SERVICE_PORT", "7000"),
        ("FLAREDB_PORT", "tcp://127.0.0.1:7000"),
        ("FLAREDB_PORT_7000_TCP_PROTO", "tcp"),
        ("FLAREDB_PEERS_SERVICE_PORT_RAFT", "7100"),
    ]);
    let _node = site.start(command, "");
    assert_eq!(site.call("SET k v"), text("OK"));
}

#[test]
fn units_quotes_and_synonyms_are_understood_in_every_source() {
    let (site, mut command) = (Site::new(), flaredb());
    command.envs([("FLAREDB_MEMORY_BYTES_MAX", "2Gi"), ("FLAREDB_READ_LEASES", "Yes")]);
    let settings = "segment_bytes = '64MB'\ncores = '2'\npin = 'off'\nlog_sync = 'Flush'\n\
                    [limits]\nconnections_max = '9'\npeer_bytes_max = '1 MiB'\n\
                    [tuning]\ntimeout = '60'\nscrub-bytes-per-second = '1KB'";
    let (_, output) = check(&site, command, settings);
    for line in [
        "segment_bytes file 67108864",
        "cores file 2",
        "pin file false",
        "log_sync file flush",
        "limits file connections_max=9,peer_bytes_max=1048576",
        "tuning file scrub-bytes-per-second=1024,timeout=60",
        "memory_bytes_max environment 2147483648",
        "read_leases environment true",
    ] {
        shows(&output, line);
    }
    let flags = ["--check", "--value-bytes-max", "2kb", "--pin", "no"];
    shows(&run(site.command(flaredb(), "").args(flags)).1, " 2048");
    shows(&check(&site, flaredb(), "log = 'wraning'").1, "`wraning` is not a level");
}

#[test]
fn a_relative_data_path_is_shown_in_full_and_still_opens() {
    let (site, elsewhere) = (Site::new(), Site::new());
    // This level used to hide all warnings.
    let settings = "data = 'data'\nlog = 'warning'";
    for (dir, found, value) in [
        (&site, "no store", Reply::Nil),
        (&elsewhere, "no store", Reply::Nil),
        (&site, "an existing store", text("v")),
    ] {
        let absolute = dir.dir.path().canonicalize().unwrap().join("data");
        let warning = format!("{}, which holds {found}", absolute.display());
        shows(&check(&site, flaredb_in(dir.dir.path()), settings).1, &warning);
        let node = site.start(flaredb_in(dir.dir.path()), settings);
        shows(&node.output(), &warning);
        assert!(!node.output().contains("INFO"), "{}", node.output());
        assert_eq!(site.call("SET k v GET"), value);
    }
}

#[test]
fn check_refuses_what_cannot_start() {
    let site = Site::new();
    let (client, peer) = (site.client, site.peer);
    let node = |id, peer, client| format!("{{ id = {id}, peer = '{peer}', client = '{client}' }}");
    let twins = [node(1, peer, client), node(2, peer, ports::address())].join(",");
    for (settings, cause) in [
        ("data = ''".to_owned(), "`data` is empty"),
        ("cluster = ''".to_owned(), "`cluster` is empty"),
        ("cluster = ' '".to_owned(), "`cluster` is empty"),
        (format!("nodes = [{}]", node(1, peer, peer)), "the peer port is also a client port"),
        (format!("nodes = [{twins}]"), "two nodes use this address"),
        (format!("http = '0.0.0.0:{}'", client.port()), "this is a client port"),
        ("segment_bytes = '1GB'".to_owned(), "from 64 KiB to 128 MiB"),
        ("groups = '1KB'".to_owned(), "integer without a unit"),
    ] {
        let (code, output) = check(&site, flaredb(), &settings);
        shows(&output, cause);
        assert_eq!(code, 2);
    }
}

#[test]
fn a_cluster_that_was_created_without_a_name_keeps_it() {
    let site = Site::new();
    let is_refused = |settings| check(&site, flaredb(), settings).1.contains("`cluster` is empty");
    assert!(is_refused("cluster = ''") && !is_refused("cluster = ''\njoin = true"));
    fs::create_dir(site.path("data")).unwrap();
    fs::write(site.path("data/NODE"), "").unwrap();
    assert!(!is_refused("cluster = ''"));
}
